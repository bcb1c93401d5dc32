//! Reads files without a cluster, for tools.

use bftfs_proto::types::SessionId;
use bftfs_state::Tree;

use crate::attributes::{Ino, Statistics};
use crate::call::{Call, Credentials};
use crate::errno::Errno;
use crate::execute::Executor;
use crate::history::snapshots;
use crate::operation::{Operation, Outcome, Response, Touch};
use crate::rules::{Admitted, FREE};
use crate::state::{Delegated, Reach, Reader, Writer};

/// Reads a state that no cluster serves, or its snapshot with this number, as the superuser.
///
/// # Errors
/// Those of the operation, and of [`Operation::At`].
pub fn inspect(tree: &Tree, snapshot: Option<u64>, read: &Operation) -> Outcome {
    let at = snapshot.map(|number| snapshots::open(tree, number, &FREE)).transpose()?;
    let reach = Reach::Delegated(Delegated::numbers(Ino(0), Ino(u64::MAX)));
    let who = &Credentials::default();
    let reader = Reader {
        tree,
        who,
        rule: &FREE,
        session: SessionId(0),
        reach,
        at,
        order: None,
        balance: None,
        is_for_digest: false,
    };
    let outcome = read.clone().for_snapshot().ok_or(Errno::EROFS)?.execute(Reading(reader));
    // Nobody else takes the notes.
    tree.objects();
    outcome
}

/// The statistics of the whole file system, in which reserved room is free.
#[must_use]
pub fn statistics(tree: &Tree) -> Option<Statistics> {
    let call = Call { credentials: Credentials::default(), operation: Operation::Statfs };
    let admitted = Admitted::by_holder(call, Reach::Shared, &FREE).ok()?;
    let outcome = admitted.reader(tree, SessionId(0)).statfs();
    if let Ok(Response::Statistics(found)) = outcome { Some(found) } else { None }
}

/// Executes reads, and leaves atime alone.
struct Reading<'a>(Reader<'a>);

impl Executor for Reading<'_> {
    type Output = Outcome;

    fn access(self, _: Option<Ino>, _: Touch, read: impl FnOnce(Reader<'_>) -> Outcome) -> Outcome {
        read(self.0)
    }

    fn store(self, _: bool, _: impl FnOnce(&mut Writer<'_>) -> Outcome) -> Outcome {
        Err(Errno::EROFS)
    }
}

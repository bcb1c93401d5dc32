//! Carries out operations that were admitted: in order, or without.

use alloc::vec::Vec;

use bftfs_proto::service::{Context, Nudge};
use bftfs_state::Tree;

use crate::attributes::{Ino, Time};
use crate::errno::Errno;
use crate::execute::{Effect, Executor};
use crate::history::snapshots;
use crate::layout::REMOVED_BLOCKS_MAX;
use crate::operation::{Operation, Outcome, Response, Touch};
use crate::rules::Admitted;
use crate::state::{Circumstances, Reach, Reader, Writer};

/// Executes a call in the agreed order, or that of the session that holds its files.
pub fn execute(
    tree: &mut Tree,
    circumstances: &Circumstances,
    mut admitted: Admitted,
    nudges: &mut Vec<Nudge>,
) -> Outcome {
    admitted.check_place_in(tree, circumstances.session)?;
    let condition = admitted.call.operation.resendable_file().zip(admitted.unchanged_since);
    if let Some((ino, since)) = condition
        && admitted.reader(tree, circumstances.session).inode(ino)?.ctime > since
    {
        return Err(Errno::ESTALE);
    }
    let ordered = Ordered { tree, admitted: &admitted, circumstances, nudges };
    let mut outcome = admitted.call.operation.execute(ordered);
    // The next condition needs the new ctime.
    if let (Some((ino, _)), Ok(response)) = (condition, &mut outcome) {
        // The sweep that follows a change may have freed a file without a name.
        *response = admitted.reader(tree, circumstances.session).getattr(ino)?;
    }
    admitted.show(tree, outcome)
}

/// Executes an operation in order.
struct Ordered<'a> {
    tree: &'a mut Tree,
    admitted: &'a Admitted,
    circumstances: &'a Circumstances,
    nudges: &'a mut Vec<Nudge>,
}

impl Executor for Ordered<'_> {
    type Output = Outcome;

    fn access(
        self,
        file: Option<Ino>,
        touch: Touch,
        read: impl FnOnce(Reader<'_>) -> Outcome,
    ) -> Outcome {
        let &Circumstances { client, session, now, .. } = self.circumstances;
        let order = Some((client, now));
        let reader = Reader { order, ..self.admitted.reader(self.tree, session) };
        let touch = self.admitted.touch(touch);
        if !may_move_atime(reader, file, touch, now) {
            return read(reader);
        }
        self.change(|writer| {
            let mut response = read(writer.reader())?;
            if let Some(ino) = file.filter(|&ino| writer.reader().is_due(ino, touch, writer.now)) {
                writer.touch(ino);
                if let Response::Attributes(attributes) = &mut response {
                    attributes.atime = writer.now;
                }
            }
            Ok(response)
        })
    }

    fn store(self, contents: bool, change: impl FnOnce(&mut Writer<'_>) -> Outcome) -> Outcome {
        let &Circumstances { client, session, now, seq, founders } = self.circumstances;
        let &Admitted { ref call, reach, ref rule, sweeps, .. } = self.admitted;
        let mut writer = Writer {
            removals: REMOVED_BLOCKS_MAX,
            began: self.tree.steps(),
            balance: None,
            newest: snapshots::newest(self.tree),
            tree: self.tree,
            who: &call.credentials,
            now,
            seq,
            session,
            client,
            reach,
            rule,
            founders,
            nudges: self.nudges,
        };
        if self.admitted.unchanged_since.is_some()
            && let Some(ino) = call.operation.resendable_file()
        {
            writer.resume_making(ino);
        }
        let refused = contents && reach.is_shared() && writer.reader().is_disk_scarce();
        let outcome = if refused {
            Err(Errno::ENOSPC)
        } else {
            writer.charged(call.operation.charged_file(), change)
        };
        if sweeps {
            writer.sweep();
        }
        outcome
    }
}

/// Reads the contents that a call would read. Not so for a holder's log, which must not fail.
///
/// Before the call is executed, a delegation may end, and the target of a copy may be made.
pub(crate) fn dry_run(copy: &mut Tree, circumstances: &Circumstances, mut admitted: Admitted) {
    let session = circumstances.session;
    (admitted.reach, admitted.sweeps) = (admitted.reader(copy, session).anywhere().reach, false);
    if let Reach::Delegated(all) = &mut admitted.reach {
        // A reservation may pay for what the quota has no room for.
        all.room = Some((u64::MAX, u64::MAX));
    }
    if admitted.check_place_in(copy, session).is_ok() {
        let ordered =
            Ordered { tree: copy, admitted: &admitted, circumstances, nudges: &mut Vec::new() };
        admitted.call.operation.execute(DryRun(ordered));
    }
    if let Operation::Copy { ino, offset, length, touch, .. } = admitted.call.operation {
        let length = u32::try_from(length).unwrap_or(u32::MAX);
        admitted.call.operation = Operation::Read { ino, offset, length, touch };
        dry_run(copy, circumstances, admitted);
    }
}

struct DryRun<'a>(Ordered<'a>);

impl Executor for DryRun<'_> {
    type Output = ();

    fn access(self, _: Option<Ino>, _: Touch, read: impl FnOnce(Reader<'_>) -> Outcome) {
        drop(self.0.read(read));
    }

    fn store(self, contents: bool, change: impl FnOnce(&mut Writer<'_>) -> Outcome) {
        if contents {
            drop(self.0.change(change));
        }
    }
}

/// Answers an operation without ordering; `None` if it has to be ordered.
struct Unordered<'a> {
    reader: Reader<'a>,
    admitted: &'a Admitted,
    now: Time,
}

impl Executor for Unordered<'_> {
    type Output = Option<Outcome>;

    fn access(
        self,
        file: Option<Ino>,
        touch: Touch,
        read: impl FnOnce(Reader<'_>) -> Outcome,
    ) -> Option<Outcome> {
        let moves = may_move_atime(self.reader, file, self.admitted.touch(touch), self.now);
        (!moves).then(|| read(self.reader))
    }

    fn store(self, _: bool, _: impl FnOnce(&mut Writer<'_>) -> Outcome) -> Option<Outcome> {
        None
    }
}

/// Whether reading may update the time of last access, so that it has to be ordered.
/// `Touch::Always` has to, even if no bytes are requested.
fn may_move_atime(reader: Reader<'_>, file: Option<Ino>, touch: Touch, now: Time) -> bool {
    match touch {
        Touch::Never => false,
        Touch::Always => true,
        Touch::Relative => file.is_some_and(|ino| reader.is_due(ino, touch, now)),
    }
}

/// Answers a call without ordering. `None` if it would change the state, or if the answer depends
/// on what the session keeps.
pub fn query(state: &Tree, context: &Context, mut admitted: Admitted) -> Option<Outcome> {
    let effect = admitted.effect();
    if !effect.allows_fast_read() {
        return None;
    }
    // A confined client may use files outside of its subtree that its session keeps. Such files are
    // accessible to ordered operations only.
    if let Err(errno) = admitted.check_place(state) {
        let kept = admitted.check_place_in(state, context.session).is_ok();
        let is_final = effect == Effect::Reads && !kept && errno != Errno::EBUSY;
        return is_final.then_some(Err(errno));
    }
    let reader = admitted.reader(state, context.session);
    let now = context.time.into();
    let outcome =
        admitted.call.operation.execute(Unordered { reader, admitted: &admitted, now })?;
    // Only an ordered operation tells the holder that others want its files, or knows the time.
    (outcome != Err(Errno::EBUSY)).then(|| admitted.show(state, outcome))
}

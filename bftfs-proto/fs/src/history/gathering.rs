//! Before a snapshot, an administrator has the holders send their changes, and watches who has.
//!
//! The replicas neither await nor recall a directory, so a paused mount keeps it.

use alloc::collections::BTreeSet;

use bftfs_proto::service::Nudge;
use bftfs_proto::types::SessionId;
use bftfs_state::Tree;
use serde::{Deserialize, Serialize};

use super::keys;
use crate::layout;
use crate::operation::Response;
use crate::sessions::delegation::holding_sessions;
use crate::state::Writer;

/// The round follows. No other nudge has that length, so earlier releases ignore it.
const NUDGE: &[u8] = b"send";
/// Maximum number of holders that are asked.
const ASKED_MAX: usize = 4096;

/// The last request, until all have answered it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Gathering {
    /// Its agreed time. A late answer to an earlier one does not count.
    round: u64,
    awaited: BTreeSet<SessionId>,
}

impl Gathering {
    fn of(tree: &Tree) -> Self {
        layout::load(tree, keys::GATHERING).unwrap_or_default()
    }

    fn save(&self, tree: &mut Tree) {
        if self.awaited.is_empty() {
            tree.remove(keys::GATHERING);
        } else {
            layout::store(tree, keys::GATHERING, self);
        }
    }
}

/// The round in a nudge; `None` if it is another nudge.
pub fn nudged_round(about: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(about.strip_prefix(NUDGE)?.try_into().ok()?))
}

/// How many have neither answered nor ceased to be holders.
pub(super) fn awaited(tree: &Tree) -> u64 {
    let Gathering { awaited, .. } = Gathering::of(tree);
    holding_sessions(tree).filter(|session| awaited.contains(session)).count() as u64
}

impl Writer<'_> {
    pub(crate) fn gather(&mut self) -> Response {
        let round = self.now.to_wall().0;
        let awaited: BTreeSet<_> = holding_sessions(self.tree).take(ASKED_MAX).collect();
        let nudge =
            |&session| Nudge { session, about: [NUDGE, &round.to_le_bytes()].concat().into() };
        self.nudges.extend(awaited.iter().map(nudge));
        Gathering { round, awaited }.save(self.tree);
        Response::Done
    }

    pub(crate) fn gathered(&mut self, round: u64) -> Response {
        let mut gathering = Gathering::of(self.tree);
        if gathering.round == round && gathering.awaited.remove(&self.session) {
            gathering.save(self.tree);
        }
        Response::Done
    }
}

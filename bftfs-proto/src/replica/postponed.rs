//! Votes that wait for others, so that one message contains several.
//!
//! Nobody waits for a COMMIT, since replicas answer when a batch is prepared. Nobody waits for a
//! PREPARE on the fast path, where they answer when it is accepted.

use alloc::vec::Vec;
use core::mem;

use crate::config::{POSTPONED_NANOS, POSTPONED_VOTES};
use crate::message::{Message, Vote};
use crate::service::Service;
use crate::types::{Mono, Seq};

use super::Replica;

/// The votes that wait.
#[derive(Debug, Default)]
pub(super) struct Postponed {
    pub(super) prepares: Vec<Vote>,
    pub(super) commits: Vec<Vote>,
    /// When they are sent at the latest.
    due: Option<Mono>,
}

impl Postponed {
    /// When they are due.
    pub(super) fn due(&self) -> Option<Mono> {
        self.due
    }

    /// Has them sent now, if there are any.
    pub(super) fn hurry(&mut self, now: Mono) {
        self.due = self.due.map(|due| due.min(now));
    }
}

impl<S: Service> Replica<S> {
    /// Lets the votes wait for others if they `may`, and nobody waits for the decision about `seq`.
    /// Otherwise sends them.
    pub(super) fn send_votes_unless(&mut self, may: bool, seq: Seq) {
        let postponed = &mut self.postponed;
        let many = postponed.prepares.len().max(postponed.commits.len()) >= POSTPONED_VOTES;
        let awaited = seq.0.is_multiple_of(self.cluster.checkpoint_interval)
            || self.undecided.owes(seq)
            || self.undecided.changes_keys()
            || !self.peers.out_of_view().is_empty();
        if many || awaited {
            self.send_votes();
        } else if !may {
            self.send_prepares();
        } else if postponed.due.is_none() {
            postponed.due = Some(self.now.mono.after(POSTPONED_NANOS));
        }
    }

    /// Sends the votes that wait.
    pub(super) fn send_votes(&mut self) {
        self.postponed.due = None;
        self.send_prepares();
        let commits = mem::take(&mut self.postponed.commits);
        if !commits.is_empty() {
            self.broadcast(Message::Commit(commits));
        }
    }

    fn send_prepares(&mut self) {
        let prepares = mem::take(&mut self.postponed.prepares);
        if !prepares.is_empty() {
            self.broadcast(Message::Prepare(prepares));
        }
    }
}

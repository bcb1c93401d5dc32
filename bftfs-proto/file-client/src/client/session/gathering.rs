//! Sends the log when an administrator is about to take a snapshot, and says when that is done.

use bftfs_fs::{Ino, Operation};
use bftfs_proto::client::How;

use super::{Answer, DONE, OWN_TICKETS, Pending, Step, own_call};

impl Step<'_> {
    pub(super) fn gather(&mut self, round: u64) {
        let ticket = OWN_TICKETS + self.session.number();
        self.session.pending.insert(ticket, Pending::Gather(round));
        // No file has this number, so no loss counts as reported.
        self.behind.flush(self.session.now, ticket, Ino(0));
    }

    pub(super) fn gathered(&mut self, round: u64, answer: &Answer) {
        if *answer == DONE {
            self.ask(Pending::Nothing, own_call(Operation::Gathered { round }), How::Ordered);
        }
    }
}

//! Locks of open files between close(2) and RELEASE.
//!
//! A mount cannot tell whether a close is the last one, so it has the locks marked as pending
//! release before the close returns. A request that meets only such locks asks their holder. That
//! first takes all requests of its kernel, sends the unlocks that follow, and then answers.

use alloc::vec::Vec;

use bftfs_fs::{LockQuestion, Operation};
use bftfs_proto::client::{Failure, How};

use crate::client::calls::{Notice, OpenId};
use crate::client::session::order::{Key, Waiter};
use crate::client::session::{Answer, DONE, Pending, Step, own_call};
use crate::faults::FileFault;

use super::{Asked, Owner, of_file};

const fn owner_in(question: LockQuestion) -> Owner {
    Owner { ino: question.ino, number: question.owner }
}

impl Step<'_> {
    /// A process closes a descriptor of a handle. Returns the other owners whose locks would end
    /// with the handle, unless they are marked already.
    pub(super) fn other_owners(&mut self, process: Owner, open: OpenId) -> Vec<Owner> {
        let mut others = Vec::new();
        for (owner, known) in self.session.locks.owners.range_mut(of_file(process.ino)) {
            let needs_mark = known.may_hold && !known.is_marked || known.abandoned > 0;
            if needs_mark && *owner != process && known.handles.contains(&open) {
                known.is_marked = true;
                others.push(*owner);
            }
        }
        others
    }

    /// Ends a close once the locks of its other owners are marked. It does not fail for that.
    pub(super) fn mark_owners(&mut self, ticket: u64) {
        let Some(close) = self.session.locks.closes.get(&ticket) else { return };
        if close.unmarked.is_empty() || self.session.breaks(FileFault::NoPendingRelease) {
            return self.end_close(ticket);
        }
        for owner in close.unmarked.clone() {
            // A cancelled lock must not follow its mark. Once it has failed, the fence sees to it.
            let (key, number) = (Key::Abandoned(owner), self.session.number());
            if !self.session.order.wait(&key, number, Waiter::Mark(ticket, owner)) {
                self.send_mark(ticket, owner);
            }
        }
    }

    pub(in super::super) fn send_mark(&mut self, ticket: u64, owner: Owner) {
        let mark = own_call(Operation::DoubtLocks { ino: owner.ino, owner: owner.number });
        self.ask(Pending::Lock(Asked::Mark(ticket, owner)), mark, How::Ordered);
    }

    pub(super) fn marked(&mut self, ticket: u64, owner: Owner, answer: &Answer) {
        let locks = &mut self.session.locks;
        locks.owners.entry(owner).and_modify(|known| known.is_marked &= *answer == DONE);
        let Some(close) = locks.closes.get_mut(&ticket) else { return };
        close.unmarked.retain(|other| *other != owner);
        if close.unmarked.is_empty() {
            self.end_close(ticket);
        }
    }

    fn end_close(&mut self, ticket: u64) {
        let Some(close) = self.session.locks.closes.remove(&ticket) else { return };
        match close.appended.filter(|_| close.result == DONE) {
            Some((open, ino)) => self.after_appends(ticket, ino, Pending::Flush(open)),
            None => self.session.complete(ticket, close.result),
        }
    }

    /// A cancelled close still releases its locks, but then waits for no appends.
    pub(in super::super) fn cancel_close(&mut self, ticket: u64) {
        if let Some(close) = self.session.locks.closes.get_mut(&ticket)
            && close.appended.is_some()
        {
            close.result = Err(Failure::Deadline);
        }
    }

    pub(super) fn questioned(&mut self, question: LockQuestion) {
        if self.session.locks.owners.contains_key(&owner_in(question)) {
            self.session.notices.push_back(Notice::Drain(question));
        } else {
            self.confirm(question);
        }
    }

    pub(in crate::client) fn drained(&mut self, question: LockQuestion) {
        match self.session.locks.owners.get_mut(&owner_in(question)) {
            Some(known) if known.unlocks > 0 => known.questions.push(question),
            // The unlock is still to come. Whoever hears nothing asks again.
            Some(known) if known.handles.is_empty() || known.is_unlocking() => {}
            _ => self.confirm(question),
        }
    }

    pub(super) fn confirm(&mut self, question: LockQuestion) {
        self.ask(Pending::Nothing, own_call(Operation::ConfirmLocks { question }), How::Ordered);
    }
}

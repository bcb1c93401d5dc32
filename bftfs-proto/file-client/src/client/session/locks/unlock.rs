//! Releases locks. A call ends with the first answer. After an error the unlock is sent again until
//! it succeeds, because the replicas would keep the locks.

use alloc::vec::Vec;

use bftfs_fs::{Call, Errno, Ino, Operation, Response};
use bftfs_proto::client::How;

use crate::client::calls::OpenId;
use crate::client::session::order::{Key, Waiter};
use crate::client::session::{
    Answer, DONE, INVALID, IO_ERROR, Pending, RETRY_NANOS, Step, Timer, own_call,
};

use super::{Asked, Close, Due, Owner, of_file};

/// An operation that ends locks or a wait.
#[derive(Debug)]
pub(super) struct Unlock {
    pub(super) owner: Owner,
    pub(super) call: Call,
    /// The call that waits for it.
    ticket: Option<u64>,
}

impl Step<'_> {
    pub(super) fn start_unlock(&mut self, ticket: u64, owner: Owner, call: Call) {
        if !self.session.locks.owners.contains_key(&owner) {
            return self.session.complete(ticket, DONE);
        }
        let result = if self.behind.tell_incomplete(owner.ino) { IO_ERROR } else { DONE };
        let close = Close { result, unmarked: Vec::new(), appended: None };
        self.session.locks.closes.insert(ticket, close);
        self.unlock(owner, call, Some(ticket));
    }

    /// A process closes a descriptor: its POSIX locks of the file are released, through whichever
    /// descriptor it took them. Those of the open file are pending release. Sends nothing if there
    /// are no locks.
    pub(in super::super) fn start_flush(&mut self, ticket: u64, open: OpenId, number: u64) {
        let Some(handle) = self.session.files.handles.get_mut(&open) else {
            return self.session.complete(ticket, INVALID);
        };
        handle.is_new = false;
        let owner = Owner { ino: handle.ino, number };
        if handle.writes {
            self.behind.close_new_file(self.session.now, owner.ino, false);
        }
        self.session.locks.forfeits.end_owner(owner);
        let result = if self.close_fails(open) { IO_ERROR } else { DONE };
        let unmarked = self.other_owners(owner, open);
        let appended = self.appended_through(open).map(|ino| (open, ino));
        self.session.locks.closes.insert(ticket, Close { result, unmarked, appended });
        // First: the call may end early, and its owner number go to another process.
        if self.session.locks.owners.contains_key(&owner) {
            self.unlock_all(owner, Some(ticket));
        } else {
            self.mark_owners(ticket);
        }
    }

    pub(super) fn unlock_all(&mut self, owner: Owner, ticket: Option<u64>) {
        let operation = Operation::ReleaseLocks { ino: owner.ino, owner: owner.number };
        self.unlock(owner, own_call(operation), ticket);
    }

    pub(super) fn unlock(&mut self, owner: Owner, call: Call, ticket: Option<u64>) {
        let known = self.known(owner);
        known.begin_request();
        // The wait may be granted until its cancellation is executed.
        known.overlapping |= matches!(call.operation, Operation::CancelLockOf { .. });
        known.unlocks += 1;
        self.session.order.begin(Key::Unlocks(owner), 0);
        let number = self.session.number();
        self.session.locks.unlocks.insert(number, Unlock { owner, call, ticket });
        self.resume_unlock(number);
    }

    pub(in super::super) fn resume_unlock(&mut self, number: u64) {
        let Some(unlock) = self.session.locks.unlocks.get(&number) else { return };
        // No earlier write may follow the unlock. Once it has failed, the fence sees to that.
        let (keys, call) = ([Key::Writes(unlock.owner.ino), Key::Cancelled], unlock.call.clone());
        if !keys.iter().any(|key| self.session.order.wait(key, number, Waiter::Unlock(number))) {
            self.ask(Pending::Lock(Asked::Unlock(number)), call, How::Ordered);
        }
    }

    pub(super) fn unlocked(&mut self, number: u64, answer: Answer) {
        let Some(Unlock { owner, call, ticket }) = self.session.locks.unlocks.remove(&number)
        else {
            return;
        };
        let known = self.known(owner);
        known.requests -= 1;
        known.unlocks -= 1;
        let (mut result, ends_wait) =
            (DONE, matches!(call.operation, Operation::CancelLockOf { .. }));
        // Its program goes on relying on the lock.
        let is_refused =
            ticket.is_some() && matches!(answer, Ok(Err(Errno::EINVAL | Errno::ENOLCK)));
        if !is_refused || !matches!(call.operation, Operation::SetLockOf { .. }) {
            known.exclusive.unlock(&call.operation);
        }
        match answer {
            Ok(Ok(Response::Locked { any: true })) => known.may_have_gained(),
            Ok(Ok(Response::Done | Response::Locked { any: false })) => {
                known.may_hold &= known.overlapping || ends_wait;
                known.was_granted &= known.may_hold;
            }
            _ if is_refused => result = answer,
            error => {
                known.failures += 1;
                if !known.overdue.contains(&call) {
                    known.overdue.push(call);
                }
                self.session.set_timer(Timer::Lock(Due::RetryUnlocks(owner)), RETRY_NANOS);
                result = self.session.error(error);
                self.fail_deferred(owner, &result);
            }
        }
        self.outdate_waits(owner.number);
        self.settle_owner(owner);
        if let Some(ticket) = ticket
            && let Some(close) = self.session.locks.closes.get_mut(&ticket)
        {
            if close.result == DONE {
                close.result = result;
            }
            self.mark_owners(ticket);
        }
    }

    /// What a question about the locks of a file has to wait for. Unlocks that have failed are
    /// sent again for it.
    pub(in super::super) fn unlocks_of(&mut self, ino: Ino) -> Vec<Key> {
        let owners = self.session.locks.owners.range(of_file(ino));
        let owners: Vec<Owner> = owners.filter(|it| it.1.is_unlocking()).map(|it| *it.0).collect();
        owners.iter().for_each(|owner| self.retry_unlocks(*owner));
        owners.into_iter().map(Key::Unlocks).collect()
    }

    pub(super) fn retry_unlocks(&mut self, owner: Owner) {
        let Some(known) = self.session.locks.owners.get_mut(&owner) else { return };
        let overdue = core::mem::take(&mut known.overdue);
        // The unlock of a range fails for ever if its file is gone. The release of all does not.
        if known.handles.is_empty() && !overdue.is_empty() {
            return self.unlock_all(owner, None);
        }
        overdue.into_iter().for_each(|call| self.unlock(owner, call, None));
    }
}

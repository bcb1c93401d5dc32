//! Locks: fcntl(2) and flock(2).
//!
//! The replicas hold the locks, or the layer below in their place (`behind/custody.rs`). A flock is
//! a lock of the whole file, of a class of its own, whose owner is the open file.
//!
//! A POSIX lock is released when its process closes any descriptor of the file: FUSE's FLUSH. The
//! lock of an open file is released with its last descriptor: RELEASE, which names the owner only
//! of a flock. So the client remembers through which handles each owner requested locks.
//!
//! `acquire.rs` takes locks, `unlock.rs` releases them, and `pending.rs` covers the time between
//! close(2) and RELEASE. `forfeits.rs` stops the users of lost locks.

mod acquire;
mod exclusive;
mod forfeits;
mod pending;
mod unlock;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use bftfs_fs::{Call, Ino, LockNudge, LockQuestion, nudged_owner};

use crate::client::calls::{Notice, OpenId};
use crate::faults::FileFault;

use super::order::Key;
use super::{Answer, Session, Step};

/// An owner of locks on one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Owner {
    ino: Ino,
    number: u64,
}

/// All owners of a file.
fn of_file(ino: Ino) -> RangeInclusive<Owner> {
    Owner { ino, number: 0 }..=Owner { ino, number: u64::MAX }
}

/// The locks of one client.
#[derive(Debug, Default)]
pub(super) struct Locks {
    /// Every owner that may hold a lock. An unnecessary release does no harm.
    owners: BTreeMap<Owner, Known>,
    /// The calls that take locks, by ticket.
    requests: BTreeMap<u64, acquire::Request>,
    queues: BTreeMap<Ino, acquire::Queue>,
    /// The tickets of those whose holders were asked, by the number of the question.
    questions: BTreeMap<u64, u64>,
    /// The unlocks without an answer, by number.
    unlocks: BTreeMap<u64, unlock::Unlock>,
    /// The calls that release locks, by ticket.
    closes: BTreeMap<u64, Close>,
    /// How often each file had locks when the replicas closed the session.
    lost: BTreeMap<Ino, u64>,
    pub(super) forfeits: forfeits::Forfeits,
}

/// What is known of one owner.
#[derive(Debug, Default)]
struct Known {
    /// The handles through which it requested locks. Without any, its locks are released.
    handles: BTreeSet<OpenId>,
    /// The number of requests that have begun and not ended, unlocks included.
    requests: usize,
    /// One that takes a lock overlaps another: an unlock may not be the last that is executed.
    overlapping: bool,
    may_hold: bool,
    /// Its program was told that it has a lock. Otherwise it would release none.
    was_granted: bool,
    exclusive: exclusive::Exclusive,
    /// The process that got its last lock.
    pid: u32,
    /// The number of unlocks without an answer.
    unlocks: usize,
    /// The unlocks that failed, to be sent again.
    overdue: Vec<Call>,
    /// Requests whose calls have ended without an answer. They could replace a later lock.
    abandoned: usize,
    /// How often an unlock has failed or the session was lost. A grant from before may be void.
    failures: u64,
    /// The tickets of lock requests that wait for the unlocks. The kernel reuses the owner number
    /// of a closed file, and an unlock of the old one must not release locks of the new one.
    deferred: Vec<u64>,
    /// The questions that wait for them.
    questions: Vec<LockQuestion>,
    /// Its locks were marked as pending release, and it has got none since.
    is_marked: bool,
}

/// An unlock or a close of a program.
#[derive(Debug)]
struct Close {
    result: Answer,
    /// The owners whose locks are still to be marked as pending release.
    unmarked: Vec<Owner>,
    /// The handle that is closed and its file, if that has appends to wait for.
    appended: Option<(OpenId, Ino)>,
}

/// What an operation about locks is for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Asked {
    /// With the ticket of the call.
    Set(u64),
    Cancel(u64),
    Mark(u64, Owner),
    /// With its number.
    Unlock(u64),
}

/// A timer. Numbers are the tickets of calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Due {
    Poll(Ino),
    Repeat(u64),
    Interrupt(u64),
    RetryUnlocks(Owner),
}

impl Locks {
    pub(super) fn granted_files(&self) -> impl Iterator<Item = Ino> {
        self.owners.iter().filter(|(_, known)| known.was_granted).map(|(owner, _)| owner.ino)
    }

    pub(super) fn losses(&self, ino: Ino) -> u64 {
        self.lost.get(&ino).copied().unwrap_or(0)
    }
}

impl Known {
    fn begin_request(&mut self) {
        self.overlapping = self.requests > self.unlocks || self.overlapping && self.requests > 0;
        self.requests += 1;
    }

    /// A request was granted, or may have been.
    fn may_have_gained(&mut self) {
        (self.may_hold, self.is_marked) = (true, false);
    }

    fn is_unlocking(&self) -> bool {
        self.unlocks > 0 || !self.overdue.is_empty()
    }
}

impl Step<'_> {
    fn known(&mut self, owner: Owner) -> &mut Known {
        self.session.locks.owners.entry(owner).or_default()
    }

    pub(super) fn lock_answered(&mut self, asked: Asked, answer: Answer) {
        match asked {
            Asked::Set(ticket) => self.set_answered(ticket, answer),
            Asked::Cancel(ticket) => self.cancel_answered(ticket, &answer),
            Asked::Mark(ticket, owner) => self.marked(ticket, owner, &answer),
            Asked::Unlock(number) => self.unlocked(number, answer),
        }
    }

    pub(super) fn lock_due(&mut self, due: Due) {
        match due {
            Due::Poll(ino) => self.poll_lock(ino),
            Due::Repeat(ticket) => self.request_lock(ticket),
            Due::Interrupt(ticket) => self.abandon_lock(ticket),
            Due::RetryUnlocks(owner) => self.retry_unlocks(owner),
        }
    }

    /// A notification, from at least one correct replica.
    pub(super) fn notified(&mut self, about: &[u8]) {
        if let Some((ino, number)) = nudged_owner(about) {
            return self.granted(Owner { ino, number });
        }
        match LockNudge::decode(about) {
            Some(LockNudge::Question(question)) => self.questioned(question),
            Some(LockNudge::Answer { number, is_held }) => self.holder_answered(number, is_held),
            None => {}
        }
    }

    /// Does what has waited for the requests of an owner, and releases what nothing else would.
    fn settle_owner(&mut self, owner: Owner) {
        let known = self.known(owner);
        if known.unlocks == 0 {
            let questions = core::mem::take(&mut known.questions);
            let deferred = core::mem::take(&mut known.deferred);
            let is_released = known.overdue.is_empty();
            self.session.end(Key::Unlocks(owner), 0);
            // After a failed unlock, the answer would be that the lock is still in use.
            if is_released {
                questions.into_iter().for_each(|question| self.confirm(question));
            }
            deferred.into_iter().for_each(|ticket| self.resume_lock(ticket));
        }
        let known = self.known(owner);
        if known.requests > 0 || !known.overdue.is_empty() {
            return;
        }
        if !known.may_hold {
            self.session.locks.owners.remove(&owner);
            if self.session.locks.owners.range(of_file(owner.ino)).next().is_none() {
                self.behind.appends.note_unlocked(owner.ino);
            }
        } else if known.handles.is_empty() || !known.was_granted {
            self.unlock_all(owner, None);
        }
    }

    /// A handle is closed: the locks of its open file are released in the background.
    pub(super) fn close_locks(&mut self, ino: Ino, open: OpenId) {
        self.session.locks.forfeits.end_handle(open);
        let owners = self.session.locks.owners.range_mut(of_file(ino));
        let users = owners.filter_map(|(owner, it)| it.handles.remove(&open).then_some(*owner));
        for owner in users.collect::<Vec<_>>() {
            self.retry_unlocks(owner);
            self.settle_owner(owner);
        }
    }

    /// The replicas closed the session and released its locks, and those of other files than these
    /// could not be reclaimed. What they protected may have changed since, so reads and writes fail
    /// through all handles that such a file has now: a POSIX lock belongs to the process, whichever
    /// descriptor took it.
    pub(super) fn lose_locks(&mut self, kept: &BTreeSet<Ino>) {
        if self.session.breaks(FileFault::KeepLostLocks) {
            return;
        }
        let stops = !self.session.breaks(FileFault::WorkWithoutLock);
        let Session { locks, files: open_files, notices, .. } = &mut *self.session;
        let (mut files, mut owners) = (BTreeSet::new(), Vec::new());
        for (&owner, known) in locks.owners.iter_mut().filter(|it| !kept.contains(&it.0.ino)) {
            files.extend((known.was_granted && !known.handles.is_empty()).then_some(owner.ino));
            let unlocks = locks.unlocks.values().filter(|unlock| unlock.owner == owner);
            unlocks.for_each(|unlock| known.exclusive.unlock(&unlock.call.operation));
            for open in known.handles.iter().filter(|_| stops && !known.exclusive.is_empty()) {
                let Some(handle) = open_files.handles.get(open) else { continue };
                let (ino, uid, pid) = (owner.ino, handle.who.uid, known.pid);
                locks.forfeits.add((owner, *open), uid, known.exclusive.clone());
                notices.push_back(Notice::UserStopped { ino, uid, pid });
            }
            (known.may_hold, known.was_granted) = (false, false);
            known.failures += 1;
            known.overdue.clear();
            known.exclusive.clear();
            owners.push(owner);
        }
        notices.extend((!files.is_empty()).then_some(Notice::LocksLost(files.len())));
        files.into_iter().for_each(|ino| *locks.lost.entry(ino).or_default() += 1);
        owners.into_iter().for_each(|owner| self.settle_owner(owner));
    }
}

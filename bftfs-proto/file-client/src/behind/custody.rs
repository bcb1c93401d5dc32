//! Locks that this mount grants itself. The replicas' side is `sessions/locks/custody.rs`.
//!
//! After a few locks in a delegation the mount asks for their custody. The locks are then kept
//! here, apart from the log and the files, which can be lost. They are handed back when the
//! delegation ends in any way, when one must wait, and after a pause.
//!
//! While a custody changes hands, operations go to the replicas as ever. One that comes at the
//! wrong moment is refused there with EBUSY, and routed again.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use bftfs_fs::internals::LockTable;
use bftfs_fs::{Errno, Ino, Operation, Outcome, Response};
use bftfs_proto::client::{Failure, How};
use bftfs_proto::types::Mono;
use bytes::Bytes;

use crate::faults::FileFault;

use super::answers::outcome_of;
use super::held::SESSION;
use super::locks::{lock_of, locked_file, releases_lock, takes_lock};
use super::new_names::NewNames;
use super::waits::Waiting;
use super::{Request, Submission, WriteBehind};

/// So many locks and unlocks in a delegation are worth a custody. One of each is not.
pub(super) const CALLS: u32 = 3;
/// The same after a custody was refused, or could not serve a call.
const CALLS_AFTER_FAILURE: u32 = 64;
/// A custody that is not used for so long is returned, in nanoseconds. If this mount died, nobody
/// could lock any of its files until the session expires.
const CUSTODY_IDLE_NANOS: u64 = 10_000_000_000;
/// The pause before a request is repeated that has failed, in nanoseconds.
const RETRY_NANOS: u64 = 1_000_000_000;
/// A lock renews a session that has ordered nothing for so long, in nanoseconds. So it survives
/// about as long an absence as one that the replicas grant.
const UNUSED_NANOS: u64 = 8_000_000_000;

/// A custody that the replicas have given, or may have.
#[derive(Debug)]
struct Custody {
    /// The last number of its delegation, which has one custody for each range.
    last: Ino,
    /// Its files and their locks, once the replicas have answered.
    taken: Option<(RangeInclusive<Ino>, LockTable)>,
    /// How many locks the replicas take back.
    locks_max: usize,
    is_returning: bool,
    is_asking: bool,
    retry_at: Option<Mono>,
    used: Mono,
    /// The end of the log then. Others must not see an unlock before the changes under the lock.
    until: u64,
}

impl Custody {
    /// Whether its locks are granted here.
    fn is_kept(&self) -> bool {
        self.taken.is_some() && !self.is_returning
    }

    /// Whether it has the locks of a file, or may turn out to.
    fn covers(&self, ino: Ino) -> bool {
        self.taken.as_ref().is_none_or(|(files, _)| files.contains(&ino))
    }

    fn serves(&self, ino: Ino) -> bool {
        self.is_kept() && self.covers(ino)
    }

    fn idle_at(&self) -> Option<Mono> {
        self.is_kept().then(|| self.used.after(CUSTODY_IDLE_NANOS))
    }
}

/// The custodies of a mount.
#[derive(Debug, Default)]
pub(crate) struct Custodies {
    /// By the file that their requests name.
    all: BTreeMap<Ino, Custody>,
    pub(super) new_names: NewNames,
}

impl Custodies {
    pub(super) fn due(&self) -> Option<Mono> {
        self.all.values().filter_map(|custody| custody.retry_at.or_else(|| custody.idle_at())).min()
    }

    /// The delegation for an operation on locks that are kept here.
    pub(super) fn delegation_for(&self, operation: &Operation) -> Option<Ino> {
        let ino = locked_file(operation)?;
        self.all.values().find(|custody| custody.serves(ino)).map(|custody| custody.last)
    }

    pub(super) fn give_back(&mut self, last: Ino) {
        self.all.values_mut().for_each(|custody| custody.is_returning |= custody.last == last);
    }

    pub(super) fn give_all_back(&mut self) {
        self.all.values_mut().for_each(|custody| custody.is_returning = true);
    }

    /// Those whose locks only this mount knows, by the file that their requests name.
    pub(crate) fn taken(&self) -> impl Iterator<Item = Ino> {
        self.all.iter().filter(|(_, custody)| custody.taken.is_some()).map(|(name, _)| *name)
    }

    /// The one of these that has the locks of a file.
    pub(crate) fn taken_with(&self, ino: Ino) -> Option<Ino> {
        self.taken().find(|name| self.all[name].covers(ino))
    }

    fn locks(&self) -> usize {
        self.all.values().flat_map(|custody| &custody.taken).map(|(_, table)| table.count()).sum()
    }
}

impl WriteBehind {
    /// Whether a lock that was released here, in one of these custodies, may have protected a
    /// change that is unsent.
    pub(crate) fn protects_unsent(&self, is_meant: impl Fn(Ino) -> bool) -> bool {
        let oldest = self.resends.oldest().unwrap_or_else(|| self.log.first());
        self.custodies.all.iter().any(|(name, custody)| oldest < custody.until && is_meant(*name))
    }

    /// Executes an operation on locks in a delegation that stands, or sends it on. A delegation
    /// ends with its session, so the custody stands too.
    pub(super) fn lock_here(
        &mut self,
        last: Ino,
        ino: Ino,
        submission: Submission,
    ) -> Option<Outcome> {
        if self.custodies.delegation_for(&submission.call.operation).is_some() {
            if takes_lock(&submission.call.operation) {
                if self.custodies.new_names.may_lead_to(last, ino, &self.log) {
                    return self.block(submission);
                }
                if self.pace.heard.after(UNUSED_NANOS) <= self.now {
                    self.ask_for_terms();
                }
            }
            if let Some(outcome) = self.try_lock(last, ino, &submission) {
                self.status.local += 1;
                let Submission { ticket, since, ref call, .. } = submission;
                let waits = releases_lock(&call.operation) && !self.breaks(FileFault::EarlyUnlock);
                let Some(prefix) = self.unsent_of(ino).filter(|_| waits) else {
                    return Some(outcome);
                };
                self.wait_for(prefix, Waiting::Flush { ticket, ino, outcome, since });
                return None;
            }
            self.custodies.give_back(last);
            self.put_custody_off(last);
        }
        self.pass_after_log(submission);
        None
    }

    /// `None`, and no change, if it needs the replicas: for a wait, a question, or their limits.
    fn try_lock(&mut self, last: Ino, ino: Ino, submission: &Submission) -> Option<Outcome> {
        if let Operation::ConfirmLocks { .. } = submission.call.operation {
            return None;
        }
        let (count, held) = (self.custodies.locks(), self.held.get_mut(&last)?);
        let custody = self.custodies.all.values_mut().find(|custody| custody.serves(ino))?;
        let (_, table) = custody.taken.as_mut()?;
        let before = table.get(ino, lock_of(&submission.call.operation));
        let (others, mut locks) = (count - before.held.len(), before.clone());
        let outcome = held.lock(last, submission.call.clone(), (ino, &mut locks));
        // The replicas may let an open file keep its rights.
        if matches!(outcome, Ok(Response::Waiting | Response::Asked { .. }) | Err(Errno::EACCES))
            || others + locks.held.len() > custody.locks_max
        {
            return None;
        }
        table.set(ino, &before, locks);
        (held.used, custody.used, custody.until) = (self.now, self.now, self.log.end());
        Some(outcome)
    }

    fn put_custody_off(&mut self, last: Ino) {
        self.held.entry(last).and_modify(|held| held.locks_to_custody = CALLS_AFTER_FAILURE);
    }

    /// Takes note of the result of an operation that went to the replicas.
    pub(super) fn weigh_custody(&mut self, passed: &Submission, result: &Result<Outcome, Failure>) {
        // It may still be executed. No lock may change before that, which only a fence ensures.
        if result.is_err() && !passed.how.is_read() {
            self.custodies.give_all_back();
        }
        if let Ok(Ok(Response::Locked { .. })) = result
            && let Some(ino) = locked_file(&passed.call.operation)
            && let Some(last) = self.home_of(ino)
            && !self.custodies.all.values().any(|custody| custody.covers(ino))
            && let Some(held) = self.held.get_mut(&last).filter(|held| !held.is_returning)
            && held.file.is_none()
        {
            held.locks_to_custody -= 1;
            if held.locks_to_custody == 0 {
                held.locks_to_custody = CALLS;
                let custody = Custody {
                    last,
                    taken: None,
                    locks_max: 0,
                    is_returning: false,
                    is_asking: false,
                    retry_at: None,
                    used: self.now,
                    until: 0,
                };
                self.custodies.all.insert(ino, custody);
            }
        }
    }

    /// Sends the requests that are due. Each custody has one at a time, and behind a fence, so that
    /// none that has failed is executed after the next.
    pub(super) fn send_custodies(&mut self) {
        let forgets = self.breaks(FileFault::ForgetLocalLocks);
        let mut requests = Vec::new();
        for (&ino, custody) in &mut self.custodies.all {
            custody.is_returning |= custody.idle_at().is_some_and(|at| at <= self.now);
            custody.retry_at.take_if(|at| *at <= self.now);
            if custody.is_asking || custody.retry_at.is_some() || custody.is_kept() {
                continue;
            }
            let operation = match &custody.taken {
                None => Operation::TakeCustody { ino },
                Some(_) if self.log.first() < custody.until || !self.resends.is_empty() => {
                    self.log.hurry();
                    continue;
                }
                Some(_) if forgets => {
                    Operation::ReturnCustody { ino, locks: LockTable::default().encode() }
                }
                Some((_, table)) => Operation::ReturnCustody { ino, locks: table.encode() },
            };
            custody.is_asking = true;
            requests.push((Request::Custody(ino), operation));
        }
        for (request, operation) in requests {
            self.ask(request, operation, How::Fenced);
        }
    }

    pub(super) fn on_custody(&mut self, ino: Ino, result: &Result<Bytes, Failure>) {
        let Some(custody) = self.custodies.all.get_mut(&ino) else { return };
        custody.is_asking = false;
        match outcome_of(result) {
            Some(Ok(Response::Data(data))) => {
                if let Some((files, table, locks_max)) = LockTable::taken(&data.to_bytes(), SESSION)
                {
                    (custody.taken, custody.locks_max) = (Some((files, table)), locks_max);
                }
                custody.used = self.now;
            }
            Some(Ok(Response::Done)) => drop(self.custodies.all.remove(&ino)),
            Some(Err(Errno::EAGAIN | Errno::EOPNOTSUPP)) => {
                let last = custody.last;
                self.custodies.all.remove(&ino);
                self.put_custody_off(last);
            }
            // If this mount forgot a custody, nobody could lock its files while the session lasts.
            _ => custody.retry_at = Some(self.now.after(RETRY_NANOS)),
        }
    }
}

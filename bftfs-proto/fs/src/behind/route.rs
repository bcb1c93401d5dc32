//! Where an operation is executed: here, or at the replicas.

use alloc::vec::Vec;

use bftfs_proto::client::How;
use bytes::Bytes;

use crate::attributes::{Ino, ROOT};
use crate::budget::{charge, needed};
use crate::caching::holds;
use crate::call::{Call, decode_outcome, encode_outcome};
use crate::errno::Errno;
use crate::operation::{Operation, Response, access};

use super::held::{Executed, Missing};
use super::log::{CALL_BYTES_MAX, Entry, size_in_log};
use super::lost::is_durable;
use super::waits::Waiting;
use super::{CachedRead, Request, Submission, WriteBehind};

impl WriteBehind {
    /// Executes an operation here, or sends it on. Returns the result if there is one.
    pub(super) fn take(&mut self, submission: Submission, known: CachedRead<'_>) -> Option<Bytes> {
        if !self.settings.delegates && self.held.is_empty() && self.lost.is_seen() {
            return self.pass(submission);
        }
        let Ok(mut call) = Call::decode(&submission.operation) else {
            return self.pass(submission);
        };
        if self.lost.forbids(&call.operation) {
            return Some(encode_outcome(&Err(Errno::EIO)));
        }
        let files = call.operation.files().unwrap_or_default();
        let homes = files.iter().map(|ino| self.home_of(*ino)).collect::<Vec<_>>();
        match homes.iter().flatten().next() {
            None => self.take_elsewhere(submission, call, files.first().copied()),
            Some(_) if is_of_locks(&call.operation) => self.pass_after_log(submission),
            Some(&last) if homes.iter().all(|home| *home == Some(last)) => {
                self.take_here(last, submission, call, known)
            }
            Some(&last) => {
                homes.iter().flatten().for_each(|last| self.give_back(*last));
                self.wait_for_return(last, submission)
            }
        }
    }

    pub(super) fn take_here(
        &mut self,
        last: Ino,
        submission: Submission,
        call: Call,
        known: CachedRead<'_>,
    ) -> Option<Bytes> {
        let held = self.held.get_mut(&last)?;
        let stands = || known(&holds(held.top())).is_some_and(|answer| is_done(&answer));
        if held.is_returning || held.is_incomplete() || !stands() {
            return self.wait_for_return(last, submission);
        }
        self.execute(last, submission, call)
    }

    /// Has an operation wait until a delegation was returned, or is known to stand.
    fn wait_for_return(&mut self, last: Ino, submission: Submission) -> Option<Bytes> {
        let held = self.held.get_mut(&last)?;
        held.waiting.push(submission);
        if !held.is_returning && !held.is_asking {
            held.is_asking = true;
            let question = holds(held.top());
            self.send(Request::Proof(last), question, How::Read);
        }
        None
    }

    /// Returns a delegation for an operation that only the replicas can execute.
    fn leave_to_replicas(&mut self, last: Ino, submission: Submission) -> Option<Bytes> {
        self.wish.refused(self.now);
        self.give_back(last);
        self.wait_for_return(last, submission)
    }

    /// Executes an operation in a delegation that stands.
    pub(super) fn execute(
        &mut self,
        last: Ino,
        submission: Submission,
        mut call: Call,
    ) -> Option<Bytes> {
        let held = self.held.get(&last)?;
        if let Operation::Lookup { parent, name } = &call.operation
            && held.is_named(*parent, name)
            && !(held.top()..=last).contains(parent)
        {
            call.operation = Operation::Getattr { ino: held.top() };
        }
        match held.missing(&call.operation) {
            Missing::Nothing => {}
            Missing::Contents(of) => {
                self.wait_for_contents(last, of, submission);
                return None;
            }
            Missing::TooMuch => return self.leave_to_replicas(last, submission),
        }
        let Some(outcome) = held.read(last, &call, self.terms.clock.time(self.now)) else {
            return self.change(last, submission, call);
        };
        self.status.local += 1;
        Some(encode_outcome(&outcome))
    }

    /// Executes a change and logs it, once there is room for it. One that is too large for the link
    /// is answered when the replicas have it.
    fn change(&mut self, last: Ino, submission: Submission, mut call: Call) -> Option<Bytes> {
        if submission.operation.len() > CALL_BYTES_MAX {
            return self.leave_to_replicas(last, submission);
        }
        let unsent = self.log.bytes() + size_in_log(&submission.operation);
        let is_carried = self.pace.carries(self.now, unsent);
        if !self.blocked.is_empty() || !is_carried && !self.log.is_empty() {
            return self.block(submission);
        }
        let (charge, left) = (charge(&call.operation, &submission.operation), self.budget_left());
        let (mut changed, is_durable) = (changed(&mut call.operation), is_durable(&call.operation));
        let (time, held) = (self.terms.clock.time(self.now), self.held.get_mut(&last)?);
        let Executed { outcome, charge, steps, made } = if needed(&call.operation, charge) <= left {
            held.change(last, call, time, (charge, left))
        } else {
            Executed::failed(Errno::ENOSPC)
        };
        match &outcome {
            Err(Errno::ENOSPC) if !self.log.is_empty() => return self.block(submission),
            Err(Errno::ENOSPC | Errno::EBUSY) => return self.leave_to_replicas(last, submission),
            Ok(Response::Attributes(made)) => changed.push(made.ino),
            Ok(_) | Err(_) => {}
        }
        self.status.local += 1;
        let result = encode_outcome(&outcome);
        if outcome.is_err() {
            return Some(result);
        }
        let Submission { ticket, operation: call, since, .. } = submission;
        let entry = Entry { last, time, call, charge, steps, changed, made, is_durable };
        held.until = self.log.push(entry, self.now);
        self.terms.clock.used(time);
        self.make_room();
        if is_carried {
            return Some(result);
        }
        self.wait_for_log(Waiting::Answer { ticket, result, since });
        None
    }

    /// Has a change wait for room in the log.
    fn block(&mut self, submission: Submission) -> Option<Bytes> {
        self.log.hurry();
        self.blocked.push_back(submission);
        None
    }

    /// An operation that uses no delegated files, unless it finds them by name. `first` is the
    /// first file that it names.
    fn take_elsewhere(
        &mut self,
        submission: Submission,
        Call { credentials, operation }: Call,
        first: Option<Ino>,
    ) -> Option<Bytes> {
        if let (Some(last), Some(parent)) = (self.named_by(&operation), first) {
            if !matches!(operation, Operation::Lookup { .. }) {
                self.give_back(last);
                return self.wait_for_return(last, submission);
            }
            if submission.how == How::Read {
                let operation = Operation::Access { ino: parent, mask: access::EXECUTE };
                let question = Call { credentials, operation }.encode();
                self.send(Request::Search(submission, last), question, How::Read);
                return None;
            }
        }
        let changed = first.filter(|_| submission.how == How::Ordered);
        // Free space counts what this mount has written.
        if changed.is_some() || operation == Operation::Statfs {
            self.pass_after_log(submission);
        } else {
            self.pass(submission);
        }
        // The replicas order this change before they delegate its file.
        changed.filter(|ino| *ino != ROOT).into_iter().for_each(|ino| self.wish(ino));
        None
    }

    /// The delegation whose directory an operation looks up, removes or moves by its name.
    pub(super) fn named_by(&self, operation: &Operation) -> Option<Ino> {
        let (Operation::Lookup { parent, name }
        | Operation::Rmdir { parent, name, .. }
        | Operation::Rename { parent, name, .. }) = operation
        else {
            return None;
        };
        let mut all = self.held.iter();
        all.find(|(_, held)| held.is_named(*parent, name)).map(|(last, _)| *last)
    }

    fn pass_after_log(&mut self, submission: Submission) -> Option<Bytes> {
        if self.log.is_empty() {
            return self.pass(submission);
        }
        self.wait_for_log(Waiting::Operation(submission));
        None
    }

    /// Sends an operation on when the link has room for it.
    pub(super) fn pass(&mut self, submission: Submission) -> Option<Bytes> {
        let submission = self.in_turn(submission)?;
        self.pass_now(submission);
        None
    }

    /// A new directory may become a delegation, and a lock ends none.
    pub(super) fn pass_now(&mut self, submission: Submission) {
        let (mut encoded, mut how) = (submission.operation.clone(), submission.how);
        let call = (how == How::Ordered || self.settings.delegates).then(|| Call::decode(&encoded));
        if let Some(Ok(Call { credentials, operation })) = call {
            if how == How::Ordered && is_of_locks(&operation) {
                how = How::Fenced;
            }
            if let (Operation::Mkdir { parent, name, mode }, How::Ordered) = (&operation, how)
                && self.settings.delegates
            {
                let (parent, mode) = (*parent, *mode);
                let operation = Operation::MkdirDelegated { parent, name: name.clone(), mode };
                let request = Request::Mkdir(submission, parent, name.clone());
                return self.send(request, Call { credentials, operation }.encode(), how);
            }
            if let Some(operation) = as_holder(&operation).filter(|_| self.terms.has_budget()) {
                encoded = Call { credentials, operation }.encode();
            }
        }
        self.send(Request::Pass(submission), encoded, how);
    }
}

fn is_done(answer: &Bytes) -> bool {
    decode_outcome(answer) == Ok(Ok(Response::Done))
}

/// A lock that this mount had granted alone would be lost with its delegation, while a program
/// relies on it. And limits and deadlocks concern all files at once.
fn is_of_locks(operation: &Operation) -> bool {
    matches!(operation, Operation::CancelLock { .. } | Operation::ReleaseLocks { .. })
        || as_holder(operation).is_some()
}

/// The form of an operation on locks that also works in a delegation.
fn as_holder(operation: &Operation) -> Option<Operation> {
    if let Operation::SetLock { ino, lock, wait } = *operation {
        Some(Operation::SetLockAsHolder { ino, lock, wait })
    } else if let Operation::GetLock { ino, lock } = *operation {
        Some(Operation::GetLockAsHolder { ino, lock })
    } else {
        None
    }
}

/// The files and directories that an operation names and changes.
fn changed(operation: &mut Operation) -> Vec<Ino> {
    let source = usize::from(matches!(operation, Operation::Copy { .. }));
    operation.inos().skip(source).map(|ino| *ino).collect()
}

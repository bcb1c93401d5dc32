//! Where an operation is executed: here, or at the replicas.

pub(super) mod rules;
#[cfg(test)]
mod tests;

use alloc::vec::Vec;
use core::ops::ControlFlow::{Break, Continue};

use bftfs_fs::internals::{encode_call, holds};
use bftfs_fs::{
    Call, Credentials, Errno, Ino, Operation, Outcome, Response, access, decode_outcome,
};
use bftfs_proto::client::How;
use bytes::Bytes;

use crate::cache::AnswerStore;

use super::absent::ALL;
use super::credit::FILE_BYTES_MAX;
use super::held::{Held, Missing};
use super::locks::{is_of_locks, locked_file, with_class};
use super::waits::Waiting;
use super::{Request, Submission, WriteBehind};

/// A holder executes no operation of a higher level. Those need what only the replicas have, such
/// as snapshots.
const HOLDER_LEVEL: u32 = 2;

/// A delegation that has served so many changes is asked for again soon after a return.
const WORTHWHILE_CHANGES: u64 = 64;

/// What the delegations make of a call.
pub(crate) enum Route {
    /// They have taken it. Without an outcome, it waits or is under way.
    Taken(Option<Outcome>),
    /// It concerns none of them.
    Replicas(Submission),
    /// It looks up the directory of the one with this last number. The call asks for the right to.
    Search(Submission, Ino, Call),
}

impl WriteBehind {
    /// Executes an operation here, or sends it on. Returns the outcome if there is one.
    pub(super) fn take(
        &mut self,
        submission: Submission,
        known: &dyn AnswerStore,
    ) -> Option<Outcome> {
        match self.route(submission, known) {
            Route::Taken(outcome) => return outcome,
            Route::Replicas(submission) => self.pass(submission),
            Route::Search(submission, last, question) => self.search(submission, last, &question),
        }
        None
    }

    /// Takes an operation if it concerns a delegation, or must wait for the log.
    pub(crate) fn route(&mut self, mut submission: Submission, known: &dyn AnswerStore) -> Route {
        if self.resends.has_ticket(submission.ticket) {
            return Route::Replicas(submission);
        }
        if let Some(files) = self.resends.hold_up(&mut submission.call.operation) {
            self.wait_for_log(Waiting::Again(submission, files));
            return Route::Taken(None);
        }
        if !self.settings.delegates && self.held.is_empty() && self.lost.is_seen() {
            return Route::Replicas(submission);
        }
        let operation = &mut submission.call.operation;
        if self.lost.forbids(operation) {
            return Route::Taken(Some(Err(Errno::EIO)));
        }
        if let Some(last) = self.custodies.delegation_for(operation) {
            return Route::Taken(self.take_here(last, submission, known));
        }
        let files = operation.files().unwrap_or_default();
        let homes = files.iter().map(|ino| self.home_of(*ino)).collect::<Vec<_>>();
        Route::Taken(match homes.iter().flatten().next() {
            None => return self.route_elsewhere(submission, files.first().copied()),
            Some(_) if submission.how == How::Guess => Some(Err(Errno::EAGAIN)),
            Some(_) if is_of_locks(operation) => {
                self.pass_after_log(submission);
                None
            }
            Some(&last) if homes.iter().all(|home| *home == Some(last)) => {
                self.take_here(last, submission, known)
            }
            Some(&last) => {
                homes.iter().flatten().for_each(|last| self.give_back(*last));
                self.wait_for_return(last, submission)
            }
        })
    }

    pub(super) fn take_here(
        &mut self,
        last: Ino,
        submission: Submission,
        known: &dyn AnswerStore,
    ) -> Option<Outcome> {
        let held = self.held.get_mut(&last)?;
        let stands = || known.lookup(&holds(held.top())).is_some_and(|answer| is_done(&answer));
        let is_trusted =
            self.async_write && held.file.is_some() && submission.call.operation.data().is_some();
        if held.is_returning || held.is_incomplete() || !is_trusted && !stands() {
            return self.wait_for_return(last, submission);
        }
        self.execute(last, submission)
    }

    /// Has an operation wait until a delegation was returned, or is known to stand.
    pub(super) fn wait_for_return(&mut self, last: Ino, submission: Submission) -> Option<Outcome> {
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
    pub(super) fn leave_to_replicas(
        &mut self,
        last: Ino,
        submission: Submission,
    ) -> Option<Outcome> {
        let held = self.held.get(&last)?;
        if held.file.is_none() && held.changes < WORTHWHILE_CHANGES {
            self.wish.refused(self.now);
        }
        self.give_back(last);
        self.wait_for_return(last, submission)
    }

    /// Executes an operation in a delegation that stands.
    pub(super) fn execute(&mut self, last: Ino, submission: Submission) -> Option<Outcome> {
        if let Some(ino) = locked_file(&submission.call.operation) {
            return self.lock_here(last, ino, submission);
        }
        if !self.terms.has_budget() || submission.call.operation.level() > HOLDER_LEVEL {
            return self.leave_to_replicas(last, submission);
        }
        let (held, mut call) = (self.held.get_mut(&last)?, submission.call.clone());
        held.used = self.now;
        if let Operation::Lookup { parent, name } = &call.operation
            && held.is_named(*parent, name)
            && !held.ranges.contains(*parent)
        {
            call.operation = Operation::Getattr { ino: held.top() };
        }
        if let Some((prefix, files)) = self.uncommitted.before(&mut call.operation, held, &self.log)
        {
            self.wait_for(prefix, Waiting::Again(submission, files));
            return None;
        }
        match rules::adapt(held, &mut call) {
            Continue(()) => {}
            Break(Some(errno)) => return Some(Err(errno)),
            Break(None) => return self.leave_to_replicas(last, submission),
        }
        let is_worth_copying = |of| {
            let bytes = held.absent.unasked_bytes(of, &ALL);
            self.credit.covers(bytes) || held.absent.is_marked(of) && bytes <= FILE_BYTES_MAX
        };
        match held.missing(&call.operation) {
            Missing::Nothing if rules::may_free_room(held, &call.operation) => {
                return self.leave_to_replicas(last, submission);
            }
            Missing::Nothing => held.note_use(&call.operation),
            Missing::Blocks(of, blocks) if blocks != ALL || is_worth_copying(of) => {
                self.wait_for_blocks(last, (of, blocks), submission);
                return None;
            }
            Missing::Blocks(..) | Missing::Unnamed => {
                return self.leave_to_replicas(last, submission);
            }
        }
        let Some(mut outcome) = held.read(last, &call, self.terms.clock.time(self.now)) else {
            return match held.leads_outside(&call.operation) {
                Some(ino) => self.look_outside(submission, ino),
                None => self.change(last, submission, call),
            };
        };
        if rules::may_keep_rights(held, &call.operation, &outcome) {
            return self.leave_to_replicas(last, submission);
        }
        self.status.local += 1;
        if let Ok(Response::Data(data)) = &outcome {
            let bytes = held.unread.min(data.len() as u64);
            held.unread -= bytes;
            self.credit.used(bytes);
        } else if let Ok(Response::Entries { entries, .. }) = &mut outcome {
            held.absent.listed(entries);
            // As the replicas omit those of delegated files. `.` always has them.
            for entry in entries.iter_mut().filter(|entry| entry.name != ".") {
                entry.attributes.take_if(|_| self.uncommitted.has(entry.ino, &self.log));
            }
        }
        Some(outcome)
    }

    /// Has a change wait for room in the log, or a lock for the log. Later changes wait too.
    pub(super) fn block(&mut self, submission: Submission) -> Option<Outcome> {
        self.log.hurry();
        self.blocked.push_back(submission);
        None
    }

    /// An operation that uses no delegated files, unless it finds them by name. `first` is the
    /// first file that it names.
    fn route_elsewhere(&mut self, submission: Submission, first: Option<Ino>) -> Route {
        let Call { credentials, operation } = &submission.call;
        if let (Some(last), Some(parent)) = (self.named_by(operation), first) {
            if !matches!(operation, Operation::Lookup { .. }) {
                self.give_back(last);
                return Route::Taken(self.wait_for_return(last, submission));
            }
            if submission.how == How::Read {
                let operation = Operation::Access { ino: parent, mask: access::EXECUTE };
                let question = Call { credentials: credentials.clone(), operation };
                return Route::Search(submission, last, question);
            }
        }
        let changed = first.filter(|_| submission.how == How::Ordered);
        // Free space counts what this mount has written.
        if changed.is_none() && *operation != Operation::Statfs {
            return Route::Replicas(submission);
        }
        self.pass_change(submission, changed);
        Route::Taken(None)
    }

    /// Sends on an ordered operation on the file `changed`, or else a statfs.
    pub(super) fn pass_change(&mut self, submission: Submission, changed: Option<Ino>) {
        // Its file would keep the directory from being delegated. It counts when it is returned.
        let counts = !self.asks_for_file(&submission);
        let operation = &submission.call.operation;
        if self.settings.write_behind || changed.is_none() || is_of_locks(operation) {
            self.pass_after_log(submission);
        } else {
            self.pass(submission);
        }
        // The replicas order this change before they delegate its file.
        changed.filter(|_| counts).into_iter().for_each(|ino| self.wish(ino));
    }

    /// Asks the replicas the question of a [`Route::Search`].
    pub(crate) fn search(&mut self, submission: Submission, last: Ino, question: &Call) {
        self.send(Request::Search(submission, last), question.encode(), How::Read);
    }

    /// The delegation whose directory an operation looks up, removes or moves by its name, or
    /// whose one file it names in any way.
    pub(super) fn named_by(&self, operation: &Operation) -> Option<Ino> {
        let uses_directory = matches!(
            operation,
            Operation::Lookup { .. } | Operation::Rmdir { .. } | Operation::Rename { .. }
        );
        let is_named = |held: &Held| {
            let count = if held.file.is_some() { 2 } else { uses_directory.into() };
            operation.names().take(count).any(|(parent, name)| held.is_named(parent, name))
        };
        self.held.iter().find(|(_, held)| is_named(held)).map(|(last, _)| *last)
    }

    pub(super) fn pass_after_log(&mut self, submission: Submission) {
        if self.log.is_empty() {
            self.pass(submission);
        } else {
            self.wait_for_log(Waiting::Operation(submission));
        }
    }

    /// Sends an operation on when the link has room for it.
    pub(crate) fn pass(&mut self, submission: Submission) {
        if self.is_in_turn(submission.bulk_bytes()) {
            self.pass_now(submission);
        } else {
            self.large.push_back(submission);
        }
    }

    /// A new directory or file may become a delegation, and a lock ends none.
    pub(super) fn pass_now(&mut self, mut submission: Submission) {
        let (Call { credentials, operation }, mut how) = (&submission.call, submission.how);
        let is_ordered = how == How::Ordered;
        if let Operation::Mkdir { parent, name, mode } = operation
            && is_ordered
            && self.settings.delegates
        {
            let (parent, name, mode) = (*parent, name.clone(), *mode);
            let operation = Operation::MkdirDelegated { parent, name: name.clone(), mode };
            let encoded = encode_call(credentials, &operation);
            return self.send(Request::Mkdir(submission, parent, name), encoded, how);
        }
        if let Operation::Create { parent, ref name, mode, exclusive, mask, truncate } = *operation
            && self.asks_for_file(&submission)
        {
            let (own, name) = (name.clone(), name.clone());
            let asking =
                Operation::CreateDelegated { parent, name, mode, exclusive, mask, truncate };
            let encoded = encode_call(credentials, &asking);
            return self.send(Request::Create(submission, parent, own), encoded, how);
        }
        let is_mark = matches!(operation, Operation::DoubtLocks { .. });
        if is_ordered && (is_mark || is_of_locks(operation)) {
            // It would be refused before the return of a custody.
            self.send_custodies();
            how = How::Fenced;
        }
        let may_hold = self.terms.has_budget() && (is_ordered || self.asks_for_delegations());
        let other_form = with_class(operation).filter(|_| may_hold);
        let encoded = match other_form {
            Some(operation) => encode_call(credentials, &operation),
            None => submission.call.encode_shared(),
        };
        let encoded = match submission.unchanged_since {
            Some(since) => encode_call(
                &Credentials::default(),
                &Operation::IfUnchanged { since, data: encoded },
            ),
            None => encoded,
        };
        self.send(Request::Pass(submission), encoded, how);
    }
}

fn is_done(answer: &Bytes) -> bool {
    decode_outcome(answer) == Ok(Ok(Response::Done))
}

//! What follows from the replicas' answers.

use bftfs_fs::{Errno, Ino, Operation, Outcome, Response, WANTED_NANOS_MAX, decode_outcome};
use bftfs_proto::client::Failure;
use bftfs_proto::types::Mono;
use bytes::Bytes;

use crate::cache::AnswerStore;

use super::held::Held;
use super::output::FileOutput;
use super::{Submission, WriteBehind};

/// The first pause before an operation is repeated whose files another mount holds. Later it is a
/// quarter of the time that the operation has waited.
const RETRY_NANOS: u64 = 1_000_000;
/// The longest pause. The replicas leave the files to everybody for longer.
const RETRY_NANOS_MAX: u64 = 32_000_000;

impl WriteBehind {
    /// The outcome in the answer to a call.
    pub(super) fn decode(&mut self, result: Result<Bytes, Failure>) -> Result<Outcome, Failure> {
        Ok(decode_outcome(&result?).unwrap_or_else(|_| {
            self.outputs.push_back(FileOutput::Undecodable);
            Err(Errno::EIO)
        }))
    }

    pub(super) fn on_result(&mut self, submission: Submission, result: Result<Outcome, Failure>) {
        self.weigh_custody(&submission, &result);
        let ticket = submission.ticket;
        if let Some(result) = result.map(|outcome| self.judge(submission, outcome)).transpose() {
            self.complete(ticket, result);
        }
    }

    /// What the caller is told if the replicas answer this. `None` if the operation is repeated.
    pub(crate) fn judge(
        &mut self,
        mut submission: Submission,
        outcome: Outcome,
    ) -> Option<Outcome> {
        match outcome {
            // For these it may mean that an index is being built, which has no bound.
            Err(Errno::EBUSY) if submission.call.operation.client_record().is_none() => {
                self.retry(submission);
                None
            }
            Err(Errno::ESTALE) if self.lost.concerns(&mut submission.call.operation) => {
                Some(Err(Errno::EIO))
            }
            Ok(Response::Entries { mut entries, end }) => {
                self.hide_new_files(&mut entries);
                Some(Ok(Response::Entries { entries, end }))
            }
            outcome => Some(outcome),
        }
    }

    /// Another mount still uses the files of an operation alone. It was told to return them.
    fn retry(&mut self, submission: Submission) {
        if self.now >= submission.since.after(self.settings.patience_nanos).after(WANTED_NANOS_MAX)
            || self.withdrawn.contains(&submission.ticket)
        {
            return self.complete(submission.ticket, Err(Failure::Deadline));
        }
        self.knocks.refused(&submission, self.now);
        let waited = self.now.0.saturating_sub(submission.since.0);
        let pause = (waited / 4).clamp(RETRY_NANOS, RETRY_NANOS_MAX);
        self.retries.push((self.now.after(pause), submission));
    }

    /// The operation that was last put off for that reason, and its ticket.
    pub(crate) fn last_retry(&mut self) -> Option<(u64, &mut Operation)> {
        self.retries.last_mut().map(|(_, retry)| (retry.ticket, &mut retry.call.operation))
    }

    pub(super) fn on_made(
        &mut self,
        submission: Submission,
        (parent, name): (Ino, Bytes),
        sent_at: Mono,
        result: Result<Outcome, Failure>,
    ) {
        let Ok(Ok(Response::Delegated { attributes, last })) = result else {
            if result.is_err() {
                self.expect_strays();
            }
            return self.on_result(submission, result);
        };
        // The answer may be so late that the directory was used, and asked for again. The replicas
        // would then confirm the new delegation, in which it is not empty. Any later number may be
        // of one of its ranges.
        if self.held.contains_key(&last) || attributes.ino <= self.wished {
            self.expect_strays();
        } else {
            self.learn_time(attributes.ctime, sent_at);
            self.hold(last, Held::new(&attributes, last, (parent, name)), sent_at);
            self.make_way(0);
        }
        self.complete(submission.ticket, Ok(Ok(Response::Attributes(attributes))));
    }

    /// The replicas granted a delegation. Returns whether it is kept.
    pub(super) fn hold(&mut self, last: Ino, mut held: Held, asked_at: Mono) -> bool {
        (held.used, held.small_file_bytes) = (self.now, self.settings.small_file_bytes());
        let is_stray = self.strays.as_mut().is_some_and(|strays| strays.remove(&held.number()));
        // The replicas have then revoked that file, or the answer to its return is on its way.
        let overlaps = self.held.keys().any(|ino| *ino != last && held.ranges.contains(*ino));
        let is_file = held.file.is_some() && self.asks_for_delegations();
        self.held.insert(last, held);
        let has_room = self.terms.short_at.is_none_or(|short_at| short_at < asked_at);
        // A first create may overtake the question for the budget, which its first write needs.
        let may_hold = self.may_hold() || is_file && self.terms.is_asking && self.is_clear();
        let is_kept = may_hold && has_room && !is_stray && !overlaps;
        if !is_kept {
            self.give_back(last);
        }
        is_kept
    }

    /// From now on the replicas may have granted delegations that this mount does not know.
    pub(super) fn expect_strays(&mut self) {
        self.strays.get_or_insert_default();
    }

    pub(super) fn on_search(
        &mut self,
        submission: Submission,
        last: Ino,
        result: Result<Outcome, Failure>,
        known: &dyn AnswerStore,
    ) {
        let ticket = submission.ticket;
        let result = result.map(|right| self.searched(submission, last, right, known));
        result.transpose().into_iter().for_each(|result| self.complete(ticket, result));
    }

    /// The directory of a delegation has its name as long as it is held. Only the right to look it
    /// up had to be asked for.
    pub(crate) fn searched(
        &mut self,
        submission: Submission,
        last: Ino,
        right: Outcome,
        known: &dyn AnswerStore,
    ) -> Option<Outcome> {
        if right.is_err() {
            self.judge(submission, right)
        } else if self.named_by(&submission.call.operation) == Some(last) {
            self.take_here(last, submission, known)
        } else {
            self.take(submission, known)
        }
    }

    pub(super) fn on_proof(
        &mut self,
        last: Ino,
        sent_at: Mono,
        result: &Result<Bytes, Failure>,
        known: &dyn AnswerStore,
    ) {
        let Some(held) = self.held.get_mut(&last) else { return };
        held.is_asking = false;
        if held.is_returning {
            return;
        }
        // Only the answer to the log tells whether anything is lost.
        if result.is_ok() && outcome_of(result) != Some(Ok(Response::Done)) {
            return self.give_all_back();
        }
        for submission in core::mem::take(&mut held.waiting) {
            let ticket = submission.ticket;
            let is_kept = self.held.get(&last).is_some_and(|held| !held.is_returning);
            // The answer may be older than an operation that came after the question.
            let is_covered = is_kept && submission.since <= sent_at;
            let result = match result {
                Err(failure) if is_covered => Some(Err(*failure)),
                Ok(_) if is_covered => self.execute(last, submission).map(Ok),
                _ => self.take(submission, known).map(Ok),
            };
            result.into_iter().for_each(|result| self.complete(ticket, result));
        }
    }
}

/// What the replicas answered, if they did.
pub(super) fn outcome_of(result: &Result<Bytes, Failure>) -> Option<Outcome> {
    decode_outcome(result.as_ref().ok()?).ok()
}

//! Operations that wait here, and for how long.
//!
//! On a slow link one log may take longer than the user's patience, which is meant for a cluster
//! without a quorum. So that time counts from the last ordered answer, and a mount that has heard
//! nothing for a while asks something small. All that wait here are served in order, so there is no
//! other limit while the link carries what is before them.

use alloc::vec::Vec;

use bftfs_fs::{Ino, Outcome, Response, WANTED_NANOS_MAX, encode_outcome};
use bftfs_proto::client::Failure;
use bftfs_proto::types::Mono;

use crate::cache::AnswerStore;

use super::log::Prefix;
use super::output::FileOutput;
use super::{Submission, WriteBehind};

/// After this part of its patience without an answer, the mount asks.
const SILENT_PART: u64 = 4;

/// What waits until the log before it was executed, or the appends.
#[derive(Debug)]
pub(super) enum Waiting {
    /// It is sent on then.
    Operation(Submission),
    /// It is routed then, unless writes to one of these files were lost.
    Again(Submission, Vec<Ino>),
    /// An fsync or an unlock. It fails if changes of its file are lost meanwhile.
    Flush { ticket: u64, ino: Ino, outcome: Outcome, since: Mono },
    /// The outcome of the last change in that log.
    Answer { ticket: u64, outcome: Outcome, since: Mono },
}

impl Waiting {
    /// Its ticket, and when it was submitted.
    pub(super) fn caller(&self) -> (u64, Mono) {
        match *self {
            Self::Operation(Submission { ticket, since, .. })
            | Self::Again(Submission { ticket, since, .. }, _)
            | Self::Flush { ticket, since, .. }
            | Self::Answer { ticket, since, .. } => (ticket, since),
        }
    }
}

impl WriteBehind {
    /// Ends an operation as if its deadline had passed, unless a request carries it
    /// ([`Self::request_of`]). If it was not executed, it never is.
    pub(crate) fn withdraw(&mut self, ticket: u64) {
        self.end_waits(|(waiting, _)| waiting == ticket);
        if let Some(at) = self.retries.iter().position(|(_, retry)| retry.ticket == ticket) {
            self.retries.remove(at);
            self.complete(ticket, Err(Failure::Deadline));
        }
    }

    /// The same, also if a request carries it.
    pub(crate) fn cancel(&mut self, ticket: u64) {
        let Some(request) = self.request_of(ticket) else { return self.withdraw(ticket) };
        self.withdrawn.insert(ticket);
        self.outputs.push_back(FileOutput::Withdraw(request));
    }

    pub(super) fn wait_for_log(&mut self, waiting: Waiting) {
        self.wait_for(Prefix(None, self.log.end()), waiting);
    }

    pub(super) fn wait_for(&mut self, prefix: Prefix, waiting: Waiting) {
        self.log.hurry();
        self.waiting.push_back((prefix, waiting));
    }

    /// The part of the log to wait for, if the replicas lack changes of this file that a close or
    /// an unlock promises.
    pub(super) fn unsent_of(&self, ino: Ino) -> Option<Prefix> {
        self.log.prefix_of(ino).or_else(|| self.resends.has(ino).then_some(Prefix(None, 0)))
    }

    /// Whether [`Self::wait_for_file`] would wait.
    pub(crate) fn has_unsent(&self, ino: Ino) -> bool {
        self.unsent_of(ino).is_some()
    }

    /// Completes `ticket` once the present changes of a delegated file are confirmed or lost.
    pub(crate) fn wait_for_file(&mut self, now: Mono, ticket: u64, ino: Ino) {
        self.now = now;
        let outcome = Ok(Response::Done);
        match self.unsent_of(ino) {
            Some(prefix) => self.wait_for(prefix, Waiting::Answer { ticket, outcome, since: now }),
            None => self.complete(ticket, Ok(outcome)),
        }
        self.send_log();
    }

    /// Completes what waited for the part of the log that was executed.
    pub(super) fn settle(&mut self, known: &dyn AnswerStore) {
        for (prefix, waiting) in core::mem::take(&mut self.waiting) {
            match waiting {
                _ if !self.log.is_past(prefix) || !self.resends.is_empty() => {
                    self.waiting.push_back((prefix, waiting));
                }
                Waiting::Flush { ticket, outcome, .. }
                | Waiting::Answer { ticket, outcome, .. } => {
                    self.complete(ticket, Ok(outcome));
                }
                Waiting::Operation(submission) => self.pass(submission),
                Waiting::Again(submission, _) => self.again(submission, known),
            }
        }
    }

    /// The tickets of all that wait for a log or a delegation of this mount, and since when.
    fn callers(&self) -> impl Iterator<Item = (u64, Mono)> {
        let submissions = self.held.values().flat_map(|held| &held.waiting).chain(&self.blocked);
        let submitted =
            submissions.chain(&self.large).map(|submission| (submission.ticket, submission.since));
        let held = self.appends.waiting.iter().map(|(_, waiting)| waiting.caller());
        submitted.chain(self.waiting.iter().map(|(_, waiting)| waiting.caller())).chain(held)
    }

    fn deadline(&self, since: Mono) -> Mono {
        let start =
            self.pace.heard.clamp(since, since.max(self.pace.moved).after(WANTED_NANOS_MAX));
        start.after(self.settings.patience_nanos)
    }

    /// When to ask the replicas something small. The answer extends the deadlines of large
    /// operations that pass through, too.
    fn question_due(&self, oldest: Option<Mono>) -> Option<Mono> {
        let requests = self.pace.is_passing().then(|| self.requests.values()).into_iter().flatten();
        let passed = requests.filter_map(|(_, request)| request.submission());
        let large = passed.filter(|passed| passed.bulk_bytes() > 0).map(|passed| passed.since);
        let since = large.chain(oldest).min()?;
        let silent = since.max(self.pace.heard).max(self.terms.answered_since()?);
        Some(silent.after((self.settings.patience_nanos / SILENT_PART).max(1)))
    }

    /// When [`Self::end_late_waits`] is due.
    pub(super) fn waits_due(&self) -> Option<Mono> {
        let oldest = self.callers().map(|(_, since)| since).min();
        let deadline = oldest.map(|since| self.deadline(since));
        deadline.into_iter().chain(self.question_due(oldest)).min()
    }

    pub(super) fn end_late_waits(&mut self) {
        let callers = self.callers().map(|(_, since)| since);
        let late = callers.filter(|since| self.deadline(*since) <= self.now).max();
        if let Some(late) = late {
            self.end_waits(|(_, since)| since <= late);
        }
        let oldest = self.callers().map(|(_, since)| since).min();
        if self.question_due(oldest).is_some_and(|due| due <= self.now) {
            self.ask_for_terms();
        }
    }

    fn end_waits(&mut self, ends: impl Fn((u64, Mono)) -> bool) {
        let ended: Vec<_> = self.callers().filter(|caller| ends(*caller)).collect();
        let stays = |submission: &Submission| !ends((submission.ticket, submission.since));
        self.held.values_mut().for_each(|held| held.waiting.retain(stays));
        self.blocked.retain(stays);
        self.large.retain(stays);
        self.appends.waiting.retain(|(_, waiting)| !ends(waiting.caller()));
        self.waiting.retain(|(_, waiting)| {
            let stays = !ends(waiting.caller());
            if let (Waiting::Answer { outcome, .. }, false) = (waiting, stays) {
                self.outputs.push_back(FileOutput::Late(encode_outcome(outcome)));
            }
            stays
        });
        ended.into_iter().for_each(|(ticket, _)| self.complete(ticket, Err(Failure::Deadline)));
    }
}

//! Delegations of directories that exist already.
//!
//! When a mount changes files again and again through the replicas, it asks for the delegation of
//! their directory, and copies the records of all files in it. Contents follow when they are used.

use bftfs_proto::client::{Failure, How};
use bftfs_proto::types::Mono;
use bytes::Bytes;

use crate::attributes::Ino;
use crate::errno::Errno;
use crate::operation::{Operation, Response};
use crate::sessions::home::{TURN_NANOS, continuation, decode_records};

use super::answers::outcome_of;
use super::held::Held;
use super::{CachedRead, Request, Submission, WriteBehind};

/// So many changes in so short a time, in nanoseconds, are worth a delegation.
const CHANGES: u32 = 4;
const CHANGES_NANOS: u64 = 1_000_000_000;
/// The pause after a request that was refused for more than a turn, in nanoseconds.
const PAUSE_NANOS: u64 = 5_000_000_000;
/// How long nudges may arrive after the answer to the operation that caused them, in nanoseconds.
const LATE_NANOS: u64 = 30_000_000;

/// The changes that a mount has sent to the replicas one by one.
#[derive(Debug, Default)]
pub(super) struct Wish {
    changes: u32,
    since: Mono,
    /// Asks for nothing before.
    not_before: Mono,
    /// Has asked once, and will ask again when the turn of the others is over.
    has_asked: bool,
    /// A request has no answer yet.
    is_asking: bool,
}

impl Wish {
    /// Another change. Whether to ask for a delegation.
    fn grows(&mut self, now: Mono) -> bool {
        if now >= self.since.after(CHANGES_NANOS) {
            (self.changes, self.since) = (0, now);
        }
        self.changes += 1;
        let asks = self.changes >= CHANGES && now >= self.not_before && !self.is_asking;
        if asks {
            self.is_asking = true;
            self.not_before = now.after(if self.has_asked { PAUSE_NANOS } else { TURN_NANOS });
            self.has_asked = !self.has_asked;
        }
        asks
    }

    /// A delegation would not help soon.
    pub(super) fn refused(&mut self, now: Mono) {
        self.not_before = now.after(PAUSE_NANOS);
    }
}

impl WriteBehind {
    /// A change of this file is sent to the replicas.
    pub(super) fn wish(&mut self, ino: Ino) {
        self.credit.changed();
        // A refused operation may need the directory itself.
        if self.may_hold()
            && self.knocks.is_empty()
            && self.credit.is_even()
            && self.wish.grows(self.now)
        {
            self.wished = ino;
            self.make_way(PAUSE_NANOS);
            self.ask(Request::Grant, Operation::Redelegate { ino }, How::Ordered);
        }
    }

    pub(super) fn on_granted(&mut self, sent_at: Mono, result: &Result<Bytes, Failure>) {
        self.wish.is_asking = false;
        let (attributes, last, next, parent, name, time) = match outcome_of(result) {
            Some(Ok(Response::Granted { attributes, last, next, parent, name, time })) => {
                (attributes, last, next, parent, name, time)
            }
            Some(Err(Errno::EAGAIN)) => return,
            None => return self.expect_strays(),
            Some(_) => return self.wish.refused(self.now),
        };
        self.wish = Wish::default();
        // What is said of an earlier delegation does not concern this one.
        let is_earlier = |request: &Request| match request {
            Request::Proof(of) | Request::Copy(of, _) => *of == last,
            Request::Pass(_)
            | Request::Mkdir(..)
            | Request::Search(..)
            | Request::Grant
            | Request::Budget
            | Request::Release
            | Request::Knock
            | Request::Log(_) => false,
        };
        self.requests.retain(|_, (_, request)| !is_earlier(request));
        self.learn_time(time, sent_at);
        let mut held = Held::again(attributes.ino, next, (parent, name));
        let mut passed = self.requests.values().filter_map(|(_, request)| request.submission());
        if passed.next().is_some() || !self.retries.is_empty() {
            (held.settled, held.last_early) = (self.now.after(LATE_NANOS), self.last_request);
        }
        if self.hold(last, held, sent_at) {
            self.copy(last, None, Bytes::new());
        }
    }

    /// Whether a nudge may be for an operation of this mount that the grant has overtaken. Those
    /// for other mounts are repeated.
    pub(super) fn may_be_own_nudge(&self, held: &Held) -> bool {
        let mut early = self.requests.range(..=held.last_early).map(|(_, (_, request))| request);
        self.now < held.settled || early.any(|request| request.submission().is_some())
    }

    /// An operation that was sent as this request has its answer.
    pub(super) fn expect_own_nudges(&mut self, request: u64) {
        let overtaken = self.held.values_mut().filter(|held| request <= held.last_early);
        overtaken.for_each(|held| held.settled = self.now.after(LATE_NANOS));
    }

    /// Copies records after `after`: of all files, or the contents of one.
    fn copy(&mut self, last: Ino, of: Option<Ino>, after: Bytes) {
        let Some(held) = self.held.get_mut(&last) else { return };
        held.is_asking |= of.is_none();
        let operation = Operation::Records { top: held.top(), of, after };
        self.ask(Request::Copy(last, of), operation, How::Read);
    }

    /// An operation needs contents that are not here.
    pub(super) fn wait_for_contents(&mut self, last: Ino, of: Ino, submission: Submission) {
        let Some(held) = self.held.get_mut(&last) else { return };
        held.waiting.push(submission);
        if held.copying.insert(of, true).is_some() {
            return;
        }
        let guesses = held.guess_after(of);
        held.copying.extend(guesses.iter().map(|ino| (*ino, false)));
        let bytes = guesses.iter().chain([&of]).map(|ino| held.absent_bytes_of(*ino)).sum();
        held.unread += bytes;
        self.credit.copied(bytes);
        for ino in [of].into_iter().chain(guesses) {
            self.copy(last, Some(ino), Bytes::new());
        }
    }

    pub(super) fn on_copied(
        &mut self,
        last: Ino,
        of: Option<Ino>,
        result: &Result<Bytes, Failure>,
        known: CachedRead<'_>,
    ) {
        if let (None, Ok(records)) = (of, result) {
            self.credit.copied(records.len() as u64);
        }
        let Some(held) = self.held.get_mut(&last) else { return };
        let records = match outcome_of(result) {
            Some(Ok(Response::Data(data))) => decode_records(&data.to_bytes()),
            _ => None,
        };
        match (of, records) {
            // It was removed meanwhile, perhaps also at the replicas.
            (Some(ino), _) if !held.lacks_contents_of(ino) => {}
            (_, Some(records)) => {
                let after = continuation(&records);
                held.insert(records);
                match after {
                    Some(after) => return self.copy(last, of, after),
                    None => held.is_here(of),
                }
            }
            (Some(ino), None) if held.copying.get(&ino) == Some(&false) => {}
            (_, None) => return self.give_back(last),
        }
        match of {
            Some(ino) => drop(held.copying.remove(&ino)),
            None => held.is_asking = false,
        }
        let waiting = core::mem::take(&mut held.waiting);
        self.make_room();
        waiting.into_iter().for_each(|submission| self.again(submission, known));
    }
}

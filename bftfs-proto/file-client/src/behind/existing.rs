//! Delegations of directories that exist already.
//!
//! When a mount changes files again and again through the replicas, it asks for the delegation of
//! their directory, and copies the records of all files in it. Contents follow when they are used.

use alloc::vec::Vec;
use core::ops::Range;

use bftfs_fs::internals::{
    BLOCK_BYTES, DelegatedRecord, Ranges, TURN_NANOS, continuation, decode_records,
};
use bftfs_fs::{Errno, Ino, Operation, ROOT, Response};
use bftfs_proto::client::{Failure, How};
use bftfs_proto::types::Mono;
use bytes::Bytes;

use crate::cache::AnswerStore;

use super::absent::Asked;
use super::answers::outcome_of;
use super::held::Held;
use super::{Request, Submission, WriteBehind};

/// So many changes in so short a time, in nanoseconds, are worth a delegation.
const CHANGES: u32 = 4;
const CHANGES_NANOS: u64 = 1_000_000_000;
/// The files whose records a mount copies for a few changes, and for each further change that has
/// waited for the replicas. So it never copies for much longer than it has waited.
const FILES: u64 = 8 << 10;
const FILES_FOR_A_CHANGE: u64 = 256;
/// The memory that the records of a file take, in bytes.
const FILE_BYTES: u64 = 512;
/// The pause after a request that was refused for more than a turn, in nanoseconds.
const PAUSE_NANOS: u64 = 5_000_000_000;
/// The pause for a directory whose records the replicas could not read, in nanoseconds.
const UNREADABLE_NANOS: u64 = 300_000_000_000;
/// How long nudges may arrive after the answer to the operation that caused them, in nanoseconds.
const LATE_NANOS: u64 = 30_000_000;
/// For how long an operation without an answer excuses nudges, in nanoseconds. It may be parked.
const UNANSWERED_NANOS: u64 = 2_000_000_000;
/// The time in addition for each byte of a large one. A link of 1 Mbit/s to four replicas takes it.
const BYTE_NANOS: u64 = 32_000;
/// The most files whose refusals are remembered.
const REFUSED_MAX: usize = 1024;

/// How blocks were asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// With their keys and lengths. Every replica reads and hashes them.
    Records,
    /// Only their bytes, which one replica reads.
    Full,
}

/// The changes that a mount has sent to the replicas one by one.
#[derive(Debug, Default)]
pub(super) struct Wish {
    changes: u32,
    since: Mono,
    /// All of them since the last grant.
    sent: u64,
    /// The directory had too many files. Asks again after so many changes.
    again_at: Option<u64>,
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
        self.sent += 1;
        let is_due = now >= self.not_before || self.again_at.is_some_and(|at| self.sent >= at);
        let asks = self.changes >= CHANGES && is_due && !self.is_asking;
        if asks {
            (self.is_asking, self.again_at) = (true, None);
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
        if ino == ROOT {
            return;
        }
        self.credit.changed();
        // A refused operation may need the directory itself.
        if self.settings.delegates
            && self.may_hold()
            && self.knocks.is_empty()
            && self.credit.is_even()
            && self.refused.get(&ino) != Some(&true)
            && !self.is_unreadable(ino)
            && self.wish.grows(self.now)
        {
            self.wished = ino;
            self.make_way(PAUSE_NANOS);
            let files_max = self.files_max();
            self.ask(Request::Grant, Operation::RedelegateRanges { ino, files_max }, How::Ordered);
        }
    }

    fn is_unreadable(&self, ino: Ino) -> bool {
        self.unreadable.iter().any(|(until, files)| self.now < *until && files.contains(ino))
    }

    fn files_max(&self) -> u64 {
        (FILES + FILES_FOR_A_CHANGE * self.wish.sent).min(self.settings.bytes_max / FILE_BYTES)
    }

    pub(super) fn on_granted(&mut self, sent_at: Mono, result: &Result<Bytes, Failure>) {
        self.wish.is_asking = false;
        let (mut held, time) = match outcome_of(result) {
            Some(Ok(Response::RegrantedRanges { ranges, next, parent, name, time, rule }))
                if !ranges.is_empty() =>
            {
                (Held::again(Ranges(ranges), next, (parent, name), rule), time)
            }
            Some(Err(Errno::EAGAIN)) => return,
            Some(Err(Errno::EFBIG)) => {
                self.wish.again_at = Some(2 * self.wish.sent);
                return self.wish.refused(self.now);
            }
            Some(Err(Errno::EOPNOTSUPP)) => return self.ask_if_retained(),
            None => return self.expect_strays(),
            Some(_) => return self.wish.refused(self.now),
        };
        let (_, last) = held.ranges.0[0];
        (self.wish, held.stood_at) = (Wish::default(), time);
        // What is said of an earlier delegation does not concern this one.
        let is_earlier = |request: &Request| match request {
            Request::Proof(of) | Request::Copy(of) | Request::Blocks(of, ..) => *of == last,
            Request::Pass(_)
            | Request::Mkdir(..)
            | Request::Create(..)
            | Request::Search(..)
            | Request::Outside(..)
            | Request::Grant
            | Request::Custody(_)
            | Request::Retained(_)
            | Request::Budget
            | Request::Knock
            | Request::Log(_) => false,
        };
        self.requests.retain(|_, (_, request)| !is_earlier(request));
        self.learn_time(time, sent_at);
        let mut passed = self.requests.values().filter_map(|(_, request)| request.submission());
        if passed.next().is_some() || !self.retries.is_empty() {
            (held.settled, held.last_early) = (self.now.after(LATE_NANOS), self.last_request);
        }
        // A new file in it may have a number that is not remembered.
        let is_unreadable = self.is_unreadable(held.top());
        if self.hold(last, held, sent_at) && !is_unreadable {
            self.copy(last, Bytes::new());
        } else if is_unreadable {
            self.wish.refused(self.now);
            self.give_back(last);
        }
    }

    /// No retained directory is delegated. A program that keeps appending there would use up the
    /// requests, and keep other directories from being asked for.
    fn ask_if_retained(&mut self) {
        self.wish.refused(self.now);
        if self.refused.len() >= REFUSED_MAX {
            self.refused.clear();
        }
        let ino = self.wished;
        if self.refused.insert(ino, false).is_none() {
            self.ask(Request::Retained(ino), Operation::RetainedTop { ino }, How::Read);
        }
    }

    pub(super) fn on_retained(&mut self, ino: Ino, result: &Result<Bytes, Failure>) {
        let Some(Ok(Response::RetainedTop(top))) = outcome_of(result) else { return };
        if top.is_some() {
            self.refused.insert(ino, true);
        }
    }

    /// Whether a nudge may be for an operation of this mount that the grant has overtaken. Those
    /// for other mounts are repeated.
    pub(super) fn may_be_own_nudge(&self, held: &Held) -> bool {
        let mut early = self.requests.range(..=held.last_early);
        self.now < held.settled
            || early.any(|(_, (sent_at, request))| {
                let bytes = request.submission().map(Submission::bulk_bytes);
                bytes.is_some_and(|it| self.now < sent_at.after(UNANSWERED_NANOS + it * BYTE_NANOS))
            })
    }

    /// An operation that was sent as this request has its answer.
    pub(super) fn expect_own_nudges(&mut self, request: u64) {
        let overtaken = self.held.values_mut().filter(|held| request <= held.last_early);
        overtaken.for_each(|held| held.settled = self.now.after(LATE_NANOS));
    }

    /// Copies the records of all files, after the key `after`.
    fn copy(&mut self, last: Ino, after: Bytes) {
        let Some(held) = self.held.get_mut(&last) else { return };
        held.is_asking = true;
        let operation = Operation::Records { top: held.top(), of: None, after };
        self.ask(Request::Copy(last), operation, How::Optional);
    }

    pub(super) fn on_copied(
        &mut self,
        last: Ino,
        result: &Result<Bytes, Failure>,
        known: &dyn AnswerStore,
    ) {
        self.credit.copied(result.as_ref().map_or(0, Bytes::len) as u64);
        let Some(held) = self.held.get_mut(&last) else { return };
        let records = records_in(result);
        if matches!(result, Err(Failure::ContentsUnavailable | Failure::ContentsLost))
            || records.is_none() && outcome_of(result) == Some(Err(Errno::EIO))
        {
            self.unreadable.retain(|(until, _)| self.now < *until);
            self.unreadable.push((self.now.after(UNREADABLE_NANOS), held.ranges.clone()));
        }
        if held.is_returning {
            return;
        }
        let Some(records) = records else { return self.give_back(last) };
        let after = continuation(&records);
        held.insert(records, after.is_none());
        held.is_asking = false;
        match after {
            Some(after) => self.copy(last, after),
            None => self.resume(last, known),
        }
    }

    /// An operation needs blocks that are not here.
    pub(super) fn wait_for_blocks(
        &mut self,
        last: Ino,
        (of, blocks): (Ino, Range<u64>),
        submission: Submission,
    ) {
        let Some(held) = self.held.get_mut(&last) else { return };
        held.waiting.push(submission);
        let is_new = held.absent.unasked_bytes(of, &blocks) > 0;
        let guesses = if is_new { held.absent.guess(of, &blocks) } else { Vec::new() };
        let guesses = guesses.into_iter().map(|(ino, blocks)| (ino, blocks, Asked::Guessed));
        // What was dropped is read like any file, not copied for the sake of the delegation.
        let is_free = held.absent.is_marked(of);
        let mut requests = Vec::new();
        for (ino, blocks, why) in [(of, blocks, Asked::Needed)].into_iter().chain(guesses) {
            let bytes = if is_free { 0 } else { held.absent.unasked_bytes(ino, &blocks) };
            if why == Asked::Needed || self.credit.covers(bytes) {
                held.unread += bytes;
                self.credit.copied(bytes);
                requests.extend(held.absent.ask(ino, &blocks, why).into_iter().map(|it| (ino, it)));
            }
        }
        requests.into_iter().for_each(|blocks| self.copy_blocks(last, blocks));
    }

    fn copy_blocks(&mut self, last: Ino, (of, blocks): (Ino, Range<u64>)) {
        let Some(held) = self.held.get(&last) else { return };
        let (top, first, end) = (held.top(), blocks.start, blocks.end);
        let are_full = held.are_full(&(of, first..end));
        let (form, operation) = if are_full {
            (Form::Full, Operation::FullBlocks { top, of, first, end })
        } else {
            (Form::Records, Operation::Blocks { top, of, first, end })
        };
        self.ask(Request::Blocks(last, of, blocks, form), operation, How::Read);
    }

    pub(super) fn on_blocks(
        &mut self,
        last: Ino,
        (of, blocks): (Ino, Range<u64>),
        form: Form,
        result: &Result<Bytes, Failure>,
        known: &dyn AnswerStore,
    ) {
        let Some(held) = self.held.get_mut(&last) else { return };
        let full = outcome_of(result).filter(|_| form == Form::Full);
        // A file that was removed meanwhile lacks nothing.
        if let Some(Ok(Response::Data(data))) = full {
            let bytes = data.to_bytes();
            held.fill(of, &blocks, blocks.clone().zip(bytes.chunks(BLOCK_BYTES).map(Vec::from)));
        } else if let Some(records) = records_in(result) {
            let rest = held.insert_blocks(of, blocks, records);
            if held.absent.lacks(of, &rest) && !held.is_returning {
                self.copy_blocks(last, (of, rest));
            }
        } else if held.absent.failed(of, &blocks) {
            return self.give_back(last);
        }
        self.resume(last, known);
    }

    /// Takes the operations again that wait for records.
    fn resume(&mut self, last: Ino, known: &dyn AnswerStore) {
        self.make_room();
        let waiting = self.held.get_mut(&last).map(|held| core::mem::take(&mut held.waiting));
        waiting.into_iter().flatten().for_each(|submission| self.again(submission, known));
    }
}

fn records_in(result: &Result<Bytes, Failure>) -> Option<Vec<DelegatedRecord>> {
    let Ok(Response::Data(data)) = outcome_of(result)? else { return None };
    decode_records(&data.to_bytes())
}

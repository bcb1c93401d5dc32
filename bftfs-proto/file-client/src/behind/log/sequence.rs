//! One lane of the log: numbered changes, and the operations that carry them.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque, vec_deque};
use alloc::vec::Vec;
use core::mem;
use core::ops::Range;

use bftfs_fs::internals::LOG_STEPS_MAX;
use bftfs_fs::{Call, Credentials, Ino, Lane, Logged, Operation};
use bftfs_proto::client::Failure;
use bftfs_proto::types::Mono;
use bytes::Bytes;

use crate::behind::BehindSettings;
use crate::behind::rewrites::Rewrites;

use super::{CALL_BYTES_MAX, ENTRY_BYTES, Entry, size_in_log};

/// The steps that the replicas take for a change, beyond those that it took here: a part of these,
/// and some more.
const ENTRY_STEPS: (u64, u64) = (2, 16);
/// A log of this size is sent without waiting for more.
const LOG_BYTES: u64 = 512 << 10;
/// Large logs that are under way at once.
const LOGS_MAX: u32 = 8;

/// After this part of the time that a change may wait, without further ones, the log is sent.
const QUIET_PART: u64 = 10;

/// A log that was sent.
#[derive(Debug)]
pub(in crate::behind) struct Sent {
    pub(in crate::behind) lane: Lane,
    /// It has the form of level 6.
    pub(in crate::behind) names_lane: bool,
    /// How many logs of its lane were sent before it.
    turn: u64,
    /// The size of its changes.
    pub(in crate::behind) bytes: u64,
    /// How many operations of the lane are executed after it.
    pub(in crate::behind) end: u64,
    /// The directories that it returns.
    pub(in crate::behind) returned: Vec<Ino>,
}

/// The changes of one lane that the replicas have not confirmed.
#[derive(Debug, Default)]
pub(in crate::behind) struct Sequence {
    entries: VecDeque<Entry>,
    /// The number of the first: that of the operations that the replicas have executed.
    number: u64,
    pub(in crate::behind) bytes: u64,
    pub(super) charged: u64,
    pub(super) rewritten: u64,
    /// When the oldest came, and the newest.
    since: Mono,
    newest: Mono,
    /// Somebody waits for what is before this position.
    pub(super) urgent: u64,
    /// Logs under way, the entries in them, and their size.
    under_way: u32,
    sent: usize,
    sent_bytes: u64,
    /// The directories that they return.
    returning: BTreeSet<Ino>,
    /// One of them was not executed to its end, so those after it are in vain.
    has_gap: bool,
    /// How many logs were sent.
    turns: u64,
    /// The logs before this turn have changes that were given up. Their answers mean nothing.
    first_turn: u64,
    /// Answers that wait for those to earlier logs, by turn. An answer counts only the refusals in
    /// its own log, but confirms all changes before it.
    answers: BTreeMap<u64, (Sent, Result<Bytes, Failure>)>,
    /// Changes before this number were in a log whose answer is lost. They may have been refused:
    /// the replicas do not say so again.
    unheard: u64,
    /// Whether `number` is right. An empty log tells, at first and after changes were given up:
    /// nobody knows which of those were executed.
    is_synced: bool,
    /// The replicas have refused its first change, and so all after it.
    pub(in crate::behind) is_broken: bool,
}

impl Sequence {
    pub(in crate::behind) fn entries(&self) -> vec_deque::Iter<'_, Entry> {
        self.entries.iter()
    }

    fn oldest_turn(&self) -> u64 {
        self.turns - u64::from(self.under_way)
    }

    pub(super) fn has_stale(&self) -> bool {
        self.oldest_turn() < self.first_turn
    }

    /// Whether none of its changes is under way.
    pub(super) const fn is_idle(&self) -> bool {
        self.sent == 0 || self.under_way == 0
    }

    pub(super) fn push(&mut self, entry: Entry, now: Mono) {
        if self.entries.is_empty() {
            self.since = now;
        }
        self.newest = now;
        self.bytes += size_in_log(entry.bytes);
        self.charged += entry.charge;
        self.rewritten += entry.rewritten;
        self.entries.push_back(entry);
    }

    /// When it must be sent: soon after the last change, and under way of many not too late.
    pub(in crate::behind) fn due(&self, settings: &BehindSettings) -> Option<Mono> {
        let waits = !self.entries.is_empty() && self.under_way == 0;
        let quiet = self.newest.after(settings.commit_nanos / QUIET_PART);
        waits.then(|| self.since.after(settings.commit_nanos).min(quiet))
    }

    /// Whether to send a log now, while `window` bytes may be unsent. With `is_due`, there is a
    /// reason besides its changes. While a log is under way, small changes wait for the next one.
    pub(super) fn is_ready(&self, window: u64, is_due: bool, rewrites: &Rewrites) -> bool {
        let is_large = self.bytes - self.sent_bytes >= LOG_BYTES.min(window / 2);
        if self.under_way == 0 {
            is_due || is_large || self.entries.front().is_some_and(|it| it.position < self.urgent)
        } else {
            let has_room = self.under_way < LOGS_MAX && !rewrites.must_wait();
            // It could overtake an empty log. Its answer would then not count before that one's.
            let follows_changes = self.sent > 0 && !self.has_gap;
            is_large && follows_changes && has_room
        }
    }

    /// See [`Log::send`](super::Log::send). `returned` gets the position of the first change that
    /// is left behind. Unless it `names_lane`, the log has the form that replicas know below level
    /// 6.
    pub(super) fn send(
        &mut self,
        (lane, names_lane): (Lane, bool),
        rewrites: &mut Rewrites,
        returned: impl FnOnce(Option<u64>) -> Vec<Ino>,
        number: impl Fn(Ino) -> Ino,
    ) -> (Sent, Bytes) {
        let entries = if self.is_synced { self.part(rewrites) } else { Vec::new() };
        let (first, part) = (self.number + self.sent as u64, self.sent..self.sent + entries.len());
        self.entries.range_mut(part.clone()).for_each(|entry| entry.is_in_doubt = true);
        let bytes = self.entries.range(part.clone()).map(|entry| size_in_log(entry.bytes)).sum();
        let rewritten: u64 = self.entries.range(part.clone()).map(|entry| entry.rewritten).sum();
        rewrites.sent(rewritten.saturating_sub(bytes));
        self.sent += entries.len();
        self.sent_bytes += bytes;
        let next = self.entries.get(self.sent).map(|entry| entry.position);
        let mut returned = if self.is_synced { returned(next) } else { Vec::new() };
        // A second log would end the next delegation of the directory, if that overtook it.
        returned.retain(|top| self.returning.insert(*top));
        let end = first + entries.len() as u64;
        let sent =
            Sent { lane, names_lane, turn: self.turns, bytes, end, returned: returned.clone() };
        self.under_way += 1;
        self.turns += 1;
        let (returned, data) = (returned.into_iter().map(number).collect(), Bytes::new());
        let operation = if names_lane {
            Operation::LaneLog { lane, first, entries, returned, data }
        } else {
            Operation::Log { first, entries, returned, data }
        };
        (sent, self.encode(operation, part))
    }

    /// Encodes a log without data, and then these changes as its data.
    fn encode(&self, operation: Operation, part: Range<usize>) -> Bytes {
        let (log, part) =
            (Call { credentials: Credentials::default(), operation }, self.entries.range(part));
        let length = log.encoded_len() + part.clone().map(|entry| entry.bytes).sum::<usize>();
        let head = log.encode_after(Vec::with_capacity(length));
        let calls = part.map(|entry| entry.widened.as_ref().unwrap_or(&entry.call));
        calls.fold(head, |bytes, call| call.encode_after(bytes)).into()
    }

    /// The next changes that the replicas execute at once: their times and lengths.
    fn part(&self, rewrites: &Rewrites) -> Vec<Logged> {
        let (mut bytes, mut steps, mut rewritten) = (0, 0, 0);
        let fits = |entry: &&Entry| {
            let has_room = steps <= LOG_STEPS_MAX && rewritten < bytes + rewrites.allowed();
            rewritten += entry.rewritten;
            bytes += size_in_log(entry.bytes);
            steps += entry.steps + entry.steps / ENTRY_STEPS.0 + ENTRY_STEPS.1;
            has_room && bytes <= CALL_BYTES_MAX as u64 + ENTRY_BYTES
        };
        let logged = |entry: &Entry| Logged {
            time: entry.time,
            bytes: u32::try_from(entry.bytes).expect("an operation is small"),
        };
        self.entries.iter().skip(self.sent).take_while(fits).map(logged).collect()
    }

    pub(in crate::behind) fn add_answer(&mut self, sent: Sent, result: Result<Bytes, Failure>) {
        self.answers.insert(sent.turn, (sent, result));
    }

    /// The answer to the oldest log under way that still counts, if it has come.
    pub(in crate::behind) fn next_answer(&mut self) -> Option<(Sent, Result<Bytes, Failure>)> {
        loop {
            let answer = self.answers.remove(&self.oldest_turn())?;
            self.under_way -= 1;
            self.returning.retain(|top| !answer.0.returned.contains(top));
            if answer.0.turn >= self.first_turn && !self.is_broken {
                return Some(answer);
            }
        }
    }

    /// A log may have been executed. Each change is executed once, however often it is sent.
    pub(in crate::behind) fn unanswered(&mut self, sent: &Sent) {
        if sent.bytes > 0 {
            self.unheard = self.unheard.max(sent.end);
        }
        self.end_turn(true);
    }

    /// How many of the first changes were in a log whose answer is lost, once the replicas have
    /// executed so many operations of this session.
    pub(in crate::behind) fn unheard(&self, executed: u64) -> usize {
        let count = self.unheard.min(executed).saturating_sub(self.number);
        usize::try_from(count).unwrap_or(usize::MAX)
    }

    /// The answer to a log says that so many operations of this session were executed and not
    /// refused. Returns the changes that this confirms.
    pub(super) fn confirm(&mut self, sent: &Sent, executed: u64, now: Mono) -> Vec<Entry> {
        let mut confirmed = Vec::new();
        if !self.is_synced {
            (self.number, self.is_synced) = (executed, true);
        }
        // What follows this log is confirmed by the answer that counts its refusals.
        while self.number < executed.min(sent.end)
            && let Some(entry) = self.entries.pop_front()
        {
            self.number += 1;
            self.bytes -= size_in_log(entry.bytes);
            self.charged -= entry.charge;
            self.rewritten -= entry.rewritten;
            if self.sent > 0 {
                self.sent -= 1;
                self.sent_bytes -= size_in_log(entry.bytes);
            }
            confirmed.push(entry);
        }
        self.since = now;
        self.end_turn(executed < sent.end);
        confirmed
    }

    /// With `leaves_gap`, the oldest log under way was not executed to its end.
    pub(in crate::behind) fn end_turn(&mut self, leaves_gap: bool) {
        self.has_gap |= leaves_gap;
        if self.under_way == 0 {
            // What was not executed is sent again.
            (self.sent, self.sent_bytes, self.has_gap) = (0, 0, false);
        }
    }

    /// See [`Log::clear`](super::Log::clear).
    pub(super) fn clear(&mut self, are_refused: bool) -> VecDeque<Entry> {
        if are_refused || self.is_broken {
            let heard = self.unheard(u64::MAX);
            self.entries.iter_mut().skip(heard).for_each(|entry| entry.is_in_doubt = false);
        }
        (self.bytes, self.charged, self.rewritten) = (0, 0, 0);
        (self.sent, self.sent_bytes, self.unheard, self.has_gap) = (0, 0, 0, false);
        (self.is_synced, self.is_broken, self.first_turn) = (false, false, self.turns);
        mem::take(&mut self.entries)
    }
}

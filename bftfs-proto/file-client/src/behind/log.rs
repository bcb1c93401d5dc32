//! The log of a mount: changes that it has executed and that the replicas must still execute.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::ops::Range;

use bftfs_fs::internals::LOG_STEPS_MAX;
use bftfs_fs::internals::limit;
use bftfs_fs::{Call, Credentials, Ino, Logged, Operation, WRITE_BYTES_MAX};
use bftfs_proto::client::Failure;
use bftfs_proto::config::OPERATION_BYTES_MAX;
use bftfs_proto::types::{Mono, Wall};
use bytes::Bytes;

use super::BehindSettings;
use super::rewrites::Rewrites;

/// The size of the largest encoded call that fits into a log. A write of
/// [`WRITE_BYTES_MAX`] by a user with many groups does not.
pub const CALL_BYTES_MAX: usize = limit(OPERATION_BYTES_MAX - LOG_HEADER_BYTES, 48 << 10);
/// Room in a log for its first number and for the delegations that it returns.
const LOG_HEADER_BYTES: usize = 1024;

/// The most bytes that one write of a user can carry: the groups take room in the request, too.
#[must_use]
pub fn write_bytes_max(who: &Credentials) -> usize {
    /// More than the numbers of a write take.
    const NUMBERS_BYTES: usize = 64;
    let empty = Call { credentials: who.clone(), operation: Operation::Null }.encoded_len();
    // A call with far too many groups is refused, whatever it carries.
    CALL_BYTES_MAX.saturating_sub(empty + NUMBERS_BYTES).clamp(1, WRITE_BYTES_MAX)
}
/// The most that a time and a length take.
const ENTRY_BYTES: u64 = 16;
/// The steps that the replicas take for a change, beyond those that it took here: a part of these,
/// and some more.
const ENTRY_STEPS: (u64, u64) = (2, 16);
/// A log of this size is sent without waiting for more.
const LOG_BYTES: u64 = 512 << 10;
/// Large logs that are under way at once.
const LOGS_MAX: u32 = 8;

/// After this part of the time that a change may wait, without further ones, the log is sent.
const QUIET_PART: u64 = 10;

/// The bytes that a call takes in a log, if its encoding has these.
pub(super) fn size_in_log(call_bytes: usize) -> u64 {
    call_bytes as u64 + ENTRY_BYTES
}

#[derive(Debug)]
pub(super) struct Entry {
    /// The last number of its delegation.
    pub(super) last: Ino,
    pub(super) time: Wall,
    /// As the program made it.
    pub(super) call: Call,
    /// What is sent in its place (`cold.rs`).
    pub(super) widened: Option<Call>,
    /// The length of what is sent.
    pub(super) bytes: usize,
    /// What it took of the budget.
    pub(super) charge: u64,
    pub(super) steps: u64,
    /// See [`Rewrites::count`].
    pub(super) rewritten: u64,
    /// The files and directories that it changed or made.
    pub(super) changed: Vec<Ino>,
    /// The numbers that it gave to new files.
    pub(super) made: Range<u64>,
    /// A flush promises it.
    pub(super) is_durable: bool,
}

/// A log that was sent.
#[derive(Debug)]
pub(super) struct Sent {
    /// How many logs were sent before it.
    turn: u64,
    /// The size of its changes.
    pub(super) bytes: u64,
    /// How many operations of the session are executed after it.
    pub(super) end: u64,
    /// The directories that it returns.
    pub(super) returned: Vec<Ino>,
}

/// The changes that the replicas have not confirmed.
#[derive(Debug, Default)]
pub(super) struct Log {
    entries: VecDeque<Entry>,
    /// The position of the first of them.
    first: u64,
    /// Its number in the session: that of the operations that the replicas have executed.
    number: u64,
    bytes: u64,
    charged: u64,
    rewritten: u64,
    /// When the oldest came, and the newest.
    since: Mono,
    newest: Mono,
    /// Somebody waits for what is before this position.
    urgent: u64,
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
    pub(super) rewrites: Rewrites,
}

impl Log {
    pub(super) fn len(&self) -> u64 {
        self.entries.len() as u64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> + Clone {
        self.entries.iter()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn charged(&self) -> u64 {
        self.charged
    }

    /// Whether it rewrites as much as the replicas take in a few round trips.
    pub(super) fn rewrites_much(&self) -> bool {
        self.rewritten > self.bytes + self.rewrites.backlog()
    }

    pub(super) fn first(&self) -> u64 {
        self.first
    }

    pub(super) fn end(&self) -> u64 {
        self.first + self.len()
    }

    pub(super) fn hurry(&mut self) {
        self.urgent = self.end();
    }

    fn oldest_turn(&self) -> u64 {
        self.turns - u64::from(self.under_way)
    }

    /// Whether logs are under way whose changes were given up.
    pub(super) fn has_stale(&self) -> bool {
        self.oldest_turn() < self.first_turn
    }

    /// Adds a change, and returns the position after it.
    pub(super) fn push(&mut self, entry: Entry, now: Mono) -> u64 {
        if self.entries.is_empty() {
            self.since = now;
        }
        self.newest = now;
        self.bytes += size_in_log(entry.bytes);
        self.charged += entry.charge;
        self.rewritten += entry.rewritten;
        self.entries.push_back(entry);
        self.end()
    }

    /// When the log must be sent: soon after the last change, and under way of many not too late.
    pub(super) fn due(&self, settings: &BehindSettings) -> Option<Mono> {
        let waits = !self.entries.is_empty() && self.under_way == 0;
        let quiet = self.newest.after(settings.commit_nanos / QUIET_PART);
        waits.then(|| self.since.after(settings.commit_nanos).min(quiet))
    }

    /// Whether to send a log now, while `window` bytes may be unsent. With `is_due`, there is a
    /// reason besides its changes. While a log is under way, small changes wait for the next one.
    pub(super) fn is_ready(&self, window: u64, is_due: bool) -> bool {
        let is_large = self.bytes - self.sent_bytes >= LOG_BYTES.min(window / 2);
        if self.under_way == 0 {
            is_due || is_large || self.first < self.urgent
        } else {
            let has_room = self.under_way < LOGS_MAX && !self.rewrites.must_wait();
            is_large && self.is_synced && !self.has_gap && has_room
        }
    }

    /// Takes the changes that fit into one operation, and encodes it. `returned` is asked for the
    /// directories that can be returned when the log was executed up to a position, and `number`
    /// for the number by which each is.
    pub(super) fn send(
        &mut self,
        returned: impl FnOnce(u64) -> Vec<Ino>,
        number: impl Fn(Ino) -> Ino,
    ) -> (Sent, Bytes) {
        let entries = if self.is_synced { self.part() } else { Vec::new() };
        let (first, part) = (self.number + self.sent as u64, self.sent..self.sent + entries.len());
        let bytes = self.entries.range(part.clone()).map(|entry| size_in_log(entry.bytes)).sum();
        let rewritten: u64 = self.entries.range(part.clone()).map(|entry| entry.rewritten).sum();
        self.rewrites.sent(rewritten.saturating_sub(bytes));
        self.sent += entries.len();
        self.sent_bytes += bytes;
        let position = self.first + self.sent as u64;
        let mut returned = if self.is_synced { returned(position) } else { Vec::new() };
        // A second log would end the next delegation of the directory, if that overtook it.
        returned.retain(|top| self.returning.insert(*top));
        let end = first + entries.len() as u64;
        let sent = Sent { turn: self.turns, bytes, end, returned: returned.clone() };
        self.under_way += 1;
        self.turns += 1;
        let returned = returned.into_iter().map(number).collect();
        let operation = Operation::Log { first, entries, returned, data: Bytes::new() };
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
    fn part(&self) -> Vec<Logged> {
        let (mut bytes, mut steps, mut rewritten) = (0, 0, 0);
        let fits = |entry: &&Entry| {
            let has_room = steps <= LOG_STEPS_MAX && rewritten < bytes + self.rewrites.allowed();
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

    pub(super) fn add_answer(&mut self, sent: Sent, result: Result<Bytes, Failure>) {
        self.answers.insert(sent.turn, (sent, result));
    }

    /// The answer to the oldest log under way that still counts, if it has come.
    pub(super) fn next_answer(&mut self) -> Option<(Sent, Result<Bytes, Failure>)> {
        loop {
            let answer = self.answers.remove(&self.oldest_turn())?;
            self.under_way -= 1;
            self.returning.retain(|top| !answer.0.returned.contains(top));
            if answer.0.turn >= self.first_turn {
                return Some(answer);
            }
        }
    }

    /// A log may have been executed. Each change is executed once, however often it is sent.
    pub(super) fn unanswered(&mut self, sent: &Sent) {
        if sent.bytes > 0 {
            self.unheard = self.unheard.max(sent.end);
        }
        self.end_turn(true);
    }

    /// How many of the first changes were in a log whose answer is lost, once the replicas have
    /// executed so many operations of this session.
    pub(super) fn unheard(&self, executed: u64) -> usize {
        let count = self.unheard.min(executed).saturating_sub(self.number);
        usize::try_from(count).unwrap_or(usize::MAX)
    }

    /// The answer to a log says that so many operations of this session were executed and not
    /// refused.
    pub(super) fn confirm(&mut self, sent: &Sent, executed: u64, now: Mono) {
        if !self.is_synced {
            (self.number, self.is_synced) = (executed, true);
        }
        // What follows this log is confirmed by the answer that counts its refusals.
        while self.number < executed.min(sent.end)
            && let Some(entry) = self.entries.pop_front()
        {
            self.first += 1;
            self.number += 1;
            self.bytes -= size_in_log(entry.bytes);
            self.charged -= entry.charge;
            self.rewritten -= entry.rewritten;
            if self.sent > 0 {
                self.sent -= 1;
                self.sent_bytes -= size_in_log(entry.bytes);
            }
        }
        self.since = now;
        self.end_turn(executed < sent.end);
    }

    fn end_turn(&mut self, leaves_gap: bool) {
        self.has_gap |= leaves_gap;
        if self.under_way == 0 {
            // What was not executed is sent again.
            (self.sent, self.sent_bytes, self.has_gap) = (0, 0, false);
        }
    }

    /// Gives up all changes. Logs under way may still be executed, so the next one waits for them.
    pub(super) fn clear(&mut self) {
        (self.first, self.bytes, self.charged, self.rewritten) = (self.end(), 0, 0, 0);
        self.entries.clear();
        (self.sent, self.sent_bytes, self.unheard, self.has_gap) = (0, 0, 0, false);
        (self.is_synced, self.first_turn) = (false, self.turns);
    }
}

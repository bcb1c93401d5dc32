//! The log of a mount: changes that it has executed and that the replicas must still execute.
//!
//! The replicas execute each of its two lanes in order. Changes go into the main lane, unless that
//! is busy with other files: a small change then takes the express lane, and overtakes them. The
//! changes of one file are never in both.

mod sequence;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use bftfs_fs::internals::limit;
use bftfs_fs::{Call, Credentials, Ino, Lane, Operation, WRITE_BYTES_MAX};
use bftfs_proto::config::{BULK_BYTES, OPERATION_BYTES_MAX};
use bftfs_proto::types::{Mono, Wall};
use bytes::Bytes;

pub(super) use self::sequence::{Sent, Sequence};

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
/// What the express lane holds. So its logs are not sent in one queue with large ones.
const EXPRESS_BYTES_MAX: u64 = limit((BULK_BYTES - LOG_HEADER_BYTES) as u64, 1 << 10);
/// Stands for what the changes of names and sizes share: the numbers that they take.
pub(super) const NUMBERS: Ino = Ino(0);
pub(super) const LANES: [Lane; 2] = [Lane::Main, Lane::Express];

/// The bytes that a call takes in a log, if its encoding has these.
pub(super) fn size_in_log(call_bytes: usize) -> u64 {
    call_bytes as u64 + ENTRY_BYTES
}

#[derive(Debug)]
pub(super) struct Entry {
    /// How many changes entered the log before it.
    pub(super) position: u64,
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
    /// The files whose other changes it neither overtakes nor is overtaken by, perhaps with
    /// [`NUMBERS`]. Empty in a directory with [`BehindSettings::write_behind`].
    pub(super) files: Vec<Ino>,
    /// The numbers that it gave to new files.
    pub(super) made: Range<u64>,
    /// A flush promises it.
    pub(super) is_durable: bool,
    /// The ticket of its call, if that returns only when the replicas have it.
    pub(super) awaited_by: Option<u64>,
    /// It was sent, and no answer says that the replicas lack it.
    pub(super) is_in_doubt: bool,
}

impl Entry {
    /// Whether a program relies on it.
    pub(super) const fn is_acknowledged(&self) -> bool {
        self.is_durable && self.awaited_by.is_none()
    }
}

/// The changes before a position: those of one lane, or else all.
#[derive(Clone, Copy, Debug)]
pub(super) struct Prefix(pub(super) Option<Lane>, pub(super) u64);

/// Where the unconfirmed changes of a file are.
#[derive(Debug)]
struct Place {
    lane: Lane,
    /// The position of the last one, and of the last one that a flush promises.
    last: u64,
    last_durable: Option<u64>,
}

/// The changes that the replicas have not confirmed.
#[derive(Debug, Default)]
pub(super) struct Log {
    lanes: [Sequence; 2],
    /// The position of the next change.
    end: u64,
    places: BTreeMap<Ino, Place>,
    /// Whether the replicas know lanes, and so delegate new files, if they have said so.
    pub(super) has_lanes: Option<bool>,
    pub(super) rewrites: Rewrites,
}

impl Log {
    pub(super) const fn lane(&self, lane: Lane) -> &Sequence {
        &self.lanes[lane as usize]
    }

    pub(super) const fn lane_mut(&mut self, lane: Lane) -> &mut Sequence {
        &mut self.lanes[lane as usize]
    }

    fn sum(&self, of: impl Fn(&Sequence) -> u64) -> u64 {
        self.lanes.iter().map(of).sum()
    }

    pub(super) fn len(&self) -> u64 {
        self.sum(|lane| lane.entries().len() as u64)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> + Clone {
        self.lanes.iter().flat_map(Sequence::entries)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.sum(|lane| lane.bytes)
    }

    pub(super) fn charged(&self) -> u64 {
        self.sum(|lane| lane.charged)
    }

    /// Whether it rewrites as much as the replicas take in a few round trips.
    pub(super) fn rewrites_much(&self, lane: Lane) -> bool {
        self.lane(lane).rewritten > self.lane(lane).bytes + self.rewrites.backlog()
    }

    fn first_of(&self, lane: Lane) -> u64 {
        self.lane(lane).entries().next().map_or(self.end, |entry| entry.position)
    }

    /// All changes before this position are confirmed or given up.
    pub(super) fn first(&self) -> u64 {
        self.first_of(Lane::Main).min(self.first_of(Lane::Express))
    }

    pub(super) const fn end(&self) -> u64 {
        self.end
    }

    /// Whether none of these changes is left.
    pub(super) fn is_past(&self, Prefix(lane, end): Prefix) -> bool {
        end <= lane.map_or_else(|| self.first(), |lane| self.first_of(lane))
    }

    /// The changes up to the last one of a file that a flush promises, if that is unconfirmed.
    pub(super) fn prefix_of(&self, ino: Ino) -> Option<Prefix> {
        let place = self.places.get(&ino)?;
        Some(Prefix(Some(place.lane), place.last_durable? + 1)).filter(|it| !self.is_past(*it))
    }

    /// Whether the main lane has more than a small change should wait for.
    pub(super) const fn is_congested(&self) -> bool {
        self.lane(Lane::Main).bytes > EXPRESS_BYTES_MAX
    }

    /// The lane for a change of these files and of this size. `None` if it has to wait for an
    /// answer. Unless it `may_overtake`, it takes the express lane only to follow its files.
    pub(super) fn choose(&self, files: &[Ino], bytes: usize, may_overtake: bool) -> Option<Lane> {
        let is_in =
            |lane| files.iter().filter_map(|ino| self.places.get(ino)).any(|it| it.lane == lane);
        let fits = self.lane(Lane::Express).bytes + size_in_log(bytes) <= EXPRESS_BYTES_MAX;
        let gains = self.has_lanes == Some(true) && self.is_congested();
        match (is_in(Lane::Main), is_in(Lane::Express)) {
            (is_in_both, true) => (fits && !is_in_both).then_some(Lane::Express),
            (false, false) if fits && gains && may_overtake => Some(Lane::Express),
            (_, false) => Some(Lane::Main),
        }
    }

    pub(super) fn hurry(&mut self) {
        self.lanes.iter_mut().for_each(|lane| lane.urgent = self.end);
    }

    /// Whether logs are under way whose changes were given up.
    pub(super) fn has_stale(&self) -> bool {
        self.lanes.iter().any(Sequence::has_stale)
    }

    /// Whether the replicas have refused a change. No log is sent until all are given up.
    pub(super) fn is_broken(&self) -> bool {
        self.lanes.iter().any(|lane| lane.is_broken)
    }

    /// Whether no answer can confirm anything more. The other lane may have got ahead of a refusal.
    pub(super) fn is_final(&self) -> bool {
        self.lanes.iter().all(|lane| lane.is_broken || lane.is_idle())
    }

    pub(super) fn push(&mut self, lane: Lane, entry: Entry, now: Mono) {
        for ino in &entry.files {
            let new = Place { lane, last: 0, last_durable: None };
            let place = self.places.entry(*ino).or_insert(new);
            place.last = entry.position;
            place.last_durable = place.last_durable.max(entry.is_durable.then_some(place.last));
        }
        self.lane_mut(lane).push(entry, now);
        self.end += 1;
    }

    /// When a lane must be sent.
    pub(super) fn due(&self, settings: &BehindSettings) -> Option<Mono> {
        let due = self.lanes.iter().filter_map(|lane| lane.due(settings)).min();
        due.filter(|_| !self.is_broken())
    }

    /// See [`Sequence::is_ready`].
    pub(super) fn is_ready(&self, lane: Lane, window: u64, is_due: bool) -> bool {
        !self.is_broken() && self.lane(lane).is_ready(window, is_due, &self.rewrites)
    }

    /// Takes the changes of a lane that fit into one operation, and encodes it. `returned` is asked
    /// for the directories that can be returned when the log was executed up to a position, and
    /// `number` for the number by which each is. Only the main lane returns any.
    pub(super) fn send(
        &mut self,
        (lane, settings): (Lane, &BehindSettings),
        returned: impl FnOnce(u64) -> Vec<Ino>,
        number: impl Fn(Ino) -> Ino,
    ) -> (Sent, Bytes) {
        let express = self.first_of(Lane::Express);
        let returned = |next: Option<u64>| match lane {
            Lane::Main => returned(next.unwrap_or(express).min(express)),
            Lane::Express => Vec::new(),
        };
        let names_lane = !settings.write_behind && self.has_lanes != Some(false);
        self.lanes[lane as usize].send((lane, names_lane), &mut self.rewrites, returned, number)
    }

    /// See [`Sequence::confirm`].
    pub(super) fn confirm(&mut self, sent: &Sent, executed: u64, now: Mono) -> Vec<Entry> {
        let confirmed = self.lane_mut(sent.lane).confirm(sent, executed, now);
        for entry in &confirmed {
            for ino in &entry.files {
                if self.places.get(ino).is_some_and(|place| place.last == entry.position) {
                    self.places.remove(ino);
                }
            }
        }
        confirmed
    }

    /// Gives up all changes, and returns them. Logs under way may still be executed, so the next
    /// one waits for them. With `are_refused`, they will change nothing.
    pub(super) fn clear(&mut self, are_refused: bool) -> Vec<Entry> {
        self.places.clear();
        let mut all: Vec<_> = self.lanes.iter_mut().flat_map(|it| it.clear(are_refused)).collect();
        all.sort_by_key(|entry| entry.position);
        all
    }
}

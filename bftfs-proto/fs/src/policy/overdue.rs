//! Delegations that others want and that their holders have not returned.
//!
//! A mount may have crashed, be cut off, or still be sending. Each replica waits by its own clock
//! (`ordering_time.rs`) and then reports that; a quorum of reports ends a delegation
//! (`delegation.rs`). Nudges can be lost, and an asker may give up, so it repeats them meanwhile.
//!
//! A sign of life is a lease or a request. After an outage the wait for one begins again, because
//! the holder may have to reconnect. A report cannot be withdrawn, so it names its grant.

use alloc::collections::BTreeMap;

use bftfs_proto::types::{Mono, SessionId};

use crate::attributes::Ino;
use crate::sessions::delegation::{EXCUSED_NANOS_MAX, RETURN_NANOS_MAX, Wanted};

use super::Sign;
use super::ordering_time::Passed;

/// How long replicas wait for a holder that gives no sign of life, in nanoseconds. One that was
/// away for 10 s needs some more to connect again.
pub const SILENCE_NANOS_MAX: u64 = 15_000_000_000;
/// A request that has waited longer is held up by the replicas, in nanoseconds.
const UNSERVED_NANOS: u64 = 1_000_000_000;
/// The pause between two nudges, and between two reports on one delegation, in nanoseconds.
const PAUSE_NANOS: u64 = 1_000_000_000;

/// Why a delegation is reclaimed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lapse {
    /// Its holder gave no sign of life for [`SILENCE_NANOS_MAX`].
    Silent,
    /// Its holder is there, but has not returned it in [`RETURN_NANOS_MAX`].
    Slow,
}

/// What a replica sees of a holder.
#[derive(Clone, Copy, Debug)]
pub(super) struct Holder {
    pub(super) sign: Sign,
    /// The arrival of its oldest request that is not executed yet.
    pub(super) unserved: Option<Mono>,
}

/// The wait for one delegation. Durations are those that count, in nanoseconds.
#[derive(Debug)]
struct Wait {
    sign: Sign,
    /// Since the last sign of the holder.
    silent: u64,
    /// In all, without `excused`.
    waited: u64,
    /// While the replicas held up a request of the holder.
    excused: u64,
    nudged_at: Mono,
    reported_at: Option<Mono>,
}

impl Wait {
    fn new(now: Mono, sign: Sign) -> Self {
        Self { sign, silent: 0, waited: 0, excused: 0, nudged_at: now, reported_at: None }
    }

    fn advance(&mut self, now: Mono, passed: Passed, Holder { sign, unserved }: Holder) {
        let before = core::mem::replace(&mut self.sign, sign);
        let Passed::Nanos(nanos) = passed else {
            self.silent = 0;
            return;
        };
        let is_there = sign == Sign::Lease || sign != before || unserved.is_some();
        self.silent = if is_there { 0 } else { self.silent + nanos };
        let is_held_up = unserved.is_some_and(|since| since.after(UNSERVED_NANOS) <= now);
        if is_held_up && self.excused < EXCUSED_NANOS_MAX {
            self.excused += nanos;
        } else {
            self.waited += nanos;
        }
    }

    fn lapse(&self, patience: u64) -> Option<Lapse> {
        let silent = (self.silent >= SILENCE_NANOS_MAX).then_some(Lapse::Silent);
        silent.or_else(|| (self.waited >= patience).then_some(Lapse::Slow))
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct Overdue {
    waits: BTreeMap<Wanted, Wait>,
    /// How long it waits for a holder that is there, in nanoseconds.
    pub(super) patience: u64,
}

impl Default for Overdue {
    fn default() -> Self {
        Self { waits: BTreeMap::new(), patience: RETURN_NANOS_MAX }
    }
}

impl Overdue {
    /// Time has passed, and these delegations are wanted now.
    pub(super) fn watch(
        &mut self,
        now: Mono,
        passed: Passed,
        wanted: impl Iterator<Item = Wanted>,
        look: impl Fn(SessionId) -> Holder,
    ) {
        let mut before = core::mem::take(&mut self.waits);
        let mut holders = BTreeMap::new();
        for wanted in wanted {
            let holder = *holders.entry(wanted.session).or_insert_with(|| look(wanted.session));
            let mut wait = before.remove(&wanted);
            wait.iter_mut().for_each(|wait| wait.advance(now, passed, holder));
            self.waits.insert(wanted, wait.unwrap_or_else(|| Wait::new(now, holder.sign)));
        }
    }

    /// Whether any delegation is wanted.
    pub(super) fn is_waiting(&self) -> bool {
        !self.waits.is_empty()
    }

    /// The holders to nudge now, each with a directory.
    pub(super) fn nudges(&mut self, now: Mono) -> impl Iterator<Item = (SessionId, Ino)> {
        let waits = self.waits.iter_mut();
        let due = waits.filter(move |(_, wait)| wait.nudged_at.after(PAUSE_NANOS) <= now);
        due.map(move |(wanted, wait)| {
            wait.nudged_at = now;
            (wanted.session, wanted.top)
        })
    }

    /// The delegation to report now; the first time with the reason. Overdue ones take turns: other
    /// replicas may never agree about some.
    pub(super) fn due(&mut self, now: Mono) -> Option<(Wanted, Option<Lapse>)> {
        let patience = self.patience;
        let overdue = self.waits.iter_mut().filter(|(_, wait)| wait.lapse(patience).is_some());
        let (wanted, wait) = overdue.min_by_key(|(_, wait)| wait.reported_at)?;
        if wait.reported_at.is_some_and(|at| now < at.after(PAUSE_NANOS)) {
            return None;
        }
        let is_first = wait.reported_at.replace(now).is_none();
        Some((*wanted, wait.lapse(patience).filter(|_| is_first)))
    }
}

#[cfg(test)]
mod tests;

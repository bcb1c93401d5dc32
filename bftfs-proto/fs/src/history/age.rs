//! The age: a clock that follows the agreed time, but only in small steps.
//!
//! Nothing expires by the agreed time itself. After an outage a primary can hold that back by the
//! whole outage, and one wrong time server moves all clocks.

use bftfs_proto::types::Wall;
use bftfs_state::Tree;
use serde::{Deserialize, Serialize};

use super::Head;
use crate::attributes::Time;

/// The period that never ends.
pub const FOR_EVER: u64 = u64::MAX;
/// The most that the age advances between two reports of replicas.
pub(crate) const STEP_SECS: u64 = 15 * 60;
/// What is added to every period: one step for time that a primary has held back, one for a jump of
/// all clocks, and a minute for their usual error.
pub const MARGIN_SECS: u64 = 2 * STEP_SECS + 60;

pub(crate) const fn secs(time: Wall) -> u64 {
    time.0 / 1_000_000_000
}

/// The age at an agreed time, both in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Age {
    pub(super) secs: u64,
    pub(crate) time: u64,
}

impl Age {
    pub(super) const fn new(now: Wall) -> Self {
        Self { secs: 0, time: secs(now) }
    }

    fn at(self, now: Wall) -> u64 {
        let passed = secs(now).saturating_sub(self.time).min(STEP_SECS);
        self.secs.saturating_add(passed).min(FOR_EVER - 1)
    }

    pub(super) fn advance(&mut self, now: Wall) {
        *self = Self { secs: self.at(now), time: secs(now) };
    }

    /// The agreed time at which an age is reached if nothing stops it.
    pub(super) fn time_of(self, age: u64) -> Option<Time> {
        let sec = self.time.checked_add(age.saturating_sub(self.secs))?;
        Some(Time { sec: sec.try_into().ok()?, nsec: 0 })
    }
}

/// The age of a state at this agreed time.
pub(super) fn of(tree: &Tree, now: Wall) -> u64 {
    Head::of(tree).map_or(0, |head| head.age.at(now))
}

/// The age at which a period has surely passed.
pub(super) const fn deadline(since: u64, period_secs: u64) -> u64 {
    match period_secs {
        0 => 0,
        _ => since.saturating_add(period_secs).saturating_add(MARGIN_SECS),
    }
}

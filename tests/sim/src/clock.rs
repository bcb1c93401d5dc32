//! Wall clocks of replicas: offset from each other, fast or slow, and adjusted now and then.
//! Monotonic time is the same for all.

use bftfs_proto::types::Wall;
use fastrand::Rng;

/// A millisecond in nanoseconds.
pub const MILLI: u64 = 1_000_000;
/// Start of the simulation, in nanoseconds since the epoch.
pub const EPOCH: u64 = 1_800_000_000_000_000_000;
/// Maximum error of a correct clock, in nanoseconds: any two then differ by less than replicas
/// tolerate.
pub const SKEW_MAX: u64 = 900 * MILLI;
/// Maximum error of a wrong clock, in nanoseconds: ten years.
const WILD: i64 = 10 * 365 * 86_400 * 1_000_000_000;
/// Maximum drift, in parts per million.
const DRIFT: i64 = 500;

/// A wall clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct SimClock {
    /// Initial difference from virtual time, in nanoseconds.
    offset: i64,
    /// Parts per million.
    drift: i64,
}

impl SimClock {
    /// A clock within `skew` nanoseconds of virtual time.
    #[must_use]
    pub fn tame(rng: &mut Rng, skew: u64) -> Self {
        let skew = i64::try_from(skew).unwrap_or(0);
        Self { offset: rng.i64(-skew..=skew), drift: rng.i64(-DRIFT..=DRIFT) }
    }

    /// An unsynchronized clock: wrong by seconds to years.
    #[must_use]
    pub fn wild(rng: &mut Rng) -> Self {
        let most = [3_000 * MILLI.cast_signed(), 100_000 * MILLI.cast_signed(), WILD];
        let most = most[rng.usize(0..most.len())];
        Self { offset: rng.i64(-most..=most), drift: rng.i64(-DRIFT..=DRIFT) }
    }

    /// The latest time that any correct clock shows at `now`.
    #[must_use]
    pub fn latest(now: u64) -> Wall {
        let most = Self { offset: SKEW_MAX.cast_signed(), drift: DRIFT };
        most.wall(now)
    }

    /// The earliest time that any correct clock shows at `now`.
    #[must_use]
    pub fn earliest(now: u64) -> Wall {
        let least = Self { offset: -SKEW_MAX.cast_signed(), drift: -DRIFT };
        least.wall(now)
    }

    /// The time that it shows `now` nanoseconds of virtual time after the start.
    #[must_use]
    pub fn wall(&self, now: u64) -> Wall {
        let gained = now.cast_signed() * self.drift / 1_000_000;
        Wall((EPOCH + now).saturating_add_signed(self.offset + gained))
    }
}

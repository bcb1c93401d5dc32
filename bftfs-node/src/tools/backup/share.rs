//! Which of the files that a place has already are read again by a backup.
//!
//! By the hash of its name, each file is due at one moment of a round that lasts a month. A backup
//! reads those that were due since the previous one. So nothing has to be remembered, and frequent
//! backups cost no more than rare ones.

use std::time::Duration;

use bftfs_proto::types::Wall;

/// Some providers allow one download of a bucket each month.
const ROUND: Duration = Duration::from_hours(31 * 24);
/// A backup reads about so much in any case, and so all of a small place.
const BYTES_MIN: u64 = 256 << 20;

/// A part of the round, in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Share {
    start: u128,
    len: u128,
    bytes_min: u64,
}

impl Share {
    pub(super) const ALL: Self = Self { start: 0, len: ROUND.as_nanos(), bytes_min: 0 };
    #[cfg(test)]
    pub(super) const NONE: Self = Self { len: 0, ..Self::ALL };

    /// That of a backup at `now`.
    pub(super) fn since(previous: Wall, now: Wall) -> Self {
        let len = now.0.saturating_sub(previous.0).into();
        Self { start: u128::from(previous.0) % ROUND.as_nanos(), len, bytes_min: BYTES_MIN }
    }

    /// Grows it to its least size, among files that have so many bytes in all.
    pub(super) fn among(self, bytes: u64) -> Self {
        let least = ROUND.as_nanos() * u128::from(self.bytes_min) / u128::from(bytes.max(1));
        Self { len: self.len.max(least), ..self }
    }

    #[cfg(test)]
    pub(super) fn without_least_size(self) -> Self {
        Self { bytes_min: 0, ..self }
    }

    pub(super) fn is_all(self) -> bool {
        self.len >= ROUND.as_nanos()
    }

    pub(super) fn has(self, name: &str) -> bool {
        let (round, hash) = (ROUND.as_nanos(), blake3::hash(name.as_bytes()));
        let due = u128::from_le_bytes(*hash.as_bytes().first_chunk().expect("it has 32 bytes"));
        (due % round + round - self.start) % round < self.len
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000_000_000;

    #[test]
    fn each_file_is_due_once_a_month_however_often_backups_are_made() {
        let names = Vec::from_iter((0..300).map(|number| number.to_string()));
        for hours in [1, 24, 31 * 24] {
            let times = (0..=31 * 24).step_by(hours).map(|hour| Wall((500_000 + hour) * HOUR));
            let times = Vec::from_iter(times);
            let shares = times.array_windows().map(|[before, now]| Share::since(*before, *now));
            for name in &names {
                assert_eq!(shares.clone().filter(|share| share.has(name)).count(), 1, "{name}");
            }
        }
    }

    #[test]
    fn a_share_has_its_least_size_also_after_the_time_has_gone_back() {
        let count = |bytes| {
            let share = Share::since(Wall(HOUR), Wall(0)).among(bytes);
            (0..1000).filter(|number| share.has(&number.to_string())).count()
        };
        assert_eq!([0, BYTES_MIN].map(count), [1000; 2]);
        assert!((70..130).contains(&count(10 * BYTES_MIN)));
    }
}

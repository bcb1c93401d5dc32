//! Periods of snapshots and of retention, and dates, as people write and read them.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use bftfs_config::input::{BadTime, PERIOD_YEAR_DAYS, TimeKind};
use bftfs_fs::Time;
use bftfs_fs::history::FOR_EVER;
use humantime::format_rfc3339_seconds;

const DAY_SECS: u64 = 24 * 3600;
const YEAR_SECS: u64 = PERIOD_YEAR_DAYS as u64 * DAY_SECS;
/// The longest period that ends.
const YEARS_MAX: u64 = 1000;
/// The units that are shown, the longest first. 30d is easier to read than 4w2d.
const UNITS: [(&str, u64); 5] =
    [("y", YEAR_SECS), ("d", DAY_SECS), ("h", 3600), ("min", 60), ("s", 1)];
/// The end of the year 9999. RFC 3339 has no later date.
const DATE_SECS_MAX: u64 = 253_402_300_799;

/// So many seconds, or [`FOR_EVER`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryPeriod(pub u64);

/// Why a text is no period.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum BadPeriod {
    #[error(transparent)]
    Time(BadTime),
    #[error("a period has whole seconds")]
    Fraction,
    #[error("the longest period is {YEARS_MAX}y: write `forever` for one that never ends")]
    TooLong,
}

impl FromStr for HistoryPeriod {
    type Err = BadPeriod;

    fn from_str(text: &str) -> Result<Self, BadPeriod> {
        if text.trim().eq_ignore_ascii_case("forever") {
            return Ok(Self(FOR_EVER));
        }
        match TimeKind::Period.parse(text) {
            Ok(time) if time.subsec_nanos() > 0 => Err(BadPeriod::Fraction),
            Ok(time) if time.as_secs() <= YEARS_MAX * YEAR_SECS => Ok(Self(time.as_secs())),
            Ok(_) | Err(BadTime::TooLong) => Err(BadPeriod::TooLong),
            Err(error) => Err(BadPeriod::Time(error)),
        }
    }
}

/// Exact, because administrators approve what they read.
impl fmt::Display for HistoryPeriod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = match self.0 {
            0 => return f.write_str("0s"),
            FOR_EVER => return f.write_str("forever"),
            secs => secs,
        };
        for (name, unit) in UNITS {
            if rest >= unit {
                write!(f, "{}{name}", rest / unit)?;
            }
            rest %= unit;
        }
        Ok(())
    }
}

impl HistoryPeriod {
    /// "for 30d" or "forever".
    pub fn how_long(self) -> String {
        if self.0 == FOR_EVER { self.to_string() } else { format!("for {self}") }
    }
}

/// A time in UTC, to the second.
pub fn date(time: Time) -> String {
    date_at(time.sec.try_into().unwrap_or(0))
}

/// The same of seconds since the epoch.
pub(crate) fn date_at(secs: u64) -> String {
    format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(secs.min(DATE_SECS_MAX))).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_is_shown_exactly_and_can_be_typed_again() {
        for (text, secs, shown) in [
            ("0", 0, "0s"),
            ("90min", 5400, "1h30min"),
            ("2w", 1_209_600, "14d"),
            ("365d", 31_536_000, "365d"),
            ("7y1s", 221_356_801, "7y1s"),
            ("forever", FOR_EVER, "forever"),
        ] {
            assert_eq!(text.parse(), Ok(HistoryPeriod(secs)));
            assert_eq!(HistoryPeriod(secs).to_string(), shown);
            assert_eq!(shown.parse(), Ok(HistoryPeriod(secs)));
        }
    }

    #[test]
    fn what_could_be_misread_is_refused() {
        for text in ["", "30", "d", "-1d", "1,5d", "1h30", "1\u{e9}"] {
            assert_eq!(
                text.parse::<HistoryPeriod>(),
                Err(BadPeriod::Time(BadTime::Form)),
                "{text}"
            );
        }
        for text in ["6m", "6M", "1y6m"] {
            assert_eq!(
                text.parse::<HistoryPeriod>(),
                Err(BadPeriod::Time(BadTime::Ambiguous)),
                "{text}"
            );
        }
        for text in ["1000y1s", "18446744073709551615s", "18446744073709551616s", "583344214029y"] {
            assert_eq!(text.parse::<HistoryPeriod>(), Err(BadPeriod::TooLong), "{text}");
        }
    }

    #[test]
    fn every_time_has_a_date() {
        assert_eq!(date_at(u64::MAX), "9999-12-31T23:59:59Z");
    }
}

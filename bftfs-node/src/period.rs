//! Periods of snapshots and of retention, and dates, as people write and read them.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use bftfs_fs::Time;
use bftfs_fs::history::FOR_EVER;
use humantime::format_rfc3339_seconds;

const DAY_SECS: u64 = 24 * 3600;
/// No year of the calendar is longer, so nothing expires before the date that was meant.
const YEAR_SECS: u64 = 366 * DAY_SECS;
/// The longest period that ends.
const YEARS_MAX: u64 = 1000;
/// The longest first.
const UNITS: [(&str, u64); 6] =
    [("y", YEAR_SECS), ("w", 7 * DAY_SECS), ("d", DAY_SECS), ("h", 3600), ("min", 60), ("s", 1)];
/// The end of the year 9999. RFC 3339 has no later date.
const DATE_SECS_MAX: u64 = 253_402_300_799;

/// So many seconds, or [`FOR_EVER`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Period(pub(crate) u64);

/// Why a text is no period.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadPeriod {
    #[error("write whole numbers with the units s, min, h, d, w or y, like 30d or 1h30min")]
    Form,
    #[error("m could mean minutes or months: write min for minutes, and months as days, like 31d")]
    Ambiguous,
    #[error("the longest period is {YEARS_MAX}y: write `forever` for one that never ends")]
    TooLong,
}

impl FromStr for Period {
    type Err = BadPeriod;

    fn from_str(text: &str) -> Result<Self, BadPeriod> {
        match text {
            "" => return Err(BadPeriod::Form),
            "0" => return Ok(Self(0)),
            "forever" => return Ok(Self(FOR_EVER)),
            _ => {}
        }
        let (mut secs, mut rest) = (0_u64, text);
        while !rest.is_empty() {
            let digits = rest.find(|c: char| !c.is_ascii_digit()).filter(|&digits| digits > 0);
            let (number, after) = rest.split_at(digits.ok_or(BadPeriod::Form)?);
            let letters = after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len());
            let (unit, after) = after.split_at(letters);
            if unit.eq_ignore_ascii_case("m") {
                return Err(BadPeriod::Ambiguous);
            }
            let (_, unit) = UNITS.iter().find(|(name, _)| *name == unit).ok_or(BadPeriod::Form)?;
            let number: u64 = number.parse().map_err(|_| BadPeriod::TooLong)?;
            (secs, rest) = (secs.saturating_add(number.saturating_mul(*unit)), after);
        }
        if secs > YEARS_MAX * YEAR_SECS { Err(BadPeriod::TooLong) } else { Ok(Self(secs)) }
    }
}

/// Exact, because administrators approve what they read.
impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = match self.0 {
            0 => return f.write_str("0s"),
            FOR_EVER => return f.write_str("forever"),
            secs => secs,
        };
        // 30d is easier to read than 4w2d.
        for (name, unit) in UNITS.iter().filter(|(name, _)| *name != "w") {
            if rest >= *unit {
                write!(f, "{}{name}", rest / unit)?;
            }
            rest %= unit;
        }
        Ok(())
    }
}

impl Period {
    /// "for 30d" or "forever".
    pub(crate) fn how_long(self) -> String {
        if self.0 == FOR_EVER { self.to_string() } else { format!("for {self}") }
    }
}

/// A time in UTC, to the second.
pub(crate) fn date(time: Time) -> String {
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
            assert_eq!(text.parse(), Ok(Period(secs)));
            assert_eq!(Period(secs).to_string(), shown);
            assert_eq!(shown.parse(), Ok(Period(secs)));
        }
    }

    #[test]
    fn what_could_be_misread_is_refused() {
        for text in ["", "30", "d", "-1d", "1.5d", "1 d", "1h30", "1month", "5ms", "1\u{e9}"] {
            assert_eq!(text.parse::<Period>(), Err(BadPeriod::Form), "{text}");
        }
        for text in ["6m", "6M", "1y6m"] {
            assert_eq!(text.parse::<Period>(), Err(BadPeriod::Ambiguous), "{text}");
        }
        for text in ["1000y1s", "18446744073709551615s", "18446744073709551616s", "583344214029y"] {
            assert_eq!(text.parse::<Period>(), Err(BadPeriod::TooLong), "{text}");
        }
    }

    #[test]
    fn every_time_has_a_date() {
        assert_eq!(date_at(u64::MAX), "9999-12-31T23:59:59Z");
    }
}

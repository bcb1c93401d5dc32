//! The one grammar of times: numbers with units, such as `7days`, `1.5 years` or `1h 30min`.

use std::time::Duration;

use humantime::DurationError;

/// The days of a year in a [`TimeKind::Period`].
pub const PERIOD_YEAR_DAYS: u32 = 366;
const PERIOD_MONTH_DAYS: u32 = 31;

/// What a time is for. That decides the few spellings which could mean two things.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeKind {
    /// A number alone is in seconds. As in systemd.time(7), `m` is a minute, `M` a month of 30.44
    /// days, and a year has 365.25 days.
    Wait,
    /// The same, but only 0 needs no unit.
    WithUnit,
    /// How long something is kept. Only 0 needs no unit, and `m` and `M` are refused. A month has
    /// 31 days and a year 366, so that nothing expires before the date that was meant.
    Period,
}

/// Why a text is no time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadTime {
    /// A number or a unit is missing or wrong.
    #[error("write numbers with units, like 90s, 1h30min, 7days, 6months or \"7 years\"")]
    Form,
    /// A period has the unit `m` or `M`.
    #[error("m could mean minutes or months: write min or months")]
    Ambiguous,
    /// It has 2^64 seconds or more.
    #[error("this time is too long")]
    TooLong,
}

impl TimeKind {
    /// Parses a time. Case matters only for `m` and `M`.
    ///
    /// # Errors
    /// If it is no time of this kind.
    pub fn parse(self, text: &str) -> Result<Duration, BadTime> {
        let mut rest = text.trim();
        if rest.chars().all(|c| c.is_ascii_digit() || c == '.') {
            let is_clear = self == Self::Wait || rest == "0";
            return if is_clear { self.term(rest, "s") } else { Err(BadTime::Form) };
        }
        let mut sum = Duration::ZERO;
        while !rest.is_empty() {
            let (number, after) =
                rest.split_at(rest.find(char::is_alphabetic).ok_or(BadTime::Form)?);
            rest = after.trim_start_matches(char::is_alphabetic);
            let term = self.term(number, &after[..after.len() - rest.len()])?;
            sum = sum.checked_add(term).ok_or(BadTime::TooLong)?;
        }
        Ok(sum)
    }

    fn term(self, number: &str, unit: &str) -> Result<Duration, BadTime> {
        // `humantime` reads "7 1y" as 71 years. The other kinds were released with that.
        if self == Self::Period && number.trim().contains(char::is_whitespace) {
            return Err(BadTime::Form);
        }
        let lower = unit.to_ascii_lowercase();
        let (unit, factor) = match (self, lower.as_str()) {
            (Self::Period, "m") => return Err(BadTime::Ambiguous),
            (Self::Period, "mo" | "month" | "months") => ("d", PERIOD_MONTH_DAYS),
            (Self::Period, "y" | "yr" | "yrs" | "year" | "years") => ("d", PERIOD_YEAR_DAYS),
            (_, "m") => (unit, 1),
            (_, "mo") => ("M", 1),
            (_, "millisecond" | "milliseconds") => ("ms", 1),
            (_, other) => (other, 1),
        };
        match humantime::parse_duration(&format!("{number}{unit}")) {
            Ok(time) => time.checked_mul(factor).ok_or(BadTime::TooLong),
            // A fraction that is too fine gives this error, too.
            Err(DurationError::NumberOverflow) if !number.contains('.') => Err(BadTime::TooLong),
            Err(_) => Err(BadTime::Form),
        }
    }
}

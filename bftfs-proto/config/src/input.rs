//! What people type and save: sizes, times and text files. All programs read them here, so that a
//! spelling means the same everywhere.

mod time;

use std::io::{self, Read};
use std::time::Duration;

use bytesize::Unit;

pub use time::{BadTime, PERIOD_YEAR_DAYS, TimeKind};

/// The largest text file that is read. A cluster file with all its clients is smaller.
const TEXT_BYTES_MAX: u64 = 4 << 20;
/// The longest text of a file that a message repeats in one line, in characters.
const QUOTED_MAX: usize = 200;
/// What may stand before "byte", and its unit.
const SIZE_WORDS: [(&str, &str); 11] = [
    ("kilo", "kb"),
    ("mega", "mb"),
    ("giga", "gb"),
    ("tera", "tb"),
    ("peta", "pb"),
    ("kibi", "kib"),
    ("mebi", "mib"),
    ("gibi", "gib"),
    ("tebi", "tib"),
    ("pebi", "pib"),
    ("", "b"),
];

/// Parses a size such as `1500000`, `200M`, `1.5 TiB` or `10 gigabytes`. As in dd(1), `G` and `GiB`
/// count in units of 1024 and `GB` in units of 1000. Case does not matter.
///
/// # Errors
/// With an explanation, if it is not a size.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let full = with_full_unit(text.trim().to_ascii_lowercase());
    let has_unit = full.ends_with(|c: char| c.is_ascii_alphabetic());
    let bytes = if has_unit { times_unit(&full) } else { full.parse().ok() };
    // TOML integers are signed.
    let bytes = bytes.filter(|bytes| i64::try_from(*bytes).is_ok());
    bytes.ok_or_else(|| format!("{text:?} is no number of bytes like 1500000, 200M or 1T"))
}

/// Like [`parse_bytes`], for a size at which writes stop. A small one needs its unit.
///
/// # Errors
/// With an explanation, if it is not such a size.
pub fn parse_quota(text: &str) -> Result<u64, String> {
    match text.trim().parse::<u64>() {
        Ok(bytes @ 1..0x10_0000) => Err(format!(
            "so few bytes would soon stop all writes: give a unit, like {bytes}M, or {bytes}B for \
             bytes"
        )),
        _ => parse_bytes(text),
    }
}

/// Replicas of all releases must read the same number from a cluster file. So the product is not
/// left to `bytesize`, whose versions round fractions differently.
#[expect(clippy::cast_possible_truncation, reason = "the caller refuses what is too large")]
fn times_unit(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let unit: Unit = unit.trim_start().parse().ok()?;
    match number.parse::<u64>() {
        Ok(whole) => whole.checked_mul(1_u64 * unit),
        Err(_) => Some((number.parse::<f64>().ok()? * unit) as u64),
    }
}

/// Writes the unit as `bytesize` needs it, which counts a letter alone in units of 1000.
fn with_full_unit(text: String) -> String {
    if text.ends_with(['k', 'm', 'g', 't', 'p']) {
        return text + "ib";
    }
    let start = text.strip_suffix("bytes").or_else(|| text.strip_suffix("byte"));
    let short = |(word, unit): &(&str, &str)| Some(format!("{}{unit}", start?.strip_suffix(word)?));
    SIZE_WORDS.iter().find_map(short).unwrap_or(text)
}

/// Parses a number of things, with the multiples of [`parse_bytes`]: `1M` is 1,048,576.
///
/// # Errors
/// With an explanation, if it is not such a number.
pub fn parse_count(text: &str) -> Result<u64, String> {
    parse_bytes(text).map_err(|_| format!("{text:?} is no number like 50000, 500K or 16M"))
}

/// Parses a time such as `500ms`, `2min` or `1h 30min`. A number alone is in seconds.
///
/// # Errors
/// With an explanation, if it is not a time.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    TimeKind::Wait
        .parse(text)
        .map_err(|_| format!("{text:?} is no time like 30 (seconds), 500ms, 2min or 7days"))
}

/// Parses a [period](TimeKind::Period) of whole days, such as `2 years`. A number alone is in days.
///
/// # Errors
/// With an explanation, if it is no such period.
pub fn parse_days(text: &str) -> Result<u32, String> {
    let day = Duration::from_hours(24).as_nanos();
    let days = text.parse().ok().or_else(|| {
        let nanos = TimeKind::Period.parse(text).ok()?.as_nanos();
        u32::try_from(nanos / day).ok().filter(|_| nanos.is_multiple_of(day))
    });
    days.ok_or_else(|| format!("{text:?} is no number of whole days like 90, 6months or 2years"))
}

/// Returns `text` with its control characters escaped, so that a terminal only shows it.
#[must_use]
pub fn printable(text: &str) -> String {
    let shown = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.into() };
    text.chars().map(shown).collect()
}

/// A message that repeats lines of a file, with each of them printable and short.
pub(crate) fn quoted(message: &str) -> String {
    let short = |line: &str| printable(&line.chars().take(QUOTED_MAX).collect::<String>());
    message.trim_end().lines().map(short).collect::<Vec<_>>().join("\n")
}

/// Reads a text file in UTF-8, or in the UTF-16 that its byte order mark names. The text has no
/// such mark, and its lines end with LF.
///
/// # Errors
/// If it cannot be read, has more than 4 MiB, or is no such text. No error quotes the file.
pub fn read_text(file: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.take(TEXT_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > TEXT_BYTES_MAX {
        let why = format!("it has more than {TEXT_BYTES_MAX} bytes, which no such file has");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    let is_wrong = |c| c == '\0' || is_malformed && c == char::REPLACEMENT_CHARACTER;
    if let Some(at) = text.find(is_wrong) {
        let line = text[..at].split('\n').count();
        let why = format!("line {line} is not in UTF-8: save the file as UTF-8");
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    Ok(text.replace("\r\n", "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_the_number_that_earlier_releases_read() {
        for (text, bytes) in [
            ("4.1TB", 4_099_999_999_999),
            ("10\u{a0}GB", 10_000_000_000),
            ("1.5\u{202f}TiB", 3 << 39),
            ("9007199254740993B", 9_007_199_254_740_993),
        ] {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn sizes_are_read_as_dd_reads_them() {
        for (text, bytes) in [
            ("0", 0),
            ("1500", 1500),
            ("9007199254740993", (1 << 53) + 1),
            ("512B", 512),
            ("3K", 3 << 10),
            ("200M", 200 << 20),
            ("10 M", 10 << 20),
            ("10g", 10 << 30),
            ("10GiB", 10 << 30),
            ("10GB", 10_000_000_000),
            ("1.5T", 3 << 39),
            ("8191P", 8191 << 50),
        ] {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        for wrong in ["", "G", "-1", "-1G", "1.5", "1,5G", "1X", "8192P", "99999999999999999999"] {
            assert!(parse_bytes(wrong).unwrap_err().contains("like 1500000, 200M"), "{wrong}");
        }
    }

    #[test]
    fn a_time_without_a_unit_is_in_seconds() {
        for (text, millis) in
            [("0", 0), ("30", 30_000), ("30s", 30_000), ("1.5", 1500), ("1min 5ms", 60_005)]
        {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for wrong in ["", ".", "-1", "soon", "1min 30"] {
            assert!(parse_duration(wrong).unwrap_err().contains("is no time like"), "{wrong}");
        }
    }

    #[test]
    fn control_characters_become_text() {
        assert_eq!(printable("Müller's \x1b[2J\n\u{9b}"), r"Müller's \u{1b}[2J\n\u{9b}");
        let long = format!("line 1\n{}\n", "x".repeat(1 << 20));
        assert_eq!(quoted(&long), format!("line 1\n{}", "x".repeat(QUOTED_MAX)));
    }
}

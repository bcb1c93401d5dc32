//! Numbers of bytes, parsed from the command line and formatted for tables.

use std::fmt;
use std::str::FromStr;

use serde::Serialize;

/// The units by size, the largest first.
const UNITS: [(&str, u64); 5] =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// A number of bytes: `4GiB` on the command line, 4294967296 in JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Bytes(pub u64);

impl FromStr for Bytes {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        bftfs_config::input::parse_bytes(text).map(Self)
    }
}

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&show(self.0 as f64))
    }
}

/// Formats a number of bytes in the largest unit that does not exceed it.
pub fn show(bytes: f64) -> String {
    let fits = UNITS.iter().find(|(_, factor)| bytes >= *factor as f64);
    let (unit, factor) = fits.unwrap_or(&UNITS[UNITS.len() - 1]);
    let number = bytes / *factor as f64;
    let digits = usize::from(number.fract() != 0.0);
    format!("{number:.digits$} {unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_parsed_with_units() {
        for (text, wanted) in [("0", 0), ("17", 17), ("17B", 17), ("4KiB", 4096), ("2GiB", 2 << 30)]
        {
            assert_eq!(text.parse(), Ok(Bytes(wanted)), "{text}");
        }
        for text in ["", "GiB", "4XB", "-1", "1.5", "99999999999TiB"] {
            assert!(text.parse::<Bytes>().is_err(), "{text}");
        }
    }

    #[test]
    fn bytes_are_formatted_in_the_largest_unit() {
        let cases =
            [(0, "0 B"), (17, "17 B"), (4096, "4 KiB"), (1536, "1.5 KiB"), (1 << 30, "1 GiB")];
        for (bytes, wanted) in cases {
            assert_eq!(Bytes(bytes).to_string(), wanted);
        }
    }
}

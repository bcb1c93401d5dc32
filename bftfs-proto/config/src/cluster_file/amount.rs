//! Limits in the cluster file: numbers, or texts such as `"1.5 TiB"`. They are written as numbers.

use std::fmt;

use serde::de::{Deserializer, Error, Unexpected, Visitor};

use crate::input::parse_bytes;

pub(super) fn read<'de, D: Deserializer<'de>, T: From<u64>>(from: D) -> Result<T, D::Error> {
    from.deserialize_any(Amount).map(T::from)
}

struct Amount;

impl Visitor<'_> for Amount {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number like 1500000 or \"200M\"")
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<u64, E> {
        Ok(number)
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<u64, E> {
        number.try_into().map_err(|_| E::invalid_value(Unexpected::Signed(number), &self))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<u64, E> {
        parse_bytes(text).map_err(|_| E::invalid_value(Unexpected::Str(text), &self))
    }
}

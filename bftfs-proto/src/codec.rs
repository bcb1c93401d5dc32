//! Bounded postcard encoding, the only one used on the wire and in the journal.

use alloc::vec::Vec;
use core::ptr;

use bytes::Bytes;
use postcard::{UnexpectedEnd, de_flavors, ser_flavors};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The bytes are not a valid encoding of the expected type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed encoding")]
pub struct Malformed;

/// Initial size of an encoding, in bytes. Most messages fit, so that it need not grow.
const ENCODING_BYTES: usize = 256;

/// Encodes a value of one of this workspace's types.
///
/// # Panics
/// Never for the types of this workspace: serialising them into memory cannot fail.
#[must_use]
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    Encoder::run(value, None).bytes
}

/// Returns the encoding in parts, of which one is `field`, a field of `value`. That is not copied.
pub(crate) fn encode_around<T: Serialize>(value: &T, field: &Bytes) -> (Bytes, Vec<Bytes>) {
    let Encoder { bytes, gap, .. } = Encoder::run(value, Some(field));
    let mut first = Bytes::from(bytes);
    let rest = gap.map(|at| alloc::vec![field.clone(), first.split_off(at)]);
    (first, rest.unwrap_or_default())
}

struct Encoder<'a> {
    bytes: Vec<u8>,
    /// The field to leave out, known by its address.
    omitted: Option<&'a [u8]>,
    /// Where in `bytes` it belongs.
    gap: Option<usize>,
}

impl<'a> Encoder<'a> {
    fn run<T: Serialize>(value: &T, omitted: Option<&'a [u8]>) -> Self {
        let encoder = Self { bytes: Vec::with_capacity(ENCODING_BYTES), omitted, gap: None };
        #[expect(clippy::expect_used, reason = "our own types have no failing serialiser")]
        postcard::serialize_with_flavor(value, encoder)
            .expect("our own types serialise into memory")
    }
}

impl ser_flavors::Flavor for Encoder<'_> {
    type Output = Self;
    type PushError = !;
    type FinalizeError = !;

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), !> {
        self.bytes.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), !> {
        if self.omitted.take_if(|omitted| ptr::eq(*omitted, bytes)).is_some() {
            self.gap = Some(self.bytes.len());
            return Ok(());
        }
        if bytes.len() > ENCODING_BYTES {
            // Otherwise the next field would double the buffer, and move these bytes again.
            self.bytes.reserve(bytes.len() + ENCODING_BYTES);
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn finalize(self) -> Result<Self, !> {
        Ok(self)
    }
}

/// Returns the number of bytes that [`encode`] would return. Copies nothing.
///
/// # Panics
/// Never for the types of this workspace, as [`encode`].
#[must_use]
pub fn size<T: Serialize>(value: &T) -> usize {
    #[expect(clippy::expect_used, reason = "our own types have no failing serialiser")]
    postcard::serialized_size(value).expect("our own types can be measured")
}

/// Decodes exactly `bytes`. Refuses trailing bytes.
///
/// Lengths are checked against the remaining input before memory is allocated for them, so the
/// memory used stays within a small factor of `bytes`.
///
/// # Errors
/// [`Malformed`] if the bytes are not one complete encoding of a `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Malformed> {
    postcard::from_bytes_exact(bytes).map_err(|_| Malformed)
}

/// Decodes the value with which `bytes` begin, and returns it with the rest.
pub(crate) fn decode_first<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), Malformed> {
    postcard::take_from_bytes(bytes).map_err(|_| Malformed)
}

/// Decodes exactly `bytes`, but leaves the first string of at least `bytes_min` bytes empty, and
/// returns it beside the value. `None` if they are malformed or have no such string.
pub(crate) fn decode_around<T: DeserializeOwned>(
    bytes: &[u8],
    bytes_min: usize,
) -> Option<(T, &[u8])> {
    let decoder = Decoder { rest: bytes, bytes_min, omitted: None };
    let mut deserializer = postcard::Deserializer::from_flavor(decoder);
    let value = T::deserialize(&mut deserializer).ok()?;
    let Decoder { rest, omitted, .. } = deserializer.finalize().ok()?;
    rest.is_empty().then_some((value, omitted?))
}

struct Decoder<'a> {
    rest: &'a [u8],
    bytes_min: usize,
    omitted: Option<&'a [u8]>,
}

impl<'a> de_flavors::Flavor<'a> for Decoder<'a> {
    type Remainder = Self;
    type PopError = UnexpectedEnd;
    type FinalizeError = !;

    fn pop(&mut self) -> Result<u8, UnexpectedEnd> {
        self.rest.split_off_first().copied().ok_or(UnexpectedEnd)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.rest.len())
    }

    fn try_take_n(&mut self, count: usize) -> Result<&'a [u8], UnexpectedEnd> {
        let taken = self.rest.split_off(..count).ok_or(UnexpectedEnd)?;
        if count < self.bytes_min || self.omitted.is_some() {
            return Ok(taken);
        }
        self.omitted = Some(taken);
        Ok(&[])
    }

    fn finalize(self) -> Result<Self, !> {
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_follows_a_long_field_does_not_double_the_buffer() {
        let value = (7_u32, Bytes::from(alloc::vec![1; 100_000]), [[2_u8; 32]; 6]);
        let bytes = encode(&value);
        assert!(bytes.capacity() <= bytes.len() + ENCODING_BYTES);
        assert_eq!(Ok(bytes), postcard::to_vec(&value));
    }

    #[test]
    fn trailing_bytes_and_wrong_lengths_are_refused() {
        let bytes = encode(&(7_u32, alloc::vec![1_u8, 2, 3]));
        assert_eq!(decode::<(u32, Vec<u8>)>(&bytes), Ok((7, alloc::vec![1, 2, 3])));
        assert_eq!(size(&(7_u32, alloc::vec![1_u8, 2, 3])), bytes.len());
        let mut longer = bytes.clone();
        longer.push(0);
        assert_eq!(decode::<(u32, Vec<u8>)>(&longer), Err(Malformed));
        assert_eq!(decode::<Vec<u64>>(&[0xff, 0xff, 0xff, 0xff, 0x0f]), Err(Malformed));
    }
}

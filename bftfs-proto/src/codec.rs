//! Bounded postcard encoding, the only one used on the wire and in the journal.

use alloc::vec::Vec;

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
    #[expect(clippy::expect_used, reason = "our own types have no failing serialiser")]
    postcard::to_extend(value, Vec::with_capacity(ENCODING_BYTES))
        .expect("our own types serialise into memory")
}

/// Returns the number of bytes that [`encode`] would return. Copies nothing.
///
/// # Panics
/// Never for the types of this workspace, as [`encode`].
#[must_use]
pub fn size<T: Serialize>(value: &T) -> usize {
    #[expect(clippy::expect_used, reason = "our own types have no failing serialiser")]
    postcard::serialize_with_flavor(value, postcard::ser_flavors::Size::default())
        .expect("our own types can be measured")
}

/// Decodes exactly `bytes`. Refuses trailing bytes.
///
/// Lengths are checked against the remaining input before memory is allocated for them, so the
/// memory used stays within a small factor of `bytes`.
///
/// # Errors
/// [`Malformed`] if the bytes are not one complete encoding of a `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Malformed> {
    match decode_first(bytes)? {
        (value, []) => Ok(value),
        _ => Err(Malformed),
    }
}

/// Decodes the value with which `bytes` begin, and returns it with the rest.
pub(crate) fn decode_first<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), Malformed> {
    postcard::take_from_bytes(bytes).map_err(|_| Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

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

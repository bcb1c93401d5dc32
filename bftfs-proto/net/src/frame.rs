//! Frames within a QUIC stream: a length, then a MAC and one or more encoded messages.

use bftfs_proto::Digest;
use bftfs_proto::auth::{MAC_BYTES, MacKey, Reject};
use bftfs_proto::config::{BULK_BYTES, MESSAGE_BYTES_MAX};
use bytes::{Buf as _, Bytes, BytesMut};

/// Size of the length field that starts a frame, little-endian.
pub(crate) const LENGTH_BYTES: usize = 4;
/// Size that a frame adds to its messages.
pub(crate) const OVERHEAD_BYTES: usize = LENGTH_BYTES + MAC_BYTES;

/// An encoded message for any number of peers.
#[derive(Clone, Debug)]
pub(crate) struct Encoded {
    bytes: Bytes,
    /// Of a large message, which has a frame of its own: it is hashed once for all peers.
    digest: Option<Digest>,
}

impl From<Bytes> for Encoded {
    fn from(bytes: Bytes) -> Self {
        Self { digest: (bytes.len() > BULK_BYTES).then(|| Digest::of(&bytes)), bytes }
    }
}

/// An outgoing message for one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Parcel {
    /// Length and MAC, if it has a frame of its own. Otherwise it shares one when it is written.
    pub header: Option<[u8; OVERHEAD_BYTES]>,
    /// The encoded message.
    pub encoded: Bytes,
}

impl Parcel {
    /// Prepares an encoded message for the connection with this key.
    pub(crate) fn new(key: &MacKey, Encoded { bytes, digest }: &Encoded) -> Self {
        let header = digest.map(|digest| header(key, bytes.len(), &digest));
        Self { header, encoded: bytes.clone() }
    }

    /// Returns its size on the wire, at most.
    pub(crate) fn len(&self) -> usize {
        OVERHEAD_BYTES + self.encoded.len()
    }
}

/// Returns length and MAC of a frame whose messages have this size and digest.
fn header(key: &MacKey, bytes: usize, digest: &Digest) -> [u8; OVERHEAD_BYTES] {
    let mut header = [0; OVERHEAD_BYTES];
    let length = u32::try_from(MAC_BYTES + bytes).expect("our own frames are far below 4 GiB");
    let (front, mac) = header.split_at_mut(LENGTH_BYTES);
    front.copy_from_slice(&length.to_le_bytes());
    mac.copy_from_slice(&key.tag(digest));
    header
}

/// Returns the chunks of the stream that carry these messages. Large ones are not copied. Small
/// ones share frames of up to [`BULK_BYTES`], since none is handled before its frame is complete.
pub(crate) fn pack(key: &MacKey, mut parcels: &[Parcel]) -> Vec<Bytes> {
    let mut chunks = Vec::new();
    while let Some((first, others)) = parcels.split_first() {
        if let Some(header) = &first.header {
            chunks.extend([Bytes::copy_from_slice(header), first.encoded.clone()]);
            parcels = others;
            continue;
        }
        let mut bytes = first.encoded.len();
        let fitting = others.iter().take_while(|next| {
            bytes += next.encoded.len();
            next.header.is_none() && bytes <= BULK_BYTES
        });
        let (sharing, rest) = parcels.split_at(1 + fitting.count());
        chunks.push(share(key, sharing));
        parcels = rest;
    }
    chunks
}

/// Returns one frame for all of these messages.
fn share(key: &MacKey, parcels: &[Parcel]) -> Bytes {
    let mut frame = Vec::with_capacity(parcels.iter().map(Parcel::len).sum());
    frame.resize(OVERHEAD_BYTES, 0);
    parcels.iter().for_each(|parcel| frame.extend_from_slice(&parcel.encoded));
    let (front, messages) = frame.split_at_mut(OVERHEAD_BYTES);
    front.copy_from_slice(&header(key, messages.len(), &Digest::of(messages)));
    frame.into()
}

/// Splits received bytes into frames.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    buffer: BytesMut,
}

impl Decoder {
    /// Adds received bytes. Call [`Self::next`] until it returns `None` before the next push.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next complete frame, MAC and messages.
    ///
    /// A length over the limit is refused before memory is allocated for it.
    pub(crate) fn next(&mut self) -> Result<Option<Bytes>, Reject> {
        let Some((length, rest)) = self.buffer.split_first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let length = u32::from_le_bytes(*length) as usize;
        if length > MAC_BYTES + MESSAGE_BYTES_MAX {
            return Err(Reject::Size);
        }
        if rest.len() < length {
            return Ok(None);
        }
        self.buffer.advance(LENGTH_BYTES);
        Ok(Some(self.buffer.split_to(length).freeze()))
    }
}

#[cfg(test)]
mod tests {
    use bftfs_proto::types::{ClientId, Principal, ReplicaId};

    use super::*;

    fn key() -> MacKey {
        let (from, to) = (Principal::Client(ClientId(1)), Principal::Replica(ReplicaId(0)));
        MacKey::derive(&[1; 32], &Digest::ZERO, from, to)
    }

    #[test]
    fn small_messages_share_frames_that_survive_any_cutting() {
        let (half, large) = (&[7; BULK_BYTES / 2][..], &[8; BULK_BYTES + 1][..]);
        let messages = [b"one", half, half, half, large, b"two", b"three"];
        let parcel = |message| Parcel::new(&key(), &Bytes::copy_from_slice(message).into());
        let wire = pack(&key(), &messages.map(parcel)).concat();
        let shares = [0..2, 2..4, 4..5, 5..7].map(|sharing| messages[sharing].concat());
        let expected = shares.map(|share| Bytes::from(key().seal(&share)));
        for size in [1, 3, 19, 20, 4096, wire.len()] {
            let mut decoder = Decoder::default();
            let mut frames = Vec::new();
            for piece in wire.chunks(size) {
                decoder.push(piece);
                while let Some(frame) = decoder.next().unwrap() {
                    frames.push(frame);
                }
            }
            assert_eq!(frames, expected, "cut into {size}");
        }
    }

    #[test]
    fn an_oversized_frame_is_refused_by_its_length() {
        let most = u32::try_from(MAC_BYTES + MESSAGE_BYTES_MAX).unwrap();
        for (length, refused) in [(most, false), (most + 1, true), (u32::MAX, true)] {
            let mut decoder = Decoder::default();
            decoder.push(&length.to_le_bytes());
            assert_eq!(decoder.next().is_err(), refused, "{length}");
        }
    }
}

//! Frames within a QUIC stream: a length, then a MAC and one or more encoded messages.

use std::{hint, mem};

use bftfs_proto::Digest;
use bftfs_proto::auth::{MAC_BYTES, MacKey, Reject};
use bftfs_proto::config::{BULK_BYTES, MESSAGE_BYTES_MAX};
use bftfs_proto::message::Message;
use bytes::Bytes;

use crate::compression;

/// Size of the length field that starts a frame, little-endian.
pub(crate) const LENGTH_BYTES: usize = 4;
/// Size that a frame adds to its messages.
pub(crate) const OVERHEAD_BYTES: usize = LENGTH_BYTES + MAC_BYTES;
/// The bit of the length field that marks a compressed frame.
const COMPRESSED: usize = 1 << 31;

/// An encoded message for any number of peers.
#[derive(Clone, Debug)]
pub(crate) struct Encoded {
    bytes: Bytes,
    /// The parts that follow, of a large message.
    rest: Vec<Bytes>,
    /// Of a large message, which has a frame of its own: it is hashed once for all peers.
    digest: Option<Digest>,
    /// The bytes that compression has saved. The digest is that of the plain message.
    saved: usize,
}

impl Encoded {
    fn new((bytes, rest): (Bytes, Vec<Bytes>)) -> Self {
        let digest = (size(&bytes, &rest) > BULK_BYTES).then(|| {
            let mut hasher = blake3::Hasher::new();
            for part in [&bytes].into_iter().chain(&rest) {
                hasher.update(part);
            }
            Digest(hasher.finalize().into())
        });
        Self { bytes, rest, digest, saved: 0 }
    }

    /// Whether it has a frame of its own.
    pub(crate) fn is_bulk(&self) -> bool {
        self.digest.is_some()
    }

    /// The same message in fewer bytes, if it compresses.
    pub(crate) fn compressed(&self) -> Option<Self> {
        let parts: Vec<_> = [&self.bytes].into_iter().chain(&self.rest).map(|it| &it[..]).collect();
        let bytes = compression::compress(&parts)?;
        let saved = size(&self.bytes, &self.rest) - bytes.len();
        Some(Self { bytes, rest: Vec::new(), digest: self.digest, saved })
    }
}

impl From<&Message> for Encoded {
    fn from(message: &Message) -> Self {
        Self::new(message.encode_in_parts())
    }
}

impl From<Bytes> for Encoded {
    fn from(bytes: Bytes) -> Self {
        Self::new((bytes, Vec::new()))
    }
}

fn size(first: &Bytes, rest: &[Bytes]) -> usize {
    first.len() + rest.iter().map(Bytes::len).sum::<usize>()
}

/// An outgoing message for one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Parcel {
    /// Length and MAC, if it has a frame of its own. Otherwise it shares one when it is written.
    pub header: Option<[u8; OVERHEAD_BYTES]>,
    /// The encoded message, or its first part.
    pub encoded: Bytes,
    /// The other parts. Only a message with a header has any.
    pub rest: Vec<Bytes>,
    /// The bytes that compression has saved.
    pub saved: usize,
}

impl Parcel {
    /// Prepares an encoded message for the connection with this key.
    pub(crate) fn new(key: &MacKey, Encoded { bytes, rest, digest, saved }: &Encoded) -> Self {
        let mark = if *saved > 0 { COMPRESSED } else { 0 };
        let header = digest.map(|digest| header(key, size(bytes, rest) | mark, &digest));
        Self { header, encoded: bytes.clone(), rest: rest.clone(), saved: *saved }
    }

    /// Returns the size of the plain message, which decides its stream and counts for the queue.
    pub(crate) fn message_bytes(&self) -> usize {
        self.sent_bytes() + self.saved
    }

    /// Returns the size of the message as it is sent.
    pub(crate) fn sent_bytes(&self) -> usize {
        size(&self.encoded, &self.rest)
    }

    /// Returns its size on the wire, at most.
    pub(crate) fn len(&self) -> usize {
        OVERHEAD_BYTES + self.message_bytes()
    }
}

/// Returns length and MAC of a frame whose messages have this size and digest. The size may be
/// marked as [`COMPRESSED`].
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
            chunks.extend_from_slice(&first.rest);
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

/// Has the allocator reuse the memory of large frames from the start. glibc maps each large buffer
/// anew, with a fault for each page, until a larger one was freed (mallopt(3), `M_MMAP_THRESHOLD`).
pub(crate) fn prime_allocator() {
    drop(hint::black_box(Vec::<u8>::with_capacity(2 * MESSAGE_BYTES_MAX)));
}

/// Splits received bytes into frames. Each gets a buffer of exactly its size, which its message may
/// keep.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    /// What has arrived of the length field.
    length: Vec<u8>,
    /// What has arrived after it.
    frame: Vec<u8>,
    /// Whether the peer may send compressed frames. Otherwise their mark is a wrong length.
    expands: bool,
}

impl Decoder {
    pub(crate) fn new(expands: bool) -> Self {
        Self { expands, ..Self::default() }
    }

    /// Takes bytes from `received` until a frame is complete, and returns it: MAC and messages.
    /// `None` if it has taken all and needs more. A compressed frame is returned as a plain one.
    ///
    /// A length over the limit is refused before memory is allocated for it.
    pub(crate) fn next(&mut self, received: &mut &[u8]) -> Result<Option<Bytes>, Reject> {
        fill(&mut self.length, LENGTH_BYTES, received);
        let Some(length) = self.length.first_chunk() else { return Ok(None) };
        let length = u32::from_le_bytes(*length) as usize;
        let is_compressed = self.expands && length >= COMPRESSED;
        let length = if is_compressed { length - COMPRESSED } else { length };
        if length > MAC_BYTES + MESSAGE_BYTES_MAX {
            return Err(Reject::Size);
        }
        fill(&mut self.frame, length, received);
        if self.frame.len() < length {
            return Ok(None);
        }
        self.length.clear();
        let frame = mem::take(&mut self.frame);
        Ok(Some(if is_compressed { compression::expand(&frame)? } else { frame.into() }))
    }
}

/// Moves bytes from `received` to `buffer` until that has `length`.
fn fill(buffer: &mut Vec<u8>, length: usize, received: &mut &[u8]) {
    let missing = length - buffer.len();
    let (taken, rest) = received.split_at(missing.min(received.len()));
    buffer.reserve_exact(missing);
    buffer.extend_from_slice(taken);
    *received = rest;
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
            for mut piece in wire.chunks(size) {
                while let Some(frame) = decoder.next(&mut piece).unwrap() {
                    frames.push(frame);
                }
            }
            assert_eq!(frames, expected, "cut into {size}");
            for frame in frames {
                assert!(frame.is_unique(), "a frame has a buffer of its own");
                assert_eq!(frame.len(), Vec::from(frame).capacity(), "without spare room");
            }
        }
    }

    #[test]
    fn a_message_in_parts_is_sent_as_if_it_were_whole() {
        let whole: Bytes = (0..=250).cycle().take(2 * BULK_BYTES).collect();
        let rest = vec![whole.slice(9..BULK_BYTES), whole.slice(BULK_BYTES..)];
        let parts = Parcel::new(&key(), &Encoded::new((whole.slice(..9), rest)));
        assert_eq!(parts.message_bytes(), whole.len());
        let wire = pack(&key(), &[parts]).concat();
        assert_eq!(Decoder::default().next(&mut &wire[..]), Ok(Some(key().seal(&whole).into())));
    }

    #[test]
    fn an_oversized_frame_is_refused_by_its_length() {
        let most = u32::try_from(MAC_BYTES + MESSAGE_BYTES_MAX).unwrap();
        for (length, refused) in [(most, false), (most + 1, true), (u32::MAX, true)] {
            let next = Decoder::default().next(&mut &length.to_le_bytes()[..]);
            assert_eq!(next.is_err(), refused, "{length}");
        }
    }
}

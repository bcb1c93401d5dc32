//! Compressed frames of a client, as arbitrary bytes.

use bftfs_net::compression::{RATIO_MAX, compress, expand};
use bftfs_proto::auth::MAC_BYTES;
use bftfs_proto::config::{BULK_BYTES, MESSAGE_BYTES_MAX};
use bytes::Bytes;

const MAC: [u8; MAC_BYTES] = [7; MAC_BYTES];
/// The size of the smallest message that is compressed.
const BYTES: usize = BULK_BYTES + 1;

/// Takes any bytes for what follows a MAC, for an LZ4 block, and for contents.
pub fn run(data: &[u8]) {
    receive(data);
    receive(&around(data));
    if !data.is_empty() {
        round_trip(data);
    }
}

fn receive(body: &[u8]) -> Option<Bytes> {
    let mut plain = expand(&[&MAC[..], body].concat()).ok()?;
    assert_eq!(plain.split_to(MAC_BYTES), MAC[..]);
    assert_eq!(body[..4], field(plain.len()), "it has the size that it claims");
    assert!((BYTES..=MESSAGE_BYTES_MAX).contains(&plain.len()));
    assert!(body.len() < plain.len() && plain.len() <= RATIO_MAX * body.len());
    Some(plain)
}

/// Valid sizes and padding, so that the block reaches the decoder.
fn around(block: &[u8]) -> Vec<u8> {
    let padding = [0; BYTES / RATIO_MAX];
    [&field(BYTES)[..], &field(block.len())[..], block, &padding[..]].concat()
}

/// Inputs are too short to be bulk, so they are repeated. Then they say where to damage the frame.
fn round_trip(data: &[u8]) {
    let message = data.repeat(BYTES.div_ceil(data.len()));
    let (head, rest) = message.split_at(data[0].into());
    let Some(body) = compress(&[head, rest]) else { return };
    assert!(receive(&body).is_some_and(|plain| plain == message), "it arrives unchanged");
    if let Some(&[low, high, bits]) = data.last_chunk::<3>() {
        let at = usize::from(u16::from_le_bytes([low, high])) % body.len().min(data.len());
        let mut damaged = Vec::from(body);
        damaged[at] ^= bits;
        receive(&damaged);
    }
}

fn field(size: usize) -> [u8; 4] {
    u32::try_from(size).unwrap_or(u32::MAX).to_le_bytes()
}

//! What follows the MAC in a compressed frame (decision 0050): the size of the message, the size of
//! an LZ4 block, the block, and zeros. The sizes are little-endian.
//!
//! Public only for the fuzz target: any release may change it.

use bftfs_proto::auth::{MAC_BYTES, Reject};
use bftfs_proto::config::{BULK_BYTES, MESSAGE_BYTES_MAX};
use bytes::Bytes;
use lz4_flex::block;

/// No message shrinks more than so many times: zeros make up the difference.
///
/// A mount acknowledges as much as its link carried in the last second. To it, a change from text
/// to random bytes is a link that slows down by this factor, and it survives fifty. LZ4 alone
/// reaches 255.
pub const RATIO_MAX: usize = 8;
/// Compression must save this part of the bytes.
const SAVED_PART: usize = 16;
/// A sample is taken from the start of each stride.
const SAMPLE_BYTES: usize = 4 << 10;
const STRIDE_BYTES: usize = 64 << 10;

const _: () = assert!(2 * SAMPLE_BYTES <= BULK_BYTES, "the payload of bulk has a sample");

/// Compresses the message with these parts. `None` if it is not bulk, or would hardly shrink.
#[must_use]
pub fn compress(parts: &[&[u8]]) -> Option<Bytes> {
    let bytes = parts.iter().map(|part| part.len()).sum();
    if !is_bulk(bytes) || !parts.iter().copied().any(has_sample_that_shrinks) {
        return None;
    }
    let block = block::compress(&parts.concat());
    let field = |size: usize| u32::try_from(size).ok().map(u32::to_le_bytes);
    let mut body = [&field(bytes)?[..], &field(block.len())?[..], &block[..]].concat();
    body.resize(body.len().max(bytes.div_ceil(RATIO_MAX)), 0);
    saves_enough(bytes, body.len()).then(|| body.into())
}

/// Turns a compressed frame into the plain one with the same MAC, in a buffer of exactly its size.
///
/// # Errors
/// [`Reject::Size`] if it claims a size that it may not have, before memory is allocated for that.
/// [`Reject::Malformed`] if it has no block of that size, or other bytes than zeros after it.
pub fn expand(frame: &[u8]) -> Result<Bytes, Reject> {
    let (mac, body) = frame.split_at_checked(MAC_BYTES).ok_or(Reject::Size)?;
    let (bytes, rest) = split_size(body)?;
    let (block_bytes, rest) = split_size(rest)?;
    if !is_bulk(bytes) || !(bytes.div_ceil(RATIO_MAX)..bytes).contains(&body.len()) {
        return Err(Reject::Size);
    }
    let (block, padding) = rest.split_at_checked(block_bytes).ok_or(Reject::Malformed)?;
    if padding.iter().any(|byte| *byte != 0) {
        return Err(Reject::Malformed);
    }
    let mut plain = vec![0; MAC_BYTES + bytes];
    plain[..MAC_BYTES].copy_from_slice(mac);
    let written = block::decompress_into(block, &mut plain[MAC_BYTES..]).ok();
    if written == Some(bytes) { Ok(plain.into()) } else { Err(Reject::Malformed) }
}

fn is_bulk(bytes: usize) -> bool {
    (BULK_BYTES + 1..=MESSAGE_BYTES_MAX).contains(&bytes)
}

/// Spares contents that are compressed or encrypted already from being copied.
fn has_sample_that_shrinks(part: &[u8]) -> bool {
    let mut samples = part.chunks(STRIDE_BYTES).filter_map(|stride| stride.get(..SAMPLE_BYTES));
    samples.any(|sample| saves_enough(SAMPLE_BYTES, block::compress(sample).len()))
}

fn saves_enough(before: usize, after: usize) -> bool {
    after <= before - before / SAVED_PART
}

fn split_size(bytes: &[u8]) -> Result<(usize, &[u8]), Reject> {
    let (size, rest) = bytes.split_first_chunk().ok_or(Reject::Size)?;
    Ok((u32::from_le_bytes(*size) as usize, rest))
}

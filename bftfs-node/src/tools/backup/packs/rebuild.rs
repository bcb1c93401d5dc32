//! Finding the blocks of a pack whose list is damaged.
//!
//! Blocks have no headers. But the entries before a damaged one place their blocks from the start
//! of the pack, those behind it from the end, and what lies between can be hashed. Each result is
//! the true digest of its bytes, so a wrong guess only yields a block that no backup needs.

use std::ops::Range;

use bftfs_state::{Digest, MAX_VALUE, block_children, is_block, value_digest};

use super::{BLOCKS_MAX, LISTED, PACK_BYTES, parse_entry};

/// No pack is longer.
pub(super) const BYTES_MAX: u64 = PACK_BYTES + (MAX_VALUE + BLOCKS_MAX * LISTED + 4) as u64;
/// The key with which `bftfs_state` hashes pages. It is part of the stored formats.
const PAGE_KEY: &[u8; 32] = b"bftfs state tree: page, format 1";

/// The digests and places of blocks, in their order in the pack.
pub(super) type Rebuilt = Vec<(Digest, Range<usize>)>;

pub(super) fn rebuild(pack: &[u8]) -> Rebuilt {
    let Some((blocks, list)) = split(pack) else { return Vec::new() };
    let entries = list.as_chunks().0.iter().map(parse_entry);
    let forwards = entries.clone().scan(0_usize, |at, (digest, len)| {
        let start = std::mem::replace(at, at.checked_add(len as usize)?);
        Some((digest, start..*at))
    });
    let backwards = entries.rev().scan(blocks.len(), |at, (digest, len)| {
        let end = std::mem::replace(at, at.checked_sub(len as usize)?);
        Some((digest, *at..end))
    });
    let bytes = |at: &Range<usize>| blocks.get(at.clone()).filter(|it| it.len() <= MAX_VALUE);
    let mut listed: Vec<_> = forwards.chain(backwards).collect();
    listed.sort_by_key(|(digest, at)| (at.start, at.end, *digest));
    listed.dedup();
    listed.retain(|(digest, at)| bytes(at).is_some_and(|bytes| is_block(digest, bytes)));
    let (mut found, mut end) = (Vec::new(), 0);
    for next in listed.into_iter().map(Some).chain([None]) {
        let gap = end..next.as_ref().map_or(blocks.len(), |(_, at)| at.start);
        if let Some(bytes) = bytes(&gap).filter(|it| !it.is_empty()) {
            // Contents may look like a page.
            let page = Digest(blake3::keyed_hash(PAGE_KEY, bytes).into());
            found.extend(block_children(&page, bytes).is_ok().then(|| (page, gap.clone())));
            found.push((value_digest(bytes), gap));
        }
        end = next.as_ref().map_or(end, |(_, at)| end.max(at.end));
        found.extend(next);
    }
    found
}

/// The blocks and the entries. If the lengths add up, they are believed rather than the count.
fn split(pack: &[u8]) -> Option<(&[u8], &[u8])> {
    let (rest, count) = pack.split_last_chunk()?;
    let mut sum = 0;
    let last = rest.as_rchunks().1.iter().rev().take(BLOCKS_MAX).position(|entry| {
        sum += LISTED as u64 + u64::from(parse_entry(entry).1);
        sum == rest.len() as u64
    });
    let count = last.map_or_else(|| u32::from_le_bytes(*count) as usize, |last| last + 1);
    let list_len = (1..=BLOCKS_MAX).contains(&count).then(|| count * LISTED)?;
    Some(rest.split_at(rest.len().checked_sub(list_len)?))
}

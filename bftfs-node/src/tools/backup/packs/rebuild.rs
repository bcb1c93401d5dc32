//! Finding the blocks of a pack whose list is damaged.
//!
//! Blocks have no headers. But the entries before a damaged one place their blocks from the start
//! of the pack, those behind it from the end, and what lies between can be hashed. Each result is
//! the true digest of its bytes, so a wrong guess only yields a block that no backup needs.

use std::collections::BTreeSet;
use std::ops::Range;

use bftfs_state::{Digest, MAX_VALUE, block_children, is_block, page_digest, value_digest};

use super::PACK_BYTES;
use super::list::{BLOCKS_MAX, LISTED, parse_entry};

/// No pack is longer.
pub(super) const BYTES_MAX: u64 = PACK_BYTES + (MAX_VALUE + BLOCKS_MAX * LISTED + 4) as u64;

/// The digests and places of blocks, in their order in the pack.
pub(super) type Rebuilt = Vec<(Digest, Range<usize>)>;

pub(super) fn rebuild(pack: &[u8]) -> Rebuilt {
    let Some((rest, count)) = pack.split_last_chunk() else { return Vec::new() };
    let attempts = starts(rest, *count).into_iter().map(|at| find(&rest[..at], &rest[at..]));
    attempts.max_by_key(|(listed, _)| *listed).unwrap_or_default().1
}

/// Also returns the number of entries that have proved right.
fn find(blocks: &[u8], list: &[u8]) -> (usize, Rebuilt) {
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
    let (right, mut found, mut end) = (listed.len(), Vec::new(), 0);
    for next in listed.into_iter().map(Some).chain([None]) {
        let gap = end..next.as_ref().map_or(blocks.len(), |(_, at)| at.start);
        if let Some(bytes) = bytes(&gap).filter(|it| !it.is_empty()) {
            // Contents may look like a page.
            let page = page_digest(bytes);
            found.extend(block_children(&page, bytes).is_ok().then(|| (page, gap.clone())));
            found.push((value_digest(bytes), gap));
        }
        end = next.as_ref().map_or(end, |(_, at)| end.max(at.end));
        found.extend(next);
    }
    (right, found)
}

/// Where the list may begin: at the entry that describes the first block, where the lengths add up,
/// and where the count says. Damage can mislead each of these.
fn starts(rest: &[u8], count: [u8; 4]) -> BTreeSet<usize> {
    let entries = || rest.as_rchunks().1.iter().rev().take(BLOCKS_MAX).map(parse_entry);
    // Contents before the list may look like entries of any length.
    let (mut hashed, mut sum) = (0, 0);
    let is_first = |(digest, len): (Digest, u32)| {
        let block = rest.get(..len as usize).filter(|it| (1..=MAX_VALUE).contains(&it.len()));
        hashed += block.map_or(0, |it| it.len() as u64);
        hashed <= BYTES_MAX && block.is_some_and(|it| is_block(&digest, it))
    };
    let adds_up = |(_, len): (Digest, u32)| {
        sum += LISTED as u64 + u64::from(len);
        sum == rest.len() as u64
    };
    // A later block may equal the start of the first, so the search goes on after a match.
    let first = entries().map(is_first).enumerate().filter_map(|(at, is)| is.then_some(at)).last();
    let counts = [first, entries().position(adds_up)].into_iter().flatten().map(|at| at + 1);
    let counts = counts.chain([u32::from_le_bytes(count) as usize]);
    let counts = counts.filter(|count| (1..=BLOCKS_MAX).contains(count));
    counts.filter_map(|count| rest.len().checked_sub(count * LISTED)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The blocks that are found in a pack of nine. Each has 1 KiB with its entry.
    fn found_after(damage: impl Fn(&mut [u8])) -> Vec<u8> {
        let block = |number| [number; 988];
        let entry = |number| [&value_digest(&block(number)).0[..], &988_u32.to_le_bytes()].concat();
        let mut list: Vec<_> = (0..9).flat_map(entry).chain(9_u32.to_le_bytes()).collect();
        damage(&mut list);
        let found = rebuild(&(0..9).flat_map(block).chain(list).collect::<Vec<_>>());
        (0..9).filter(|n| found.iter().any(|(it, _)| *it == value_digest(&block(*n)))).collect()
    }

    #[test]
    fn no_bit_costs_a_block_even_if_fewer_lengths_then_add_up() {
        for bit in 0..8 * (9 * LISTED + 4) {
            assert_eq!(found_after(|list| list[bit / 8] ^= 1 << (bit % 8)).len(), 9, "bit {bit}");
        }
    }

    #[test]
    fn a_damaged_end_costs_only_the_blocks_of_its_entries() {
        for byte in [0, 0xff] {
            assert_eq!(found_after(|list| list[7 * LISTED..].fill(byte)), [0, 1, 2, 3, 4, 5, 6]);
        }
    }
}

//! Which blocks bypass the page cache.

use bftfs_proto::contents::PIECE_BYTES;
use bftfs_state::{Source as _, value_digest};

use super::*;
use crate::StoreBlocks;
use crate::system::record::{self, Refusal};

/// Stores so many full blocks, in packs of 1 MiB, and reads them back from there. Returns the
/// number of direct writes.
fn direct_writes(count: u32, keep: fn(&StoreBlocks, &Block), refusal: Option<Refusal>) -> u64 {
    let dir = TempDir::new_in("/var/tmp").unwrap();
    let options = DataOptions { durability: SyncPolicy::Always, pack_bytes: 1 << 20, ..options() };
    let store = data::open_or_format(&site(dir.path()), &IDENTITY, &options).unwrap().store;
    let packs = dir.path().join("store");
    record::refuse_direct(&packs, refusal);
    let block = |number: u32| {
        let bytes = Bytes::from(number.to_le_bytes().repeat(PIECE_BYTES / 4));
        Block { digest: value_digest(&bytes), bytes }
    };
    let (blocks, mut appender) = (Vec::from_iter((1..=count).map(block)), store.shared.appender());
    for group in blocks.chunks(8) {
        group.iter().for_each(|block| keep(&store.blocks(), block));
        appender.write_queued(group.len()).unwrap();
        for block in group {
            assert!(store.shared.read(&block.digest).unwrap().as_ref() == Some(&block.bytes));
        }
    }
    let tried = record::direct_writes(&packs);
    record::forget(&packs);
    tried
}

#[test]
fn only_whole_blocks_of_a_large_write_bypass_the_page_cache() {
    let whole = |blocks: &StoreBlocks, block: &Block| assert!(blocks.keep_slice(block));
    assert_eq!(direct_writes(8, whole, None), 0);
    assert_eq!(direct_writes(24, whole, None), 2);
    assert_eq!(direct_writes(24, StoreBlocks::keep, None), 0);
    assert_eq!(direct_writes(24, whole, Some(Refusal::AtWrite)), 1);
    assert_eq!(direct_writes(24, whole, Some(Refusal::AtOpen)), 0);
}

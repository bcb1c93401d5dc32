//! What the cache holds, and what is read from packs.

use bftfs_state::{Source as _, value_digest};

use super::*;
use crate::blocks::handles::CACHED_PINS_MAX;

/// Stores two more slices of one frame than are cached, and reads each while it is queued.
fn keep_slices(store: &Store) -> (Bytes, Vec<Digest>) {
    let frame: Bytes = (0..CACHED_PINS_MAX as u64 + 2).flat_map(u64::to_le_bytes).collect();
    let (blocks, writer_waits) = (store.blocks(), store.shared.appender());
    let keep = |bytes| {
        let block = Block { digest: value_digest(bytes), bytes: frame.slice_ref(bytes) };
        assert!(blocks.keep_slice(&block));
        let read = blocks.get(&block.digest).unwrap();
        assert_eq!(read, block.bytes);
        assert_ne!(read.as_ptr(), block.bytes.as_ptr(), "a reader must not keep the frame");
        block.digest
    };
    let digests: Vec<_> = frame.chunks(8).map(keep).collect();
    drop(writer_waits);
    store.shared.appender().write_queued(digests.len()).unwrap();
    (frame, digests)
}

#[test]
fn written_slices_release_their_frame_and_uncached_ones_are_read_once() {
    let dir = TempDir::new().unwrap();
    let (store, _) = open(dir.path()).unwrap();
    let (frame, digests) = keep_slices(&store);
    assert!(frame.is_unique());
    let blocks = store.blocks();
    for _ in 0..2 {
        let read: Vec<u8> = digests.iter().flat_map(|digest| blocks.get(digest).unwrap()).collect();
        assert_eq!(read, frame);
        assert_eq!(blocks.read_bytes(), 2 * 8);
    }
}

#[test]
fn a_repaired_block_is_cached_during_a_bulk_write() {
    let dir = TempDir::new().unwrap();
    let (store, _) = open(dir.path()).unwrap();
    let (frame, digests) = keep_slices(&store);
    let last = Block { digest: *digests.last().unwrap(), bytes: frame.slice(frame.len() - 8..) };
    store.shared.mark_lost(last.digest);
    let blocks = store.blocks();
    blocks.keep_fetched(&last);
    store.shared.appender().write_queued(1).unwrap();
    assert_eq!((blocks.get(&last.digest), blocks.read_bytes()), (Some(last.bytes), 0));
}

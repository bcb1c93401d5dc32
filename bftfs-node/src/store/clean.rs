//! Cleaning: moves live blocks out of mostly dead packs, a limited amount at a time.

use std::io;
use std::sync::Arc;

use super::blocks::Shared;
use super::pack;
use crate::disk::DiskFile;

/// Moves blocks until `budget` bytes are moved or the packs are dense enough. Returns the packs
/// without live blocks: they are no longer in the index, but still on disk.
pub(super) fn clean(shared: &Shared, mut budget: u64) -> io::Result<Vec<u32>> {
    let mut emptied = drop_empty(shared);
    for (id, file, len) in sparse(shared) {
        let (total, live) = shared.index().bytes();
        if budget == 0 || total <= 2 * live + shared.options.dead_bytes {
            break;
        }
        let moved = empty(shared, id, &file, len, budget)?;
        budget = budget.saturating_sub(moved);
        emptied.extend(drop_empty(shared));
    }
    Ok(emptied)
}

/// Returns the packs that are less than half live, the emptiest first.
fn sparse(shared: &Shared) -> Vec<(u32, Arc<DiskFile>, u64)> {
    let index = shared.index();
    let full = index.packs.iter().filter(|(_, pack)| pack.full && 2 * pack.live < pack.len);
    let mut sparse: Vec<_> =
        full.map(|(id, pack)| (pack.live, *id, pack.file.clone(), pack.len)).collect();
    drop(index);
    sparse.sort_by_key(|(live, id, ..)| (*live, *id));
    sparse.into_iter().map(|(_, id, file, len)| (id, file, len)).collect()
}

/// Appends the live blocks of a pack to the current one and returns the bytes moved. Damaged blocks
/// stay, and their pack with them, until they are repaired.
fn empty(shared: &Shared, id: u32, file: &DiskFile, len: u64, budget: u64) -> io::Result<u64> {
    let (scan, _) = pack::blocks(&shared.disk, file, id, len, &shared.seal);
    let mut moved = 0;
    let mut appender = shared.appender();
    for block in scan.blocks {
        if moved >= budget {
            break;
        }
        if !shared.index().is_at(&block.digest, id, block.at) {
            continue;
        }
        match pack::read_block(file, block.at, block.len, &block.digest) {
            Ok(bytes) => {
                appender.append(shared, &block.digest, bytes.into())?;
                moved += pack::size(block.len);
            }
            Err(error) => shared.mark_damaged(block.digest, &error.to_string()),
        }
    }
    appender.flush(shared)?;
    shared.index().moved += moved;
    Ok(moved)
}

/// Removes the packs without live blocks from the index.
fn drop_empty(shared: &Shared) -> Vec<u32> {
    let mut index = shared.index();
    let empty = |(_, pack): &(&u32, &super::index::Pack)| pack.full && pack.live == 0;
    let ids: Vec<u32> = index.packs.iter().filter(empty).map(|(id, _)| *id).collect();
    for id in &ids {
        index.packs.remove(id);
    }
    ids
}

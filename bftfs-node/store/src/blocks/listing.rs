//! Visiting the blocks of one pack, wherever it is.

use std::io;

use bytes::Bytes;
use tracing::warn;

use super::map::BlockMap;
use crate::bucket::{BucketError, is_unavailable};
use crate::cold::reads::WindowKey;
use crate::index::packs::{Pack, PackHome, Tier};
use crate::layout::object::{LONG_WINDOW, WINDOW};
use crate::layout::pack::{self, BlockPlace};
use crate::layout::window::PackWindow;

/// The blocks of a pack. Waits for the bucket only if the list of a cold one is damaged.
pub(crate) fn list(map: &BlockMap, id: u32, pack: &Pack) -> io::Result<Vec<BlockPlace>> {
    list_with(map, id, pack, true)
}

fn list_with(map: &BlockMap, id: u32, pack: &Pack, may_omit: bool) -> io::Result<Vec<BlockPlace>> {
    let (len, mends) = (pack.sizes.len, !map.options.read_only);
    let mut blocks = match &pack.home {
        PackHome::Local(file) => pack::blocks(&map.disk, file, id, len, &map.seal).0.blocks,
        &PackHome::Cold(name) => {
            map.cold().read_list(name).or_else(|_| map.cold().scan(name, mends, may_omit))?
        }
    };
    blocks.retain(|block| block.at + u64::from(block.len) <= len - pack.sizes.missing);
    Ok(blocks)
}

/// Like [`list`], before the prober runs. While the bucket answers, it repeats a read until the
/// object is found bad (C5), which would otherwise end every start.
///
/// A refused object does end it. The index would not know its blocks, and so it would be deleted.
pub(super) fn list_at_start(map: &BlockMap, id: u32, pack: &Pack) -> io::Result<Vec<BlockPlace>> {
    let read = || list_with(map, id, pack, map.options.skips_refused);
    // Each read of a tool is patient by itself.
    let repeats = map.options.others && !map.options.read_only;
    let Some(cold) = map.cold.as_ref().filter(|_| repeats) else { return read() };
    cold.patiently(read, |error| is_unavailable(error) && cold.answers())
}

/// Writes the list of a full pack again if it is damaged, and the headers are not. Returns the
/// blocks, if the pack is local, full and not truncated.
pub(crate) fn mend_list(map: &BlockMap, id: u32) -> Option<Vec<BlockPlace>> {
    let pack =
        map.index().packs.of(Tier::Local).get(&id).filter(|pack| pack.sizes.missing == 0).cloned();
    let Pack { home: PackHome::Local(file), sizes, full: true, .. } = pack? else { return None };
    let (scan, is_listed) = pack::blocks(&map.disk, &file, id, sizes.len, &map.seal);
    if !is_listed && scan.bad.is_empty() {
        write_list(map, id, sizes.len, &scan.blocks);
    }
    Some(scan.blocks)
}

/// Writes the list of a full pack. If this fails, the pack is read instead.
pub(super) fn write_list(map: &BlockMap, id: u32, len: u64, blocks: &[BlockPlace]) {
    let write = || {
        let list = pack::encode_list(blocks, len, &map.seal)?;
        let file = map.disk.create(&pack::list_name(id))?;
        file.write(&list, 0)
    };
    if let Err(error) = write() {
        warn!("cannot write the list of pack {id}, so reading it takes longer: {error}");
    }
}

/// Reads and verifies blocks of a pack past all caches, best in ascending order.
#[derive(Debug)]
pub(crate) struct PackReader {
    home: PackHome,
    /// The result of the last GET, if the pack is cold.
    window: Option<(WindowKey, Result<PackWindow, BucketError>)>,
    window_bytes: u64,
}

impl PackReader {
    pub(crate) fn new(pack: &Pack) -> Self {
        Self { home: pack.home.clone(), window: None, window_bytes: LONG_WINDOW }
    }

    pub(crate) fn read(&mut self, map: &BlockMap, block: &BlockPlace) -> io::Result<Bytes> {
        let name = match &self.home {
            PackHome::Local(file) => {
                return pack::read_block(file, block.at, block.len, &block.digest).map(Bytes::from);
            }
            PackHome::Cold(name) => *name,
        };
        let key = WindowKey::around(name, block.at, self.window_bytes);
        self.window
            .take_if(|(of, got)| *of != key || matches!(got, Err(BucketError::Unavailable(_))));
        let (_, window) =
            self.window.get_or_insert_with(|| (key, map.cold().get(name, key.range())));
        let is_bad = matches!(window, Err(BucketError::Lost(_) | BucketError::Refused(_)));
        if is_bad && self.window_bytes > WINDOW {
            // Only a part of it may be lost.
            (self.window, self.window_bytes) = (None, WINDOW);
            return self.read(map, block);
        }
        map.cold().cut(key, window, block)
    }

    /// Whether the header of a block is intact. Those of cold packs are not checked.
    pub(crate) fn has_header(&self, block: &BlockPlace) -> bool {
        !matches!(&self.home, PackHome::Local(file) if !pack::has_header(file, block))
    }
}

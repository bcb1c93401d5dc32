//! Visiting the blocks of one pack, wherever it is.

use std::io;

use bytes::Bytes;

use super::cold::ObjectReader;
use super::index::{Pack, PackHome};
use super::pack::{self, BlockPlace};
use super::shared::Shared;
use super::table::IndexEntry;

impl Shared {
    /// The blocks of a pack. Waits for the bucket only if the list of a cold one is damaged.
    pub(super) fn list(&self, id: u32, pack: &Pack) -> io::Result<Vec<BlockPlace>> {
        let len = pack.sizes.len;
        let mut blocks = match &pack.home {
            PackHome::Local(file) => pack::blocks(&self.disk, file, id, len, &self.seal).0.blocks,
            PackHome::Cold(name) => self.cold_list(*name)?,
        };
        blocks.retain(|block| block.at + u64::from(block.len) <= len - pack.sizes.missing);
        Ok(blocks)
    }

    /// If a pack has lost its list and some headers, only the index knows all its blocks.
    pub(super) fn with_unlisted(
        &self,
        id: u32,
        pack: &Pack,
        mut blocks: Vec<BlockPlace>,
    ) -> io::Result<Vec<BlockPlace>> {
        if pack.full && blocks.iter().map(|it| pack::size(it.len)).sum::<u64>() < pack.sizes.len {
            blocks.clear();
            let entries = self.entries(&self.appender())?;
            for found in entries {
                let (digest, IndexEntry { pack, at, len, .. }) = found?;
                blocks.extend((pack == id).then_some(BlockPlace { digest, at, len }));
            }
            blocks.sort_unstable_by_key(|block| block.at);
        }
        Ok(blocks)
    }

    /// Reads and verifies blocks of a pack past all caches, best in ascending order.
    pub(super) fn pack_reader<'a>(
        &'a self,
        pack: &'a Pack,
    ) -> impl FnMut(&BlockPlace) -> io::Result<Bytes> + 'a {
        let mut object = ObjectReader::default();
        move |block| match &pack.home {
            PackHome::Local(file) => {
                pack::read_block(file, block.at, block.len, &block.digest).map(Bytes::from)
            }
            PackHome::Cold(name) => object.read(self.cold(), *name, block),
        }
    }
}

//! Reading a checkpoint from the store of a running replica of release 0.2.0, which serves no
//! blocks to a backup. Like that replica, this has the places of all blocks in memory.
//!
//! No byte of a pack below the length that a superblock names ever changes, and a file that is open
//! stays readable when the replica removes it.

use std::collections::HashMap;
use std::io;
use std::path::Path;

use bftfs_net::Durability;
use bftfs_state::Digest;
use bytes::Bytes;

use super::open::raise_file_limit;
use super::pack;
use super::superblock::Superblock;
use crate::disk::{DataError, Disk, DiskFile, IdentityFile, Owner, Seal};

/// The newest checkpoint of a store, with all its packs open.
#[derive(Debug)]
pub(crate) struct Pinned {
    pub(crate) seq: u64,
    disk: Disk,
    seal: Seal,
    /// Each with its id and its valid length.
    packs: Vec<(u32, u64, DiskFile)>,
}

/// The blocks of a [`Pinned`] checkpoint.
#[derive(Debug)]
pub(crate) struct PinnedBlocks {
    files: Vec<DiskFile>,
    /// File, offset and length.
    places: HashMap<Digest, (usize, u64, u32)>,
}

impl Pinned {
    /// Pins the newest checkpoint in a data directory. `None` if there is none from `least` on, or
    /// if the replica has removed one of its packs just now.
    pub(crate) fn open(data: &Path, owner: &Owner, least: u64) -> Result<Option<Self>, DataError> {
        let seal = Seal::new(&IdentityFile::read(data, owner)?.secret);
        let disk = Disk::new(&data.join("store"), Durability::Sync);
        let (newest, _) = Superblock::newest(&disk, &seal)?;
        let seq = newest.newest.as_ref().map(|checkpoint| checkpoint.seq);
        let Some(seq) = seq.filter(|seq| *seq >= least) else { return Ok(None) };
        raise_file_limit();
        let mut packs = Vec::new();
        for &(id, len) in &newest.packs {
            let name = pack::name(id);
            match disk.open(&name) {
                Ok(file) => packs.push((id, len, file)),
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(DataError::io("open", &disk.path(&name))(error));
                }
                // It is lost. Its blocks may have been repaired.
                Err(_) if Superblock::newest(&disk, &seal)?.0.generation == newest.generation => {}
                Err(_) => return Ok(None),
            }
        }
        Ok(Some(Self { seq, disk, seal, packs }))
    }

    /// Finds the blocks. Of several copies the last one counts, because it is the repaired one.
    pub(crate) fn index(self) -> PinnedBlocks {
        let (mut files, mut places) = (Vec::new(), HashMap::new());
        for (id, len, file) in self.packs {
            let (scan, _) = pack::blocks(&self.disk, &file, id, len, &self.seal);
            let blocks = scan.blocks.iter();
            places.extend(blocks.map(|block| (block.digest, (files.len(), block.at, block.len))));
            files.push(file);
        }
        PinnedBlocks { files, places }
    }
}

impl PinnedBlocks {
    /// Reads a block and verifies it.
    pub(crate) fn read(&self, digest: &Digest) -> io::Result<Bytes> {
        let lost = || io::Error::other(format!("block {digest} is lost"));
        let &(file, at, len) = self.places.get(digest).ok_or_else(lost)?;
        pack::read_block(&self.files[file], at, len, digest).map(Bytes::from)
    }
}

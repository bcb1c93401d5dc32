//! Reading a checkpoint from the store of a running replica of release 0.2.0, which serves no
//! blocks to a backup. Like that replica, this has the places of all blocks in memory.
//!
//! No byte of a pack below the length that a superblock names ever changes, and a file that is open
//! stays readable when the replica removes it.

use std::collections::HashMap;
use std::io;

use bftfs_state::Digest;
use bytes::Bytes;

use crate::disk::{Disk, DiskFile, IdentityFile, Seal};
use crate::error::DataError;
use crate::format::Owner;
use crate::layout::pack;
use crate::layout::superblock::Superblock;

/// The newest checkpoint of a store, with all its packs open.
#[derive(Debug)]
pub struct Pinned {
    /// Its sequence number.
    pub seq: u64,
    disk: Disk,
    seal: Seal,
    /// Each with its id and its valid length.
    packs: Vec<(u32, u64, DiskFile)>,
}

/// The blocks of a [`Pinned`] checkpoint.
#[derive(Debug)]
pub struct PinnedBlocks {
    files: Vec<DiskFile>,
    /// File, offset and length.
    places: HashMap<Digest, (usize, u64, u32)>,
}

impl Pinned {
    /// Pins the newest checkpoint in a data directory. `None` if there is none from `least` on, or
    /// if the replica has removed one of its packs just now.
    pub fn open(data: &Disk, owner: &Owner, least: u64) -> Result<Option<Self>, DataError> {
        let seal = Seal::new(&IdentityFile::read(data, owner)?.secret);
        let disk = data.sub("store");
        let (newest, _) = Superblock::newest(&disk, &seal)?;
        let seq = newest.newest.as_ref().map(|checkpoint| checkpoint.seq);
        let Some(seq) = seq.filter(|seq| *seq >= least) else { return Ok(None) };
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
    pub fn index(self) -> PinnedBlocks {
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
    pub fn read(&self, digest: &Digest) -> io::Result<Bytes> {
        let lost = || io::Error::other(format!("block {digest} is lost"));
        let &(file, at, len) = self.places.get(digest).ok_or_else(lost)?;
        pack::read_block(&self.files[file], at, len, digest).map(Bytes::from)
    }
}

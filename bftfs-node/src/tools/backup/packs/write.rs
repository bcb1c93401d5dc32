//! Writing packs, and the files that packs have lost.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bftfs_state::{Digest, value_digest};
use tracing::{info, warn};

use super::files::{PackFiles, has_blocks};
use super::list::{BLOCKS_MAX, Kind, LISTED, List, METADATA_BYTES, PADDING};
use crate::tools::backup::folder::{Folder, NewFile};
use crate::tools::backup::key::Key;
use crate::tools::backup::unchecked::is_unchecked;

/// Size at which the buffer of contents is written, in bytes.
const BUFFER_BYTES: usize = 1 << 20;
/// The blocks of an encrypted pack take a multiple of so many bytes, and of so many entries.
const PADDED_BYTES: u64 = 16 << 10;
const PADDED_ENTRIES: u64 = 64;

/// Writes blocks to new packs, which it numbers from 0.
#[derive(Debug)]
pub(in crate::tools::backup) struct PackWriter {
    folder: Folder,
    pack_bytes: u64,
    /// For each [`Kind`].
    filling: [Option<Filling>; 2],
    begun: usize,
    /// The hashes of packs with a file that the place refuses. It may refuse a new one too.
    pub(in crate::tools::backup) refused: BTreeSet<String>,
    /// An earlier release has pruned, so a pack without its first file is not to be mended.
    pub(in crate::tools::backup) has_leftovers: bool,
    /// The hashes of the packs that are complete, by their numbers.
    pub(in crate::tools::backup) hashes: BTreeMap<usize, String>,
    /// The size of all that was written.
    pub(in crate::tools::backup) bytes: u64,
}

/// A pack that is being filled.
#[derive(Debug, Default)]
struct Filling {
    number: usize,
    /// The name of an encrypted pack. Others are named by their lists.
    name: Option<String>,
    /// The size of its blocks. The first ones are in `file`, and the others in `buffer`.
    len: u64,
    file: Option<Box<dyn NewFile>>,
    buffer: Vec<u8>,
    list: Vec<u8>,
}

impl Filling {
    fn push(&mut self, digest: &Digest, bytes: &[u8]) {
        let len = u32::try_from(bytes.len()).expect("blocks are at most a MiB");
        self.buffer.extend_from_slice(bytes);
        self.list.extend_from_slice(&digest.0);
        self.list.extend_from_slice(&len.to_le_bytes());
        self.len += u64::from(len);
    }

    /// Hides the exact size and number of the blocks, or a pack would tell the length of a file.
    fn pad(&mut self) {
        let lacking = |n: u64, step: u64| {
            let padded = n.next_multiple_of(step.max(n.next_power_of_two() / 256));
            usize::try_from(padded - n).expect("it is less than 1 % of a pack")
        };
        self.push(&PADDING, &vec![0; lacking(self.len, PADDED_BYTES)]);
        let entries = lacking((self.list.len() / LISTED) as u64, PADDED_ENTRIES);
        (0..entries).for_each(|_| self.push(&PADDING, &[]));
    }

    fn list_and_count(&self) -> Vec<u8> {
        let count = u32::try_from(self.list.len() / LISTED).expect("a pack has few blocks");
        [&self.list[..], &count.to_le_bytes()].concat()
    }

    fn flush(&mut self, folder: &Folder) -> io::Result<Box<dyn NewFile>> {
        let name = self.name.as_ref().map(|name| PackFiles::whole(name, Kind::Contents).first());
        let begin = || folder.begin(name.as_deref());
        let mut file = self.file.take().map_or_else(begin, Ok)?;
        file.append(&self.buffer)?;
        Ok(file)
    }
}

impl PackWriter {
    pub(in crate::tools::backup) fn new(folder: &Folder, pack_bytes: u64) -> Self {
        let (folder, refused, hashes) = (folder.clone(), BTreeSet::new(), BTreeMap::new());
        let (filling, has_leftovers) = ([None, None], false);
        Self { folder, pack_bytes, filling, begun: 0, refused, has_leftovers, hashes, bytes: 0 }
    }

    /// Returns the number of the block's pack, and its offset.
    pub(in crate::tools::backup) fn add(
        &mut self,
        kind: Kind,
        digest: &Digest,
        bytes: &[u8],
    ) -> io::Result<(usize, u64)> {
        let pack = self.filling[kind as usize].get_or_insert_with(|| {
            let name = self.folder.key().map(Key::new_pack_name);
            let mut pack = Filling { number: self.begun, name, ..Filling::default() };
            self.begun += 1;
            if kind == Kind::Metadata {
                pack.push(&value_digest(&[]), &[]);
            }
            pack
        });
        let position = (pack.number, pack.len);
        pack.push(digest, bytes);
        // The list keeps room for the empty blocks of `complete`.
        let is_full = pack.len >= self.pack_bytes || pack.list.len() >= BLOCKS_MAX / 2 * LISTED;
        match kind {
            // A folder writes one file at a time, so the contents end here too.
            Kind::Metadata if is_full || pack.len >= METADATA_BYTES => self.finish()?,
            Kind::Contents if is_full => self.complete(kind)?,
            Kind::Contents if pack.buffer.len() >= BUFFER_BYTES => {
                pack.file = Some(pack.flush(&self.folder)?);
                pack.buffer.clear();
            }
            Kind::Contents | Kind::Metadata => {}
        }
        Ok(position)
    }

    /// Completes the present packs. Their names are not durable yet.
    pub(in crate::tools::backup) fn finish(&mut self) -> io::Result<()> {
        self.complete(Kind::Contents)?;
        self.complete(Kind::Metadata)
    }

    fn complete(&mut self, kind: Kind) -> io::Result<()> {
        let Some(mut pack) = self.filling[kind as usize].take() else { return Ok(()) };
        let (list, hash) = loop {
            if let Some(name) = pack.name.clone() {
                pack.pad();
                break (pack.list_and_count(), name);
            }
            let list = pack.list_and_count();
            let hash = blake3::hash(&list).to_string();
            if !self.folder.is_doomed(&PackFiles::whole(&hash, kind).first())
                && !self.refused.contains(&hash)
            {
                break (list, hash);
            }
            // An empty block gives it another name.
            pack.push(&value_digest(&[]), &[]);
        };
        let files = PackFiles::whole(&hash, kind);
        pack.buffer.extend_from_slice(&list);
        pack.flush(&self.folder)?.finish(&files.first())?;
        self.bytes += pack.len + list.len() as u64;
        for second in files.names.iter().filter(|name| **name != files.first()) {
            self.write(second, if has_blocks(second) { &pack.buffer } else { &list })?;
        }
        self.hashes.insert(pack.number, hash);
        Ok(())
    }

    fn write(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        self.folder.write(name, bytes)
    }

    /// Writes the file that a pack lacks, or whose list is damaged. With `recheck`, it also looks
    /// for damage in the blocks of metadata. Returns the list if the pack is whole afterwards.
    pub(in crate::tools::backup) fn mend(
        &mut self,
        files: &PackFiles,
        recheck: bool,
    ) -> io::Result<Option<List>> {
        let is_pruned = self.has_leftovers && !files.has_first();
        if is_pruned || files.lacks_blocks() {
            return Ok(None);
        }
        let (list, faults) = files.check(&self.folder, recheck);
        self.folder.check_reachable()?;
        if let Some((_, why)) = faults.iter().find(|(_, why)| is_unchecked(why)) {
            warn!("doing without a pack: {why:#}");
            self.refused.insert(files.hash.clone());
            return Ok(None);
        }
        let mut lacking = match &list {
            Some(list) => PackFiles::whole(&files.hash, list.kind()).names,
            None => files.names.clone(),
        };
        lacking.retain(|it| !files.names.contains(it) || faults.iter().any(|(bad, _)| bad == it));
        for name in lacking {
            let Some(bytes) = list.as_ref().and_then(|list| self.gather(files, list, &name)) else {
                self.folder.check_reachable()?;
                let shown = self.folder.shown(&name);
                warn!("{shown} is damaged or lost: run `bftfs-node backup verify`");
                return Ok(None);
            };
            if has_blocks(&name) {
                info!("writing {} again", self.folder.shown(&name));
            }
            self.write(&name, &bytes)?;
        }
        Ok(list)
    }

    /// The bytes of a file, if the pack has them all. Contents have no second copy.
    fn gather(&self, files: &PackFiles, list: &List, name: &str) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        if has_blocks(name) {
            (list.kind() == Kind::Metadata).then_some(())?;
            for place in list.places(0) {
                bytes.extend_from_slice(&files.read(&self.folder, &place).ok()?);
            }
            bytes.resize(list.blocks_bytes.try_into().ok()?, 0);
        }
        bytes.extend_from_slice(&list.bytes);
        Some(bytes)
    }
}

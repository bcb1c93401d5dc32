//! What a mount still has of lost changes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use bftfs_fs::internals::{BLOCK_BYTES, Inode, Slot, layout, table};
use bftfs_fs::{Attributes, Call, FileType, Ino, Operation, Time};
use bftfs_state::Tree;
use bytes::Bytes;

use super::held::Held;
use super::log::Entry;

/// The changes in one delegation that never reached the replicas, and its files as
/// programs on this mount last saw them. Or the lost appends to one undelegated file.
#[derive(Debug)]
pub struct Rescue {
    name: Bytes,
    top: Ino,
    is_of_new_file: bool,
    changes: Vec<(Time, Call)>,
    /// The files that they changed, if the mount had all their contents.
    files: BTreeMap<Ino, File>,
    /// Those of the others that they wrote to, with the blocks that the mount had.
    partial: BTreeMap<Ino, File>,
    /// The directory and a name of each file.
    names: BTreeMap<Ino, (Ino, Bytes)>,
    /// Why they were lost, if they are appends.
    cause: Option<String>,
}

/// A copy of a regular file. A tree would keep a [`Rescue`] from being `Sync`.
#[derive(Debug)]
struct File {
    attributes: Attributes,
    blocks: Vec<(u64, Vec<u8>)>,
}

impl File {
    fn copy(tree: &Tree, ino: Ino) -> Option<Self> {
        let inode: Inode = layout::load(tree, &layout::inode_key(ino))?;
        let blocks =
            tree.prefix(&layout::one(table::BLOCK, inode.fork)).filter_map(|(key, block)| {
                let (_, index) = layout::split_two(key).expect("a block's key has two numbers");
                // Only a dropped block cannot be read.
                Some((index * BLOCK_BYTES as u64, Vec::from(&*block.try_read().ok()?)))
            });
        (inode.kind == FileType::Regular)
            .then(|| Self { attributes: inode.attributes(ino), blocks: blocks.collect() })
    }
}

impl Rescue {
    pub(super) fn new(held: &Held, lost: &[&Entry]) -> Self {
        let (tree, is_absent) = (held.tree(), |ino| held.absent.bytes_of(ino).is_some());
        let copy = |ino: &Ino| Some((*ino, File::copy(tree, *ino)?));
        let writes = |it: &Operation| it.data().is_some() || matches!(it, Operation::Copy { .. });
        let written = lost.iter().filter(|entry| writes(&entry.call.operation));
        let written = written.flat_map(|entry| entry.changed.iter().copied());
        let partial: BTreeSet<Ino> = written.filter(|ino| is_absent(*ino)).collect();
        let changed = lost.iter().flat_map(|entry| entry.changed.iter().copied());
        let changed: BTreeSet<Ino> = changed.filter(|ino| !is_absent(*ino)).collect();
        let names = tree.prefix(&[table::SLOT]).map(|(key, slot)| {
            let (directory, _) = layout::split_two(key).expect("a slot's key has two numbers");
            let slot: Slot = layout::decode(slot);
            (slot.ino, (Ino(directory), slot.name))
        });
        Self {
            name: held.name().clone(),
            top: held.top(),
            is_of_new_file: held.file.is_some(),
            changes: lost.iter().map(|entry| (entry.time.into(), entry.call.clone())).collect(),
            files: changed.iter().filter_map(copy).collect(),
            partial: partial.iter().filter_map(copy).collect(),
            names: names.collect(),
            cause: None,
        }
    }

    pub(super) fn of_appends(
        attributes: Attributes,
        changes: Vec<(Time, Call)>,
        blocks: Vec<(u64, Vec<u8>)>,
        cause: String,
    ) -> Self {
        Self {
            name: Bytes::new(),
            top: attributes.ino,
            is_of_new_file: false,
            changes,
            files: BTreeMap::new(),
            partial: BTreeMap::from([(attributes.ino, File { attributes, blocks })]),
            names: BTreeMap::new(),
            cause: Some(cause),
        }
    }

    /// The file and the cause of the loss, if these are appends. [`Self::parts`] has their bytes.
    #[must_use]
    pub fn appends(&self) -> Option<(Ino, &str)> {
        Some((self.top, self.cause.as_deref()?))
    }

    /// The name of the delegated directory, and its inode. For appends, no name and the file.
    #[must_use]
    pub fn directory(&self) -> (&Bytes, Ino) {
        (&self.name, self.top)
    }

    /// Whether a new file was delegated by itself. [`Self::directory`] is then that file.
    #[must_use]
    pub const fn is_of_new_file(&self) -> bool {
        self.is_of_new_file
    }

    /// The lost changes in their order, with their times.
    pub fn changes(&self) -> impl Iterator<Item = (Time, Call)> {
        self.changes.iter().cloned()
    }

    /// The names that lead from the delegated directory to a file, after the last change. `None` if
    /// it has no name there.
    #[must_use]
    pub fn path(&self, mut ino: Ino) -> Option<Vec<Bytes>> {
        if self.cause.is_some() {
            return None;
        }
        let mut path = Vec::from_iter(self.is_of_new_file.then(|| self.name.clone()));
        while ino != self.top {
            let (directory, name) =
                self.names.get(&ino).filter(|_| path.len() < self.names.len())?;
            path.push(name.clone());
            ino = *directory;
        }
        path.reverse();
        Some(path)
    }

    /// The regular files that the lost changes made or changed, and that still existed, except
    /// for those of [`Self::parts`].
    pub fn files(&self) -> impl Iterator<Item = Attributes> {
        self.files.values().map(|file| file.attributes)
    }

    /// The files that the lost changes wrote to, and of which the mount had only parts. Each comes
    /// with the offsets and bytes of these. The rest is as the replicas have it.
    pub fn parts(&self) -> impl Iterator<Item = (Attributes, Vec<(u64, Vec<u8>)>)> {
        self.partial.values().map(|file| {
            let mut parts = Vec::<(u64, Vec<u8>)>::new();
            for (offset, block) in &file.blocks {
                match parts.last_mut() {
                    Some((at, part)) if *at + part.len() as u64 == *offset => part.extend(block),
                    _ => parts.push((*offset, block.clone())),
                }
            }
            (file.attributes, parts)
        })
    }

    /// The whole contents of one of [`Self::files`]: offsets and bytes. What lies between them is
    /// zeros.
    pub fn contents(&self, ino: Ino) -> impl Iterator<Item = (u64, Vec<u8>)> {
        self.files.get(&ino).into_iter().flat_map(|file| file.blocks.iter().cloned())
    }
}

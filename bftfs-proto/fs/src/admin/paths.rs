//! The paths of the directories to which clients are confined, for administrators to read.
//!
//! A directory knows its parent but not its name, so the names of each parent are searched.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bftfs_state::Tree;
use bytes::Bytes;

use crate::attributes::{FileType, Ino, ROOT};
use crate::errno::Errno;
use crate::layout::{self, Inode, Slot, TARGET_BYTES_MAX, table};
use crate::operation::{Outcome, Response};
use crate::state::Reader;

/// Maximum number of directories in one question for their paths.
pub const PATHS_MAX: usize = 128;
/// Names that are searched in one directory.
const SEARCHED_MAX: usize = 16_384;
/// After so many records, no further directory is searched.
const RECORDS_MAX: usize = 2 * SEARCHED_MAX;

#[derive(Default)]
struct Search {
    searched: BTreeSet<Ino>,
    names: BTreeMap<Ino, Bytes>,
    records: usize,
}

impl Search {
    fn path(&mut self, tree: &Tree, mut ino: Ino) -> Option<Bytes> {
        let mut path = Vec::new();
        while ino != ROOT && self.records < RECORDS_MAX && path.len() <= TARGET_BYTES_MAX {
            self.records += 2;
            let inode = layout::load(tree, &layout::inode_key(ino)).filter(Inode::is_directory)?;
            if self.searched.insert(inode.parent) {
                self.search(tree, inode.parent);
            }
            path = [&self.names.get(&ino)?[..], b"/", &path].concat();
            ino = inode.parent;
        }
        path.pop();
        (ino == ROOT).then(|| path.into())
    }

    fn search(&mut self, tree: &Tree, directory: Ino) {
        for (_, slot) in tree.prefix(&layout::one(table::SLOT, directory.0)).take(SEARCHED_MAX) {
            self.records += 1;
            if let Slot { ino, kind: FileType::Directory, name } = layout::decode(slot) {
                self.names.insert(ino, name);
            }
        }
    }
}

impl Reader<'_> {
    pub(crate) fn paths_of(&self, directories: &[Ino]) -> Outcome {
        if directories.len() > PATHS_MAX {
            return Err(Errno::EINVAL);
        }
        let mut search = Search::default();
        Ok(Response::Paths(directories.iter().map(|ino| search.path(self.tree, *ino)).collect()))
    }
}

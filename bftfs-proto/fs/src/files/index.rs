//! The index of names: the directories in which a file has names. It tells whether a file lies
//! within a subtree.
//!
//! The index is started when a client is first confined to a subtree or a directory is put on hold,
//! and the operations that follow build it step by step. It covers the names before its cursor in
//! the table of names. Other clusters have no index. Directories are not indexed: they know their
//! parent.

use alloc::vec::Vec;

use crate::attributes::{FileType, Ino, ROOT};
use crate::layout::{self, Dentry, INDEX_KEY, table};
use crate::level::{Feature, has};
use crate::state::{Reader, Writer};

/// Names that one operation adds while the index is built.
const INDEXED_MAX: usize = 1024;
/// Directories that are visited to determine where an inode lies. A file that is deeper, or has
/// names in more directories elsewhere, is not found.
const STEPS_MAX: usize = 1 << 12;
/// The cursor of a complete index. It is greater than every key of the table.
const END: [u8; 1] = [table::DENTRY + 1];

fn key_of(directory: Ino, dentry: Dentry) -> Option<[u8; 25]> {
    (dentry.kind != FileType::Directory)
        .then(|| layout::named_key(dentry.ino, directory, dentry.cookie))
}

impl Reader<'_> {
    /// Whether the index is complete.
    pub(crate) fn is_indexed(&self) -> bool {
        self.tree.entry(INDEX_KEY).map(layout::resident).is_some_and(|cursor| *cursor == END)
    }

    /// Whether an inode is the directory `top` or lies within it: a directory by its parents, a
    /// file by any of its names, or in limbo by its last one.
    pub(crate) fn is_within(&self, ino: Ino, top: Ino) -> bool {
        let Ok(inode) = self.rights(ino) else { return false };
        let mut steps = STEPS_MAX;
        if inode.is_directory() {
            return self.leads_to(ino, top, &mut steps);
        }
        if inode.nlink == 0 {
            return self.was_within(ino, top);
        }
        let mut from = layout::named_key(ino, Ino(0), 0);
        let end = layout::named_key(ino, Ino(u64::MAX), u64::MAX);
        let began = self.tree.steps();
        while steps > 0
            && let Some((key, name)) = self.scan(&from, &end).next()
        {
            let (_, directory, cookie) =
                layout::split_indexed(key).expect("a key of the index has three numbers");
            if name.is_some() && self.leads_to(directory, top, &mut steps) {
                return true;
            }
            if self.has_scanned_enough(began) {
                self.tree.note_version(u64::MAX);
                break;
            }
            // A snapshot passes over the names that a directory got later all at once.
            let is_earlier =
                name.is_none() && self.rights(directory).is_ok_and(|it| cookie < it.next_cookie);
            from = if is_earlier {
                layout::named_key(ino, directory, cookie + 1)
            } else {
                layout::named_key(ino, Ino(directory.0 + 1), 0)
            };
        }
        false
    }

    /// Whether a directory is `top` or lies within it. Each directory on the way takes a step, or
    /// each intact home.
    pub(crate) fn leads_to(&self, mut directory: Ino, top: Ino, steps: &mut usize) -> bool {
        while *steps > 0 && directory != top {
            *steps -= 1;
            match self.rights(directory) {
                Ok(inode) if directory != ROOT && inode.parent != directory => {
                    directory = self.top_above(directory, top).unwrap_or(inode.parent);
                }
                _ => return false,
            }
        }
        if *steps == 0 && has(self.tree, Feature::IntactHomes) {
            // It may have been found while a home was intact, and no inode on the way has changed.
            self.tree.note_version(u64::MAX);
        }
        directory == top
    }
}

impl Writer<'_> {
    /// Starts the index if there is none.
    pub(crate) fn start_index(&mut self) {
        if !self.tree.contains(INDEX_KEY) {
            self.tree.insert(INDEX_KEY, [table::DENTRY].to_vec());
            self.build_index();
        }
    }

    /// Adds the next names to an index that is being built.
    pub(crate) fn build_index(&mut self) {
        let Some(cursor) =
            self.tree.entry(INDEX_KEY).map(layout::resident).map(|cursor| cursor.to_vec())
        else {
            return;
        };
        if cursor == END {
            return;
        }
        let next: Vec<(Vec<u8>, Dentry)> = self
            .tree
            .range(&cursor, &END)
            .take(INDEXED_MAX)
            .map(|(key, record)| (key.into(), layout::decode(record)))
            .collect();
        // The first possible key after the last one visited.
        let cursor = match next.last() {
            Some((last, _)) if next.len() == INDEXED_MAX => [last.as_slice(), &[0]].concat(),
            _ => END.to_vec(),
        };
        for (key, dentry) in next {
            let directory = layout::directory_of(&key).expect("a name's key has a number");
            // No snapshot reads an index that was not complete.
            if let Some(key) = key_of(directory, dentry) {
                self.tree.insert(&key, Vec::new());
            }
        }
        self.tree.insert(INDEX_KEY, cursor);
    }

    /// Adds a new name to the index.
    pub(crate) fn index_name(&mut self, directory: Ino, name: &[u8], dentry: Dentry) {
        if self.has_index_reached(directory, name)
            && let Some(key) = key_of(directory, dentry)
        {
            self.set_value(&key, Vec::new());
        }
    }

    /// Removes a name from the index.
    pub(crate) fn unindex_name(&mut self, directory: Ino, name: &[u8], dentry: Dentry) {
        if self.has_index_reached(directory, name) {
            self.unset(&layout::named_key(dentry.ino, directory, dentry.cookie));
        }
    }

    fn has_index_reached(&self, directory: Ino, name: &[u8]) -> bool {
        let cursor = self.tree.entry(INDEX_KEY).map(layout::resident);
        cursor.is_some_and(|cursor| *layout::dentry_key(directory, name) < *cursor)
    }
}

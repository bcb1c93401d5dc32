//! The paths that files had before lost changes: renames and links are undone, the last first.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_file_client::Rescue;
use bftfs_fs::{Ino, Operation, RenameMode};
use bytes::Bytes;

/// The names that lead from the delegated directory to a file.
type Names = Vec<Bytes>;

/// The paths of some files at one moment. A file has none if it is not known.
#[derive(Debug, Default)]
pub(super) struct Paths {
    of: BTreeMap<Ino, Names>,
    sorted: BTreeSet<(Names, Ino)>,
}

impl Paths {
    /// Those after the last change.
    pub(super) fn new(rescue: &Rescue, files: BTreeSet<Ino>) -> Self {
        let mut paths = Self::default();
        paths.insert(files.into_iter().filter_map(|ino| Some((rescue.path(ino)?, ino))));
        paths
    }

    pub(super) fn of(&self, ino: Ino) -> Option<&[Bytes]> {
        self.of.get(&ino).map(Vec::as_slice)
    }

    /// Goes back to the moment before a change. Files that it made keep their paths: no earlier
    /// change names them.
    pub(super) fn undo(&mut self, change: &Operation) {
        if let Operation::Link { parent, name, .. } = change {
            self.take(self.entry(*parent, name).as_ref());
        } else if let Operation::Rename { parent, name, new_parent, new_name, mode, .. } = change {
            let (old, new) = (self.entry(*parent, name), self.entry(*new_parent, new_name));
            let moved = self.take(new.as_ref());
            if *mode == RenameMode::Exchange {
                let other = self.take(old.as_ref());
                self.put(new, other);
            }
            self.put(old, moved);
        }
    }

    fn entry(&self, parent: Ino, name: &Bytes) -> Option<Names> {
        Some([self.of(parent)?, std::slice::from_ref(name)].concat())
    }

    /// Removes the files at and below a path. Returns them with the rest of their paths.
    fn take(&mut self, top: Option<&Names>) -> Vec<(Names, Ino)> {
        let Some(top) = top else { return Vec::new() };
        let later = self.sorted.range((top.clone(), Ino(0))..);
        let below: Vec<_> = later.take_while(|(path, _)| path.starts_with(top)).cloned().collect();
        for file in &below {
            self.sorted.remove(file);
            self.of.remove(&file.1);
        }
        below.into_iter().map(|(mut path, ino)| (path.split_off(top.len()), ino)).collect()
    }

    fn put(&mut self, top: Option<Names>, below: Vec<(Names, Ino)>) {
        if let Some(top) = top {
            self.insert(below.into_iter().map(|(rest, ino)| ([&top[..], &rest].concat(), ino)));
        }
    }

    fn insert(&mut self, files: impl Iterator<Item = (Names, Ino)>) {
        for (path, ino) in files {
            self.of.insert(ino, path.clone());
            self.sorted.insert((path, ino));
        }
    }
}

//! The names by which the kernel last knew its files. Its requests have only their numbers.

use std::collections::HashMap;

use bftfs_config::text::shown;
use bftfs_fs::{Ino, ROOT};
use bytes::Bytes;

use crate::calls::Place;

/// The most names in a path. Renames of other mounts can leave a cycle here.
const DEPTH_MAX: usize = 64;

type Name = (Ino, Bytes);

/// It has one record for each file that the kernel has.
#[derive(Default)]
pub(crate) struct Paths {
    /// With how often the kernel was told of it.
    files: HashMap<Ino, (u64, Option<Name>)>,
    names: HashMap<Name, Ino>,
}

fn name_of((parent, name): &Place) -> Name {
    (parent.ino(), name.clone())
}

impl Paths {
    /// The kernel is about to be told of a file.
    pub(crate) fn found(&mut self, ino: Ino, place: Option<&Place>) {
        self.files.entry(ino).or_default().0 += 1;
        if let Some(place) = place.filter(|(_, name)| !matches!(&name[..], b"." | b"..")) {
            self.put(ino, Some(name_of(place)));
        }
    }

    pub(crate) fn renamed(&mut self, from: &Place, to: &Place, exchanges: bool) {
        let (from, to) = (name_of(from), name_of(to));
        let (moved, back) = (self.at(&from), self.at(&to).filter(|_| exchanges));
        for (ino, name) in moved.zip(Some(to)).into_iter().chain(back.zip(Some(from))) {
            self.put(ino, Some(name));
        }
    }

    pub(crate) fn forget(&mut self, ino: Ino, answers: u64) {
        let Some((told, _)) = self.files.get_mut(&ino) else { return };
        *told = told.saturating_sub(answers);
        if *told == 0 {
            self.put(ino, None);
            self.files.remove(&ino);
        }
    }

    fn put(&mut self, ino: Ino, new: Option<Name>) {
        let Some((_, name)) = self.files.get_mut(&ino) else { return };
        let former = std::mem::replace(name, new.clone());
        if let Some(former) = former.filter(|former| self.at(former) == Some(ino)) {
            self.names.remove(&former);
        }
        self.names.extend(new.map(|new| (new, ino)));
    }

    pub(super) fn at(&self, name: &Name) -> Option<Ino> {
        self.names.get(name).copied()
    }

    /// The path of a file or of a name in it, in quotes and with escapes. If not all of it is
    /// known, it begins with an inode number.
    pub(super) fn quoted(&self, mut ino: Ino, name: Option<&Bytes>) -> String {
        let mut names = Vec::from_iter(name);
        while let Some((_, Some((parent, name)))) = self.files.get(&ino)
            && names.len() < DEPTH_MAX
        {
            names.push(name);
            ino = *parent;
        }
        let mut path = if ino == ROOT { String::new() } else { format!("inode {ino}") };
        for name in names.iter().rev() {
            path.push('/');
            path += &shown(name).replace('"', "\\x22");
        }
        format!("\"{}\"", if path.is_empty() { "/" } else { &path })
    }
}

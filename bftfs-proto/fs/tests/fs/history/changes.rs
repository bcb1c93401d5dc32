//! Random changes of the files that exist, most of which succeed.

use std::collections::BTreeMap;

use bftfs_fs::{
    Allocation, Attributes, FileType, Ino, Operation, ROOT, RenameMode, Response, Touch, inspect,
};
use bftfs_proto::Tree;
use fastrand::Rng;

use super::rig::BLOCK;
use crate::harness::*;
use crate::model::XATTRS;

pub(super) const NAMES: [&str; 5] = ["a", "b", "c", "d", "dd"];

/// Files by their directories and names.
pub(super) type Names = BTreeMap<(Ino, String), Attributes>;

/// All names below a directory, also delegated ones.
pub(super) fn walk(tree: &Tree, top: Ino) -> Names {
    let listing = inspect(tree, None, &readdir(top, 2, 1 << 20));
    let Ok(Response::Entries { entries, end: true }) = listing else { panic!("{listing:?}") };
    let mut names = Names::new();
    for entry in entries {
        if entry.kind == FileType::Directory {
            names.append(&mut walk(tree, entry.ino));
        }
        let name = String::from_utf8(entry.name.into()).unwrap();
        names.insert((top, name), entry.attributes.unwrap());
    }
    names
}

/// Draws operations on one state.
pub(super) struct Changes<'a> {
    rng: &'a mut Rng,
    names: Names,
    /// Files that may have no name.
    unnamed: &'a [Ino],
}

impl<'a> Changes<'a> {
    pub(super) fn new(rng: &'a mut Rng, tree: &Tree, unnamed: &'a [Ino]) -> Self {
        Self { rng, names: walk(tree, ROOT), unnamed }
    }

    fn all(&self, kind: FileType) -> impl Iterator<Item = &Attributes> {
        self.names.values().filter(move |file| file.kind == kind)
    }

    pub(super) fn directory(&mut self) -> Ino {
        let all: Vec<_> = self.all(FileType::Directory).map(|it| it.ino).chain([ROOT]).collect();
        self.rng.choice(all).unwrap()
    }

    /// A regular file, and an offset that is often at its end.
    pub(super) fn place(&mut self) -> (Ino, u64) {
        let named = self.all(FileType::Regular).map(|file| (file.ino, file.size));
        let unnamed = self.unnamed.iter().rev().take(2).map(|ino| (*ino, 0));
        let all: Vec<_> = named.chain(unnamed).collect();
        let (ino, size) = self.rng.choice(all).unwrap_or((ROOT, 0));
        let offsets = [0, size, size, size + 1, size.saturating_sub(1), size / 2, BLOCK - 1];
        (ino, self.rng.choice(offsets).unwrap())
    }

    pub(super) fn any(&mut self) -> Operation {
        match self.rng.u8(..5) {
            0 | 1 => self.of_names(),
            2 | 3 => self.of_contents(),
            _ => self.of_attributes(),
        }
    }

    fn of_names(&mut self) -> Operation {
        let (parent, new) = (self.directory(), self.rng.choice(NAMES).unwrap());
        let Some(((from, old), file)) = self.rng.choice(&self.names) else {
            return mkdir(parent, new, 0o777);
        };
        let (from, keep) = (*from, self.rng.bool());
        match self.rng.u8(..12) {
            0..3 => {
                let (name, mode) = (name(new), self.rng.choice([0o666, 0o444, 0]).unwrap());
                Operation::Create { parent, name, mode, exclusive: false, mask: 6, truncate: keep }
            }
            3 => mkdir(parent, new, 0o777),
            4 => symlink(parent, new, old),
            5 | 6 => link(self.place().0, parent, new),
            7 | 8 => {
                let modes = [RenameMode::Replace, RenameMode::Exchange, RenameMode::Whiteout];
                rename((from, old), (parent, new), self.rng.choice(modes).unwrap())
            }
            _ if file.kind == FileType::Directory => {
                Operation::Rmdir { parent: from, name: name(old), keep }
            }
            _ => Operation::Unlink { parent: from, name: name(old), keep },
        }
    }

    fn of_contents(&mut self) -> Operation {
        let ((ino, offset), (target, target_offset)) = (self.place(), self.place());
        let count = self.rng.choice([1, 2, 3, 700, 32_768_u32]).unwrap();
        let (data, length) = (vec![self.rng.u8(1..); count as usize].into(), count.into());
        let keep_size = self.rng.bool();
        let (zero, reserve) = (Allocation::Zero { keep_size }, Allocation::Reserve { keep_size });
        let how = self.rng.choice([Allocation::Punch, zero, reserve]).unwrap();
        match self.rng.u8(..11) {
            0..4 => Operation::Write { ino, offset, append: self.rng.u8(..4) == 0, data },
            4 => Operation::WriteBack { ino, offset, runs: vec![(0, count)], data },
            5 | 6 => truncate(ino, offset),
            7 => Operation::Open { ino, mask: 2, truncate: true },
            8 | 9 => Operation::Allocate { ino, offset, length, how },
            _ => {
                Operation::Copy { ino, offset, target, target_offset, length, touch: Touch::Always }
            }
        }
    }

    fn of_attributes(&mut self) -> Operation {
        let ino = if self.rng.bool() { self.place().0 } else { self.directory() };
        let (xattr, bits) = (self.rng.choice(XATTRS).unwrap(), self.rng.u16(..8));
        let acl = acl_bytes(&[(1, 7, 0), (2, bits, 1), (4, 5, 0), (16, 7, 0), (32, 5, 0)]);
        match self.rng.u8(..8) {
            0 | 1 => chmod(ino, self.rng.choice([0o777, 0o4755, 0o700, 0o555]).unwrap()),
            2 => chown(ino, Some(self.rng.u32(..3)), None),
            3 => removexattr(ino, xattr),
            4 => setxattr(ino, "user.a", ""),
            _ => setxattr(ino, xattr, acl),
        }
    }
}

//! Checks erasures, and the files that they have erased.

use alloc::format;

use bftfs_state::TreeEntry;

use super::Tables;
use super::view::{View, decoded};
use crate::attributes::{Ino, ROOT};
use crate::history::erasure::{Tombstone, Walk};
use crate::history::keys::{self, Past};
use crate::history::names::Unlinked;
use crate::layout::{self, Inode, table};
use crate::level::Levels;
use crate::operation::HistoryQuestion;

pub(super) fn read(key: &[u8], entry: TreeEntry<'_>) -> Option<()> {
    match key.get(..2)? {
        keys::TOMBSTONES => keys::file_of(key).and_then(|_| decoded::<Tombstone>(entry)).map(drop),
        keys::DROPS => keys::file_of(key).filter(|_| entry.is_empty()).map(drop),
        keys::UNLINKED => keys::file_of(key).and_then(|_| decoded::<Unlinked>(entry)).map(drop),
        keys::WALKS => {
            let is_sound = keys::depth_of(key)? < 1 << 63
                && (ROOT.0 + 1..u64::MAX).contains(&decoded::<Walk>(entry)?.directory.0);
            is_sound.then_some(())
        }
        _ => decoded::<u64>(entry).filter(|_| key == keys::ERASED_COUNT).map(drop),
    }
}

/// Whether a snapshot has a value under this prefix that an erasure drops.
fn has_past(view: &View<'_>, prefix: &[u8]) -> bool {
    let is_content = |key: &[u8], _: TreeEntry<'_>| {
        let (_, name) = layout::split_named(Past::decode(key).filter(|it| it.is_present)?.key)?;
        (prefix[0] != table::XATTR || !name.starts_with(b"system.")).then_some(())
    };
    view.scan([&[table::PAST], prefix].concat(), is_content).next().is_some()
}

/// Whether snapshots have contents of a file.
fn has_contents(view: &View<'_>, ino: Ino) -> bool {
    let inodes = [&[table::PAST], &layout::inode_key(ino)[..]].concat();
    let forks = view.scan(inodes, |_, entry| decoded::<Inode>(entry).map(|it| it.fork));
    let blocks = forks.map(|fork| layout::one(table::BLOCK, fork));
    blocks.chain([layout::xattrs_key(ino), layout::target_key(ino)]).any(|it| has_past(view, &it))
}

impl Tables {
    pub(super) fn check_erasures(&mut self, view: &View<'_>) {
        if view.scan([table::ERASED], |_, _| Some(())).next().is_none() {
            return;
        }
        let level = view.get::<Levels>(layout::LEVEL_KEY).unwrap_or_default().agreed;
        let needed = HistoryQuestion::Erasure { files: [].into() }.level();
        self.require(level >= needed, || format!("files are erased at level {level}"));
        for ino in view.scan(keys::TOMBSTONES, |key, _| keys::file_of(key)) {
            let inode = view.inode(ino);
            let is_due = inode.is_some() || view.size(&keys::drop(ino)).is_some();
            let is_sound =
                inode.is_none_or(|it| it.nlink == 0) && (is_due || !has_contents(view, ino));
            self.require(is_sound, || format!("file {ino} is erased, but has a name or contents"));
        }
        for ino in view.scan(keys::DROPS, |key, _| keys::file_of(key)) {
            let is_sound = view.size(&keys::tombstone(ino)).is_some();
            self.require(is_sound, || format!("file {ino} loses its contents, but is not erased"));
        }
        for Walk { directory, .. } in view.scan(keys::WALKS, |_, entry| decoded::<Walk>(entry)) {
            let is_retained = view.size(&keys::retained(directory)).is_some();
            self.require(is_retained || view.inode(directory).is_none(), || {
                format!("directory {directory} is being erased, but is not retained")
            });
        }
    }
}

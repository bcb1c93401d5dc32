//! What the tools of bftfs need to name lost contents, and to mark them (decision 0043). It is not
//! for other programs. The state must have passed [`check`](crate::check()).

use alloc::vec::Vec;

use bftfs_proto::types::Wall;
use bftfs_state::{Tree, TreeEntry};
use serde::{Deserialize, Serialize};

use crate::attributes::{FileType, Ino};
use crate::files::acl::AclKind;
use crate::history::keys::Past;
pub use crate::history::names::Span;
use crate::layout::{self, Dentry, Inode, table};
use crate::level::{Feature, Levels};

/// The prefixes of the keys of all contents: of live files, and of snapshots.
pub const CONTENTS: [&[u8]; 2] = [&[table::BLOCK], &[table::PAST, table::BLOCK]];
/// The same for extended attributes.
pub const ATTRIBUTES: [&[u8]; 2] = [&[table::XATTR], &[table::PAST, table::XATTR]];
/// The same for inodes.
pub const INODES: [&[u8]; 2] = [&[table::INODE], &[table::PAST, table::INODE]];
/// The same for names.
pub const NAMES: [&[u8]; 2] = [&[table::DENTRY], &[table::PAST, table::DENTRY]];

/// The number and the rest of the key of a live or past record in this table.
fn split(key: &[u8], table: u8) -> Option<(Ino, &[u8])> {
    let live = Past::decode(key).map_or(Some(key), |past| past.is_present.then_some(past.key))?;
    layout::split_named(live).filter(|_| live[0] == table)
}

/// The number of the contents to which a key belongs, if it is that of a block.
#[must_use]
pub fn fork_of(key: &[u8]) -> Option<u64> {
    split(key, table::BLOCK).map(|(fork, _)| fork.0)
}

/// The file and the name of an extended attribute that can be marked as lost. An ACL cannot: other
/// calls depend on it, and no stand-in would grant the same.
#[must_use]
pub fn attribute_of(key: &[u8]) -> Option<(Ino, &[u8])> {
    split(key, table::XATTR).filter(|(_, name)| AclKind::of(name).is_none())
}

/// The level from which the value of a key can be marked as lost, if it ever can.
#[must_use]
pub fn level_of_mark(key: &[u8]) -> Option<u32> {
    let of_contents = fork_of(key).map(|_| Feature::LostContents);
    of_contents.or_else(|| attribute_of(key).map(|_| Feature::LostAttributes)).map(Feature::level)
}

/// The file to which a key belongs, if it is that of its inode, an entry, a target or an extended
/// attribute.
#[must_use]
pub fn ino_of(key: &[u8]) -> Option<Ino> {
    let tables = [table::INODE, table::DENTRY, table::TARGET, table::XATTR];
    tables.into_iter().find_map(|table| Some(split(key, table)?.0))
}

/// The inode of a file.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct FileRecord {
    /// Its number.
    pub ino: Ino,
    /// The number of its contents.
    pub fork: u64,
    /// Its size in bytes.
    pub size: u64,
    /// Whether it has a name.
    pub is_named: bool,
    /// Its type. Only a regular file has contents.
    pub kind: FileType,
}

impl FileRecord {
    /// That of a regular file. `None` for any other record.
    #[must_use]
    pub fn of(key: &[u8], entry: TreeEntry<'_>) -> Option<Self> {
        Self::of_any_type(key, entry).filter(|file| file.kind == FileType::Regular)
    }

    /// The same for all types.
    #[must_use]
    pub fn of_any_type(key: &[u8], entry: TreeEntry<'_>) -> Option<Self> {
        let (ino, _) = split(key, table::INODE)?;
        let Inode { kind, fork, size, nlink, .. } = layout::decode(entry);
        Some(Self { ino, fork, size, is_named: nlink > 0, kind })
    }
}

/// A name in a directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NameRecord {
    /// The directory.
    pub parent: Ino,
    /// The name.
    pub name: Vec<u8>,
    /// Its file.
    pub ino: Ino,
    /// The type of that.
    pub kind: FileType,
}

impl NameRecord {
    /// `None` for any other record.
    #[must_use]
    pub fn of(key: &[u8], entry: TreeEntry<'_>) -> Option<Self> {
        let (parent, name) = split(key, table::DENTRY)?;
        let Dentry { ino, kind, .. } = layout::decode(entry);
        Some(Self { parent, name: name.into(), ino, kind })
    }
}

/// Marks a value as lost, and raises the level so that every replica knows the mark.
pub fn mark_lost(tree: &mut Tree, key: &[u8], now: Wall) {
    let mut levels = Levels::peek(tree);
    if let Some(level) = level_of_mark(key).filter(|level| *level > levels.agreed) {
        levels.raise(tree, level, now.into());
        levels.store(tree);
    }
    tree.mark_lost(key);
}

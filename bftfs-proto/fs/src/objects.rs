//! Objects: the parts of the state that mounts cache, each as a whole.
//!
//! Everything that belongs to an inode is one object, except for its time of last access: otherwise
//! reading a file would invalidate its contents. What decides who may use it is a second object,
//! and each name in a directory another. So a path stays known while files are created beside it.
//! The tree's notes name the objects that an operation reads and changes, wherever the code
//! accesses their records.

use bftfs_proto::types::{ClientId, Object};
use bftfs_state::Digest;

use crate::attributes::Ino;

/// Bits for the kind of an object. The rest is its number.
const KIND_BITS: u32 = 3;

/// A file of any type with its contents and attributes. A directory includes all of its names.
pub(crate) const fn file(ino: Ino) -> Object {
    Object(ino.0 << KIND_BITS)
}

/// The time of last access of a file.
pub(crate) const fn atime(ino: Ino) -> Object {
    Object(ino.0 << KIND_BITS | 1)
}

/// The record of a client.
pub(crate) const fn client(id: ClientId) -> Object {
    Object((id.0 as u64) << KIND_BITS | 2)
}

/// The owner, the mode and the ACL of a file, and the place of a directory. Also changes with other
/// attributes that are set, but not with contents and names.
pub(crate) const fn rights(ino: Ino) -> Object {
    Object(ino.0 << KIND_BITS | 3)
}

/// What a name in a directory stands for, or its absence. Some names share an object, which costs a
/// recall.
pub(crate) fn name(parent: Ino, name: &[u8]) -> Object {
    let digest = Digest::of(&[&parent.0.to_le_bytes(), name].concat());
    let hash = u64::from_le_bytes(*digest.0.first_chunk().expect("a digest is longer"));
    Object(hash << KIND_BITS | 4)
}

/// Who uses what is delegated with this directory.
pub(crate) const fn delegation(top: Ino) -> Object {
    Object(top.0 << KIND_BITS | 5)
}

/// The use of a file was refused because it is delegated. Not for caches: this tells which file.
pub(crate) const fn refusal(ino: Ino) -> Object {
    Object(ino.0 << KIND_BITS | 6)
}

/// Everybody may use the files of a home. That ends when it is delegated.
pub(crate) const fn shared(top: Ino) -> Object {
    Object(top.0 << KIND_BITS | 7)
}

/// The file, if the object is a refusal.
pub(crate) fn refused(object: u64) -> Option<Ino> {
    (kind(Object(object)) == 6).then_some(Ino(object >> KIND_BITS))
}

/// The room that is set aside for the holders was refused. No file has the number 0.
pub(crate) const ROOM: Object = refusal(Ino(0));

/// What all replicas can do. No directory has the number 0.
pub(crate) const LEVEL: Object = Object(7);

/// The list of snapshots.
pub(crate) const SNAPSHOTS: Object = atime(Ino(0));

/// All that is in a snapshot. If a file shares the object, that costs a recall.
pub(crate) const fn snapshot(number: u64) -> Object {
    rights(Ino(number))
}

const fn kind(object: Object) -> u64 {
    object.0 & ((1 << KIND_BITS) - 1)
}

/// Whether an object says who may use a file: a record of a client, the rights of a file, or that
/// it is not delegated.
pub(crate) const fn is_about_access(object: Object) -> bool {
    matches!(kind(object), 2 | 3 | 7)
}

/// Whether it is a [`delegation`].
pub(crate) const fn is_delegation(object: Object) -> bool {
    kind(object) == 5
}

/// Whether it is a name.
pub(crate) const fn is_name(object: Object) -> bool {
    kind(object) == 4
}

//! The tables of the replicated tree: their keys and records.
//!
//! A key is a byte that identifies the table, followed by big-endian numbers so that keys sort by
//! them. Records are encoded with postcard unless stated otherwise.
//!
//! ```text
//! table         key                 record
//! superblock    1                   Superblock
//! inode         2 ino               Inode
//! dentry        3 directory name    Dentry: the inode of a name, and its cookie
//! slot          4 directory cookie  Slot: the same entry by its cookie, with the name
//! block         5 fork index        raw contents, 1 to 32 KiB
//! target        6 ino               raw target of a symbolic link
//! orphan        7 session ino       empty: the session keeps a file without names
//! garbage       8 kind number       records to remove; the newest snapshot that has them, or empty
//! xattr         9 ino name          raw value of an extended attribute
//! locks         10 ino              FileLocks: locks of the file, and waits for them
//! session       11 session          SessionLocks: number of its locks, and its waits
//!               11 session ino      empty: the session has locks or waits on that file
//! registry      12                  Registry: number of clients that have a record
//! client        12 client           RegisteredClient, and the Time of its last change
//! index         13                  raw key: names of files below it are in the index of names
//! named         13 ino dir cookie   empty: a file that is no directory has a name there
//! subscription  14                  Subscriptions: number of subscribers, and their clock
//! subscriber    14 session          Subscriber: what the session has acknowledged
//! limbo         15 number           Limbo: a file without names that sessions may have open
//! unnamed       16 ino              Unnamed: keepers of a file that is or was in limbo
//! memory        17                  bound on the memory of the keys in bytes, if there is one
//! disk          18                  DiskSpace: what all correct replicas have, if not enough
//!               18 replica          the DiskSpace that it reported, if not enough, and its session
//! delegation    19 last             Delegation: files up to this number, which one session uses
//! holder        20                  number of sessions that have delegations
//!               20 1                until when no new file is delegated
//!               20 session          Holder: what a session has sent of its changes
//!               20 session 1        the count and the last time of its express lane
//! home          21 last             Home: files up to this number, which can be delegated again
//! level         22                  Levels: what the programs of the replicas can do
//! replicas      23                  Replicas: those that got another key or address
//! approvals     24                  Approvals: changes that administrators ask for
//!               24 client           Requests: those of one administrator, from level 4
//! guard         25                  number of logged changes, if the cluster is guarded
//!               25 0                the same if it is not
//!               25 0 0              Lone: the entries for snapshots without approvals
//!               25 0 0 0            the cluster began with another one's state (`succession.rs`)
//!               25 number           AdminLogEntry: a change, and who asked for it
//! granted       26 session          Rule: under which its delegations were granted, unless free
//! intact        27 top              empty: no directory was moved out of this home
//! range         33                  the next number when level 3 began, unless nothing was made
//!               33 last             Later: more numbers of a home, up to this one
//! custody       34 last             Custody: one session keeps the locks of files up to this one
//! expired       39 ino              FileLocks: those that sessions held when they expired
//!               40 session          the client that can reclaim them
//!               40 session ino      empty: the session has some in the record of that file
//!               41 last             Custody: one that a session had when it expired
//! ```
//! `history/keys.rs` has the tables from 28 to 32, from 35 to 38, and 42.
//!
//! A fork is the contents of a file. Its number is that of the file at first. A big file that is
//! truncated gets a new fork, so that the old blocks can be removed later. Bytes without a block,
//! or beyond the end of a short one, are zeros. No block extends beyond the size of the file.
//! A block or an attribute that salvage has marked as lost has a length but no bytes.
//!
//! Cookies count up in each directory and are never reused, so a listing continues at the right
//! place whatever changed in between. 1 and 2 stand for `.` and `..`, which have no slot.
//!
//! The quota counts everything that a client can make grow: blocks, targets, values of extended
//! attributes, and for each name of a file or attribute its length and [`ENTRY_BYTES`].
//!
//! ACLs are extended attributes, sorted as in `acl.rs`. The permission bits always agree with them.

use alloc::vec::Vec;

use bftfs_proto::types::{ClientId, ReplicaId, SessionId};
use bftfs_state::{Found, Tree, TreeEntry};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::attributes::{Attributes, FileType, Ino, Time};

/// Size of a block in bytes.
pub const BLOCK_BYTES: usize = 32 << 10;
/// Maximum length of a name in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 255;
/// Maximum length of the target of a symbolic link in bytes (PATH_MAX without the NUL).
pub(crate) const TARGET_BYTES_MAX: usize = 4095;
/// Maximum number of names of a file that is not a directory, as on ext4.
pub(crate) const LINKS_MAX: u32 = 65_000;
/// Maximum size of a file in bytes.
pub const FILE_BYTES_MAX: u64 = i64::MAX as u64;
/// Bytes that a name takes of the quota in addition to its length.
pub(crate) const ENTRY_BYTES: u64 = 64;
/// Maximum number of blocks and attributes that one operation removes, with one exception: see
/// `Writer::cut`.
pub const REMOVED_BLOCKS_MAX: usize = 256;

/// The cookie of `.`.
pub const COOKIE_SELF: u64 = 1;
/// The cookie of `..`.
pub const COOKIE_PARENT: u64 = 2;
/// The first cookie of a name.
pub const COOKIE_FIRST: u64 = 3;

/// The first byte of the keys of each table.
pub mod table {
    macro_rules! tables {
        ($($name:ident = $number:literal, versioned: $is_versioned:literal;)*) => {
            $(
                /// See the comment of `layout.rs`.
                pub const $name: u8 = $number;
            )*

            /// Tables whose records belong to an inode, a client or a snapshot. That is read first,
            /// and its record has the time of the last change
            /// ([`bftfs_state::Tree::note_version`]). No answer that reads another is cached.
            pub(crate) const VERSIONED: u64 = $((if $is_versioned { 1 << $name } else { 0 }))|*;
        };
    }

    tables! {
        SUPERBLOCK = 1, versioned: false;
        INODE = 2, versioned: true;
        DENTRY = 3, versioned: true;
        SLOT = 4, versioned: true;
        BLOCK = 5, versioned: true;
        TARGET = 6, versioned: true;
        ORPHAN = 7, versioned: false;
        GARBAGE = 8, versioned: false;
        XATTR = 9, versioned: true;
        LOCKS = 10, versioned: false;
        SESSION_LOCKS = 11, versioned: false;
        CLIENT = 12, versioned: true;
        INDEX = 13, versioned: true;
        SUBSCRIPTION = 14, versioned: false;
        LIMBO = 15, versioned: false;
        UNNAMED = 16, versioned: false;
        MEMORY = 17, versioned: false;
        DISK = 18, versioned: false;
        DELEGATION = 19, versioned: true;
        HOLDER = 20, versioned: false;
        HOME = 21, versioned: true;
        LEVEL = 22, versioned: true;
        REPLICAS = 23, versioned: false;
        APPROVALS = 24, versioned: false;
        GUARD = 25, versioned: false;
        GRANTED = 26, versioned: true;
        INTACT = 27, versioned: true;
        HISTORY = 28, versioned: true;
        PAST = 29, versioned: true;
        KEPT = 30, versioned: false;
        RETAINED = 31, versioned: true;
        SHORT_DISKS = 32, versioned: false;
        RANGE = 33, versioned: true;
        CUSTODY = 34, versioned: false;
        MAKING = 35, versioned: false;
        AUTHORS = 37, versioned: true;
        RESERVED = 38, versioned: false;
        EXPIRED_LOCKS = 39, versioned: false;
        EXPIRED_SESSION = 40, versioned: false;
        EXPIRED_CUSTODY = 41, versioned: false;
        ERASED = 42, versioned: true;
    }
}

/// Internal bits of an inode's mode. They tell which of the extended attributes that affect
/// permissions exist, so that files without them need no further lookup.
pub(crate) mod mark {
    pub(crate) const ACCESS_ACL: u16 = 0o010_000;
    pub(crate) const DEFAULT_ACL: u16 = 0o020_000;
    pub(crate) const CAPABILITY: u16 = 0o040_000;
    /// No attribute without a bit here was ever set.
    pub(crate) const BARE: u16 = 0o100_000;
    pub(crate) const ATTRIBUTES: u16 = ACCESS_ACL | DEFAULT_ACL | CAPABILITY;
    pub(crate) const ALL: u16 = ATTRIBUTES | BARE;
}

/// The file system as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Superblock {
    /// Capacity in bytes.
    pub capacity_bytes: u64,
    /// Capacity in inodes.
    pub capacity_inodes: u64,
    /// The sum of `held` over all inodes.
    pub used_bytes: u64,
    /// Inodes in use.
    pub used_inodes: u64,
    /// The number of the next inode or fork.
    pub next_number: u64,
}

impl Superblock {
    /// That of a file system.
    pub fn of(tree: &Tree) -> Self {
        load(tree, SUPERBLOCK_KEY).expect("a file system has a superblock")
    }
}

/// An inode: a file of any type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inode {
    /// The type of the file.
    pub kind: FileType,
    /// Permission bits, at most `0o7777`, and bits of [`mark`].
    pub(crate) mode: u16,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// The number of its names.
    pub nlink: u32,
    pub(crate) rdev: u32,
    /// Bytes of the contents or the target; entries of a directory.
    pub size: u64,
    /// Bytes that the inode takes of the quota.
    pub held: u64,
    /// The fork of a regular file; otherwise 0.
    pub fork: u64,
    /// The parent of a directory; the root and directories without a name are their own parent.
    /// The directory of a regular file that was made without a name, until it gets one. Otherwise
    /// 0.
    pub parent: Ino,
    /// The next cookie of a directory; otherwise 0.
    pub(crate) next_cookie: u64,
    pub(crate) atime: Time,
    pub(crate) mtime: Time,
    pub(crate) ctime: Time,
    pub(crate) btime: Time,
}

impl Inode {
    pub(crate) fn is_directory(&self) -> bool {
        self.kind == FileType::Directory
    }

    /// Whether it was made with `O_TMPFILE` and has never had a name.
    pub(crate) fn is_temporary(&self) -> bool {
        !self.is_directory() && self.parent != Ino(0)
    }

    /// The time of the last change of the inode or of anything that belongs to it. Every change
    /// sets ctime to the agreed time, which is unique for each operation; reads may set atime to
    /// it.
    pub(crate) fn version(&self) -> u64 {
        self.ctime.max(self.atime).to_wall().0
    }

    /// What stat(2) shows of it.
    pub fn attributes(&self, ino: Ino) -> Attributes {
        Attributes {
            ino,
            kind: self.kind,
            mode: self.mode & !mark::ALL,
            nlink: self.nlink,
            uid: self.uid,
            gid: self.gid,
            rdev: self.rdev,
            size: self.size,
            blocks: self.held.div_ceil(512),
            atime: self.atime,
            mtime: self.mtime,
            ctime: self.ctime,
            btime: self.btime,
            has_xattrs: self.mode & mark::ALL != mark::BARE,
        }
    }
}

/// A directory entry, found by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dentry {
    /// The file that has the name.
    pub ino: Ino,
    pub(crate) kind: FileType,
    pub(crate) cookie: u64,
}

/// A directory entry, found by cookie.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    /// The file that has the name.
    pub ino: Ino,
    pub(crate) kind: FileType,
    /// The name.
    pub name: Bytes,
}

/// Records that are removed step by step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Garbage {
    /// The blocks of a fork that no file has.
    Fork(u64),
    /// The orphans and locks of a closed session.
    Session(SessionId),
    /// The extended attributes and the authors of an inode that no longer exists.
    Xattrs(Ino),
    /// The past records of a removed snapshot. They come last: the others may add some.
    Snapshot(u64),
}

impl Garbage {
    const FORK: u8 = 0;
    const SESSION: u8 = 1;
    const XATTRS: u8 = 2;
    const SNAPSHOT: u8 = 3;

    pub(crate) fn key(self) -> [u8; 10] {
        let (kind, number) = match self {
            Self::Fork(fork) => (Self::FORK, fork),
            Self::Session(session) => (Self::SESSION, session.0),
            Self::Xattrs(ino) => (Self::XATTRS, ino.0),
            Self::Snapshot(number) => (Self::SNAPSHOT, number),
        };
        let mut key = [table::GARBAGE; 10];
        key[1] = kind;
        key[2..].copy_from_slice(&number.to_be_bytes());
        key
    }

    pub(crate) fn from_key(key: &[u8]) -> Option<Self> {
        let (&[table::GARBAGE, kind], number) = key.split_first_chunk::<2>()? else { return None };
        let number = u64::from_be_bytes(number.try_into().ok()?);
        match kind {
            Self::FORK => Some(Self::Fork(number)),
            Self::SESSION => Some(Self::Session(SessionId(number))),
            Self::XATTRS => Some(Self::Xattrs(Ino(number))),
            Self::SNAPSHOT => Some(Self::Snapshot(number)),
            _ => None,
        }
    }

    /// The prefix of the keys to remove.
    pub(crate) fn prefix(self) -> [u8; 9] {
        match self {
            Self::Fork(fork) => one(table::BLOCK, fork),
            Self::Session(session) => orphans_key(session),
            Self::Xattrs(ino) => xattrs_key(ino),
            Self::Snapshot(number) => one(table::KEPT, number),
        }
    }
}

/// The first key of a table that begins with this number.
pub fn one(table: u8, number: u64) -> [u8; 9] {
    let mut key = [table; 9];
    key[1..].copy_from_slice(&number.to_be_bytes());
    key
}

pub(crate) fn two(table: u8, first: u64, second: u64) -> [u8; 17] {
    let mut key = [table; 17];
    key[1..9].copy_from_slice(&first.to_be_bytes());
    key[9..].copy_from_slice(&second.to_be_bytes());
    key
}

fn named(table: u8, ino: Ino, name: &[u8]) -> Vec<u8> {
    [&one(table, ino.0), name].concat()
}

/// Splits a key of an inode number and a name.
pub(crate) fn split_named(key: &[u8]) -> Option<(Ino, &[u8])> {
    let (_, rest) = key.split_first()?;
    let (ino, name) = rest.split_first_chunk::<8>()?;
    Some((Ino(u64::from_be_bytes(*ino)), name))
}

/// The key of the [`Superblock`].
pub const SUPERBLOCK_KEY: &[u8] = &[table::SUPERBLOCK];

/// The key of an [`Inode`].
pub fn inode_key(ino: Ino) -> [u8; 9] {
    one(table::INODE, ino.0)
}

/// The key of a [`Dentry`].
pub fn dentry_key(directory: Ino, name: &[u8]) -> Vec<u8> {
    named(table::DENTRY, directory, name)
}

pub(crate) fn slot_key(directory: Ino, cookie: u64) -> [u8; 17] {
    two(table::SLOT, directory.0, cookie)
}

/// The key of a block of contents.
pub fn block_key(fork: u64, index: u64) -> [u8; 17] {
    two(table::BLOCK, fork, index)
}

pub(crate) fn target_key(ino: Ino) -> [u8; 9] {
    one(table::TARGET, ino.0)
}

pub(crate) fn orphan_key(session: SessionId, ino: Ino) -> [u8; 17] {
    two(table::ORPHAN, session.0, ino.0)
}

/// The prefix of all orphans of a session.
pub(crate) fn orphans_key(session: SessionId) -> [u8; 9] {
    one(table::ORPHAN, session.0)
}

/// The prefix of all extended attributes of an inode.
pub(crate) fn xattrs_key(ino: Ino) -> [u8; 9] {
    one(table::XATTR, ino.0)
}

pub(crate) fn xattr_key(ino: Ino, name: &[u8]) -> Vec<u8> {
    named(table::XATTR, ino, name)
}

pub(crate) fn locks_key(ino: Ino) -> [u8; 9] {
    one(table::LOCKS, ino.0)
}

/// The locks of a session as a whole. The prefix of all files that it has locked.
pub(crate) fn session_locks_key(session: SessionId) -> [u8; 9] {
    one(table::SESSION_LOCKS, session.0)
}

pub(crate) fn locked_key(session: SessionId, ino: Ino) -> [u8; 17] {
    two(table::SESSION_LOCKS, session.0, ino.0)
}

/// All subscriptions as a whole.
pub(crate) const SUBSCRIPTIONS_KEY: &[u8] = &[table::SUBSCRIPTION];

pub(crate) fn subscriber_key(session: SessionId) -> [u8; 9] {
    one(table::SUBSCRIPTION, session.0)
}

pub(crate) fn limbo_key(number: u64) -> [u8; 9] {
    one(table::LIMBO, number)
}

pub(crate) fn unnamed_key(ino: Ino) -> [u8; 9] {
    one(table::UNNAMED, ino.0)
}

/// The number in a key that has exactly one.
pub fn number_of(key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(key.get(1..)?.try_into().ok()?))
}

/// The bound on the memory of the state.
pub(crate) const MEMORY_KEY: &[u8] = &[table::MEMORY];

/// Exists while disks have not enough space.
pub(crate) const DISK_KEY: &[u8] = &[table::DISK];

pub(crate) fn disk_key(replica: ReplicaId) -> [u8; 9] {
    one(table::DISK, u64::from(replica.0))
}

/// What all replicas can do.
pub(crate) const LEVEL_KEY: &[u8] = &[table::LEVEL];
pub(crate) const OLD_NUMBERS_KEY: &[u8] = &[table::RANGE];

/// The replicas that were changed.
pub(crate) const REPLICAS_KEY: &[u8] = &[table::REPLICAS];
/// What administrators ask for.
pub(crate) const APPROVALS_KEY: &[u8] = &[table::APPROVALS];
/// Only a guarded cluster has this key.
pub(crate) const GUARD_KEY: &[u8] = &[table::GUARD];
/// Any other counts its logged changes here.
pub(crate) const UNGUARDED_KEY: &[u8] = &[table::GUARD, 0];
/// The logged snapshots that needed no approvals.
pub(crate) const LONE_KEY: &[u8] = &[table::GUARD, 0, 0];
/// Only a cluster that began with the state of another one has this key, from level 6.
pub(crate) const SUCCESSION_KEY: &[u8] = &[table::GUARD, 0, 0, 0];

/// The key of the delegation whose last number this is. Looking for a number finds the delegation
/// that it may belong to.
pub(crate) fn delegation_key(last: Ino) -> [u8; 9] {
    one(table::DELEGATION, last.0)
}

/// The key of the home whose last number this is, as for delegations.
pub(crate) fn home_key(last: Ino) -> [u8; 9] {
    one(table::HOME, last.0)
}

pub(crate) fn intact_key(top: Ino) -> [u8; 9] {
    one(table::INTACT, top.0)
}

/// The number of sessions that have delegations.
pub(crate) const HOLDERS_KEY: &[u8] = &[table::HOLDER];
/// Until when no room is set aside for holders, because another operation needs it.
pub(crate) const ROOM_KEY: &[u8] = &[table::HOLDER, 0];
/// Until when no new file is delegated.
pub(crate) const FILES_WANTED_KEY: &[u8] = &[table::HOLDER, 1];

pub(crate) fn holder_key(session: SessionId) -> [u8; 9] {
    one(table::HOLDER, session.0)
}

/// The client of a holder, from level 2 on.
pub(crate) fn holder_client_key(session: SessionId) -> [u8; 10] {
    let mut key = [0; 10];
    key[..9].copy_from_slice(&holder_key(session));
    key
}

/// How far a holder's express lane was executed, from level 6 on.
pub(crate) fn express_key(session: SessionId) -> [u8; 10] {
    let mut key = holder_client_key(session);
    key[9] = 1;
    key
}

/// The registry of clients as a whole.
pub(crate) const REGISTRY_KEY: &[u8] = &[table::CLIENT];
/// The cursor of the index of names.
pub(crate) const INDEX_KEY: &[u8] = &[table::INDEX];

pub(crate) fn client_key(client: ClientId) -> [u8; 5] {
    let mut key = [table::CLIENT; 5];
    key[1..].copy_from_slice(&client.0.to_be_bytes());
    key
}

/// The client in a key.
pub(crate) fn client_of(key: &[u8]) -> Option<ClientId> {
    Some(ClientId(u32::from_be_bytes(key.get(1..)?.try_into().ok()?)))
}

pub(crate) fn named_key(ino: Ino, directory: Ino, cookie: u64) -> [u8; 25] {
    let mut key = [table::INDEX; 25];
    key[1..9].copy_from_slice(&ino.0.to_be_bytes());
    key[9..17].copy_from_slice(&directory.0.to_be_bytes());
    key[17..].copy_from_slice(&cookie.to_be_bytes());
    key
}

/// Splits a key of the index into file, directory and cookie.
pub(crate) fn split_indexed(key: &[u8]) -> Option<(Ino, Ino, u64)> {
    let (head, cookie) = key.split_last_chunk::<8>()?;
    let (ino, directory) = split_two(head)?;
    Some((Ino(ino), Ino(directory), u64::from_be_bytes(*cookie)))
}

/// The directory in the key of a name.
pub(crate) fn directory_of(key: &[u8]) -> Option<Ino> {
    let (directory, _) = key.get(1..)?.split_first_chunk::<8>()?;
    Some(Ino(u64::from_be_bytes(*directory)))
}

/// Splits a key of two numbers.
pub fn split_two(key: &[u8]) -> Option<(u64, u64)> {
    let (_, numbers) = key.split_first()?;
    let (first, second) = numbers.split_first_chunk::<8>()?;
    Some((u64::from_be_bytes(*first), u64::from_be_bytes(second.try_into().ok()?)))
}

/// Whether the value of a key stays in memory, however long it is, so that it is never missing.
/// The others can take much space, and only operations read them.
pub(crate) fn is_resident(key: &[u8]) -> bool {
    let key = key.strip_prefix(&[table::PAST]).unwrap_or(key);
    !matches!(key, [table::BLOCK | table::TARGET | table::XATTR, ..])
}

/// The value of a [resident](is_resident) key.
pub(crate) fn resident(entry: TreeEntry<'_>) -> Found<'_> {
    entry.try_read().expect("the value is kept in memory")
}

/// Decodes a resident record. Only this crate writes to the tree, so records are well-formed.
pub fn decode<T: DeserializeOwned>(entry: TreeEntry<'_>) -> T {
    postcard::from_bytes(&resident(entry)).expect("records are as they were written")
}

/// Reads a resident record.
pub fn load<T: DeserializeOwned>(tree: &Tree, key: &[u8]) -> Option<T> {
    debug_assert!(is_resident(key), "the value of {key:02x?} can be missing");
    tree.entry(key).map(decode)
}

/// Writes a record.
pub fn store<T: Serialize>(tree: &mut Tree, key: &[u8], record: &T) {
    let bytes = postcard::to_vec(record).expect("records serialise into memory");
    tree.insert(key, bytes);
}

/// The index of the block that contains `offset`, and the offset within the block.
#[expect(clippy::cast_possible_truncation, reason = "a place in a block is small")]
pub fn place(offset: u64) -> (u64, usize) {
    let block = BLOCK_BYTES as u64;
    (offset / block, (offset % block) as usize)
}

//! The keys of snapshots and retention. `!` inverts the bits, and so the order.
//!
//! ```text
//! table      key                      record
//! history    28                       Head
//!            28 0 !number             Taken: a snapshot
//!            28 1 name                Schedule
//!            28 2 top                 RetainedDirectory
//!            28 3 top                 Terms, if it ever had any, a hold or a closing
//!            28 4 top ino             LegalHold
//! past       29 key 0 number present  the value that the key had in that snapshot, if present
//! kept       30 number !table rest    empty: there is such a past record
//! retained   31 ino                   Retained: a file at or below a retained directory
//! short      32                       ShortDisks: replicas without room for a copy of the files
//!            32 0                     Gathering: holders that were asked for their changes
//! makers     35 0 session             empty: it has made append-only files, and has not ended
//! making     35 ino                   Making: what the maker of a retained file may still do
//!            35 ino 0                 empty: this file from O_TMPFILE is frozen when it is linked
//!            35 ino 1                 the turn that began with its last release or closing
//!            35 ino 2                 the client that may still complete it, and until what age
//! authors    37 ino 0                 LastRun: who has added the last bytes of a retained file
//!            37 ino number            AuthorRun: an earlier one, counted from 1
//! reserved   38                       the bytes, inodes and memory that all reservations have left
//!            38 top                   Reservation of all clients without their own
//!            38 top client            Reservation
//! erased     42 0 ino                 Tombstone: snapshots no longer have its contents
//!            42 1 ino                 empty: its past contents are still to be dropped
//!            42 2 !depth              Walk: a directory that an erasure goes through
//!            42 3                     how much the erasures that are under way have done
//!            42 4 ino                 Unlinked: when it last lost a name
//! ```
//! Names have no NUL, so past records sort like their keys.

use alloc::vec::Vec;

use bftfs_proto::types::{ClientId, SessionId};

use crate::attributes::Ino;
use crate::layout::{number_of, one, table, two};

pub(crate) const HEAD: &[u8] = &[table::HISTORY];
pub(crate) const SNAPSHOTS: &[u8] = &[table::HISTORY, 0];
pub(crate) const SCHEDULES: &[u8] = &[table::HISTORY, 1];
pub(crate) const TOPS: &[u8] = &[table::HISTORY, 2];
pub(crate) const TERMS: &[u8] = &[table::HISTORY, 3];
pub(crate) const HOLDS: &[u8] = &[table::HISTORY, 4];
pub(crate) const RESERVED: &[u8] = &[table::RESERVED];
pub(crate) const SHORT_DISKS: &[u8] = &[table::SHORT_DISKS];
pub(crate) const GATHERING: &[u8] = &[table::SHORT_DISKS, 0];
pub(crate) const TOMBSTONES: &[u8] = &[table::ERASED, 0];
pub(crate) const DROPS: &[u8] = &[table::ERASED, 1];
pub(crate) const WALKS: &[u8] = &[table::ERASED, 2];
pub(crate) const ERASED_COUNT: &[u8] = &[table::ERASED, 3];
pub(crate) const UNLINKED: &[u8] = &[table::ERASED, 4];

pub(crate) fn snapshot(number: u64) -> Vec<u8> {
    [SNAPSHOTS, &(!number).to_be_bytes()].concat()
}

pub(crate) fn schedule(name: &str) -> Vec<u8> {
    [SCHEDULES, name.as_bytes()].concat()
}

pub(crate) fn top(ino: Ino) -> Vec<u8> {
    [TOPS, &ino.0.to_be_bytes()].concat()
}

pub(crate) fn retained(ino: Ino) -> [u8; 9] {
    one(table::RETAINED, ino.0)
}

pub(crate) fn terms(top: Ino) -> Vec<u8> {
    [TERMS, &top.0.to_be_bytes()].concat()
}

/// The prefix of the holds in a retained directory.
pub(crate) fn holds(top: Ino) -> Vec<u8> {
    [HOLDS, &top.0.to_be_bytes()].concat()
}

pub(crate) fn hold(top: Ino, ino: Ino) -> Vec<u8> {
    [HOLDS, &top.0.to_be_bytes(), &ino.0.to_be_bytes()].concat()
}

/// No file has this number, so the makers are kept under it.
pub(crate) const NO_FILE: Ino = Ino(0);

pub(crate) fn maker(session: SessionId) -> Vec<u8> {
    [&making(NO_FILE)[..], &session.0.to_be_bytes()].concat()
}

/// Also the prefix of the next three.
pub(crate) fn making(ino: Ino) -> [u8; 9] {
    one(table::MAKING, ino.0)
}

pub(crate) fn freezes(ino: Ino) -> Vec<u8> {
    [&making(ino)[..], &[0]].concat()
}

pub(crate) fn released(ino: Ino) -> Vec<u8> {
    [&making(ino)[..], &[1]].concat()
}

pub(crate) fn interrupted(ino: Ino) -> Vec<u8> {
    [&making(ino)[..], &[2]].concat()
}

/// The prefix of the runs of a file.
pub(crate) fn runs(ino: Ino) -> [u8; 9] {
    one(table::AUTHORS, ino.0)
}

pub(crate) fn run(ino: Ino, number: u64) -> [u8; 17] {
    two(table::AUTHORS, ino.0, number)
}

pub(crate) fn reservation(top: Ino, client: Option<ClientId>) -> Vec<u8> {
    let client = client.into_iter().flat_map(|id| id.0.to_be_bytes());
    one(table::RESERVED, top.0).into_iter().chain(client).collect()
}

pub(crate) fn tombstone(ino: Ino) -> Vec<u8> {
    [TOMBSTONES, &ino.0.to_be_bytes()].concat()
}

pub(crate) fn drop(ino: Ino) -> Vec<u8> {
    [DROPS, &ino.0.to_be_bytes()].concat()
}

pub(crate) fn unlinked(ino: Ino) -> Vec<u8> {
    [UNLINKED, &ino.0.to_be_bytes()].concat()
}

/// The file in one of those three keys.
pub(crate) fn file_of(key: &[u8]) -> Option<Ino> {
    number_of(key.get(1..)?).map(Ino)
}

pub(crate) fn walk(depth: u64) -> Vec<u8> {
    [WALKS, &(!depth).to_be_bytes()].concat()
}

pub(crate) fn depth_of(key: &[u8]) -> Option<u64> {
    number_of(key.get(1..)?).map(|inverted| !inverted)
}

/// The key of a past record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Past<'a> {
    /// The key of the live record.
    pub(crate) key: &'a [u8],
    pub(crate) number: u64,
    pub(crate) is_present: bool,
}

impl<'a> Past<'a> {
    pub(crate) fn encode(self) -> Vec<u8> {
        let (number, present) = (self.number.to_be_bytes(), [u8::from(self.is_present)]);
        [&[table::PAST], self.key, &[0], &number, &present].concat()
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let [table::PAST, rest @ .., present @ (0 | 1)] = bytes else { return None };
        let ([key @ .., 0], number) = rest.split_last_chunk::<8>()? else { return None };
        Some(Self { key, number: u64::from_be_bytes(*number), is_present: *present == 1 })
    }

    /// Its key in the table by snapshots. Inodes come after all that belongs to them.
    pub(crate) fn kept(self) -> Vec<u8> {
        [&one(table::KEPT, self.number)[..], &[!self.key[0]], &self.key[1..]].concat()
    }
}

/// The key of the live record in a key that [`Past::kept`] made.
pub(super) fn of_kept(kept: &[u8]) -> Vec<u8> {
    [&[!kept[9]], &kept[10..]].concat()
}

//! Homes: directories that were delegated, and can be again.
//!
//! New files get their numbers from the range of the directory that they are made in, also while
//! all use it. So the range tells which files a later delegation has: at most [`FILES_MAX`], which
//! its holder copies before it uses them, except for contents. A file from another range that was
//! moved into the directory is not delegated with it. An operation that needs it ends the
//! delegation.

use alloc::vec::Vec;

use bftfs_proto::types::Wall;
use bftfs_state::Tree;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::attributes::{Ino, Time};
use crate::errno::Errno;
use crate::layout::{self, Inode, Slot, one, table};
use crate::level::has_level;
use crate::objects;
use crate::operation::{Outcome, Response};
use crate::sessions::delegation::{DELEGATIONS_MAX, NUMBERS_AT_ONCE};
use crate::sessions::locks::{FileLocks, Record as _};
use crate::state::{Reader, Writer};

/// Files of a directory that can be delegated again.
pub(crate) const FILES_MAX: usize = 8 << 10;
/// Those of them that may be locked.
const LOCKED_MAX: usize = 64;
/// Names beside it.
const SIBLINGS_MAX: usize = 4 << 10;
/// Bytes of records in one answer. The largest record is a block.
const RECORDS_BYTES: usize = 900 << 10;
/// How long a directory stays with everybody after others wanted it, in nanoseconds. Longer than
/// the pause after which they try again.
pub(crate) const TURN_NANOS: u64 = 50_000_000;
/// The same if the last holder had it for less than [`USED_NANOS`], so that handovers cost more
/// than they save, or took longer than [`RETURN_NANOS`] to return it.
const CALM_NANOS: u64 = 5_000_000_000;
pub(crate) const USED_NANOS: u64 = 250_000_000;
const USED_NANOS_AT_LEVEL_1: u64 = 20_000_000;
const RETURN_NANOS: u64 = 500_000_000;

/// Tables that a holder copies. Their keys begin with the number of a file.
const TABLES: [u8; 5] = [table::INODE, table::DENTRY, table::SLOT, table::TARGET, table::XATTR];

/// A directory that can be delegated. Its key has the last number of the range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Home {
    /// The directory. Its number is the first of the range.
    pub(crate) top: Ino,
    /// The next number for a file.
    pub(crate) next: u64,
    /// Until when everybody uses it, if others wanted it.
    shared_until: Option<Time>,
}

/// The home that a file belongs to, and its key.
fn find(tree: &Tree, ino: Ino) -> Option<(Ino, Home)> {
    let (key, record) = tree.range(&layout::home_key(ino), &[table::HOME + 1]).next()?;
    let last = layout::number_of(key).expect("a home's key has a number");
    let home: Home = layout::decode(record);
    (home.top <= ino).then_some((Ino(last), home))
}

/// A record and its key.
type Record = (Vec<u8>, Vec<u8>);

fn record_bytes((key, value): &Record) -> usize {
    key.len() + value.len() + 8
}

/// The key after which to ask for more, unless these records are the last.
pub(crate) fn continuation(records: &[Record]) -> Option<Bytes> {
    let is_full = records.iter().map(record_bytes).sum::<usize>() >= RECORDS_BYTES;
    records.last().filter(|_| is_full).map(|(key, _)| Bytes::copy_from_slice(key))
}

/// Decodes what [`Reader::records`] returns.
pub(crate) fn decode_records(bytes: &[u8]) -> Option<Vec<Record>> {
    postcard::from_bytes(bytes).ok()
}

impl Reader<'_> {
    /// Notes that the answer is true only until the home of this file is delegated.
    pub(crate) fn note_home(&self, ino: Ino) {
        if let Some((_, home)) = find(self.tree, ino) {
            self.tree.note_read(objects::shared(home.top).0);
        }
    }

    pub(crate) fn has_home(&self, ino: Ino) -> bool {
        find(self.tree, ino).is_some()
    }

    /// The records of all files that this session holds with `top`, or the contents of one, after
    /// the key `after`.
    pub(crate) fn records(&self, top: Ino, of: Option<Ino>, after: &[u8]) -> Outcome {
        self.holds(top)?;
        let (last, _) = self.delegation(top).ok_or(Errno::ESTALE)?;
        // A log changes them. All of them together have no version but the time of the state.
        match of {
            _ if !has_level(self.tree, 2) => {}
            Some(ino) => self.tree.note_read(objects::file(ino).0),
            None => self.tree.note_version(u64::MAX),
        }
        let ranges = match of {
            None => TABLES.map(|table| (one(table, top.0), one(table, last.0 + 1))).to_vec(),
            Some(ino) if (top..=last).contains(&ino) => {
                let inode: Option<Inode> = layout::load(self.tree, &layout::inode_key(ino));
                let fork = inode.ok_or(Errno::ESTALE)?.fork;
                [(one(table::BLOCK, fork), one(table::BLOCK, fork + 1))].to_vec()
            }
            Some(_) => return Err(Errno::ESTALE),
        };
        let (mut records, mut bytes) = (Vec::<Record>::new(), 0);
        for (from, below) in ranges {
            let from = if after >= &from[..] { after } else { &from };
            let rest = self.tree.range(from, &below).skip_while(|(key, _)| *key == after);
            for (key, value) in rest {
                if bytes >= RECORDS_BYTES {
                    break;
                }
                let record = (Vec::from(key), Vec::from(&*value.try_read()?));
                bytes += record_bytes(&record);
                records.push(record);
            }
        }
        let encoded = postcard::to_allocvec(&records).expect("records serialise into memory");
        Ok(Response::Data(encoded.into()))
    }

    /// The name of a directory in its parent. Scans a bounded number of names.
    fn name_of(&self, directory: Ino, parent: Ino) -> Option<Bytes> {
        let names = self.tree.prefix(&one(table::SLOT, parent.0)).take(SIBLINGS_MAX);
        let mut slots = names.map(|(_, slot)| -> Slot { layout::decode(slot) });
        slots.find(|slot| slot.ino == directory).map(|slot| slot.name)
    }

    /// Whether the files of a range are few, and nobody keeps or locks any of them.
    fn is_quiet(&self, top: Ino, last: Ino) -> bool {
        let within = |table| self.tree.range(&one(table, top.0), &one(table, last.0 + 1));
        let inodes = || within(table::INODE).map(|(_, inode)| -> Inode { layout::decode(inode) });
        let [mut locks, mut unnamed] = [table::LOCKS, table::UNNAMED].map(within);
        locks.next().is_none()
            && unnamed.next().is_none()
            && inodes().take(FILES_MAX + 1).all(|inode| inode.nlink > 0)
            && inodes().nth(FILES_MAX).is_none()
    }

    /// Whether the files of a range are few, and no other session locks any of them.
    fn is_free_for_holder(&self, top: Ino, last: Ino) -> bool {
        let within = |table| self.tree.range(&one(table, top.0), &one(table, last.0 + 1));
        let is_own = |locks: FileLocks| locks.owners().iter().all(|it| it.session == self.session);
        within(table::LOCKS).nth(LOCKED_MAX).is_none()
            && within(table::LOCKS).all(|(key, _)| is_own(FileLocks::load(self.tree, key)))
            && within(table::INODE).nth(FILES_MAX).is_none()
    }
}

impl Writer<'_> {
    /// Delegates the home of a file to this session. EAGAIN if others may use it for a while,
    /// EOPNOTSUPP if there is another reason why not. Unless the session `minds_unnamed` files,
    /// none may be kept or locked.
    pub(crate) fn delegate(&mut self, ino: Ino, minds_unnamed: bool) -> Outcome {
        let (last, home) = find(self.tree, ino).ok_or(Errno::EOPNOTSUPP)?;
        if home.shared_until.is_some_and(|until| until > self.now) {
            return Err(Errno::EAGAIN);
        }
        let holder = self.reader().holder().unwrap_or_default();
        let has_room = self.has_room_for_grant(holder);
        let has_numbers = home.next + NUMBERS_AT_ONCE < last.0;
        let may_hold = self.is_free && has_room && holder.delegations < DELEGATIONS_MAX;
        let is_free = if minds_unnamed { Reader::is_free_for_holder } else { Reader::is_quiet };
        // The holder would return it for its next change of that file.
        let is_unnamed = || self.reader().inode(ino).is_ok_and(|inode| inode.nlink == 0);
        let may_hold = may_hold && !(minds_unnamed && is_unnamed());
        if !may_hold || !has_numbers || !is_free(&self.reader(), home.top, last) {
            return Err(Errno::EOPNOTSUPP);
        }
        let inode = self.reader().inode(home.top)?;
        let name = self.reader().name_of(home.top, inode.parent).ok_or(Errno::EOPNOTSUPP)?;
        let attributes = inode.attributes(home.top);
        self.tree.remove(&layout::home_key(last));
        self.tree.note_changed(objects::shared(home.top).0);
        self.grant(last, home.top, home.next, holder);
        let (next, parent, time) = (home.next, inode.parent, self.now);
        Ok(Response::Granted { attributes, last, next, parent, name, time })
    }

    /// A delegation has ended. Its directory can be delegated again while there are numbers.
    /// It was granted `since`, and others wanted it at `wanted`.
    pub(crate) fn come_home(
        &mut self,
        last: Ino,
        (top, next): (Ino, u64),
        since: Time,
        wanted: Option<Time>,
    ) {
        if next + NUMBERS_AT_ONCE < last.0 {
            let after =
                |time: Time, nanos| Time::from(Wall(time.to_wall().0.saturating_add(nanos)));
            let used = if has_level(self.tree, 2) { USED_NANOS } else { USED_NANOS_AT_LEVEL_1 };
            let shared_until = wanted.map(|wanted| {
                let was_used = wanted >= after(since, used);
                let was_returned = self.now <= after(wanted, RETURN_NANOS);
                after(self.now, if was_used && was_returned { TURN_NANOS } else { CALM_NANOS })
            });
            let home = Home { top, next, shared_until };
            layout::store(self.tree, &layout::home_key(last), &home);
        }
    }

    /// A number for a file that is made in this directory, if the directory has a home.
    pub(crate) fn number_at_home(&mut self, parent: Ino) -> Option<Ino> {
        let (last, home) = find(self.tree, parent)?;
        let next = home.next + 1;
        (next + NUMBERS_AT_ONCE < last.0).then(|| {
            layout::store(self.tree, &layout::home_key(last), &Home { next, ..home });
            Ino(home.next)
        })
    }

    /// A directory is removed. What was moved out of it is never delegated again.
    pub(crate) fn leave_home(&mut self, directory: Ino) {
        if let Some((last, home)) = find(self.tree, directory)
            && home.top == directory
        {
            self.tree.remove(&layout::home_key(last));
        }
    }
}

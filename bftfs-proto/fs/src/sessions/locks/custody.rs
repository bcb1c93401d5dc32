//! Custody: one session keeps the locks of a range of files itself (decision 0030).
//!
//! Only the holder of their delegation gets it. But it does not end with the delegation, because
//! programs may rely on locks that only their mount knows. It ends when the session hands the locks
//! back, or is closed. Until then the records of these locks are out of date, and every operation
//! that needs them is refused with EBUSY.
//!
//! Nobody waits for a lock in custody, so no deadlock leads through one. The mount's side is
//! `behind/custody.rs`. Change a rule in the model first: `tests/sim/tests/sim/custody.rs`.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use bftfs_proto::types::SessionId;
use bftfs_state::Tree;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Claim, FILE_LOCKS_MAX, FileLocks, Record as _};
use crate::attributes::{FileType, Ino};
use crate::errno::Errno;
use crate::layout::{self, FILE_BYTES_MAX, Inode, one, table};
use crate::level::{Feature, has};
use crate::operation::{Lock, Outcome, Response};
use crate::sessions::ranges::Ranges;
use crate::state::{Reader, Writer, limit};

/// A session that has more locks gets no custody: a mount of 0.5.0 could not decode them. Below
/// level 6, the replicas also take no more back.
const CUSTODY_LOCKS_MAX: usize = limit(512, 4);
/// The most locks that a mount keeps itself from level 6 on. The replicas take so many back
/// whatever the limit of the session is.
const KEPT_LOCKS_MAX: usize = limit(1024, 4);
/// Custodies of one session.
const CUSTODIES_MAX: usize = 8;
/// More than the encoding of one lock takes, in bytes.
const LOCK_BYTES_MAX: usize = 64;

// The locks of a correct mount do not split each other when they are handed back, so they fit.
const _: () = assert!(CUSTODY_LOCKS_MAX <= KEPT_LOCKS_MAX && KEPT_LOCKS_MAX <= FILE_LOCKS_MAX);

/// A custody. Its key has the last number of the range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Custody {
    pub(crate) first: Ino,
    pub(crate) session: SessionId,
}

/// The locks of one session, by file. None is waited for.
#[derive(Debug, Default)]
pub struct LockTable(BTreeMap<Ino, FileLocks>);

impl LockTable {
    /// The number of locks.
    pub fn count(&self) -> usize {
        self.0.values().map(FileLocks::len).sum()
    }

    /// The locks of a file on which a call depends: all, unless it is about one `lock`. Then they
    /// are those that touch its range, and another of its owner, who is told whether any is left.
    pub fn get(&self, ino: Ino, lock: Option<Lock>) -> FileLocks {
        let Some(all) = self.0.get(&ino) else { return FileLocks::default() };
        let Some(Lock { start, end, owner, .. }) = lock else { return all.clone() };
        let touches = |it: &&Claim| it.start <= end.saturating_add(1) && start <= it.end + 1;
        let other = all.held.iter().find(|it| it.owner.number == owner && !touches(it));
        let mut held: Vec<Claim> = all.held.iter().filter(touches).chain(other).copied().collect();
        held.sort_unstable();
        let users = held.iter().filter_map(|it| Some((it.owner, *all.users.get(&it.owner)?)));
        FileLocks { users: users.collect(), held, waiting: Vec::new() }
    }

    /// Replaces what [`Self::get`] has returned.
    pub fn set(&mut self, ino: Ino, before: &FileLocks, after: FileLocks) {
        if *before == after {
            return;
        }
        let all = self.0.entry(ino).or_default();
        let mut old = before.held.iter().peekable();
        all.held.retain(|it| old.next_if_eq(&it).is_none());
        for claim in after.held {
            all.held.insert(all.held.partition_point(|it| *it < claim), claim);
        }
        for owner in before.users.keys() {
            all.users.remove(owner);
        }
        all.users.extend(after.users);
        if all.held.is_empty() {
            self.0.remove(&ino);
        }
    }

    /// Each lock with its file and its user.
    pub fn encode(&self) -> Bytes {
        let mut all = Vec::new();
        for (ino, FileLocks { held, users, .. }) in &self.0 {
            all.extend(held.iter().map(|it| (ino, it, users.get(&it.owner).unwrap_or(&0))));
        }
        postcard::to_vec(&all).expect("locks serialise into memory").into()
    }

    /// Decodes locks, and gives them to a session. Also returns the bytes after them. `None` if
    /// they are malformed, too many, or of other files. `is_large` chooses the limits of level 6.
    fn decode<'a>(
        bytes: &'a [u8],
        files: &RangeInclusive<Ino>,
        session: SessionId,
        is_large: bool,
    ) -> Option<(Self, &'a [u8])> {
        let locks_max = if is_large { KEPT_LOCKS_MAX } else { CUSTODY_LOCKS_MAX };
        let bytes = (bytes.len() <= locks_max * LOCK_BYTES_MAX).then_some(bytes)?;
        let (all, rest): (Vec<(Ino, Claim, u32)>, _) = postcard::take_from_bytes(bytes).ok()?;
        let is_sound = |(ino, claim, _): &(Ino, Claim, u32)| {
            files.contains(ino) && claim.start <= claim.end && claim.end <= FILE_BYTES_MAX
        };
        if all.len() > locks_max || !all.iter().all(is_sound) {
            return None;
        }
        let mut table = Self::default();
        for (ino, mut claim, user) in all {
            claim.owner.session = session;
            let locks = table.0.entry(ino).or_default();
            locks.hold(&claim);
            locks.set_user(claim.owner, user);
            if is_large && locks.len() > FILE_LOCKS_MAX {
                return None;
            }
        }
        Some((table, rest))
    }

    /// Decodes the answer to `TakeCustody`: the files, their locks, and how many the replicas take
    /// back.
    pub fn taken(bytes: &[u8], session: SessionId) -> Option<(RangeInclusive<Ino>, Self, usize)> {
        let ((first, last), locks) = postcard::take_from_bytes(bytes).ok()?;
        let (table, rest) = Self::decode(locks, &(first..=last), session, false)?;
        let locks_max =
            if rest.is_empty() { CUSTODY_LOCKS_MAX } else { postcard::from_bytes(rest).ok()? };
        Some((first..=last, table, locks_max))
    }
}

impl FileLocks {
    /// Has `execute` find these locks of a file in a tree that has none, and takes them out again.
    pub fn lend(
        &mut self,
        tree: &mut Tree,
        (ino, session): (Ino, SessionId),
        execute: impl FnOnce(&mut Tree) -> Outcome,
    ) -> Outcome {
        let key = layout::locks_key(ino);
        tree.insert(&key, core::mem::take(self).encode());
        let outcome = execute(tree);
        *self = Self::load(tree, &key);
        tree.remove(&key);
        tree.remove(&layout::session_locks_key(session));
        tree.remove(&layout::locked_key(session, ino));
        outcome
    }
}

fn key(last: Ino) -> [u8; 9] {
    one(table::CUSTODY, last.0)
}

fn from(tree: &Tree, ino: Ino) -> impl Iterator<Item = (RangeInclusive<Ino>, SessionId)> {
    custodies_from(tree, table::CUSTODY, ino)
}

/// The custodies in a table that end at this file or later: their files and sessions.
pub(super) fn custodies_from(
    tree: &Tree,
    table: u8,
    ino: Ino,
) -> impl Iterator<Item = (RangeInclusive<Ino>, SessionId)> {
    let records = || tree.range(&one(table, ino.0), &[table + 1]);
    has(tree, Feature::LockCustody).then(records).into_iter().flatten().map(|(key, record)| {
        let Custody { first, session } = layout::decode(record);
        (first..=Ino(layout::number_of(key).expect("a custody's key has a number")), session)
    })
}

fn find(tree: &Tree, ino: Ino) -> Option<(RangeInclusive<Ino>, SessionId)> {
    from(tree, ino).next().filter(|(files, _)| files.contains(&ino))
}

/// The session of each custody.
pub(crate) fn custodians(tree: &Tree) -> impl Iterator<Item = SessionId> {
    from(tree, Ino(0)).map(|(_, session)| session)
}

impl Reader<'_> {
    /// Whether a session keeps locks in the home with this first range and next number.
    pub(crate) fn has_custody(&self, first: (Ino, Ino), next: u64) -> bool {
        Ranges::of(self.tree, first, next).0.into_iter().any(|(first, last)| {
            from(self.tree, first).next().is_some_and(|(files, _)| *files.start() <= last)
        })
    }

    /// EBUSY if any session keeps the locks of this file.
    pub(super) fn check_custody(&self, ino: Ino) -> Result<(), Errno> {
        find(self.tree, ino).map_or(Ok(()), |_| Err(Errno::EBUSY))
    }

    /// EBUSY if this session does. For operations on its own locks: others have none there.
    pub(super) fn check_own_custody(&self, ino: Ino) -> Result<(), Errno> {
        self.own_custody(ino).map_or(Ok(()), |_| Err(Errno::EBUSY))
    }

    pub(super) fn own_custody(&self, ino: Ino) -> Option<RangeInclusive<Ino>> {
        find(self.tree, ino).filter(|(_, session)| *session == self.session).map(|it| it.0)
    }

    pub(super) fn locks_within(
        &self,
        files: &RangeInclusive<Ino>,
    ) -> impl Iterator<Item = (Ino, FileLocks)> {
        let [from, below] = [*files.start(), Ino(files.end().0 + 1)].map(layout::locks_key);
        self.tree.range(&from, &below).map(|(key, _)| {
            let ino = layout::number_of(key).expect("the key of locks has a number");
            (Ino(ino), FileLocks::load(self.tree, key))
        })
    }

    /// The range of a delegated file, if this session can get custody of its locks.
    fn vacant_custody(&self, ino: Ino) -> Option<RangeInclusive<Ino>> {
        let (last, delegation) =
            self.delegation(ino).filter(|(_, it)| !it.is_file() && self.holds_file(ino))?;
        let Ranges(all) = Ranges::of(self.tree, (delegation.top, last), delegation.next);
        let files =
            all.into_iter().map(|(first, last)| first..=last).find(|it| it.contains(&ino))?;
        let own = custodians(self.tree).filter(|session| *session == self.session);
        // No other session has locks or a custody there: either keeps files from being delegated.
        let is_vacant = own.count() < CUSTODIES_MAX
            && self.session_locks(self.session).claims <= CUSTODY_LOCKS_MAX as u64
            && self.locks_within(&files).all(|(_, locks)| locks.waiting.is_empty());
        is_vacant.then_some(files)
    }
}

impl Writer<'_> {
    /// [`Operation::TakeCustody`](crate::Operation::TakeCustody). The records stay, so that it can
    /// be repeated if its answer is lost.
    pub(crate) fn take_custody(&mut self, ino: Ino) -> Outcome {
        let files = self.reader().own_custody(ino).or_else(|| {
            self.reader().vacant_custody(ino).filter(|files| self.void_expired_within(files, true))
        });
        let files = files.ok_or(Errno::EAGAIN)?;
        let locks = LockTable(self.reader().locks_within(&files).collect());
        let (first, last) = files.into_inner();
        layout::store(self.tree, &key(last), &Custody { first, session: self.session });
        let mut answer = postcard::to_vec(&(first, last)).expect("numbers serialise");
        answer.extend(locks.encode());
        // Mounts of 0.5.0 ignore what follows the locks.
        if has(self.tree, Feature::LargeCustodies) {
            answer.extend(postcard::to_vec(&KEPT_LOCKS_MAX).expect("numbers serialise"));
        }
        Ok(Response::Data(answer.into()))
    }

    /// [`Operation::ReturnCustody`](crate::Operation::ReturnCustody). It asks for no permission:
    /// programs have these locks already.
    pub(crate) fn return_custody(&mut self, ino: Ino, locks: &[u8]) -> Outcome {
        let Some(files) = self.reader().own_custody(ino) else { return Ok(Response::Done) };
        let is_large = has(self.tree, Feature::LargeCustodies);
        let (LockTable(mut all), _) =
            LockTable::decode(locks, &files, self.session, is_large).ok_or(Errno::EINVAL)?;
        // A file may have been removed, or its creation lost.
        all.retain(|ino, _| {
            let inode: Option<Inode> = layout::load(self.tree, &layout::inode_key(*ino));
            inode.is_some_and(|inode| inode.kind == FileType::Regular)
        });
        for (ino, _) in self.reader().locks_within(&files) {
            all.entry(ino).or_default();
        }
        for (ino, after) in all {
            let before = self.reader().file_locks(ino);
            self.save_locks(ino, &before, after);
        }
        self.tree.remove(&key(*files.end()));
        Ok(Response::Done)
    }

    /// A delegation has ended whose holder has used the numbers below `next`, and perhaps so many
    /// more. A custody gives no power over the files that others make from now on.
    pub(crate) fn trim_custody(&mut self, next: u64, unknown: u64) {
        if let Some((files, session)) = find(self.tree, Ino(next)) {
            let (first, last) = files.into_inner();
            self.tree.remove(&key(last));
            let last = last.min(Ino(next + unknown - 1));
            layout::store(self.tree, &key(last), &Custody { first, session });
        }
    }

    /// Gives this session the custody that an earlier one of its client had, if it has room.
    pub(super) fn restore_custody(&mut self, files: RangeInclusive<Ino>) {
        if self.own_custodies().len() < CUSTODIES_MAX {
            let (first, last) = files.into_inner();
            layout::store(self.tree, &key(last), &Custody { first, session: self.session });
            // A restore finds the sessions with custodies among the holders.
            let holder = self.reader().holder().unwrap_or_default();
            layout::store(self.tree, &layout::holder_key(self.session), &holder);
        }
    }

    pub(super) fn own_custodies(&self) -> Vec<RangeInclusive<Ino>> {
        let own = from(self.tree, Ino(0)).filter(|(_, session)| *session == self.session);
        own.map(|(files, _)| files).collect()
    }

    /// The session ended.
    pub(crate) fn end_custodies(&mut self) {
        for files in self.own_custodies() {
            self.tree.remove(&key(*files.end()));
        }
    }
}

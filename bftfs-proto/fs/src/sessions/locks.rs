//! Locks as in fcntl(2) and flock(2): holders and waiters.
//!
//! A lock belongs to an owner within a session: a process or an open file of a mount, by the number
//! that the mount's kernel gives it. Locks of one owner never conflict; a new lock replaces what
//! the owner had in its range.
//!
//! Waiters are part of the state. When locks are released, waiting requests are granted in their
//! order of arrival, as far as they do not conflict. The owners are nudged, and learn of the lock
//! when they ask again.

mod claim;
pub(crate) mod custody;
mod doubt;
pub(crate) mod expired;
mod record;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bftfs_proto::service::Nudge;
use bftfs_proto::types::SessionId;

use crate::attributes::Ino;
use crate::errno::Errno;
use crate::files::inode::check_regular;
use crate::layout::{self, FILE_BYTES_MAX, Inode};
use crate::operation::{Lock, LockClass, LockKind, Outcome, Response};
use crate::state::{Reader, Writer, limit};

pub(crate) use self::claim::{Claim, Owner};
pub use self::doubt::LockNudge;
pub(crate) use self::record::Record;

/// Maximum number of locks and waits of one file. More are refused with [`Errno::ENOLCK`].
pub const FILE_LOCKS_MAX: usize = 1024;
/// Maximum number of locks and waits of one session. A user other than root may have at most as
/// many as are left.
pub const SESSION_LOCKS_MAX: usize = limit(8192, 6);
/// Maximum number of waits of one session. Waits of one owner for one file count once.
pub const SESSION_WAITS_MAX: usize = 1024;
/// Owners and waits that the search for a deadlock visits. A longer cycle is not found.
const DEADLOCK_STEPS_MAX: usize = 256;
/// Passes over the waiters in one operation. A lock that could be granted after that is granted
/// when its owner asks again.
const GRANT_ROUNDS_MAX: usize = 4;
/// The locks of one file count as much as removing this many blocks.
const FILE_COST: usize = 8;

/// The locks of one file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileLocks {
    /// Sorted.
    pub held: Vec<Claim>,
    /// In order of arrival.
    pub(crate) waiting: Vec<Claim>,
    /// The users of the owners, except root.
    pub(crate) users: BTreeMap<Owner, u32>,
}

/// The locks of a session, counted over all files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SessionLocks {
    /// Number of locks and waits.
    pub(crate) claims: u64,
    /// The owners that wait, and for which files.
    pub(crate) waits: BTreeSet<(u64, Ino)>,
    /// Number of locks and waits of each user, except root.
    pub(crate) users: BTreeMap<u32, u64>,
}

/// The locks of a session on one file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) claims: u64,
    /// The owners that wait.
    pub(crate) waits: BTreeSet<u64>,
    /// Number of locks and waits of each user, except root.
    pub(crate) users: BTreeMap<u32, u64>,
}

impl FileLocks {
    fn len(&self) -> usize {
        self.held.len() + self.waiting.len()
    }

    /// The locks that conflict with a claim.
    fn blockers(&self, claim: &Claim) -> impl Iterator<Item = &Claim> {
        self.held.iter().filter(|held| held.conflicts(claim))
    }

    /// Removes the locks of the claim's owner from its range.
    fn clear(&mut self, claim: &Claim) {
        let mut rest = Vec::with_capacity(self.held.len() + 1);
        for held in self.held.drain(..) {
            if held.owner != claim.owner || !held.meets(claim) {
                rest.push(held);
                continue;
            }
            if held.start < claim.start {
                rest.push(Claim { end: claim.start - 1, ..held });
            }
            if held.end > claim.end {
                rest.push(Claim { start: claim.end + 1, ..held });
            }
        }
        rest.sort_unstable();
        self.held = rest;
    }

    fn stop_waiting(&mut self, claim: &Claim) {
        self.waiting.retain(|waiting| !waiting.repeats(claim));
    }

    /// Gives the claim to its owner, merged with adjacent locks of the same kind.
    fn hold(&mut self, claim: &Claim) {
        self.clear(claim);
        let mut whole = *claim;
        self.held.retain(|held| {
            let part = held.continues(claim);
            if part {
                whole.start = whole.start.min(held.start);
                whole.end = whole.end.max(held.end);
            }
            !part
        });
        self.held.push(whole);
        self.held.sort_unstable();
    }

    /// Grants waiting requests in their order of arrival, as far as they do not conflict. A write
    /// lock that becomes a read lock can make room for an earlier request, so this takes several
    /// passes. Returns the owners that got a lock.
    fn grant(&mut self) -> BTreeSet<Owner> {
        let mut served = BTreeSet::new();
        let mut rounds = 0..GRANT_ROUNDS_MAX;
        while rounds.next().is_some() && self.grant_some(&mut served) {}
        served
    }

    /// One pass over the waiting requests. Returns whether any was granted.
    fn grant_some(&mut self, served: &mut BTreeSet<Owner>) -> bool {
        let mut waiting = core::mem::take(&mut self.waiting);
        let before = waiting.len();
        waiting.retain(|claim| {
            let blocked = self.blockers(claim).next().is_some();
            if !blocked {
                self.hold(claim);
                served.insert(claim.owner);
            }
            blocked
        });
        self.waiting = waiting;
        self.waiting.len() < before
    }

    /// Removes all locks and waits of some owners.
    fn release(&mut self, of: impl Fn(Owner) -> bool) {
        self.held.retain(|claim| !of(claim.owner));
        self.waiting.retain(|claim| !of(claim.owner));
    }

    fn set_user(&mut self, owner: Owner, user: u32) {
        if user == 0 {
            self.users.remove(&owner);
        } else {
            self.users.insert(owner, user);
        }
    }

    /// Removes the users of owners that have no locks or waits left.
    fn drop_users(&mut self) {
        if !self.users.is_empty() {
            let owners = self.owners();
            self.users.retain(|owner, _| owners.contains(owner));
        }
    }

    pub(crate) fn owners(&self) -> BTreeSet<Owner> {
        self.held.iter().chain(&self.waiting).map(|claim| claim.owner).collect()
    }

    /// Number of locks and waits of a user.
    fn count_of(&self, user: u32) -> u64 {
        let claims = self.held.iter().chain(&self.waiting);
        claims.filter(|claim| self.users.get(&claim.owner) == Some(&user)).count() as u64
    }

    /// The share of each session.
    pub(crate) fn shares(&self) -> BTreeMap<SessionId, Share> {
        let mut shares: BTreeMap<SessionId, Share> = BTreeMap::new();
        for claim in self.held.iter().chain(&self.waiting) {
            let share = shares.entry(claim.owner.session).or_default();
            share.claims += 1;
            if let Some(user) = self.users.get(&claim.owner) {
                *share.users.entry(*user).or_default() += 1;
            }
        }
        for Claim { owner, .. } in &self.waiting {
            shares.entry(owner.session).or_default().waits.insert(owner.number);
        }
        shares
    }
}

/// Decodes a nudge of the file service: the file, and the number of the owner that got a lock.
#[must_use]
pub fn nudged_owner(about: &[u8]) -> Option<(Ino, u64)> {
    let (ino, owner) = about.split_first_chunk()?;
    Some((Ino(u64::from_le_bytes(*ino)), u64::from_le_bytes(owner.try_into().ok()?)))
}

fn check_range(lock: &Lock) -> Result<(), Errno> {
    let sound = lock.start <= lock.end && lock.end <= FILE_BYTES_MAX;
    if sound { Ok(()) } else { Err(Errno::EINVAL) }
}

impl Reader<'_> {
    fn file_locks(&self, ino: Ino) -> FileLocks {
        FileLocks::load(self.tree, &layout::locks_key(ino))
    }

    fn session_locks(&self, session: SessionId) -> SessionLocks {
        SessionLocks::load(self.tree, &layout::session_locks_key(session))
    }

    /// Only users who may read or write a file can have it open, so only they may lock it.
    fn check_lock(&self, ino: Ino, inode: &Inode, lock: &Lock) -> Result<(), Errno> {
        check_regular(inode)?;
        check_range(lock)?;
        self.check_read_open(ino, inode).or_else(|_| self.check_write_open(ino, inode))
    }

    /// Returns the first conflicting lock; for [`LockKind::Unlock`] the first lock that it would
    /// remove.
    pub(crate) fn get_lock(&self, ino: Ino, asked @ (lock, _): (Lock, LockClass)) -> Outcome {
        self.check_lock(ino, &self.inode(ino)?, &lock)?;
        self.check_custody(ino)?;
        let claim = Claim::new(self.session, asked);
        let locks = self.file_locks(ino);
        let found = match lock.kind {
            LockKind::Unlock => {
                let own = |held: &&Claim| held.owner == claim.owner && held.meets(&claim);
                locks.held.iter().find(own)
            }
            LockKind::Read | LockKind::Write => locks.blockers(&claim).next(),
        };
        // The numbers of another mount would be mistaken for numbers of this one.
        let here = |held: &Claim| held.owner.session == self.session;
        Ok(Response::Conflict(found.map(|held| Lock {
            start: held.start,
            end: held.end,
            kind: if held.sort.exclusive { LockKind::Write } else { LockKind::Read },
            owner: if here(held) { held.owner.number } else { 0 },
            pid: if here(held) { held.pid } else { 0 },
        })))
    }

    /// ENOLCK if there would be too many locks or waits, or the user would have more than are left
    /// for others.
    fn check_growth(&self, before: &FileLocks, after: &FileLocks) -> Result<(), Errno> {
        if after.len() <= before.len() {
            return Ok(());
        }
        let locks = self.session_locks(self.session);
        let claims = locks.claims + (after.len() - before.len()) as u64;
        let waits = locks.waits.len() + usize::from(after.waiting.len() > before.waiting.len());
        let user = self.who.uid;
        let own = locks.users.get(&user).copied().unwrap_or(0) + after.count_of(user);
        // The count is lower only if the record was damaged.
        let own = own.saturating_sub(before.count_of(user));
        let room = after.len() <= FILE_LOCKS_MAX
            && claims + own <= SESSION_LOCKS_MAX as u64
            && waits <= SESSION_WAITS_MAX;
        if room { Ok(()) } else { Err(Errno::ENOLCK) }
    }

    /// Whether the holders of conflicting locks wait, directly or indirectly, for the owner of
    /// `claim`.
    fn deadlocks(&self, claim: &Claim, locks: &FileLocks) -> bool {
        let mut seen: BTreeSet<Owner> = locks.blockers(claim).map(|held| held.owner).collect();
        let mut open: Vec<Owner> = seen.iter().copied().collect();
        let mut steps = 0;
        while let Some(owner) = open.pop()
            && steps < DEADLOCK_STEPS_MAX
        {
            steps += 1;
            if owner == claim.owner {
                return true;
            }
            let waits = self.session_locks(owner.session).waits;
            for &(_, ino) in waits.range((owner.number, Ino(0))..=(owner.number, Ino(u64::MAX))) {
                if steps >= DEADLOCK_STEPS_MAX {
                    return false;
                }
                let locks = self.file_locks(ino);
                let left = DEADLOCK_STEPS_MAX.saturating_sub(steps);
                let counts = |wait: &&Claim| wait.owner == owner && !wait.is_flock();
                for wait in locks.waiting.iter().filter(counts).take(left) {
                    steps += 1;
                    let further = locks.blockers(wait).map(|held| held.owner);
                    open.extend(further.filter(|owner| seen.insert(*owner)));
                }
            }
        }
        false
    }
}

impl Writer<'_> {
    /// Sets, changes or removes a lock.
    pub(crate) fn set_lock(&mut self, ino: Ino, asked: (Lock, LockClass), wait: bool) -> Outcome {
        let (reader, lock, claim) = (self.reader(), asked.0, Claim::new(self.session, asked));
        let inode = reader.inode(ino)?;
        if lock.kind == LockKind::Unlock {
            check_range(&lock)?;
        } else {
            reader.check_lock(ino, &inode, &lock)?;
        }
        if claim.is_flock() && (lock.start, lock.end) != (0, FILE_BYTES_MAX) {
            return Err(Errno::EINVAL);
        }
        if lock.kind == LockKind::Write && !claim.is_flock() {
            reader.check_write_open(ino, &inode)?;
        }
        reader.check_custody(ino)?;
        let before = reader.file_locks(ino);
        let mut after = before.clone();
        let granted = lock.kind == LockKind::Unlock || after.blockers(&claim).next().is_none();
        let is_new = !before.waiting.iter().any(|waiting| waiting.repeats(&claim));
        if lock.kind == LockKind::Unlock || !granted && is_new && claim.is_flock() {
            after.clear(&claim);
        }
        if granted {
            if lock.kind != LockKind::Unlock {
                after.stop_waiting(&claim);
                after.hold(&claim);
            }
        } else if !wait {
            if after != before {
                self.pass_on(ino, &before, after);
            }
            return self.ask_or_refuse(ino, &claim, &before);
        } else if !claim.is_flock() && reader.deadlocks(&claim, &before) {
            // Its wait may have begun before the others closed the cycle.
            after.stop_waiting(&claim);
            self.save_locks(ino, &before, after);
            return Err(Errno::EDEADLK);
        } else if is_new {
            after.waiting.push(claim);
        }
        if lock.kind != LockKind::Unlock {
            after.set_user(claim.owner, reader.who.uid);
        }
        reader.check_growth(&before, &after)?;
        let any = self.pass_on(ino, &before, after).contains(&claim.owner);
        Ok(if granted { Response::Locked { any } } else { Response::Waiting })
    }

    /// Grants what can be granted after a change, and saves the locks. Returns who holds some.
    fn pass_on(&mut self, ino: Ino, before: &FileLocks, mut after: FileLocks) -> Vec<Owner> {
        let served = after.grant();
        let holders = after.held.iter().map(|held| held.owner).collect();
        self.void_expired(ino, &after);
        self.save_locks(ino, before, after);
        self.nudge(ino, served);
        holders
    }

    /// Stops waiting for a lock, unless it was granted.
    pub(crate) fn cancel_lock(&mut self, ino: Ino, asked: (Lock, LockClass)) -> Outcome {
        if asked.0.kind == LockKind::Unlock {
            return Err(Errno::EINVAL);
        }
        self.reader().check_own_custody(ino)?;
        let claim = Claim::new(self.session, asked);
        let before = self.reader().file_locks(ino);
        let mut after = before.clone();
        after.stop_waiting(&claim);
        if after == before {
            let holds = |held: &Claim| {
                (held.owner, held.sort.exclusive) == (claim.owner, claim.sort.exclusive)
                    && (held.sort.class == claim.sort.class || held.meets(&claim))
                    && held.start <= claim.start
                    && claim.end <= held.end
            };
            let granted = before.held.iter().any(holds);
            return Ok(if granted { Response::Locked { any: true } } else { Response::Done });
        }
        self.save_locks(ino, &before, after);
        Ok(Response::Done)
    }

    /// Removes all locks and waits of an owner on one file.
    pub(crate) fn release_locks(&mut self, ino: Ino, owner: u64) -> Outcome {
        self.reader().check_own_custody(ino)?;
        let owner = Owner { session: self.session, number: owner };
        self.release_locks_of(ino, |other| other == owner);
        Ok(Response::Done)
    }

    /// Removes all locks of a file that no longer exists.
    pub(crate) fn drop_locks(&mut self, ino: Ino) {
        self.release_locks_of(ino, |_| true);
        self.drop_expired(ino);
    }

    /// Removes the locks of a closed session, within the limit of this operation.
    pub(crate) fn sweep_locks(&mut self, session: SessionId) {
        while self.may_remove()
            && let Some(ino) = self.locked_by(session)
        {
            self.removals = self.removals.saturating_sub(FILE_COST);
            self.release_closed(session, ino);
        }
    }

    /// A file on which the session has locks.
    pub(crate) fn locked_by(&self, session: SessionId) -> Option<Ino> {
        let from = layout::locked_key(session, Ino(0));
        let (key, _) =
            self.tree.range(&from, &layout::locked_key(session, Ino(u64::MAX))).next()?;
        let (_, ino) = layout::split_two(key).expect("the key of a locked file has two numbers");
        Some(Ino(ino))
    }

    fn release_locks_of(&mut self, ino: Ino, of: impl Fn(Owner) -> bool) {
        let before = self.reader().file_locks(ino);
        let mut after = before.clone();
        after.release(of);
        self.pass_on(ino, &before, after);
    }

    /// Nudges the owners of locks that were granted.
    fn nudge(&mut self, ino: Ino, served: BTreeSet<Owner>) {
        let nudge = |Owner { session, number }| {
            let about = [ino.0.to_le_bytes(), number.to_le_bytes()].concat();
            Nudge { session, about: about.into() }
        };
        self.nudges.extend(served.into_iter().map(nudge));
    }

    /// Writes the locks of a file, and updates the counts of their sessions.
    fn save_locks(&mut self, ino: Ino, before: &FileLocks, mut after: FileLocks) {
        after.drop_users();
        if *before == after {
            return;
        }
        let (old, new) = (before.shares(), after.shares());
        let key = layout::locks_key(ino);
        if after.len() == 0 {
            self.tree.remove(&key);
        } else {
            self.tree.insert(&key, after.encode());
        }
        let sessions: BTreeSet<SessionId> = old.keys().chain(new.keys()).copied().collect();
        let nothing = Share::default();
        for session in sessions {
            let [old, new] = [&old, &new].map(|shares| shares.get(&session).unwrap_or(&nothing));
            self.save_share(session, ino, old, new);
        }
    }

    fn save_share(&mut self, session: SessionId, ino: Ino, old: &Share, new: &Share) {
        if old == new {
            return;
        }
        let mut locks = self.reader().session_locks(session);
        // The count is lower only if the record was damaged.
        locks.claims = (locks.claims + new.claims).saturating_sub(old.claims);
        for owner in &old.waits {
            locks.waits.remove(&(*owner, ino));
        }
        locks.waits.extend(new.waits.iter().map(|owner| (*owner, ino)));
        for (user, count) in &new.users {
            *locks.users.entry(*user).or_default() += count;
        }
        for (user, count) in &old.users {
            let left = locks.users.remove(user).unwrap_or(0).saturating_sub(*count);
            locks.users.extend((left > 0).then_some((*user, left)));
        }
        let key = layout::session_locks_key(session);
        if locks.claims == 0 {
            self.tree.remove(&key);
        } else {
            self.tree.insert(&key, locks.encode());
        }
        let key = layout::locked_key(session, ino);
        if new.claims == 0 {
            self.tree.remove(&key);
        } else {
            self.tree.insert(&key, Vec::new());
        }
    }
}

//! The locks of sessions that have expired, from level 6 on (decision 0069).
//!
//! They are released as ever, and a record of them stays. It blocks nobody. As long as nobody has
//! asked for a conflicting lock, the client can reclaim them in a later session: no program can
//! then tell that they were away. A session's locks of one file are voided or reclaimed together.
//!
//! The replicas do not know the locks in a custody. So the record has the custody itself, and any
//! lock of one of its files voids it.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use bftfs_proto::expired::EXPIRED_SESSIONS_MAX;
use bftfs_proto::types::SessionId;
use bftfs_state::Tree;

use super::custody::{Custody, custodies_from};
use super::{Claim, FILE_COST, FILE_LOCKS_MAX, FileLocks, Owner, Record as _};
use crate::attributes::Ino;
use crate::errno::Errno;
use crate::layout::{self, Garbage, one, table, two};
use crate::level::{Feature, has};
use crate::operation::{Outcome, Response};
use crate::state::Writer;

/// Its record is the client. Only locks of a session that has one can be reclaimed.
fn session_key(session: SessionId) -> [u8; 9] {
    one(table::EXPIRED_SESSION, session.0)
}

/// The record of an index key whose file has ceased to exist. Nobody can ask for its locks.
pub(crate) const FILE_IS_GONE: &[u8] = &[1];

/// Its record is empty, or [`FILE_IS_GONE`].
fn index_key(session: SessionId, ino: Ino) -> [u8; 17] {
    two(table::EXPIRED_SESSION, session.0, ino.0)
}

fn locks_key(ino: Ino) -> [u8; 9] {
    one(table::EXPIRED_LOCKS, ino.0)
}

fn custody_key(last: Ino) -> [u8; 9] {
    one(table::EXPIRED_CUSTODY, last.0)
}

/// Removes all records, because the numbers of sessions are used again.
pub(crate) fn forget_all(tree: &mut Tree) {
    let all = tree.range(&[table::EXPIRED_LOCKS], &[table::EXPIRED_CUSTODY + 1]);
    for key in all.map(|(key, _)| key.into()).collect::<Vec<Vec<u8>>>() {
        tree.remove(&key);
    }
}

impl FileLocks {
    fn sessions(&self) -> BTreeSet<SessionId> {
        self.held.iter().map(|claim| claim.owner.session).collect()
    }

    /// Adds what one session holds in `other`, as locks of a session.
    fn take_over(&mut self, other: &Self, from: SessionId, to: SessionId) {
        for claim in other.held.iter().filter(|claim| claim.owner.session == from) {
            let owner = Owner { session: to, ..claim.owner };
            self.hold(&Claim { owner, ..*claim });
            self.set_user(owner, other.users.get(&claim.owner).copied().unwrap_or(0));
        }
    }
}

impl Writer<'_> {
    fn keeps_expired(&self) -> bool {
        has(self.tree, Feature::ExpiredSessions)
    }

    /// This session expires, and is closed next.
    pub(crate) fn expire_session(&mut self) {
        // That trims its custodies.
        self.forget_holder();
        let custodies = self.own_custodies();
        if !custodies.is_empty() || self.locked_by(self.session).is_some() {
            layout::store(self.tree, &session_key(self.session), &self.client);
        }
        for files in custodies {
            let custody = Custody { first: *files.start(), session: self.session };
            layout::store(self.tree, &custody_key(*files.end()), &custody);
        }
    }

    /// The locks of this session, which has expired, can no longer be reclaimed.
    pub(crate) fn forget_session(&mut self) {
        if !self.tree.remove(&session_key(self.session)) {
            return;
        }
        let all = custodies_from(self.tree, table::EXPIRED_CUSTODY, Ino(0));
        for (files, _) in all.filter(|it| it.1 == self.session).collect::<Vec<_>>() {
            self.tree.remove(&custody_key(*files.end()));
        }
        self.tree.insert(&Garbage::Session(self.session).key(), Vec::new());
    }

    /// Removes the records of a session that was forgotten, within the limit of this operation.
    pub(crate) fn sweep_expired(&mut self, session: SessionId) {
        if !self.keeps_expired() || self.tree.contains(&session_key(session)) {
            return;
        }
        while self.may_remove()
            && let Some((key, _)) = self.tree.prefix(&session_key(session)).next()
        {
            let (_, ino) = layout::split_two(key).expect("the key of a record has two numbers");
            self.removals = self.removals.saturating_sub(FILE_COST);
            self.change_expired(Ino(ino), |locks| locks.release(|it| it.session == session));
            self.tree.remove(&index_key(session, Ino(ino)));
        }
    }

    /// Releases the locks of a closed session on one file, and records them if it has expired.
    pub(super) fn release_closed(&mut self, session: SessionId, ino: Ino) {
        if self.keeps_expired() && self.tree.contains(&session_key(session)) {
            let live = self.reader().file_locks(ino);
            self.change_expired(ino, |locks| {
                locks.take_over(&live, session, session);
                while locks.len() > FILE_LOCKS_MAX {
                    let oldest = locks.sessions().pop_first();
                    locks.release(|owner| Some(owner.session) == oldest);
                }
            });
        }
        self.release_locks_of(ino, |owner| owner.session == session);
    }

    /// Voids the records that conflict with the present locks and waits of a file.
    pub(super) fn void_expired(&mut self, ino: Ino, live: &FileLocks) {
        if live.len() == 0 || !self.keeps_expired() {
            return;
        }
        if let Some((files, _)) = self.expired_custody(ino) {
            self.tree.remove(&custody_key(*files.end()));
        }
        self.change_expired(ino, |locks| {
            let claims = live.held.iter().chain(&live.waiting);
            let void = claims.flat_map(|claim| locks.blockers(claim));
            let void: BTreeSet<SessionId> = void.map(|held| held.owner.session).collect();
            locks.release(|owner| void.contains(&owner.session));
        });
    }

    /// Replaces the record of a file that no longer exists.
    pub(super) fn drop_expired(&mut self, ino: Ino) {
        if self.keeps_expired() {
            let sessions = FileLocks::load(self.tree, &locks_key(ino)).sessions();
            self.change_expired(ino, |locks| locks.release(|_| true));
            for session in sessions {
                self.tree.insert(&index_key(session, ino), Vec::from(FILE_IS_GONE));
            }
        }
    }

    /// Voids the records of files whose locks go into custody, within the limit of this operation.
    /// Returns whether none is left. A new custody only saves time, so it spares exclusive locks,
    /// whose loss would stop their user.
    pub(super) fn void_expired_within(
        &mut self,
        files: &RangeInclusive<Ino>,
        is_new: bool,
    ) -> bool {
        if !self.keeps_expired() {
            return true;
        }
        let [from, below] = [*files.start(), Ino(files.end().0 + 1)].map(locks_key);
        while let Some((key, _)) = self.tree.range(&from, &below).next() {
            let ino = layout::number_of(key).expect("the key of a record has a number");
            let is_exclusive = |claim: &Claim| claim.sort.exclusive;
            let is_spared = is_new && FileLocks::load(self.tree, key).held.iter().any(is_exclusive);
            if is_spared || !self.may_remove() {
                return false;
            }
            self.removals = self.removals.saturating_sub(FILE_COST);
            self.change_expired(Ino(ino), |locks| locks.release(|_| true));
        }
        let all = custodies_from(self.tree, table::EXPIRED_CUSTODY, *files.start());
        for (range, _) in all.take_while(|it| it.0.start() <= files.end()).collect::<Vec<_>>() {
            self.tree.remove(&custody_key(*range.end()));
        }
        true
    }

    /// [`Operation::ReclaimLocks`](crate::Operation::ReclaimLocks).
    pub(crate) fn reclaim_locks(
        &mut self,
        ino: Ino,
        sessions: &[SessionId],
        is_custody: bool,
    ) -> Outcome {
        if sessions.len() > EXPIRED_SESSIONS_MAX {
            return Err(Errno::EINVAL);
        }
        let is_own =
            |it: &SessionId| layout::load(self.tree, &session_key(*it)) == Some(self.client);
        let sessions: Vec<SessionId> = sessions.iter().copied().filter(is_own).collect();
        let any = if is_custody {
            self.reclaim_custody(ino, &sessions)?;
            self.reader().own_custody(ino).is_some()
        } else {
            sessions.into_iter().try_for_each(|session| self.reclaim_file(ino, session))?;
            self.reader().file_locks(ino).sessions().contains(&self.session)
        };
        Ok(Response::Locked { any })
    }

    fn reclaim_file(&mut self, ino: Ino, session: SessionId) -> Result<(), Errno> {
        if self.tree.contains(&layout::locked_key(session, ino)) {
            self.release_closed(session, ino);
        }
        if !self.tree.contains(&index_key(session, ino)) {
            return Ok(());
        }
        if !self.tree.contains(&locks_key(ino)) {
            return Err(Errno::ENOENT);
        }
        let reader = self.reader().as_holder(ino);
        reader.check_reach(ino)?;
        let before = reader.file_locks(ino);
        let mut after = before.clone();
        after.take_over(&FileLocks::load(self.tree, &locks_key(ino)), session, self.session);
        reader.check_growth(&before, &after)?;
        self.change_expired(ino, |locks| locks.release(|owner| owner.session == session));
        self.pass_on(ino, &before, after);
        Ok(())
    }

    fn reclaim_custody(&mut self, ino: Ino, sessions: &[SessionId]) -> Result<(), Errno> {
        let found = self.expired_custody(ino).filter(|(_, session)| sessions.contains(session));
        let Some((files, session)) = found else { return Ok(()) };
        self.reader().as_holder(ino).check_reach(ino)?;
        let unswept = self.reader().locks_within(&files).map(|(ino, _)| ino).collect::<Vec<_>>();
        unswept.into_iter().for_each(|ino| self.release_closed(session, ino));
        if !self.void_expired_within(&files, false) {
            return Err(Errno::EBUSY);
        }
        self.restore_custody(files);
        Ok(())
    }

    fn expired_custody(&self, ino: Ino) -> Option<(RangeInclusive<Ino>, SessionId)> {
        let next = custodies_from(self.tree, table::EXPIRED_CUSTODY, ino).next();
        next.filter(|(files, _)| files.contains(&ino))
    }

    /// Changes the record of a file, and the index of each session in it.
    fn change_expired(&mut self, ino: Ino, change: impl FnOnce(&mut FileLocks)) {
        let before = FileLocks::load(self.tree, &locks_key(ino));
        let mut after = before.clone();
        change(&mut after);
        after.drop_users();
        if after == before {
            return;
        }
        let (old, new) = (before.sessions(), after.sessions());
        for session in old.difference(&new) {
            self.tree.remove(&index_key(*session, ino));
        }
        for session in new.difference(&old) {
            self.tree.insert(&index_key(*session, ino), Vec::new());
        }
        if new.is_empty() {
            self.tree.remove(&locks_key(ino));
        } else {
            self.tree.insert(&locks_key(ino), after.encode());
        }
    }
}

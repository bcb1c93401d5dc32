//! Invariants of locks: they belong to regular files, are sorted, and are counted for their
//! sessions.

use alloc::collections::BTreeMap;
use alloc::format;

use bftfs_proto::types::{ClientId, SessionId};

use super::{Tables, View, record};
use crate::attributes::{FileType, Ino};
use crate::layout::{self, FILE_BYTES_MAX, table};
use crate::sessions::locks::custody::Custody;
use crate::sessions::locks::expired::FILE_IS_GONE;
use crate::sessions::locks::{Claim, FileLocks, Record as _, SessionLocks};

impl FileLocks {
    /// Whether ranges are valid and sorted, and locks of one owner and class do not overlap.
    fn is_sound(&self) -> bool {
        let bounded = |range: (u64, u64)| range.0 <= range.1 && range.1 <= FILE_BYTES_MAX;
        let apart = |(at, claim): (usize, &Claim)| {
            let mut later = self.held[at + 1..].iter();
            later.all(|other| claim.owner != other.owner || !claim.meets(other))
        };
        self.held.iter().chain(&self.waiting).all(|claim| bounded((claim.start, claim.end)))
            && self.held.is_sorted()
            && self.held.iter().enumerate().all(apart)
            && self.users.values().all(|user| *user != 0)
            && self.users.keys().all(|owner| self.owners().contains(owner))
    }
}

impl Tables {
    /// A custody belongs to a session that is or was a holder. Nobody else has its files or their
    /// locks, and nobody waits for one. Those tables come before.
    pub(super) fn read_custody(&mut self, key: &[u8], bytes: &[u8]) -> Option<()> {
        let Custody { first, session } = record(bytes)?;
        let last = layout::number_of(key).map(Ino).filter(|last| first <= *last)?;
        let is_own = |locks: &FileLocks| {
            locks.waiting.is_empty() && locks.held.iter().all(|it| it.owner.session == session)
        };
        let is_alone = self.holders.contains_key(&session)
            && self.delegations.range(first..=last).all(|(_, held)| held.session == session)
            && self.locks.range(first..=last).all(|(_, locks)| is_own(locks));
        self.require(is_alone, || format!("session {session} cannot keep the locks in {first}"));
        Some(())
    }

    /// No record of an expired session conflicts with a lock that is held, or lacks its index.
    pub(super) fn read_expired(&mut self, key: &[u8], bytes: &[u8]) -> Option<()> {
        if let Some((session, ino)) = layout::split_two(key) {
            let has_record = self.expired.remove(&(SessionId(session), Ino(ino)));
            let is_sound = if has_record { bytes.is_empty() } else { bytes == FILE_IS_GONE };
            return (key[0] == table::EXPIRED_SESSION && is_sound).then_some(());
        }
        let ino = Ino(layout::number_of(key)?);
        let is_void = match key[0] {
            table::EXPIRED_LOCKS => {
                let locks = FileLocks::decode(bytes).filter(FileLocks::is_sound)?;
                self.expired.extend(locks.owners().iter().map(|owner| (owner.session, ino)));
                let mut live = self.locks.get(&ino).into_iter().flat_map(|live| &live.held);
                live.any(|claim| locks.held.iter().any(|held| held.conflicts(claim)))
            }
            table::EXPIRED_CUSTODY => {
                let Custody { first, session } =
                    record(bytes).filter(|it: &Custody| it.first <= ino)?;
                let mut live = self.locks.range(first..=ino).flat_map(|(_, live)| &live.held);
                live.any(|claim| claim.owner.session != session)
            }
            _ => return record::<ClientId>(bytes).map(drop),
        };
        self.require(!is_void, || format!("expired locks of inode {ino} conflict with others"));
        Some(())
    }

    pub(super) fn check_locks(&mut self, view: &View<'_>) {
        let mut sessions: BTreeMap<SessionId, SessionLocks> = BTreeMap::new();
        for (ino, locks) in self.locks.clone() {
            let kind = view.inode(ino).map(|inode| inode.kind);
            self.require(kind == Some(FileType::Regular), || {
                format!("inode {ino} has locks but is not a regular file")
            });
            let shares = locks.shares();
            self.require(locks.is_sound() && !shares.is_empty(), || {
                format!("the locks of inode {ino} are malformed")
            });
            for (session, share) in shares {
                let locks = sessions.entry(session).or_default();
                locks.claims += share.claims;
                for (user, count) in share.users {
                    *locks.users.entry(user).or_default() += count;
                }
                locks.waits.extend(share.waits.iter().map(|owner| (*owner, ino)));
                let known = self.locked.remove(&(session, ino));
                self.require(known, || {
                    format!("session {session} has no record of its locks on inode {ino}")
                });
            }
        }
        let counted = core::mem::take(&mut self.session_locks);
        self.require(counted == sessions, || {
            format!("sessions count their locks as {counted:?} but they are {sessions:?}")
        });
        let unlisted = self.expired.len();
        self.require(unlisted == 0, || format!("{unlisted} expired locks are not in the index"));
        let lost = self.locked.len();
        self.require(lost == 0, || format!("{lost} files are recorded as locked but are not"));
    }
}

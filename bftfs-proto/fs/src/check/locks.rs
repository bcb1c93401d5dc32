//! Invariants of locks: they belong to regular files, are sorted, and are counted for their
//! sessions.

use alloc::collections::BTreeMap;
use alloc::format;

use bftfs_proto::types::SessionId;

use super::{Tables, View, record};
use crate::attributes::{FileType, Ino};
use crate::layout::{self, FILE_BYTES_MAX};
use crate::sessions::locks::custody::Custody;
use crate::sessions::locks::{Claim, FileLocks, SessionLocks};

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
        let lost = self.locked.len();
        self.require(lost == 0, || format!("{lost} files are recorded as locked but are not"));
    }
}

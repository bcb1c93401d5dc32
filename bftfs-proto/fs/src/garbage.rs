//! Deferred removal: files that sessions keep, and blocks that are too many for one operation.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use bftfs_proto::types::SessionId;
use bftfs_state::Tree;

use crate::admin::capacity::reports;
use crate::attributes::Ino;
use crate::errno::Errno;
use crate::history::{erasure, keys, past, snapshots};
use crate::layout::{self, Garbage, table};
use crate::operation::{Outcome, RELEASES_MAX, Response};
use crate::sessions::limbo;
use crate::sessions::locks::custody::custodians;
use crate::state::Writer;

/// The owner of files that a session released and that are still to be freed. No session has this
/// number.
const RELEASED: SessionId = SessionId(0);

/// All sessions that hold anything: files without names, locks, subscriptions, delegations, or disk
/// reports.
pub(crate) fn sessions(tree: &Tree) -> BTreeSet<SessionId> {
    let tables = [table::ORPHAN, table::SESSION_LOCKS, table::SUBSCRIPTION, table::HOLDER];
    let holders = tables.into_iter().flat_map(|table| sessions_in(tree, table));
    let of_replicas = reports(tree).map(|(.., session)| session);
    holders.chain(of_replicas).collect()
}

/// The sessions with which the keys of a table begin. Reads one key of each.
fn sessions_in(tree: &Tree, table: u8) -> impl Iterator<Item = SessionId> {
    let from = move |first: u64| {
        let mut keys = tree.range(&layout::one(table, first), &[table + 1]);
        // A key without a session number belongs to the table as a whole.
        keys.find_map(|(key, _)| layout::number_of(key.get(..9)?))
    };
    core::iter::successors(from(0), move |last| from(last.checked_add(1)?)).map(SessionId)
}

/// A closed session whose files and locks are still to be released.
pub(crate) fn unswept_session(tree: &Tree) -> Option<SessionId> {
    let first = Garbage::Session(SessionId(0)).key();
    let (key, _) = tree.range(&first, &[table::GARBAGE + 1]).next()?;
    match Garbage::from_key(key)? {
        Garbage::Session(session) => Some(session),
        Garbage::Fork(_) | Garbage::Xattrs(_) | Garbage::Snapshot(_) => None,
    }
}

/// Whether anything waits to be removed by later operations.
pub(crate) fn has_garbage(tree: &Tree) -> bool {
    tree.prefix(&[table::GARBAGE]).next().is_some()
        || limbo::is_overdue(tree)
        || erasure::is_erasing(tree)
}

/// Maximum number of files that [`removed_files`] returns.
pub const REMOVED_FILES_MAX: usize = 256;

/// Some removed files that mounts may have open, and whether an erasure is under way.
pub fn removed_files(tree: &Tree) -> (Vec<Ino>, bool) {
    let kept = tree.prefix(&[table::ORPHAN]).filter_map(|(key, _)| layout::split_two(key));
    let limbo = tree.prefix(&[table::LIMBO]).map(|(_, it)| layout::decode::<limbo::Limbo>(it).ino);
    let mut listed = BTreeSet::new();
    let all = kept.map(|(_, ino)| Ino(ino)).chain(limbo);
    let files = all.filter(|ino| listed.insert(*ino)).take(REMOVED_FILES_MAX);
    (files.collect(), erasure::is_erasing(tree))
}

/// Tells when the garbage of some moment has gone, although a busy cluster may always have some.
#[derive(Debug, Default)]
pub struct GarbageRounds {
    number: u64,
    /// The last garbage at the beginning of this round. All before it is swept earlier.
    last: Option<Vec<u8>>,
}

impl GarbageRounds {
    /// The number of the present round, or `None` without garbage. A round ends when all garbage
    /// that was there at its beginning has gone.
    pub fn look(&mut self, tree: &Tree) -> Option<u64> {
        if !self.last.as_ref().is_some_and(|key| tree.contains(key)) {
            self.number += 1;
            self.last = tree.prefix(&[table::GARBAGE]).last().map(|(key, _)| key.into());
        }
        self.last.as_ref().map(|_| self.number)
    }
}

/// The sessions that have locks, waits or a custody. One that was closed may still have locks.
pub(crate) fn lockers(tree: &Tree) -> impl Iterator<Item = SessionId> {
    sessions_in(tree, table::SESSION_LOCKS).chain(custodians(tree))
}

impl Writer<'_> {
    /// Releases files that this session kept. If that is too much work for one operation, the
    /// following ones free the rest. It has closed them, so those that it made are finished.
    pub(crate) fn release(&mut self, inos: &[Ino]) -> Outcome {
        if inos.len() > RELEASES_MAX {
            return Err(Errno::EINVAL);
        }
        for &ino in inos {
            self.finish(ino);
            let later = layout::orphan_key(RELEASED, ino);
            if !self.is_spent() || self.tree.contains(&later) {
                self.free_orphan(self.session, ino);
            } else if self.tree.remove(&layout::orphan_key(self.session, ino)) {
                self.tree.insert(&later, Vec::new());
                self.tree.insert(&Garbage::Session(RELEASED).key(), Vec::new());
            }
        }
        Ok(Response::Done)
    }

    /// Releases the files and locks of this session, now or with the operations that follow. Locks
    /// go first, because others wait for them.
    pub(crate) fn close_session(&mut self) {
        self.end_custodies();
        self.forget_holder();
        self.finish_all();
        self.unsubscribe();
        self.sweep_locks(self.session);
        let orphans = Garbage::Session(self.session);
        let kept = self.tree.prefix(&orphans.prefix()).next().is_some();
        if kept || self.locked_by(self.session).is_some() {
            self.tree.insert(&orphans.key(), Vec::new());
        }
    }

    fn free_orphan(&mut self, session: SessionId, ino: Ino) {
        if self.tree.remove(&layout::orphan_key(session, ino)) {
            self.keep_less(ino);
        }
    }

    /// Removes garbage at once if it is small. Otherwise leaves it to later operations.
    pub(crate) fn discard(&mut self, garbage: Garbage) {
        self.prefixes(garbage).for_each(|prefix| self.discard_below(&prefix, garbage));
    }

    /// The prefixes of the keys to remove. A file without authors takes no step for them.
    fn prefixes(&self, garbage: Garbage) -> impl Iterator<Item = [u8; 9]> + use<> {
        let runs = match garbage {
            Garbage::Xattrs(ino) => self.reader().has_runs(ino).then(|| keys::runs(ino)),
            Garbage::Fork(_) | Garbage::Session(_) | Garbage::Snapshot(_) => None,
        };
        [garbage.prefix()].into_iter().chain(runs)
    }

    fn discard_below(&mut self, prefix: &[u8], garbage: Garbage) {
        let keeper = self.keeper_of(prefix);
        if self.tree.prefix(prefix).nth(self.removals).is_none() {
            self.remove_below(prefix, keeper);
        } else if let Some(keeper) = keeper {
            layout::store(self.tree, &garbage.key(), &keeper);
        } else {
            self.tree.insert(&garbage.key(), Vec::new());
        }
    }

    /// Removes keys that start with `prefix`, within the limit of this operation.
    /// `keeper` is the newest snapshot that has them.
    fn remove_below(&mut self, prefix: &[u8], keeper: Option<u64>) {
        let keys = self.tree.prefix(prefix).take(self.removals);
        let keys: Vec<Vec<u8>> = keys.map(|(key, _)| key.into()).collect();
        self.removals -= keys.len();
        for key in keys {
            past::remove(self.tree, &key, keeper);
        }
    }

    /// Removes garbage and files that leave limbo, and continues the index of names, within the
    /// limit of this operation. Every ordered operation ends with it.
    pub(crate) fn sweep(&mut self) {
        self.build_index();
        self.sweep_limbo();
        if self.client.as_replica().is_some() {
            self.continue_erasures();
        }
        while self.may_remove()
            && let Some((key, keeper)) = self.tree.prefix(&[table::GARBAGE]).next()
        {
            let garbage = Garbage::from_key(key).expect("garbage has a kind and a number");
            match garbage {
                Garbage::Fork(_) | Garbage::Xattrs(_) => {
                    let keeper = (!keeper.is_empty()).then(|| layout::decode(keeper));
                    let keeper = keeper.and_then(|it| snapshots::newest_up_to(self.tree, it));
                    self.prefixes(garbage).for_each(|prefix| self.remove_below(&prefix, keeper));
                }
                Garbage::Snapshot(number) => self.sweep_snapshot(number),
                Garbage::Session(session) => self.sweep_session(session),
            }
            if self.removals > 0 {
                self.tree.remove(&garbage.key());
                if let Garbage::Snapshot(_) = garbage {
                    self.end_history();
                }
            }
        }
    }

    fn sweep_session(&mut self, session: SessionId) {
        self.sweep_locks(session);
        self.sweep_expired(session);
        let orphans = layout::orphans_key(session);
        while self.may_remove()
            && let Some((key, _)) = self.tree.prefix(&orphans).next()
        {
            let (_, ino) = layout::split_two(key).expect("an orphan's key has two numbers");
            self.removals -= 1;
            self.free_orphan(session, Ino(ino));
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;

    use bftfs_proto::service::{Context, Service as _};
    use bftfs_proto::types::{ClientId, Seq, Wall};
    use bytes::Bytes;

    use super::*;
    use crate::call::{Credentials, encode_call};
    use crate::layout::Superblock;
    use crate::{FileSystem, FileType, Operation, ROOT};

    #[test]
    fn what_the_last_subscriber_leaves_in_limbo_is_garbage() {
        let (service, mut tree) = (FileSystem::new(1 << 30, 1 << 20), Tree::new());
        service.genesis(&mut tree);
        service.begin_at_level(&mut tree, 2);
        let execute = |tree: &mut Tree, session, operation| {
            let (client, session) = (ClientId(1), SessionId(session));
            let context = Context { client, session, time: Wall(1), seq: Seq(1) };
            let call = encode_call(&Credentials::default(), &operation);
            service.execute(tree, &context, &call, &mut Vec::new());
        };
        execute(&mut tree, 2, Operation::Subscribe { seen: 0 });
        for name in (0..1000).map(|n| Bytes::from(n.to_string())) {
            let (parent, kind) = (ROOT, FileType::Regular);
            let make = Operation::Mknod { parent, name: name.clone(), kind, mode: 0, rdev: 0 };
            execute(&mut tree, 1, make);
            execute(&mut tree, 1, Operation::Unlink { parent, name, keep: false });
        }
        assert!(!has_garbage(&tree), "the subscriber may have them open");
        let (files, _) = removed_files(&tree);
        assert_eq!((files[0], files.len()), (Ino(2), REMOVED_FILES_MAX));
        service.session_closed(&mut tree, SessionId(2), Wall(1), &mut Vec::new());
        let batches = (0..100).take_while(|_| {
            let is_needed = has_garbage(&tree);
            execute(&mut tree, 1, Operation::Null);
            is_needed
        });
        assert!(batches.count() < 10);
        assert_eq!(Superblock::of(&tree).used_inodes, 1);
        assert_eq!(removed_files(&tree), (Vec::new(), false));
    }

    /// Sweeping any other kind may add past records, and `end_history` takes all that follows for
    /// snapshots. So new records have to be swept with an existing kind.
    #[test]
    fn no_kind_of_garbage_sorts_after_snapshots() {
        let mut key = Garbage::Snapshot(0).key();
        for kind in key[1] + 1..=u8::MAX {
            key[1] = kind;
            assert_eq!(Garbage::from_key(&key), None);
        }
    }
}

//! Erasure: the names at and below a path go, and their files lose their contents in all snapshots
//! (decision 0072).
//!
//! 1. A *walk* meets each name that a directory has or had, and removes those that it has. A file
//!    is freed with its last one, even if it is open.
//! 2. A file that it meets, and that has no name left, gets a [`Tombstone`]. Reads fail from then,
//!    also if a client has removed it and mounts still keep it.
//! 3. The past contents of that file are *dropped*. If a client had removed it before, that is
//!    repeated when the last mount has let it go.
//!
//! Only the approval and the reports of replicas do this work. Any other client would not know
//! that its own operation has changed what it caches.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use bftfs_state::Tree;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::holds::{PATH_BYTES_MAX, Place, shortened};
use super::names::{self, LIVE, Unlinked};
use super::retention::permit;
use super::{HistoryChange, keys, past, snapshots};
use crate::attributes::{FileType, Ino, Time};
use crate::errno::Errno;
use crate::files::xattr::{SECURITY, TRUSTED, USER};
use crate::layout::{self, Dentry, Garbage, Inode, Slot, table};
use crate::objects;
use crate::operation::{Operation, Outcome, RELEASES_MAX, Response};
use crate::sessions::delegation::of_file;
use crate::state::{Reader, Writer};

/// An erased file, for as long as a snapshot or a mount has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tombstone {
    erased: Time,
    /// The approval of the last erasure that has met it, and the latest snapshot in which it has.
    /// Former names can form cycles.
    met: (Time, u64),
}

/// What an erasure covers in a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Scope {
    top: Ino,
    asked: Time,
    is_forced: bool,
    approved: Time,
    /// The nearest directory that was live. Holds are not found from a removed one.
    anchor: Ino,
    /// The last snapshot that has this removed directory below the path, or [`LIVE`]. It may have
    /// been moved afterwards, and have got the files of others.
    until: u64,
}

/// A directory that is being walked. These records are a stack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Walk {
    scope: Scope,
    pub(crate) directory: Ino,
    /// The cookie of the last name that was met, and the first that is not covered.
    after: u64,
    end: u64,
    /// The directory and the cookie of its own name.
    slot: (Ino, u64),
}

impl Scope {
    /// Whether a time lies after the request. One that is still to come is from before a restore.
    fn is_later(self, time: Time, now: Time) -> bool {
        self.asked < time && time <= now
    }
}

/// Whether an erasure is under way.
pub(crate) fn is_erasing(tree: &Tree) -> bool {
    tree.uncounted(|| tree.range(keys::DROPS, keys::UNLINKED).next().is_some())
}

pub(super) fn tombstone(tree: &Tree, ino: Ino) -> Option<Tombstone> {
    tree.uncounted(|| layout::load(tree, &keys::tombstone(ino)))
}

/// Whether a snapshot or a mount has a file.
fn is_kept(tree: &Tree, ino: Ino) -> bool {
    let key = layout::inode_key(ino);
    tree.contains(&key) || past::versions::<Inode>(tree, &key).next().is_some()
}

impl Reader<'_> {
    /// When a file of this reader's snapshot was erased.
    pub(crate) fn erased(&self, ino: Ino) -> Option<Time> {
        let Tombstone { erased, .. } = self.at.and_then(|_| tombstone(self.tree, ino))?;
        self.tree.note_version(erased.to_wall().0);
        Some(erased)
    }

    /// Whether a file is erased that a client had removed before, and that mounts still keep. It
    /// counts as freed. A holder has no such file.
    pub(crate) fn is_erased_while_open(&self, ino: Ino, inode: &Inode) -> bool {
        inode.nlink == 0 && self.reach.is_shared() && tombstone(self.tree, ino).is_some()
    }

    /// EIO if the contents of a file are erased. Its missing blocks would read as zeros.
    pub(crate) fn check_not_erased(&self, ino: Ino, inode: &Inode) -> Result<(), Errno> {
        if !inode.is_directory() && self.erased(ino).is_some() { Err(Errno::EIO) } else { Ok(()) }
    }

    /// [`super::HistoryQuestion::Erasure`].
    pub(super) fn erasure(&self, files: &[Ino]) -> Outcome {
        if files.len() > RELEASES_MAX {
            return Err(Errno::EINVAL);
        }
        let count = || layout::load(self.tree, keys::ERASED_COUNT).unwrap_or(0);
        let named = files.iter().copied().filter(|ino| names::links(self.tree, *ino) > 0);
        Ok(Response::Erasure {
            progress: is_erasing(self.tree).then(count),
            named: named.collect(),
        })
    }
}

impl Writer<'_> {
    /// [`HistoryChange::EraseAll`].
    pub(super) fn erase_all(&mut self, path: &Bytes, asked: Time, is_forced: bool) -> Outcome {
        if path.len() > PATH_BYTES_MAX {
            return Err(Errno::ENAMETOOLONG);
        }
        let slash = path.iter().rposition(|&byte| byte == b'/');
        let (above, name) = slash.map_or((&path[..], &[][..]), |at| (&path[..at], &path[at + 1..]));
        let reader = self.reader();
        let Place { top, dentry: Dentry { ino: parent, .. }, .. } = reader.place(above)?;
        slash.ok_or(Errno::EISDIR)?;
        let (directory, live) = reader.find(parent, name)?;
        let scope =
            Scope { top, asked, is_forced, approved: self.now, anchor: parent, until: LIVE };
        let placed = names::made(self.tree, (parent, &directory), LIVE);
        let mut met: Vec<_> =
            past::versions(self.tree, &layout::dentry_key(parent, name)).collect();
        met.extend(live.map(|dentry| (LIVE, dentry)));
        match asked {
            _ if asked > self.now => return Err(Errno::EINVAL),
            _ if scope.is_later(placed, self.now) => return Err(Errno::ESTALE),
            _ if met.is_empty() => return Err(Errno::ENOENT),
            _ => permit(!live.is_some_and(|it| reader.is_surely_held(it.ino, top)))?,
        }
        permit(!reader.lies_in_hold(parent, top))?;
        self.await_files(Some(top))?;
        // The programs of release 0.5.0 cannot read a log that has a new kind of change.
        let ino = live.map_or(keys::NO_FILE, |dentry| dentry.ino);
        let logged = HistoryChange::Erase { path: shortened(path), ino };
        let change = HistoryChange::EraseAll { path: path.clone(), asked, is_forced };
        let [change, logged] = [change, logged].map(Operation::ChangeHistory);
        if let Some(answer) = self.ask_and_log(&change, Some(&logged))? {
            return Ok(answer);
        }
        for (number, dentry) in met {
            self.meet(scope, (parent, name), dentry, number);
        }
        self.walk();
        Ok(Response::Done)
    }

    /// Goes on with all erasures, within the limit of this operation.
    pub(crate) fn continue_erasures(&mut self) {
        if !is_erasing(self.tree) {
            return;
        }
        let before = self.removals;
        if self.drop_all() {
            self.walk();
        }
        if self.tree.range(keys::DROPS, keys::ERASED_COUNT).next().is_some() {
            let count: u64 = layout::load(self.tree, keys::ERASED_COUNT).unwrap_or(0);
            // If it has done nothing, the sweep gets on with what it waits for.
            let count = count.saturating_add((before - self.removals).max(1) as u64);
            layout::store(self.tree, keys::ERASED_COUNT, &count);
        } else {
            self.tree.remove(keys::ERASED_COUNT);
        }
    }

    /// A file is freed. If it was erased while it was open, a snapshot may get its contents now.
    pub(crate) fn drop_if_erased(&mut self, ino: Ino) {
        if tombstone(self.tree, ino).is_some() {
            self.tree.change_uncounted(|tree| {
                tree.insert(&keys::drop(ino), Vec::new());
            });
        }
        self.forget_erased(ino);
    }

    /// Removes the records of a file that no snapshot and no mount has any more.
    pub(super) fn forget_erased(&mut self, ino: Ino) {
        self.tree.change_uncounted(|tree| {
            if tree.prefix(&[table::ERASED]).next().is_some() && !is_kept(tree, ino) {
                for key in [keys::tombstone, keys::drop, keys::unlinked] {
                    tree.remove(&key(ino));
                }
            }
        });
    }

    fn walk(&mut self) {
        while self.may_remove()
            && let Some((key, walk)) = self.tree.prefix(keys::WALKS).next()
        {
            let (key, walk) = (key.to_vec(), layout::decode::<Walk>(walk));
            let Walk { scope, directory, after, end, .. } = walk;
            self.removals -= 1;
            // A hold can begin at any time.
            let next = names::next(self.tree, (directory, after), directory, true)
                .filter(|it| it.0.1 < end && !self.reader().is_held(scope.anchor, scope.top));
            let Some(((_, cookie), found)) = next else {
                self.tree.remove(&key);
                self.leave(walk);
                continue;
            };
            layout::store(self.tree, &key, &Walk { after: cookie, ..walk });
            if let Some((number, Slot { ino, kind, name })) = found {
                self.meet(scope, (directory, &name), Dentry { ino, kind, cookie }, number);
            }
        }
        // Each snapshot is cached as one object.
        if self.tree.prefix(keys::DROPS).next().is_some() {
            for number in snapshots::all(self.tree).map(|it| it.moment.number).collect::<Vec<_>>() {
                self.tree.note_changed(objects::snapshot(number).0);
            }
        }
    }

    /// Deals with a name that is live, or that the snapshot with this number was the last to have.
    fn meet(&mut self, scope: Scope, (parent, name): (Ino, &[u8]), dentry: Dentry, number: u64) {
        let Dentry { ino, kind, cookie } = dentry;
        let seen = if number <= scope.until {
            Some(number)
        } else {
            snapshots::newest_up_to(self.tree, scope.until)
        };
        let Some((until, inode)) =
            seen.and_then(|it| Some((it, names::inode_at(self.tree, ino, it)?)))
        else {
            return;
        };
        let (scope, now) = (Scope { until, ..scope }, self.now);
        let (unlinked, changed) =
            (Unlinked::of(self.tree, ino), names::changed(self.tree, (ino, &inode)));
        if scope.is_later(names::made(self.tree, (ino, &inode), until), now)
            // The approval has waited for all that were delegated then.
            || of_file(self.tree, ino).is_some()
            || scope.is_later(unlinked.by_client, now)
            || scope.is_later(changed, now) && !scope.is_forced && !inode.is_directory()
        {
            return;
        }
        if kind == FileType::Directory {
            if number == LIVE || self.mark(ino, scope) {
                let scope =
                    Scope { anchor: if number == LIVE { ino } else { scope.anchor }, ..scope };
                let (end, slot) = (inode.next_cookie, (parent, cookie));
                let top = self.tree.prefix(keys::WALKS).next().and_then(|it| keys::depth_of(it.0));
                let key = keys::walk(top.map_or(0, |it| it + 1));
                layout::store(
                    self.tree,
                    &key,
                    &Walk { scope, directory: ino, after: 0, end, slot },
                );
            }
        } else if number != LIVE {
            self.mark(ino, scope);
        } else if !self.reader().is_surely_held(ino, scope.top) {
            self.remove_entry(parent, name, dentry);
            if inode.nlink > 1 {
                let unlinked = Unlinked { by_erasure: now, changed, ..unlinked };
                layout::store(self.tree, &keys::unlinked(ino), &unlinked);
                self.lose_name(ino, parent, false);
            } else {
                // In limbo, any mount could still open it, and a backup would copy it.
                self.free(ino, &inode);
            }
            self.mark(ino, scope);
        }
    }

    /// Removes a directory whose names were all met, unless one of them stays.
    fn leave(&mut self, Walk { scope, directory, slot: (parent, cookie), .. }: Walk) {
        let own = layout::load::<Slot>(self.tree, &layout::slot_key(parent, cookie));
        if let Some(Slot { ino, kind, name }) = own.filter(|it| it.ino == directory)
            && self.reader().inode(ino).is_ok_and(|it| it.size == 0)
            && !self.reader().is_surely_held(ino, scope.top)
        {
            self.remove_name(parent, &name, Dentry { ino, kind, cookie }, false);
        }
        if scope.until == LIVE {
            self.mark(directory, scope);
        }
    }

    /// Erases a file, unless it has a name. Returns false if this erasure has covered that before.
    fn mark(&mut self, ino: Ino, Scope { approved, until, .. }: Scope) -> bool {
        let before = tombstone(self.tree, ino);
        let is_due = before.is_none_or(|it| it.met.0 != approved || it.met.1 < until)
            && names::links(self.tree, ino) == 0
            && is_kept(self.tree, ino);
        if is_due {
            let erased = before.map_or(self.now, |it| it.erased);
            layout::store(
                self.tree,
                &keys::tombstone(ino),
                &Tombstone { erased, met: (approved, until) },
            );
            self.tree.insert(&keys::drop(ino), Vec::new());
            if self.tree.contains(&layout::inode_key(ino)) {
                self.note_gone(ino);
                self.drop_locks(ino);
            }
        }
        is_due
    }

    /// Returns whether no contents are left to drop.
    fn drop_all(&mut self) -> bool {
        while let Some((key, _)) = self.tree.prefix(keys::DROPS).next() {
            let ino = keys::file_of(key).expect("it is the key of a drop");
            if !self.may_remove() || !self.drop_contents(ino) {
                return false;
            }
            self.removals = self.removals.saturating_sub(1);
            self.tree.remove(&keys::drop(ino));
        }
        true
    }

    /// Drops the past contents of a file, unless it has to leave some for later. ACLs stay: they
    /// guard the names.
    fn drop_contents(&mut self, ino: Ino) -> bool {
        let inodes = past::versions::<Inode>(self.tree, &layout::inode_key(ino));
        let forks: BTreeSet<_> = inodes.map(|(_, inode)| inode.fork).collect();
        // The sweep would move these to a snapshot afterwards.
        let mut garbage = forks.iter().copied().map(Garbage::Fork).chain([Garbage::Xattrs(ino)]);
        if garbage.any(|it| self.tree.contains(&it.key())) {
            return false;
        }
        let blocks = forks.into_iter().map(|fork| layout::one(table::BLOCK, fork).to_vec());
        let attributes = [USER, TRUSTED, SECURITY].map(|space| layout::xattr_key(ino, space));
        let target = layout::target_key(ino).to_vec();
        blocks.chain(attributes).chain([target]).all(|prefix| self.drop_past(&prefix))
    }
}

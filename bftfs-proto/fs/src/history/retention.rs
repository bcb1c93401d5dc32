//! Retained directories. Below one, also for root:
//!
//! 1. No byte below the size of a file changes, and the size never falls.
//! 2. No name is renamed or replaced, and nothing is linked or moved in or out.
//! 3. A name can be removed when the period has passed since its file last grew or got a name.
//! 4. A chmod that leaves no write bit freezes a file that is not empty, as in SnapLock.
//!
//! Its maker is exempt during the grace of a file (`making.rs`), but moves nothing in or out. Holds
//! (`holds.rs`) and append-only directories (`terms.rs`) refuse more.
//!
//! Refusals are EPERM. The numbers of retained files are in no home, so they are never delegated
//! with a directory. That is why nothing moves in: the holder of its home could still write it.

use alloc::vec::Vec;

use bftfs_state::Tree;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::terms::Terms;
use super::{GRACE_SECS_MAX, RetainedDirectory, RetentionTerms, age, keys};
use crate::attributes::{FileType, Ino, ROOT};
use crate::errno::Errno;
use crate::layout::{self, Inode};
use crate::level::{Feature, Levels, has};
use crate::operation::{Operation, Outcome, Response, access};
use crate::state::{Reader, Writer};

/// Maximum number of retained directories.
pub const RETAINED_MAX: usize = 256;

/// A retained directory, or a file that has or had a name below one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retained {
    pub(crate) top: Ino,
    /// The age from which its period runs. `None` while a file that was made with mode 0 is empty:
    /// tar(1) makes such files in place of some symbolic links, and replaces them at its end.
    pub(super) since: Option<u64>,
    pub(super) is_frozen: bool,
}

pub(super) fn all(tree: &Tree) -> impl Iterator<Item = RetainedDirectory> {
    tree.prefix(keys::TOPS).map(|(_, top)| layout::decode(top))
}

pub(super) fn permit(is_allowed: bool) -> Result<(), Errno> {
    if is_allowed { Ok(()) } else { Err(Errno::EPERM) }
}

/// Whether rule 4 applies to a file whose mode was just set.
fn freezes(inode: &Inode) -> bool {
    inode.size > 0 && inode.mode & 0o222 == 0
}

impl Reader<'_> {
    pub(crate) fn retained(&self, ino: Ino) -> Option<Retained> {
        let load = || layout::load(self.tree, &keys::retained(ino));
        self.reach.has_retention().then(|| self.tree.uncounted(load))?
    }

    /// The retained directory that a file is, or lies below.
    pub(crate) fn retained_top(&self, ino: Ino) -> Option<Ino> {
        self.retained(ino).map(|retained| retained.top)
    }

    /// Whether the bytes of a file may change from this offset on.
    pub(crate) fn check_append(&self, ino: Ino, inode: &Inode, offset: u64) -> Result<(), Errno> {
        self.check_sole_author(ino, inode)?;
        let grows = |it| offset >= inode.size && self.may_grow(ino, inode, it);
        permit(self.retained(ino).is_none_or(grows) || self.is_in_grace(ino))
    }

    fn may_grow(&self, ino: Ino, inode: &Inode, Retained { top, is_frozen, .. }: Retained) -> bool {
        !is_frozen && !self.is_finished(ino, inode, top)
    }

    /// Whether a file may be opened for these rights. If only the writes were refused, a shared
    /// mapping would show them to all readers on its mount.
    pub(crate) fn check_open(&self, ino: Ino, inode: &Inode, mask: u8) -> Result<(), Errno> {
        let writes = mask & access::WRITE != 0 && inode.kind == FileType::Regular;
        let Some(retained) = writes.then(|| self.retained(ino)).flatten() else { return Ok(()) };
        let maps = || mask & access::READ != 0 && self.is_append_only(retained.top);
        if !has(self.tree, Feature::RetainedOpens) || self.may_grow(ino, inode, retained) && !maps()
        {
            return Ok(());
        }
        // The refusal is no older than the rise.
        self.tree.uncounted(|| Levels::load(self.tree));
        // The time of an idle cluster stands still until something is ordered.
        if self.order.is_none() && self.grace(ino).is_some() {
            return Err(Errno::EBUSY);
        }
        permit(self.is_in_grace(ino))
    }

    /// Whether a range of a file may become a hole. cp(1) asks for that where there is one already.
    pub(crate) fn check_hole(
        &self,
        ino: Ino,
        inode: &Inode,
        (offset, end): (u64, u64),
    ) -> Result<(), Errno> {
        let next = || self.seek_data(inode.fork, offset);
        let has_data = || matches!(next(), Ok(Response::Found(data)) if data < end);
        permit(self.retained(ino).is_none() || !has_data() || self.is_in_grace(ino))
    }

    /// Whether a file may be renamed into `parent`, where `other` has the name.
    pub(crate) fn check_movable(
        &self,
        ino: Ino,
        parent: Ino,
        other: Option<Ino>,
    ) -> Result<(), Errno> {
        let top = self.retained_top(parent);
        let is_free =
            |ino| self.retained_top(ino) == top && (top.is_none() || self.is_all_in_grace(ino));
        permit(is_free(ino) && other.is_none_or(is_free))
    }

    /// Whether a file may get a name in `parent`. One from `O_TMPFILE` is free until then.
    pub(crate) fn check_linkable(&self, ino: Ino, inode: &Inode, parent: Ino) -> Result<(), Errno> {
        let top = self.retained_top(parent);
        permit(if inode.is_temporary() {
            top.is_none()
                || top == self.retained_top(inode.parent) && self.may_enter(ino, inode, parent)
        } else {
            top == self.retained_top(ino)
                && top.is_none_or(|top| !self.adds_hold(ino, parent, top) || self.is_in_grace(ino))
        })
    }
}

impl Writer<'_> {
    pub(super) fn age(&self) -> u64 {
        age::of(self.tree, self.agreed_time().to_wall())
    }

    pub(super) fn save_retained(&mut self, ino: Ino, retained: Retained) {
        layout::store(self.tree, &keys::retained(ino), &retained);
    }

    /// Whether a name of a file may be removed. The top stays while it has a period, or anybody
    /// could put an ordinary directory in the place of an empty one.
    pub(crate) fn check_expired(&self, ino: Ino) -> Result<(), Errno> {
        let reader = self.reader();
        let Some(Retained { top, since, .. }) = reader.retained(ino) else { return Ok(()) };
        permit(!reader.is_held(ino, top))?;
        let Some(since) = since.filter(|_| !reader.is_in_grace(ino)) else { return Ok(()) };
        let RetainedDirectory { period_secs, .. } =
            layout::load(self.tree, &keys::top(top)).expect("the top is removed last");
        permit(period_secs == 0 || ino != top && age::deadline(since, period_secs) <= self.age())
    }

    /// A file has got a name in `parent`. See [`Retained::since`] for placeholders.
    pub(crate) fn retain_name(&mut self, ino: Ino, parent: Ino, is_placeholder: bool) {
        let Some(top) = self.reader().retained_top(parent) else { return };
        let (age, before) = (self.age(), self.reader().retained(ino));
        let is_placeholder = before.map_or(is_placeholder, |before| before.since.is_none());
        let is_frozen = match before {
            Some(before) => before.is_frozen,
            None => self.take_freeze(ino),
        };
        let since = (!is_placeholder).then_some(age);
        self.save_retained(ino, Retained { top, since, is_frozen });
        if before.is_none() {
            self.begin_making(ino, top);
            self.note_made(ino);
        }
        [ino, parent].into_iter().for_each(|ino| self.end_grace_of_others(ino));
    }

    /// Whether a chmod has frozen this file from `O_TMPFILE`. Forgets that.
    fn take_freeze(&mut self, ino: Ino) -> bool {
        let key = keys::freezes(ino);
        self.tree.uncounted(|| self.tree.contains(&key)) && self.tree.remove(&key)
    }

    /// Makes a file at least so long. If it grows, its period begins anew.
    pub(crate) fn grow(&mut self, ino: Ino, inode: &mut Inode, size: u64) {
        if size > inode.size {
            self.note_growth(ino, inode.size);
            inode.size = size;
            if let Some(retained) = self.reader().retained(ino) {
                self.save_retained(ino, Retained { since: Some(self.age()), ..retained });
                self.end_grace_of_others(ino);
            }
        }
    }

    /// The mode of a file was set, and is not saved yet. It is no placeholder then, and rule 4
    /// applies.
    pub(crate) fn retain_mode(&mut self, ino: Ino, inode: &Inode) {
        let reader = self.reader();
        let Some(mut retained) = reader.retained(ino) else {
            return self.note_freeze(ino, inode);
        };
        retained.since.get_or_insert_with(|| self.age());
        let before = self.tree.uncounted(|| reader.inode(ino)).expect("the inode was seen");
        // Or a write bit would open a finished file again, or keep it from being finished.
        retained.is_frozen |= freezes(&before) && reader.is_append_only(retained.top);
        retained.is_frozen &= inode.nlink == 0 || !reader.is_in_grace(ino);
        retained.is_frozen |= freezes(inode);
        self.save_retained(ino, retained);
        self.end_grace_of_others(ino);
    }

    /// A file from `O_TMPFILE` is free until it has a name, so its last chmod counts.
    fn note_freeze(&mut self, ino: Ino, inode: &Inode) {
        if inode.is_temporary()
            && self.reader().retained(inode.parent).is_some()
            && has(self.tree, Feature::FrozenTemporaries)
        {
            if freezes(inode) {
                self.tree.insert(&keys::freezes(ino), Vec::new());
            } else {
                self.take_freeze(ino);
            }
        }
    }

    /// A file has lost its last name. It is frozen, or a logger that has it open would lose its
    /// lines without an error.
    pub(crate) fn end_retention(&mut self, ino: Ino) {
        let Some(retained) = self.reader().retained(ino) else { return };
        self.save_retained(ino, Retained { is_frozen: true, ..retained });
        if ino == retained.top {
            self.tree.remove(&keys::top(ino));
            Terms::default().save(self.tree, ino);
            super::reservations::cancel(self.tree, |it| it.top == ino);
            self.end_history();
        }
    }

    /// A file is freed, or one from `O_TMPFILE` gets a name that is not retained.
    pub(crate) fn forget_retained(&mut self, ino: Ino) {
        self.tree.change_uncounted(|tree| {
            tree.remove(&keys::retained(ino));
            let more = tree.prefix(&keys::making(ino)).map(|(key, _)| key.to_vec());
            for key in more.collect::<Vec<_>>() {
                tree.remove(&key);
            }
        });
    }

    pub(super) fn retain(
        &mut self,
        name: &Bytes,
        period_secs: u64,
        owner: Option<(u32, u32)>,
        (is_append_only, grace_secs): (Option<bool>, Option<u64>),
        request: &Operation,
    ) -> Outcome {
        let old = all(self.tree).find(|old| old.name == name);
        let terms = old.as_ref().map(|old| Terms::of(self.tree, old.ino)).unwrap_or_default();
        let options = RetentionTerms {
            is_append_only: is_append_only.unwrap_or(terms.options.is_append_only),
            grace_secs: grace_secs.unwrap_or(terms.options.grace_secs),
        };
        if options.grace_secs > GRACE_SECS_MAX {
            return Err(Errno::EINVAL);
        }
        if let Some(old) = &old {
            let Inode { uid, gid, .. } = self.reader().inode(old.ino)?;
            if owner.is_some_and(|owner| owner != (uid, gid)) {
                return Err(Errno::EINVAL);
            }
            if old.period_secs == period_secs && options == terms.options {
                return Ok(Response::Done);
            }
            // The new terms might refuse what a holder has acknowledged.
            self.await_files(Some(old.ino))?;
        } else if all(self.tree).count() >= RETAINED_MAX {
            return Err(Errno::ERANGE);
        } else {
            self.reader().check_directories(ROOT, &[name])?;
        }
        if let Some(answer) = self.ask(request)? {
            return Ok(answer);
        }
        let ino = old.map_or_else(|| self.make_top(name, owner.unwrap_or((0, 0))), |old| old.ino);
        let directory = RetainedDirectory { ino, name: name.clone(), period_secs };
        layout::store(self.tree, &keys::top(ino), &directory);
        if options != terms.options {
            Terms { options, ..terms }.save(self.tree, ino);
            // Cached opens depend on it.
            let now = self.now;
            self.edit(ino, |inode| inode.ctime = now);
        }
        Ok(Response::Done)
    }

    fn make_top(&mut self, name: &[u8], owner: (u32, u32)) -> Ino {
        let top = self.make_checked_directory(ROOT, name, false);
        self.edit(top, |inode| (inode.uid, inode.gid) = owner);
        self.begin_history();
        self.save_retained(top, Retained { top, since: Some(self.age()), is_frozen: false });
        top
    }
}

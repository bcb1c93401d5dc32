//! Retained directories. Below one, also for root:
//!
//! 1. No byte below the size of a file changes, and the size never falls.
//! 2. No name is renamed or replaced, and nothing is linked or moved in or out.
//! 3. A name can be removed when the period has passed since its file last grew or got a name.
//! 4. A chmod that leaves no write bit freezes a file that is not empty, as in SnapLock.
//!
//! Refusals are EPERM. The numbers of retained files are in no home, so they are never delegated.
//! That is why nothing moves in: the holder of its home could still write it.

use bftfs_state::Tree;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{RetainedDirectory, age, keys};
use crate::attributes::{Ino, ROOT};
use crate::errno::Errno;
use crate::layout::{self, Inode};
use crate::operation::{Operation, Outcome, Response};
use crate::state::{Reach, Reader, Writer};

/// Maximum number of retained directories.
pub const RETAINED_MAX: usize = 256;

/// A retained directory, or a file that has or had a name below one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retained {
    pub(crate) top: Ino,
    /// The age from which its period runs. `None` while a file that was made with mode 0 is empty:
    /// tar(1) makes such files in place of some symbolic links, and replaces them at its end.
    since: Option<u64>,
    is_frozen: bool,
}

pub(super) fn all(tree: &Tree) -> impl Iterator<Item = RetainedDirectory> {
    tree.prefix(keys::TOPS).map(|(_, top)| layout::decode(top))
}

fn permit(is_allowed: bool) -> Result<(), Errno> {
    if is_allowed { Ok(()) } else { Err(Errno::EPERM) }
}

impl Reader<'_> {
    fn retained(&self, ino: Ino) -> Option<Retained> {
        let load = || layout::load(self.tree, &keys::retained(ino));
        match self.reach {
            Reach::Shared => self.tree.uncounted(load),
            // No retained file is delegated.
            Reach::Delegated(_) => None,
        }
    }

    /// The retained directory that a file is, or lies below.
    pub(crate) fn retained_top(&self, ino: Ino) -> Option<Ino> {
        self.retained(ino).map(|retained| retained.top)
    }

    /// Whether the bytes of a file may change from this offset on.
    pub(crate) fn check_append(&self, ino: Ino, inode: &Inode, offset: u64) -> Result<(), Errno> {
        permit(self.retained(ino).is_none_or(|it| offset >= inode.size && !it.is_frozen))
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
        permit(self.retained(ino).is_none() || !has_data())
    }

    /// Whether a rename may concern these files and directories.
    pub(crate) fn check_movable(&self, inos: impl IntoIterator<Item = Ino>) -> Result<(), Errno> {
        permit(inos.into_iter().all(|ino| self.retained(ino).is_none()))
    }

    /// Whether a file may get a name in `parent`. One from `O_TMPFILE` is free until then.
    pub(crate) fn check_linkable(&self, ino: Ino, inode: &Inode, parent: Ino) -> Result<(), Errno> {
        let top = self.retained_top(parent);
        permit(if inode.is_temporary() {
            top.is_none() || top == self.retained_top(inode.parent)
        } else {
            top == self.retained_top(ino)
        })
    }
}

impl Writer<'_> {
    fn age(&self) -> u64 {
        age::of(self.tree, self.now.to_wall())
    }

    fn save_retained(&mut self, ino: Ino, retained: Retained) {
        layout::store(self.tree, &keys::retained(ino), &retained);
    }

    /// Whether a name of a file may be removed. The top stays while it has a period, or anybody
    /// could put an ordinary directory in the place of an empty one.
    pub(crate) fn check_expired(&self, ino: Ino) -> Result<(), Errno> {
        let Some(Retained { top, since: Some(since), .. }) = self.reader().retained(ino) else {
            return Ok(());
        };
        let RetainedDirectory { period_secs, .. } =
            layout::load(self.tree, &keys::top(top)).expect("the top is removed last");
        permit(period_secs == 0 || ino != top && age::deadline(since, period_secs) <= self.age())
    }

    /// A file has got a name in `parent`. See [`Retained::since`] for placeholders.
    pub(crate) fn retain_name(&mut self, ino: Ino, parent: Ino, is_placeholder: bool) {
        let Some(top) = self.reader().retained_top(parent) else { return };
        let (age, before) = (self.age(), self.reader().retained(ino));
        let is_placeholder = before.map_or(is_placeholder, |before| before.since.is_none());
        let is_frozen = before.is_some_and(|before| before.is_frozen);
        let since = (!is_placeholder).then_some(age);
        self.save_retained(ino, Retained { top, since, is_frozen });
    }

    /// Makes a file at least so long. If it grows, its period begins anew.
    pub(crate) fn grow(&mut self, ino: Ino, inode: &mut Inode, size: u64) {
        if size > inode.size {
            inode.size = size;
            if let Some(retained) = self.reader().retained(ino) {
                self.save_retained(ino, Retained { since: Some(self.age()), ..retained });
            }
        }
    }

    /// The mode of a file was set. It is no placeholder then, and rule 4 applies.
    pub(crate) fn retain_mode(&mut self, ino: Ino, inode: &Inode) {
        let Some(mut retained) = self.reader().retained(ino) else { return };
        retained.since.get_or_insert_with(|| self.age());
        retained.is_frozen |= inode.size > 0 && inode.mode & 0o222 == 0;
        self.save_retained(ino, retained);
    }

    /// A file has lost its last name. It is frozen, or a logger that has it open would lose its
    /// lines without an error.
    pub(crate) fn end_retention(&mut self, ino: Ino) {
        let Some(retained) = self.reader().retained(ino) else { return };
        self.save_retained(ino, Retained { is_frozen: true, ..retained });
        if ino == retained.top {
            self.tree.remove(&keys::top(ino));
            self.end_history();
        }
    }

    /// A file is freed.
    pub(crate) fn forget_retained(&mut self, ino: Ino) {
        self.tree.change_uncounted(|tree| {
            tree.remove(&keys::retained(ino));
        });
    }

    pub(super) fn retain(
        &mut self,
        name: &Bytes,
        period_secs: u64,
        owner: Option<(u32, u32)>,
        request: &Operation,
    ) -> Outcome {
        let old = all(self.tree).find(|old| old.name == name);
        if let Some(old) = &old {
            let Inode { uid, gid, .. } = self.reader().inode(old.ino)?;
            if owner.is_some_and(|owner| owner != (uid, gid)) {
                return Err(Errno::EINVAL);
            }
            if old.period_secs == period_secs {
                return Ok(Response::Done);
            }
        } else if all(self.tree).count() >= RETAINED_MAX {
            return Err(Errno::ERANGE);
        } else {
            self.reader().check_mkdir_without_home(ROOT, name)?;
        }
        if let Some(answer) = self.ask(request) {
            return Ok(answer);
        }
        let ino = old.map_or_else(|| self.make_top(name, owner.unwrap_or((0, 0))), |old| old.ino);
        let directory = RetainedDirectory { ino, name: name.clone(), period_secs };
        layout::store(self.tree, &keys::top(ino), &directory);
        Ok(Response::Done)
    }

    fn make_top(&mut self, name: &[u8], owner: (u32, u32)) -> Ino {
        let top = self.mkdir_without_home(ROOT, name);
        self.edit(top, |inode| (inode.uid, inode.gid) = owner);
        self.begin_history();
        self.save_retained(top, Retained { top, since: Some(self.age()), is_frozen: false });
        top
    }
}

//! Holds and erasure: administrators make one path stay longer than its period, or go earlier.
//!
//! A hold is one record, however much lies below it. A file finds the holds above it through the
//! index of names, which the first hold of a directory starts. A closing ends graces as the release
//! of a hold does (decision 0061).

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use bftfs_state::Tree;
use bytes::Bytes;

use super::retention::{self, permit};
use super::terms::Terms;
use super::{HistoryChange, LegalHold, keys};
use crate::attributes::{Ino, ROOT};
use crate::errno::Errno;
use crate::layout::{self, Dentry, Inode, TARGET_BYTES_MAX, table};
use crate::level::{Feature, has};
use crate::operation::{Operation, Outcome, Response};
use crate::sessions::delegation::of_file;
use crate::state::{Reader, Writer};

/// Maximum number of holds. One answer has room for all.
pub const HOLDS_MAX: usize = 1024;
/// A file with more directories above its names counts as held beside any hold, but not for
/// an erasure.
const ABOVE_MAX: usize = 1024;
/// The longest path from level 5. A request with it can still wait for approvals.
pub const PATH_BYTES_MAX: usize = 20 << 10;
/// The most names in a path, which bounds the work. No path of 4095 bytes has more.
pub const PATH_NAMES_MAX: usize = 2048;
/// The bytes at each end of a path that the log and the list of holds keep.
const PATH_END_BYTES: usize = 400;

/// Where a path leads.
pub(super) struct Place<'a> {
    pub(super) top: Ino,
    parent: Ino,
    name: &'a [u8],
    pub(super) dentry: Dentry,
}

/// How many of the [`HOLDS_MAX`] holds exist.
#[must_use]
pub fn holds_taken(tree: &Tree) -> usize {
    tree.prefix(keys::HOLDS).count()
}

pub(super) fn shortened(path: &Bytes) -> Bytes {
    if path.len() <= 2 * PATH_END_BYTES {
        return path.clone();
    }
    [&path[..PATH_END_BYTES], b"...", &path[path.len() - PATH_END_BYTES..]].concat().into()
}

impl Reader<'_> {
    pub(super) fn place<'a>(&self, path: &'a [u8]) -> Result<Place<'a>, Errno> {
        let mut names = path.split(|&byte| byte == b'/');
        let fits = || path.len() <= PATH_BYTES_MAX && names.clone().count() <= PATH_NAMES_MAX;
        if path.len() > TARGET_BYTES_MAX && !(has(self.tree, Feature::LongPaths) && fits()) {
            return Err(Errno::ENAMETOOLONG);
        }
        let first = names.next().unwrap_or_default();
        let top = retention::all(self.tree).find(|top| top.name == first).ok_or(Errno::EINVAL)?.ino;
        let step = |parent, name| {
            Ok(Place {
                top,
                parent,
                name,
                dentry: self.find(parent, name)?.1.ok_or(Errno::ENOENT)?,
            })
        };
        names.fold(step(ROOT, first), |above, name| step(above?.dentry.ino, name))
    }

    /// Whether a file is on hold, or a directory above any of its names.
    pub(super) fn is_held(&self, ino: Ino, top: Ino) -> bool {
        self.was_held_since(ino, top, u64::MAX)
    }

    /// The same, also for releases and closings after this turn had begun.
    pub(super) fn was_held_since(&self, ino: Ino, top: Ino, turn: u64) -> bool {
        let tree = self.tree;
        if !self.has_holds(top) && Terms::of(tree, top).turn <= turn {
            return false;
        }
        let was_held = |ino| {
            self.has_hold(ino, top)
                || tree.uncounted(|| layout::load(tree, &keys::released(ino))) > Some(turn)
        };
        self.upwards(ino).enumerate().any(|(seen, ino)| seen > ABOVE_MAX || was_held(ino))
    }

    /// Whether a name in `parent` may bring a file under a further hold. No client may do that to
    /// an old file: it could not be erased any more.
    pub(super) fn adds_hold(&self, ino: Ino, parent: Ino, top: Ino) -> bool {
        self.is_held(parent, top)
            && (self.upwards(parent).nth(ABOVE_MAX + 1).is_some()
                || !self.holds_over(parent, top).is_subset(&self.holds_over(ino, top)))
    }

    /// As [`Self::is_held`], but false beyond [`ABOVE_MAX`], or links could prevent an erasure.
    pub(super) fn is_surely_held(&self, ino: Ino, top: Ino) -> bool {
        self.has_holds(top) && !self.holds_over(ino, top).is_empty()
    }

    /// Whether a directory is held. The path that has led to it bounds this search.
    pub(super) fn lies_in_hold(&self, directory: Ino, top: Ino) -> bool {
        self.upwards(directory).any(|above| self.has_hold(above, top))
    }

    fn has_holds(&self, top: Ino) -> bool {
        self.tree.uncounted(|| self.tree.prefix(&keys::holds(top)).next().is_some())
    }

    fn has_hold(&self, ino: Ino, top: Ino) -> bool {
        self.tree.uncounted(|| self.tree.contains(&keys::hold(top, ino)))
    }

    /// The holds that cover a file, as far as [`ABOVE_MAX`] lets it look.
    fn holds_over(&self, ino: Ino, top: Ino) -> BTreeSet<Ino> {
        self.upwards(ino).take(ABOVE_MAX + 1).filter(|it| self.has_hold(*it, top)).collect()
    }

    /// A file and the directories above its names, each once, without the root.
    fn upwards(&self, ino: Ino) -> impl Iterator<Item = Ino> {
        let (mut left, mut seen) = (Vec::from([ino]), BTreeSet::from([ROOT]));
        core::iter::from_fn(move || {
            let ino = left.pop()?;
            left.extend(self.parents(ino).take(ABOVE_MAX + 1).filter(|it| seen.insert(*it)));
            Some(ino)
        })
    }

    /// The directories that have a file, as far as the index knows.
    fn parents(&self, ino: Ino) -> impl Iterator<Item = Ino> {
        let inode = layout::load(self.tree, &layout::inode_key(ino)).filter(Inode::is_directory);
        let from = move |first: u64| {
            let below = layout::one(table::INDEX, ino.0 + 1);
            let (key, _) =
                self.tree.range(&layout::named_key(ino, Ino(first), 0), &below).next()?;
            layout::split_indexed(key).map(|(_, directory, _)| directory)
        };
        let first = inode.map_or_else(|| from(0), |directory| Some(directory.parent));
        core::iter::successors(first, move |last| inode.is_none().then(|| from(last.0 + 1))?)
    }
}

impl Writer<'_> {
    /// As [`Self::ask`], for a change whose path may be too long for the log.
    fn ask_about(
        &mut self,
        path: &Bytes,
        change: impl Fn(Bytes) -> HistoryChange,
    ) -> Result<Option<Response>, Errno> {
        let with = |path| Operation::ChangeHistory(change(path));
        self.ask_and_log(&with(path.clone()), Some(&with(shortened(path))))
    }

    /// EBUSY until the files below a directory can find it.
    fn index_for(&mut self, ino: Ino, change: &Operation) -> Result<(), Errno> {
        // The index stays for good, so a mere request must not start it. No holder may delay this.
        if self.is_last_request(change)
            && of_file(self.tree, ino).is_none()
            && self.reader().inode(ino)?.is_directory()
        {
            self.start_index();
            if !self.reader().is_indexed() {
                return Err(Errno::EBUSY);
            }
        }
        Ok(())
    }

    pub(super) fn begin_hold(&mut self, path: &Bytes) -> Outcome {
        let Place { top, dentry: Dentry { ino, .. }, .. } = self.reader().place(path)?;
        if self.tree.contains(&keys::hold(top, ino)) {
            return Ok(Response::Done);
        }
        if holds_taken(self.tree) >= HOLDS_MAX {
            return Err(Errno::ERANGE);
        }
        let change = Operation::ChangeHistory(HistoryChange::Hold { path: path.clone() });
        self.index_for(ino, &change)?;
        if let Some(answer) = self.ask_about(path, |path| HistoryChange::Hold { path })? {
            return Ok(answer);
        }
        let hold = LegalHold { top, ino, path: shortened(path), since: self.now };
        layout::store(self.tree, &keys::hold(top, ino), &hold);
        self.recall_files(top);
        Ok(Response::Done)
    }

    pub(super) fn end_hold(&mut self, path: &Bytes) -> Outcome {
        let Place { top, dentry: Dentry { ino, .. }, .. } = self.reader().place(path)?;
        if !self.tree.contains(&keys::hold(top, ino)) {
            return Err(Errno::ENODATA);
        }
        if let Some(answer) = self.ask_about(path, |path| HistoryChange::Release { path })? {
            return Ok(answer);
        }
        self.tree.remove(&keys::hold(top, ino));
        Ok(self.end_graces(ino, top))
    }

    /// Closings are routine, and would push all else out of the log.
    pub(super) fn close_path(&mut self, path: &Bytes, request: &Operation) -> Outcome {
        let Place { top, dentry: Dentry { ino, .. }, .. } = self.reader().place(path)?;
        self.index_for(ino, request)?;
        if let Some(answer) = self.ask_and_log(request, None)? {
            return Ok(answer);
        }
        self.recall_files(top);
        Ok(self.end_graces(ino, top))
    }

    /// Nothing that is at or below this file now has a grace again.
    fn end_graces(&mut self, ino: Ino, top: Ino) -> Response {
        let terms = Terms::of(self.tree, top);
        let turn = terms.turn.saturating_add(1);
        Terms { turn, ..terms }.save(self.tree, top);
        layout::store(self.tree, &keys::released(ino), &turn);
        Response::Done
    }

    pub(super) fn erase(&mut self, path: &Bytes, ino: Ino) -> Outcome {
        let Place { top, parent, name, dentry } = self.reader().place(path)?;
        let inode = self.reader().inode(dentry.ino)?;
        match ino {
            _ if ino != dentry.ino => return Err(Errno::ESTALE),
            _ if ino == top => return Err(Errno::EISDIR),
            _ if inode.is_directory() && inode.size > 0 => return Err(Errno::ENOTEMPTY),
            _ => permit(self.reader().holds_over(ino, top).is_empty())?,
        }
        // That may have missed a hold, but no name below one may go.
        permit(!self.reader().lies_in_hold(parent, top))?;
        if let Some(answer) = self.ask_about(path, |path| HistoryChange::Erase { path, ino })? {
            return Ok(answer);
        }
        self.remove_name(parent, name, dentry, false);
        Ok(Response::Done)
    }
}

//! The options of a retained directory. If it is append-only, outside the grace of a file:
//!
//! 1. It cannot be opened for both reading and writing, which a writable mapping needs.
//! 2. Without a write bit it grows only for the session that made it, until that has closed it.
//! 3. It grows without data only until it has [`HOLE_BYTES_MAX`] of holes.

use alloc::vec::Vec;

use bftfs_state::Tree;
use serde::{Deserialize, Serialize};

use super::retention::{self, permit};
use super::{RetentionTerms, keys};
use crate::attributes::{Ino, Time};
use crate::errno::Errno;
use crate::layout::{self, Inode};
use crate::operation::access::{READ, WRITE};
use crate::state::Reader;

/// The longest grace: 30 days.
pub const GRACE_SECS_MAX: u64 = 30 * 24 * 3600;
/// The most bytes without data up to which a file in an append-only directory grows.
pub const HOLE_BYTES_MAX: u64 = 1 << 30;

/// What a retained directory has from level 4. The default is not stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Terms {
    pub(crate) options: RetentionTerms,
    /// Counts restores, closings and releases of holds. It tells which files were made before one,
    /// as no time can: that may go back in a restore.
    pub(super) turn: u64,
    /// The turn that began with the last restore.
    pub(super) restored: u64,
}

impl Terms {
    pub(super) fn of(tree: &Tree, top: Ino) -> Self {
        tree.uncounted(|| layout::load(tree, &keys::terms(top))).unwrap_or_default()
    }

    pub(super) fn save(self, tree: &mut Tree, top: Ino) {
        if self != Self::default() {
            layout::store(tree, &keys::terms(top), &self);
        } else if Self::of(tree, top) != self {
            tree.remove(&keys::terms(top));
        }
    }

    /// When the grace of a file ends that was made at this time, if there is any.
    pub(super) fn grace_from(self, made: Time) -> Option<Time> {
        let secs = self.options.grace_secs;
        (secs > 0).then(|| Time { sec: made.sec.saturating_add_unsigned(secs), ..made })
    }
}

/// Ends all that makers may still do. In a restored cluster, their numbers can be those of others.
pub(crate) fn forget_makers(tree: &mut Tree) {
    if tree.prefix(&[layout::table::MAKING]).next().is_none() {
        return;
    }
    let makers = tree.prefix(&keys::making(keys::NO_FILE)).map(|(key, _)| key.to_vec());
    for key in makers.collect::<Vec<_>>() {
        tree.remove(&key);
    }
    for top in retention::all(tree).collect::<Vec<_>>() {
        let terms = Terms::of(tree, top.ino);
        let turn = terms.turn.saturating_add(1);
        Terms { turn, restored: turn, ..terms }.save(tree, top.ino);
    }
}

impl Reader<'_> {
    pub(crate) fn is_append_only(&self, top: Ino) -> bool {
        // An answer that may be cached notes the inode, which changes with the options.
        let exists = self.order.is_some() || self.rights(top).is_ok();
        exists && Terms::of(self.tree, top).options.is_append_only
    }

    /// Whether the rules hold at once for a file that gets a name in `parent`, given the end of
    /// its grace.
    fn binds_new(&self, parent: Ino, until: impl FnOnce(Terms) -> Option<Time>) -> bool {
        self.retained_top(parent).zip(self.order).is_some_and(|(top, (_, now))| {
            let terms = Terms::of(self.tree, top);
            terms.options.is_append_only && (until(terms) <= Some(now) || self.is_held(parent, top))
        })
    }

    /// Rule 1 for a file that is about to be made, so that a refusal leaves no empty one.
    pub(crate) fn refuses_new_open(&self, parent: Ino, mask: u8, now: Time) -> bool {
        mask & (READ | WRITE) == READ | WRITE
            && self.binds_new(parent, |terms| terms.grace_from(now))
    }

    /// Whether rule 2 keeps this session from extending a file.
    pub(super) fn is_finished(&self, ino: Ino, inode: &Inode, top: Ino) -> bool {
        inode.mode & 0o222 == 0
            && self.is_append_only(top)
            && self.making_session(ino) != Some(self.session)
    }

    /// Rule 3 for a change that ends at `end`, and stores so many more bytes.
    pub(crate) fn check_sparseness(
        &self,
        ino: Ino,
        inode: &Inode,
        end: u64,
        stored: u64,
    ) -> Result<(), Errno> {
        let empty_end = end.saturating_sub(stored);
        let is_bounded = || self.retained_top(ino).is_some_and(|top| self.is_append_only(top));
        permit(
            empty_end <= inode.size.max(inode.held.saturating_add(HOLE_BYTES_MAX))
                || !is_bounded()
                || self.is_in_grace(ino),
        )?;
        self.check_room_for_run(ino, end > inode.size && stored == 0)
    }

    /// Rule 3 for a file from `O_TMPFILE`.
    pub(super) fn may_enter(&self, ino: Ino, inode: &Inode, parent: Ino) -> bool {
        inode.size.saturating_sub(inode.held) <= HOLE_BYTES_MAX
            || !self.binds_new(parent, |_| Some(self.stored_grace(ino)?.1))
    }
}

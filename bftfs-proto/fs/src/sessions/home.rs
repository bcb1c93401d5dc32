//! Homes: directories that can be delegated.
//!
//! New files get their numbers from the range of the directory that they are made in, also while
//! all use it. So the range tells which files a delegation has. Its holder copies their records
//! before it uses them (`records.rs`). A file from another range that was moved into the directory
//! is not delegated with it. A change that needs both ends the delegation. A home can have
//! several ranges (`ranges.rs`).
//!
//! A home is *intact* until one of its directories gets a parent with a number from elsewhere. So
//! long they all lie below its top, and the way up from any of them takes one step. Homes from
//! below level 2 are not known to be intact.

mod count;
mod used_up;

use alloc::vec::Vec;

use bftfs_proto::types::Wall;
use bftfs_state::Tree;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::attributes::{Ino, Time};
use crate::errno::Errno;
use crate::layout::{self, Inode, Slot, Superblock, one, table};
use crate::level::{Feature, has};
use crate::objects;
use crate::operation::{Outcome, Response};
use crate::sessions::delegation::{Holder, NUMBERS_AT_ONCE, swap_next_number};
use crate::sessions::locks::{FileLocks, Record as _};
use crate::sessions::ranges::{Ranges, belongs, end, in_first};
use crate::state::{Reader, Writer, limit};

/// Numbers in the first range of a home.
const NUMBERS: u64 = limit(1 << 20, 256);
/// Numbers that are left out after them, from level 2 on. Archive formats keep as few as 16 bits of
/// an inode number. This is the golden section of 2^16, which spreads the ranges best among those.
const GAP: u64 = 40_503;
/// Numbers that a restore leaves out, for a million homes that it may have lost.
const RESTORE_GAP: u64 = (1 << 40) + GAP;
/// The fewest that it leaves out in a home.
const RESTORE_NUMBERS_MIN: u64 = NUMBERS / 16;
/// Files of a directory that [`Writer::delegate`] grants.
const FILES_MAX: usize = 8 << 10;
/// Files of a directory that may be locked when [`Writer::redelegate`] grants it.
const LOCKED_MAX: usize = 64;
/// Names beside it.
const SIBLINGS_MAX: usize = 4 << 10;
/// How long a directory stays with everybody after others wanted it, in nanoseconds. Longer than
/// the pause after which they try again.
pub const TURN_NANOS: u64 = 50_000_000;
/// The same if the last holder had it for less than [`USED_NANOS`], so that handovers cost more
/// than they save, or took longer than [`RETURN_NANOS`] to return it.
const CALM_NANOS: u64 = 5_000_000_000;
/// A delegation that was held for less has not paid for its handover.
pub const USED_NANOS: u64 = 250_000_000;
const USED_NANOS_AT_LEVEL_1: u64 = 20_000_000;
const RETURN_NANOS: u64 = 500_000_000;

/// A directory that can be delegated. Its key has the last number of the first range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Home {
    /// The directory. Its number is the first of the range.
    pub(crate) top: Ino,
    /// The next number for a file.
    pub(crate) next: u64,
    /// Until when everybody uses it, if others wanted it.
    shared_until: Option<Time>,
}

/// Whether a range with this last number has too few left for an operation.
fn is_used_up(last: Ino, next: u64) -> bool {
    next + NUMBERS_AT_ONCE >= last.0
}

/// The home that a file belongs to, and its key.
pub(crate) fn find(tree: &Tree, ino: Ino) -> Option<(Ino, Home)> {
    let ino = in_first(tree, ino);
    let (key, record) = tree.range(&layout::home_key(ino), &[table::HOME + 1]).next()?;
    let last = layout::number_of(key).expect("a home's key has a number");
    let home: Home = layout::decode(record);
    (home.top <= ino).then_some((Ino(last), home))
}

/// Leaves out the numbers that files may have had which were made after this state was saved: half
/// of what each home has left, and [`RESTORE_GAP`]. No delegation may be left.
pub(crate) fn skip_lost_numbers(tree: &mut Tree) {
    let homes = tree.prefix(&[table::HOME]).map(|(key, home)| (key.to_vec(), layout::decode(home)));
    for (key, home) in homes.collect::<Vec<(_, Home)>>() {
        let last = layout::number_of(&key).expect("a home's key has a number");
        let last = end(tree, Ino(last), home.next);
        let next = home.next.midpoint(last).max(home.next + RESTORE_NUMBERS_MIN);
        if next < last || has(tree, Feature::LaterRanges) {
            layout::store(tree, &key, &Home { next: next.min(last), ..home });
        } else {
            tree.remove(&key);
        }
    }
    swap_next_number(tree, Superblock::of(tree).next_number + RESTORE_GAP);
}

impl Reader<'_> {
    /// The top of a directory's intact home, if the way there cannot pass `goal`.
    pub(crate) fn top_above(&self, directory: Ino, goal: Ino) -> Option<Ino> {
        // Only then has reading the directory noted its home, so that a cache hears of a move.
        let is_noted =
            self.reach.is_shared() && self.at.is_none() && has(self.tree, Feature::IntactHomes);
        let (last, Home { top, .. }) = is_noted.then(|| find(self.tree, directory))??;
        let leads_past = top != goal && belongs(self.tree, (top, last), goal);
        (top != directory && !leads_past && self.tree.contains(&layout::intact_key(top)))
            .then_some(top)
    }

    /// Notes that the answer is true only until the home of this file is delegated.
    pub(crate) fn note_home(&self, ino: Ino) {
        if let Some((_, home)) = find(self.tree, ino) {
            self.tree.note_read(objects::shared(home.top).0);
        }
    }

    /// Whether a new directory in `parent` begins a home. From level 2 on it does unless it can be
    /// delegated to its client with that of `parent`. One that has used up its first range may
    /// have too many files for that.
    pub(crate) fn needs_home(&self, parent: Ino) -> bool {
        self.reach.is_shared()
            && has(self.tree, Feature::EarlyHomes)
            && self.retained_top(parent).is_none()
            && find(self.tree, parent)
                .is_none_or(|(last, home)| home.next > last.0 || !self.is_below_root(home.top))
    }

    /// A bounded number of the names in a directory.
    fn siblings(&self, parent: Ino) -> impl Iterator<Item = Slot> {
        let names = self.tree.prefix(&one(table::SLOT, parent.0)).take(SIBLINGS_MAX);
        names.map(|(_, slot)| layout::decode(slot))
    }

    /// The name of a directory in its parent, if it is among those.
    fn name_of(&self, directory: Ino, parent: Ino) -> Option<Bytes> {
        self.siblings(parent).find(|slot| slot.ino == directory).map(|slot| slot.name)
    }

    /// Whether the files of a range are few, and nobody keeps or locks any of them.
    fn is_quiet(&self, top: Ino, last: Ino) -> bool {
        let within = |table| self.tree.range(&one(table, top.0), &one(table, last.0 + 1));
        let inodes = || within(table::INODE).map(|(_, inode)| -> Inode { layout::decode(inode) });
        let [mut locks, mut unnamed] = [table::LOCKS, table::UNNAMED].map(within);
        locks.next().is_none()
            && unnamed.next().is_none()
            && inodes().take(FILES_MAX + 1).all(|inode| inode.nlink > 0)
            && inodes().nth(FILES_MAX).is_none()
    }

    /// Whether a file of a home is delegated by itself.
    fn has_delegated_file(&self, last: Ino, Home { top, next, .. }: Home) -> bool {
        self.tree.uncounted(|| {
            let ranges = Ranges::of(self.tree, (top, last), next);
            ranges.records(self.tree, table::DELEGATION).next().is_some()
        })
    }

    /// Whether other sessions lock files of a home, or this one too many.
    fn is_locked_by_others(&self, ranges: &Ranges) -> bool {
        let locks = || ranges.records(self.tree, table::LOCKS);
        let is_own = |locks: FileLocks| locks.owners().iter().all(|it| it.session == self.session);
        locks().nth(LOCKED_MAX).is_some()
            || !locks().all(|(key, _)| is_own(FileLocks::load(self.tree, key)))
    }
}

impl Writer<'_> {
    /// Sets the numbers after that of a new directory aside for its files. Returns the last one.
    pub(crate) fn take_numbers(&mut self, top: Ino) -> Ino {
        let last = Ino(top.0 + NUMBERS - 1);
        let gap = if has(self.tree, Feature::NumberGaps) { GAP } else { 0 };
        swap_next_number(self.tree, last.0 + 1 + gap);
        last
    }

    /// Makes a new directory a home.
    pub(crate) fn begin_home(&mut self, top: Ino) {
        let (last, home) =
            (self.take_numbers(top), Home { top, next: top.0 + 1, shared_until: None });
        layout::store(self.tree, &layout::home_key(last), &home);
        self.tree.insert(&layout::intact_key(top), Vec::new());
        self.reader().note_home(top);
    }

    /// A directory gets another parent. Within a delegation, that is of the same home.
    pub(crate) fn move_from_home(&mut self, directory: Ino, parent: Ino) {
        if has(self.tree, Feature::IntactHomes)
            && let Some((last, Home { top, .. })) = find(self.tree, directory)
            && top != directory
            && !belongs(self.tree, (top, last), parent)
            && self.tree.remove(&layout::intact_key(top))
        {
            self.tree.note_changed(objects::shared(top).0);
        }
    }

    /// The last number for a delegation of the new directory `top`, if it `is_wanted` and has a
    /// range of its own.
    pub(crate) fn take_new_home(&mut self, parent: Ino, top: Ino, is_wanted: bool) -> Option<Ino> {
        if !has(self.tree, Feature::EarlyHomes) {
            return self.take_home_at_level_1(parent, top, is_wanted);
        }
        let (last, _) = find(self.tree, top).filter(|(_, home)| home.top == top && is_wanted)?;
        self.tree.remove(&layout::home_key(last));
        Some(last)
    }

    /// The home of a file, if this session can get another delegation. EAGAIN if others may use it
    /// for a while, EOPNOTSUPP if there is another reason why not.
    fn vacant_home(&self, ino: Ino) -> Result<(Ino, Home, Holder), Errno> {
        let found = find(self.tree, ino);
        let is_own = |(_, home): &(Ino, Home)| {
            !has(self.tree, Feature::GrantedRules) || self.reader().is_below_root(home.top)
        };
        let (last, home) = found.filter(is_own).ok_or(Errno::EOPNOTSUPP)?;
        if home.shared_until.is_some_and(|until| until > self.now)
            || self.reader().has_custody((home.top, last), home.next)
            || self.reader().has_delegated_file(last, home)
        {
            return Err(Errno::EAGAIN);
        }
        let holder = self.reader().holder().unwrap_or_default();
        let is_vacant = self.may_hold(holder) && self.has_numbers(last, home.next);
        if is_vacant { Ok((last, home, holder)) } else { Err(Errno::EOPNOTSUPP) }
    }

    /// Whether a home can give more numbers, perhaps from another range.
    fn has_numbers(&self, last: Ino, next: u64) -> bool {
        !is_used_up(last, next) || has(self.tree, Feature::LaterRanges)
    }

    /// Delegates a home to this session. Returns the inode of its directory, its name, and the next
    /// number.
    fn grant_home(
        &mut self,
        last: Ino,
        home: Home,
        holder: Holder,
    ) -> Result<(Inode, Bytes, u64), Errno> {
        let inode = self.reader().inode(home.top)?;
        let name = self.reader().name_of(home.top, inode.parent).ok_or(Errno::EOPNOTSUPP)?;
        self.tree.remove(&layout::home_key(last));
        self.tree.note_changed(objects::shared(home.top).0);
        let next = self.next_after(last, home, 0);
        self.grant(last, home.top, next, holder);
        Ok((inode, name, next))
    }

    /// [`Operation::Delegate`](crate::Operation::Delegate), for mounts of release da18de4.
    pub(crate) fn delegate(&mut self, ino: Ino) -> Outcome {
        let (last, home, holder) = self.vacant_home(ino)?;
        if is_used_up(last, home.next)
            || !self.rule.is_free()
            || !self.reader().is_quiet(home.top, last)
        {
            return Err(Errno::EOPNOTSUPP);
        }
        let (inode, name, next) = self.grant_home(last, home, holder)?;
        let (attributes, parent) = (inode.attributes(home.top), inode.parent);
        Ok(Response::Granted { attributes, last, next, parent, name, time: self.now })
    }

    /// [`Operation::Redelegate`](crate::Operation::Redelegate), also for one who `knows_ranges`.
    pub(crate) fn redelegate(&mut self, ino: Ino, files_max: u64, knows_ranges: bool) -> Outcome {
        let (last, home @ Home { top, next, .. }, holder) = self.vacant_home(ino)?;
        if is_used_up(last, next) && !knows_ranges {
            return Err(Errno::ERANGE);
        }
        let (reader, ranges) = (self.reader(), Ranges::of(self.tree, (top, last), next));
        // The holder would return it for its next change of that file.
        let is_unnamed = reader.inode(ino).is_ok_and(|inode| inode.nlink == 0);
        if is_unnamed || reader.is_locked_by_others(&ranges) {
            return Err(Errno::EOPNOTSUPP);
        }
        if self.rule.may_be(0) && self.rule.subtree.is_none() {
            reader.has_at_most(&ranges, next, files_max).then_some(()).ok_or(Errno::EFBIG)?;
        } else if !reader.may_copy(&ranges, files_max)? {
            return Err(Errno::EOPNOTSUPP);
        }
        let (Inode { parent, .. }, name, next) = self.grant_home(last, home, holder)?;
        let (time, rule) = (self.now, self.rule.clone());
        Ok(if knows_ranges {
            let Ranges(ranges) = Ranges::of(self.tree, (top, last), next);
            Response::RegrantedRanges { ranges, next, parent, name, time, rule }
        } else {
            Response::Regranted { top, last, next, parent, name, time, rule }
        })
    }

    /// The next number of a home after it has given none or one. If too few would be left, that is
    /// the second of a new range.
    fn next_after(&mut self, last: Ino, Home { top, next, .. }: Home, given: u64) -> u64 {
        if !is_used_up(Ino(end(self.tree, last, next)), next + given) {
            return next + given;
        }
        let (first, last) = Ranges::of(self.tree, (top, last), next).extend(self.tree);
        swap_next_number(self.tree, last.0 + 1 + GAP);
        first.0 + 1
    }

    /// A delegation has ended. Its directory can be delegated again while there are numbers.
    /// It was granted `since`, and others wanted it at `wanted`. The holder may have used so many
    /// `unknown` numbers from `next` on.
    pub(crate) fn come_home(
        &mut self,
        last: Ino,
        (top, next, unknown): (Ino, u64, u64),
        since: Time,
        wanted: Option<Time>,
    ) {
        // Another range must wait: in a restore, the next free numbers may be those of lost files.
        let next = (next + unknown).min(end(self.tree, last, next));
        if self.has_numbers(last, next) {
            let after =
                |time: Time, nanos| Time::from(Wall(time.to_wall().0.saturating_add(nanos)));
            let used =
                if has(self.tree, Feature::LongTurns) { USED_NANOS } else { USED_NANOS_AT_LEVEL_1 };
            let shared_until = wanted.map(|wanted| {
                let was_used = wanted >= after(since, used);
                let was_returned = self.now <= after(wanted, RETURN_NANOS);
                after(self.now, if was_used && was_returned { TURN_NANOS } else { CALM_NANOS })
            });
            let home = Home { top, next, shared_until };
            layout::store(self.tree, &layout::home_key(last), &home);
        }
    }

    /// A number for a file that is made in this directory, if the directory has a home.
    pub(crate) fn number_at_home(&mut self, parent: Ino) -> Option<Ino> {
        let (last, home) = find(self.tree, parent).or_else(|| self.recover_home(parent))?;
        let next = self.has_numbers(last, home.next + 1).then(|| self.next_after(last, home, 1))?;
        layout::store(self.tree, &layout::home_key(last), &Home { next, ..home });
        Some(Ino(next - 1))
    }

    /// A directory is removed. What was moved out of it is never delegated again.
    pub(crate) fn leave_home(&mut self, directory: Ino) {
        if let Some((last, home)) = find(self.tree, directory)
            && home.top == directory
        {
            Ranges::of(self.tree, (directory, last), home.next).remove(self.tree);
            self.tree.remove(&layout::home_key(last));
        }
        if has(self.tree, Feature::IntactHomes) {
            self.tree.remove(&layout::intact_key(directory));
        }
    }
}

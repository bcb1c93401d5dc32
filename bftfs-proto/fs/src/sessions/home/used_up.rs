//! Homes that were used up below level 3, which removed their records.
//!
//! Such a home is made again when a file is made in it. Any numbers from before level 3 can be a
//! home if no other has them: none is retained, and new files get those of a later range.
//!
//! Making it again empties all caches once. A home from which a directory was moved out is
//! recognised by the numbers around it, which can fail.

use bftfs_proto::types::Object;

use crate::attributes::{Ino, ROOT};
use crate::layout::{self, Inode, OLD_NUMBERS_KEY, one, table};
use crate::sessions::delegation::Delegation;
use crate::state::{Reader, Writer};

use super::{GAP, Home, NUMBERS};

/// How far above a directory the top of a home is sought that is not intact.
const DEPTH_MAX: usize = 64;

impl Reader<'_> {
    /// The first of these numbers that is a key in a table.
    fn first_key(&self, table: u8, from: u64, last: Ino) -> Option<Ino> {
        let (key, _) = self.tree.range(&one(table, from), &one(table, last.0 + 1)).next()?;
        layout::number_of(key).map(Ino)
    }

    /// The directory whose range this one may be of: the one that is still noted as intact, or else
    /// the oldest above it that is near enough.
    fn former_top(&self, directory: Ino) -> Option<Ino> {
        let lowest = directory.0.saturating_sub(NUMBERS - 1);
        self.first_key(table::INTACT, lowest, directory).or_else(|| {
            let inode = |ino| -> Option<Inode> { layout::load(self.tree, &layout::inode_key(ino)) };
            let above = core::iter::successors(Some(directory), |ino| Some(inode(*ino)?.parent));
            let above = above.take_while(|ino| *ino != ROOT).take(DEPTH_MAX);
            above.filter(|ino| ino.0 >= lowest).min()
        })
    }

    /// Whether these numbers lie below `end`, nothing says that one is of another home, and the
    /// next that is in use follows as after a home: at once or after the gap, if not removed.
    fn looks_like_home(&self, top: Ino, last: Ino, end: Ino) -> bool {
        let next = |table: u8| Some(self.tree.range(&one(table, top.0), &[table + 1]).next()?.1);
        let others = [
            next(table::HOME).map(|home| layout::decode::<Home>(home).top),
            next(table::DELEGATION).map(|held| layout::decode::<Delegation>(held).top),
            self.first_key(table::INTACT, top.0 + 1, end),
            self.first_key(table::INODE, last.0 + 1, end),
        ];
        let Ino(other) = others.into_iter().flatten().fold(end, Ino::min);
        let beyond = last.0 + 1 + GAP;
        [last.0 + 1, beyond].contains(&other) || other > beyond && self.is_apart(top, last)
    }

    /// Whether it was an intact home, or no name beside it has one of these numbers. Before
    /// level 2, unrelated directories could follow each other.
    fn is_apart(&self, top: Ino, last: Ino) -> bool {
        let inode: Option<Inode> = layout::load(self.tree, &layout::inode_key(top));
        self.tree.contains(&layout::intact_key(top))
            || inode.is_some_and(|inode| {
                self.siblings(inode.parent).all(|it| it.ino <= top || last < it.ino)
            })
    }
}

impl Writer<'_> {
    /// The former home of a directory that has none, and its key. The caller stores it.
    pub(super) fn recover_home(&mut self, directory: Ino) -> Option<(Ino, Home)> {
        let end = self.tree.uncounted(|| layout::load(self.tree, OLD_NUMBERS_KEY)).map(Ino)?;
        if !self.reach.is_shared() || directory >= end {
            return None;
        }
        let top = self.reader().former_top(directory)?;
        let last = Ino(top.0 + NUMBERS - 1);
        self.reader().looks_like_home(top, last, end).then(|| {
            // Nobody has noted moves meanwhile, and no cached answer depends on the home.
            self.tree.remove(&layout::intact_key(top));
            self.tree.note_changed(Object::ALL.0);
            (last, Home { top, next: last.0, shared_until: None })
        })
    }
}

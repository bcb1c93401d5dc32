//! The names that directories have and had, whichever snapshots keep them.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bftfs_state::Tree;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::authors::LastRun;
use super::erasure::tombstone;
use super::keys::{self, Past};
use super::{AuthorRun, NameVersion, history, past};
use crate::attributes::{FileType, Ino, Time};
use crate::layout::{self, Dentry, Inode, Slot, slot_key, table};
use crate::level::{Feature, has};
use crate::operation::{OPERATION_STEPS_MAX, Response};
use crate::state::{Reader, Writer};

/// In place of the number of a snapshot: the live files.
pub(super) const LIVE: u64 = Span::LIVE;
/// Maximum number of names in one answer. It has room for as many of the longest names.
const LISTED_MAX: usize = 2048;
/// Records of inodes that one step of a [`RemovedSearch`] reads.
const SEARCHED_MAX: usize = 4096;

/// The numbers of the snapshots that read a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    first: u64,
    last: u64,
}

impl Span {
    /// The number that stands for the live files.
    pub const LIVE: u64 = u64::MAX;
    /// That of the root's name.
    pub const ALL: Self = Self { first: 0, last: Self::LIVE };

    /// That of the record with this key.
    #[must_use]
    pub fn of(tree: &Tree, key: &[u8]) -> Self {
        let (key, last) = Past::decode(key).map_or((key, Self::LIVE), |it| (it.key, it.number));
        let bound = |number| Past { key, number, is_present: false }.encode();
        let earlier = tree.range(&bound(0), &bound(last)).last().and_then(|it| Past::decode(it.0));
        Self { first: earlier.map_or(0, |past| past.number + 1), last }
    }

    /// Whether it has this number.
    #[must_use]
    pub fn contains(self, number: u64) -> bool {
        (self.first..=self.last).contains(&number)
    }

    /// The numbers that both have, if there are any.
    #[must_use]
    pub fn within(self, other: Self) -> Option<Self> {
        let (first, last) = (self.first.max(other.first), self.last.min(other.last));
        (first <= last).then_some(Self { first, last })
    }
}

/// A directory and a cookie.
type Position = (Ino, u64);

/// The next position in the directories up to `last` that has a record, and its name with the last
/// snapshot that has it. Cookies are never reused, so there is at most one name.
pub(super) fn next(
    tree: &Tree,
    (directory, cookie): Position,
    last: Ino,
    with_live: bool,
) -> Option<(Position, Option<(u64, Slot)>)> {
    let (from, below) = (slot_key(directory, cookie.saturating_add(1)), slot_key(last, u64::MAX));
    let [past_from, past_below] = [from, below].map(|key| [&[table::PAST], &key[..]].concat());
    let past = tree.range(&past_from, &past_below).next().and_then(|it| Past::decode(it.0));
    let live = with_live.then(|| tree.range(&from, &below).next()).flatten();
    let key = past.map(|it| it.key).into_iter().chain(live.map(|it| it.0)).min()?;
    let (directory, cookie) = layout::split_two(key).expect("a slot's key has two numbers");
    let live = live.filter(|it| it.0 == key).map(|(_, slot)| (LIVE, layout::decode(slot)));
    Some(((Ino(directory), cookie), live.or_else(|| past::versions(tree, key).next())))
}

/// The number of live names of a file, which may be gone.
pub(super) fn links(tree: &Tree, ino: Ino) -> u32 {
    let inode = layout::load::<Inode>(tree, &layout::inode_key(ino));
    inode.map_or(0, |it| if it.is_directory() { it.nlink.min(1) } else { it.nlink })
}

/// A file in the snapshot with this number.
pub(super) fn inode_at(tree: &Tree, ino: Ino, number: u64) -> Option<Inode> {
    past::entry(tree, &layout::inode_key(ino), number).map(layout::decode)
}

/// When a retained file last lost a name, for as long as a snapshot or a mount has the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unlinked {
    pub(super) by_client: Time,
    pub(super) by_erasure: Time,
    /// When it had last changed before that erasure.
    pub(super) changed: Time,
}

impl Unlinked {
    pub(super) fn of(tree: &Tree, ino: Ino) -> Self {
        layout::load(tree, &keys::unlinked(ino)).unwrap_or_default()
    }
}

impl Writer<'_> {
    /// A client is about to remove a name, which administrators may have seen when they asked for
    /// an erasure. A file in its grace has only that client's bytes, but a directory may have had
    /// links to the files of others.
    pub(crate) fn note_unlink(&mut self, Dentry { ino, kind, .. }: Dentry) {
        let (reader, by_client) = (self.reader(), self.now);
        if reader.retained(ino).is_some()
            && has(self.tree, Feature::RemovedNames)
            && (kind == FileType::Directory || !reader.is_in_grace(ino))
        {
            let unlinked = Unlinked { by_client, ..Unlinked::of(self.tree, ino) };
            layout::store(self.tree, &keys::unlinked(ino), &unlinked);
        }
    }
}

/// See [`NameVersion::changed`].
pub(super) fn changed(tree: &Tree, (ino, inode): (Ino, &Inode)) -> Time {
    let Unlinked { by_erasure, changed, .. } = Unlinked::of(tree, ino);
    if inode.ctime == by_erasure { changed } else { inode.ctime }
}

/// When a file in the snapshot with this number was made, or last rewritten, renamed or linked
/// within its grace.
pub(super) fn made(tree: &Tree, (ino, inode): (Ino, &Inode), number: u64) -> Time {
    let entry = |key: &[u8]| past::entry(tree, key, number);
    let first = entry(&keys::run(ino, 0)).map(layout::decode).and_then(|it: LastRun| {
        if it.earlier == 0 { Some(it.run) } else { entry(&keys::run(ino, 1)).map(layout::decode) }
    });
    first.filter(|it: &AuthorRun| it.is_made).map_or(inode.btime, |it| it.time)
}

impl Reader<'_> {
    /// [`super::HistoryQuestion::Names`].
    pub(super) fn names(
        &self,
        (mut at, last): (Position, Ino),
        until: Option<u64>,
        live: bool,
        known: &Bytes,
    ) -> Response {
        let (tree, mut names) = (self.tree, Vec::new());
        let steps_max = tree.steps() + OPERATION_STEPS_MAX / 2;
        let may_see = self.rule.may_be(0) && self.rule.subtree.is_none();
        let end =
            until.map_or(u64::MAX, |it| inode_at(tree, at.0, it).map_or(0, |it| it.next_cookie));
        while names.len() < LISTED_MAX && tree.steps() < steps_max {
            let Some((position, found)) = next(tree, at, last, live).filter(|it| it.0.1 < end)
            else {
                return Response::Names { names, rest: None };
            };
            at = position;
            let Some((number, Slot { ino, kind, name })) = found else { continue };
            let seen = number.min(until.unwrap_or(LIVE));
            let Some(inode) = inode_at(tree, ino, seen) else { continue };
            names.push(NameVersion {
                directory: at.0,
                cookie: at.1,
                name: (may_see || name == known).then_some(name),
                last_snapshot: (number != LIVE).then_some(seen),
                ino,
                kind,
                born: inode.btime,
                made: made(tree, (ino, &inode), seen).max(Unlinked::of(tree, ino).by_client),
                changed: changed(tree, (ino, &inode)),
                links: links(tree, ino),
                is_erased: tombstone(tree, ino).is_some(),
            });
        }
        Response::Names { names, rest: Some(at) }
    }
}

/// Finds the snapshots that have contents of files which were removed and not erased. The tree may
/// change between its steps.
#[derive(Debug, Default)]
pub struct RemovedSearch {
    /// The first file that was not looked at.
    next: u64,
    /// The numbers and names of those that were found so far, the oldest first.
    found: BTreeMap<u64, String>,
}

impl RemovedSearch {
    /// Does a bounded part of the search. At its end, returns the names of the snapshots. Until
    /// then, returns a number that grows.
    ///
    /// # Errors
    /// If the search needs further steps.
    pub fn step(&mut self, tree: &Tree) -> Result<Vec<String>, u64> {
        let mut others = history(tree).snapshots;
        let from = [&[table::PAST], &layout::inode_key(Ino(self.next))[..]].concat();
        let records = tree.range(&from, &[table::PAST, table::INODE + 1]);
        for (seen, (key, entry)) in records.enumerate() {
            let past = Past::decode(key).expect("it is a past record");
            let ino = Ino(layout::number_of(past.key).expect("an inode's key has a number"));
            if ino.0 != self.next && seen >= SEARCHED_MAX {
                self.next = ino.0;
                return Err(ino.0);
            }
            self.next = ino.0;
            let has_contents = |it: Inode| !it.is_directory() && it.nlink > 0 && it.held > 0;
            if past.is_present
                && has_contents(layout::decode(entry))
                && links(tree, ino) == 0
                && tombstone(tree, ino).is_none()
            {
                let span = Span::of(tree, key);
                let keepers = others.extract_if(.., |it| span.contains(it.number));
                self.found.extend(keepers.map(|it| (it.number, it.name)));
            }
        }
        self.next = u64::MAX;
        Ok(self.found.values().cloned().collect())
    }
}

//! Invariants of delegations.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use bftfs_proto::types::{ClientId, SessionId, Wall};

use super::view::{View, decoded};
use super::{Tables, record};
use crate::attributes::{FileType, Ino, Time};
use crate::layout::{self, FILES_WANTED_KEY, HOLDERS_KEY, Inode, OLD_NUMBERS_KEY, ROOM_KEY, table};
use crate::operation::Rule;
use crate::sessions::home::Home;
use crate::sessions::ranges::Ranges;

impl Tables {
    pub(super) fn read_delegation(&mut self, key: &[u8], bytes: &[u8]) -> Option<()> {
        if key == HOLDERS_KEY {
            self.holders_count = Some(record(bytes)?);
        } else if key == OLD_NUMBERS_KEY {
            self.old_numbers = record(bytes)?;
        } else if key == ROOM_KEY || key == FILES_WANTED_KEY {
            record::<Wall>(bytes)?;
        } else if let ([table::HOLDER, .., 0], Some(holder)) = (key, key.get(..9))
            && key.len() == 10
        {
            record::<ClientId>(bytes)?;
            self.holders.get(&SessionId(layout::number_of(holder)?))?;
        } else if let [table::HOLDER, _, _, _, _, _, _, _, _, 1] = key {
            record::<(u64, Time)>(bytes)?;
            self.holders.get(&SessionId(layout::number_of(&key[..9])?))?;
        } else if key.starts_with(&[table::HOME]) {
            layout::number_of(key).and_then(|_| record::<Home>(bytes))?;
        } else if key.starts_with(&[table::RANGE]) {
            self.later.insert(Ino(layout::number_of(key)?), record(bytes)?);
        } else if key.starts_with(&[table::INTACT]) {
            layout::number_of(key).filter(|_| bytes.is_empty())?;
        } else if key.starts_with(&[table::GRANTED]) {
            record::<Rule>(bytes)?;
            self.holders.get(&SessionId(layout::number_of(key)?))?;
        } else if key.starts_with(HOLDERS_KEY) {
            self.holders.insert(SessionId(layout::number_of(key)?), record(bytes)?);
        } else {
            self.delegations.insert(Ino(layout::number_of(key)?), record(bytes)?);
        }
        Some(())
    }

    fn check_intact(&mut self, view: &View<'_>, ranges: &Ranges) {
        let (top, is_inside) = (ranges.top(), |ino| ranges.contains(ino));
        let within = |&(first, last): &(Ino, Ino)| {
            let keys = (layout::inode_key(first).into(), layout::inode_key(last).into());
            view.range(keys, |_, entry| decoded::<Inode>(entry))
        };
        let mut below = ranges.0.iter().flat_map(within).skip(1);
        let is_intact = below.all(|it| !it.is_directory() || is_inside(it.parent));
        self.require(is_intact, || format!("a directory was moved out of the intact home {top}"));
    }

    /// Returns the last number of all ranges.
    fn check_ranges(&mut self, view: &View<'_>) -> Ino {
        let held = self.delegations.iter().filter(|(_, held)| !held.is_file());
        let held: Vec<_> = held.map(|(last, held)| (held.top, *last, held.next)).collect();
        let mut others: Vec<_> = held.iter().map(|&(top, last, _)| (top, last)).collect();
        let homes = || view.records::<Home>(table::HOME).map(|(last, it)| (it.top, last, it.next));
        let mut later: BTreeMap<_, _> =
            self.later.iter().map(|(last, it)| ((it.top, it.before), (it.first, *last))).collect();
        let mut found = 0;
        for (top, last, next) in held.into_iter().chain(homes()) {
            let after = |(_, last): &(Ino, Ino)| later.remove(&(top, *last));
            let ranges = Ranges(core::iter::successors(Some((top, last)), after).collect());
            let has_next = |(first, last): &(Ino, Ino)| first.0 < next && next <= last.0;
            let is_even = ranges.0.is_sorted() && ranges.grow_evenly();
            self.require(is_even && ranges.0.last().is_some_and(has_next), || {
                format!("the numbers of the files in {top} overlap with others")
            });
            if view.size(&layout::intact_key(top)).is_some() {
                self.check_intact(view, &ranges);
            }
            found += ranges.0.len() - 1;
            others.extend(&ranges.0[1..]);
        }
        self.require(found == self.later.len(), || "a range of numbers has no home".into());
        others.sort_unstable();
        let mut others = others.into_iter().peekable();
        let mut homes = homes().map(|(top, last, _)| (top, last)).peekable();
        let merged = || {
            let is_next = |other: &_| homes.peek().is_none_or(|home| other < home);
            others.next_if(is_next).or_else(|| homes.next())
        };
        core::iter::from_fn(merged).fold(Ino(0), |below, (first, last)| {
            self.require(below < first && first < last, || {
                format!("the numbers of the files in {first} overlap with others")
            });
            last
        })
    }

    /// A file that is delegated by itself has one name, and is in no other delegation.
    fn check_delegated_files(&mut self, view: &View<'_>) {
        let (files, directories): (Vec<_>, Vec<_>) =
            self.delegations.clone().into_iter().partition(|(_, held)| held.is_file());
        for (ino, file) in files {
            let later = self.later.range(ino..).next().filter(|(_, later)| later.first <= ino);
            let in_first = later.map_or(ino, |(_, later)| later.top);
            let is_sound = file.top == ino
                && view.inode(ino).is_some_and(|it| it.kind == FileType::Regular && it.nlink == 1)
                && !directories.iter().any(|(last, it)| (it.top..=*last).contains(&in_first));
            self.require(is_sound, || format!("file {ino} cannot be delegated by itself"));
        }
    }

    /// Ranges of numbers do not overlap, and sessions count theirs.
    pub(super) fn check_delegations(&mut self, view: &View<'_>) {
        let mut counts: BTreeMap<SessionId, u32> = BTreeMap::new();
        for delegation in self.delegations.values() {
            *counts.entry(delegation.session).or_default() += 1;
        }
        self.check_delegated_files(view);
        let below = self.check_ranges(view);
        let gone = view.owners(table::INTACT).filter(|top| view.inode(*top).is_none()).count();
        self.require(gone == 0, || format!("{gone} homes are intact but have no directory"));
        let unused = self.superblock.map_or(0, |superblock| superblock.next_number);
        self.require(below.0 < unused, || format!("the next number {unused} is delegated"));
        let new = self.later.values().map(|later| later.first.0).fold(unused, u64::min);
        self.require(self.old_numbers <= new, || format!("{new} counts as from below level 3"));
        let counted = self.holders.iter().filter(|(_, holder)| holder.delegations > 0);
        let counted = counted.map(|(session, holder)| (*session, holder.delegations));
        let counted: BTreeMap<SessionId, u32> = counted.collect();
        self.require(counted == counts, || {
            format!("delegations are counted as {counted:?} but are {counts:?}")
        });
        let (total, found) = (self.holders_count.unwrap_or_default(), counts.len() as u64);
        self.require(total == found, || format!("{total} holders are counted but are {found}"));
    }
}

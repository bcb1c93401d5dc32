//! Checks snapshots, schedules and retained directories.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use bftfs_proto::types::ClientId;
use bftfs_state::TreeEntry;

use super::view::{View, decoded};
use super::{Tables, is_name, record};
use crate::attributes::{Ino, ROOT};
use crate::history::gathering::Gathering;
use crate::history::keys::{self, Past};
use crate::history::making::Making;
use crate::history::past::record_bytes;
use crate::history::retention::Retained;
use crate::history::room::ShortDisks;
use crate::history::schedules::TAKEN_MAX;
use crate::history::snapshots::Taken;
use crate::history::terms::Terms;
use crate::history::{
    GRACE_SECS_MAX, HOLDS_MAX, Head, LegalHold, MANUAL_MAX, PLACES_MAX, RETAINED_MAX,
    RetainedDirectory, Schedule, is_snapshot_name,
};
use crate::layout::{self, FILE_BYTES_MAX, Garbage, Inode, table};
use crate::sessions::home::Home;

/// What was read of their tables.
#[derive(Default)]
pub(super) struct HistoryTables {
    head: Option<Head>,
    snapshots: BTreeMap<u64, Taken>,
    schedules: usize,
    /// The bytes of the past records under each number.
    bytes: BTreeMap<u64, u64>,
    /// The keys in the table by snapshots.
    listed: usize,
    /// The key that the last past record must have there.
    last_kept: Vec<u8>,
    tops: BTreeMap<Ino, RetainedDirectory>,
    holds: Vec<LegalHold>,
}

pub(super) fn read_making(key: &[u8], entry: TreeEntry<'_>) -> Option<()> {
    if let Some(session) = key.strip_prefix(&keys::making(keys::NO_FILE)) {
        return (session.len() == 8 && entry.is_empty()).then_some(());
    }
    match layout::split_named(key)?.1 {
        [] => decoded::<Making>(entry).map(drop),
        [0] => entry.is_empty().then_some(()),
        [1] => decoded::<u64>(entry).map(drop),
        [2] => decoded::<(ClientId, u64)>(entry).map(drop),
        _ => None,
    }
}

impl HistoryTables {
    pub(super) fn read(&mut self, key: &[u8], entry: TreeEntry<'_>) -> Option<()> {
        let read = || entry.try_read().ok();
        let is_sound = match key {
            keys::HEAD => self.head.replace(record(&read()?)?).is_none(),
            keys::GATHERING => record::<Gathering>(&read()?).is_some(),
            keys::SHORT_DISKS => record::<ShortDisks>(&read()?).is_some(),
            [table::PAST, ..] => return self.read_past(Past::decode(key)?, entry),
            [table::KEPT, ..] => {
                self.listed += 1;
                entry.is_empty()
            }
            [table::RETAINED, ..] => {
                layout::number_of(key).and_then(|_| decoded::<Retained>(entry)).is_some()
            }
            _ if key.starts_with(keys::SNAPSHOTS) => {
                let taken: Taken = record(&read()?)?;
                key == keys::snapshot(taken.moment.number)
                    && is_snapshot_name(&taken.name)
                    && self.snapshots.insert(taken.moment.number, taken).is_none()
            }
            _ if key.starts_with(keys::SCHEDULES) => {
                let schedule: Schedule = record(&read()?)?;
                self.schedules += 1;
                key == keys::schedule(&schedule.name) && schedule.is_valid()
            }
            _ if key.starts_with(keys::TERMS) => {
                record::<Terms>(&read()?)?.options.grace_secs <= GRACE_SECS_MAX
                    && self.tops.keys().any(|top| key == keys::terms(*top))
            }
            _ if key.starts_with(keys::HOLDS) => {
                let hold: LegalHold = record(&read()?)?;
                let is_sound = key == keys::hold(hold.top, hold.ino);
                self.holds.push(hold);
                is_sound
            }
            _ => {
                let top: RetainedDirectory = record(&read()?)?;
                key == keys::top(top.ino) && self.tops.insert(top.ino, top).is_none()
            }
        };
        is_sound.then_some(())
    }

    fn read_past(&mut self, past: Past<'_>, entry: TreeEntry<'_>) -> Option<()> {
        let (owner, rest) = layout::split_named(past.key)?;
        let has_form = match past.key[0] {
            table::INODE | table::TARGET => rest.is_empty(),
            table::DENTRY | table::XATTR => is_name(rest),
            table::SLOT | table::AUTHORS => rest.len() == 8,
            table::BLOCK => layout::split_two(past.key)?.1 <= layout::place(FILE_BYTES_MAX).0,
            table::INDEX => layout::split_indexed(past.key)?.1 < Ino(u64::MAX),
            _ => false,
        };
        (has_form && owner < Ino(u64::MAX) && (past.is_present || entry.is_empty()))
            .then_some(())?;
        if past.is_present {
            Tables::default().read(past.key, entry)?;
            if past.key[0] == table::INODE {
                decoded::<Inode>(entry).filter(|inode| inode.size <= FILE_BYTES_MAX)?;
            }
        }
        *self.bytes.entry(past.number).or_default() += record_bytes(past.key, entry.len());
        let before = core::mem::replace(&mut self.last_kept, past.kept());
        (before != self.last_kept).then_some(())
    }
}

impl Tables {
    pub(super) fn check_history(&mut self, view: &View<'_>) {
        let history = core::mem::take(&mut self.history);
        let HistoryTables { head, snapshots, schedules, bytes, listed, tops, .. } = &history;
        let mut kept = view.scan([table::PAST], |key, _| {
            Past::decode(key).filter(|past| !past.key.is_empty()).map(Past::kept)
        });
        let found = kept.try_fold(0, |found, key| view.size(&key).map(|_| found + 1));
        self.require(found == Some(*listed), || "past records are not listed by snapshot".into());
        let is_needed = snapshots.len() + schedules + bytes.len() + tops.len() > 0;
        self.require(head.is_some() || !is_needed, || "there is a history but no age".into());
        let Head { bytes: counted, last, .. } = head.unwrap_or_default();
        let found: u64 = bytes.values().sum();
        self.require(counted == found, || {
            format!("snapshots are counted as {counted} bytes but take {found}")
        });
        let is_bounded = last < 3 << 62
            && snapshots.len() <= MANUAL_MAX + TAKEN_MAX
            && *schedules as u64 <= PLACES_MAX
            && history.holds.len() <= HOLDS_MAX
            && tops.len() <= RETAINED_MAX;
        self.require(is_bounded, || "the history exceeds a limit".into());
        let is_past = self.last_garbage <= Some(Garbage::Snapshot(last));
        self.require(is_past, || "a snapshot is removed that was never taken".into());
        for number in snapshots.keys().chain(bytes.keys()) {
            let is_removed = view.is_garbage(Garbage::Snapshot(*number));
            let found = bytes.get(number).copied().unwrap_or(0);
            let is_sound =
                snapshots.get(number).map_or(is_removed, |it| !is_removed && it.bytes == found);
            self.require(is_sound && *number <= last, || {
                format!("snapshot {number} does not match its past records")
            });
        }
        let names: BTreeSet<_> = snapshots.values().map(|taken| &taken.name).collect();
        self.require(names.len() == snapshots.len(), || "snapshots share a name".into());
        self.check_retention(view, tops);
        for &LegalHold { top, ino, .. } in &history.holds {
            let is_sound =
                view.get::<Retained>(&keys::retained(ino)).is_some_and(|it| it.top == top)
                    && view.inode(ino).is_some_and(|inode| inode.nlink > 0);
            self.require(is_sound, || {
                format!("file {ino} is on hold, but is gone or not retained")
            });
        }
        for ino in view.owners(table::MAKING).filter(|ino| *ino != keys::NO_FILE) {
            self.require(view.inode(ino).is_some(), || {
                format!("file {ino} is gone but has a maker")
            });
        }
    }

    /// Exactly the tops and the files below them are retained, and none lies in a home.
    fn check_retention(&mut self, view: &View<'_>, tops: &BTreeMap<Ino, RetainedDirectory>) {
        if tops.is_empty() && view.owners(table::RETAINED).next().is_none() {
            return;
        }
        let top_of = |ino| view.get::<Retained>(&keys::retained(ino)).map(|retained| retained.top);
        let is_closed =
            view.dentries().all(|(directory, name, dentry)| match tops.get(&dentry.ino) {
                Some(top) => directory == ROOT && top.name == name,
                None => top_of(directory) == top_of(dentry.ino),
            });
        self.require(is_closed, || "a name leads into or out of a retained directory".into());
        let are_tops = tops.keys().all(|&top| top_of(top) == Some(top));
        self.require(are_tops, || "a retained directory is not retained itself".into());
        for (ino, Retained { top, .. }) in view.records(table::RETAINED) {
            let home = view.first_from::<Home>(table::HOME, ino).map(|home| home.top);
            let held = self.delegations.range(ino..).find(|(_, held)| !held.is_file());
            let held = held.map(|(_, held)| held.top);
            let later = self.later.range(ino..).next().map(|(_, later)| later.first);
            let is_sound = ino != ROOT
                && ino.0 >= self.old_numbers
                && view.inode(ino).is_some_and(|it| tops.contains_key(&top) || it.nlink == 0)
                && home.into_iter().chain(held).chain(later).all(|first| first > ino);
            self.require(is_sound, || {
                format!("retained file {ino} has no inode or no period, or can be delegated")
            });
        }
    }
}

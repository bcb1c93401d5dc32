//! The objects that do not count as the copy of a pack: uploads, and dead ones until their
//! deletion.
//!
//! The files with the times of death are not synced. Without its file, an object is kept longer.

use std::collections::BTreeMap;
use std::time::Duration;

use bftfs_proto::types::Wall;
use parking_lot::Mutex;

use crate::disk::Disk;
use crate::layout::object::{ObjectName, ObjectNames};
use crate::runtime::SECOND;

#[derive(Debug)]
pub(crate) struct LooseObjects {
    lists: Disk,
    keep_seconds: u64,
    /// Each with the second at which it was found dead, if it is being kept.
    all: Mutex<BTreeMap<ObjectName, Option<u64>>>,
}

impl LooseObjects {
    pub(super) fn new(lists: Disk, keep_dead: Duration) -> Self {
        Self { lists, keep_seconds: keep_dead.as_secs(), all: Mutex::default() }
    }

    /// Takes over those of the last run, and removes the times that no longer apply.
    pub(super) fn resume(&self, ObjectNames { loose, mut dead, .. }: ObjectNames) {
        let mut all: BTreeMap<_, _> = loose.into_iter().map(|name| (name, None)).collect();
        dead.sort_unstable();
        for (name, since) in dead {
            self.remove_time(name, all.get_mut(&name).map_or(Some(since), |it| it.replace(since)));
        }
        self.all.lock().extend(all);
    }

    /// A dead object is uploaded again if a later pack has its number and its blocks.
    pub(super) fn insert(&self, name: ObjectName) {
        let since = self.all.lock().insert(name, None);
        self.remove_time(name, since.flatten());
    }

    pub(super) fn remove(&self, name: ObjectName) {
        let since = self.all.lock().remove(&name);
        self.remove_time(name, since.flatten());
    }

    fn remove_time(&self, name: ObjectName, since: Option<u64>) {
        drop(since.map(|since| self.lists.remove(&name.dead_file(since))));
    }

    pub(crate) fn is_kept(&self, name: ObjectName) -> bool {
        self.all.lock().get(&name).is_some_and(Option::is_some)
    }

    /// The size of the dead objects that are being kept.
    pub(crate) fn kept_bytes(&self) -> u64 {
        self.all.lock().iter().filter_map(|(name, since)| since.and(Some(name.len))).sum()
    }

    /// Notes which objects have died, and returns those that have been dead for long enough.
    pub(crate) fn expired(
        &self,
        now: Wall,
        is_dead: impl Fn(ObjectName) -> bool,
    ) -> Vec<ObjectName> {
        let (now, all) = (now.0 / SECOND, self.all.lock());
        let is_over = |since: u64| now.saturating_sub(since) >= self.keep_seconds;
        let unkept = all.iter().filter(|(_, since)| since.is_none_or(is_over));
        let unkept: Vec<_> = unkept.map(|(name, since)| (*name, since.unwrap_or(now))).collect();
        drop(all);
        let mut expired = Vec::new();
        for (name, since) in unkept.into_iter().filter(|(name, _)| is_dead(*name)) {
            if is_over(since) {
                expired.push(name);
            } else {
                drop(self.lists.create(&name.dead_file(since)));
                self.all.lock().insert(name, Some(since));
            }
        }
        expired
    }
}

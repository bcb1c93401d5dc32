//! Invariants of files without names and of subscriptions.

use alloc::format;

use bftfs_proto::types::SessionId;

use super::view::{Note, View};
use super::{Tables, record};
use crate::attributes::Ino;
use crate::layout::{self, Inode, SUBSCRIPTIONS_KEY, table};
use crate::sessions::limbo::{Limbo, Unnamed};

impl Tables {
    pub(super) fn read_limbo(&mut self, key: &[u8], bytes: &[u8]) -> Option<()> {
        if key == SUBSCRIPTIONS_KEY {
            self.subscriptions = Some(record(bytes)?);
            return Some(());
        }
        let number = layout::number_of(key)?;
        match *key.first()? {
            table::SUBSCRIPTION => {
                self.subscribers.insert(SessionId(number), record(bytes)?);
            }
            table::LIMBO => self.last_in_limbo = record::<Limbo>(bytes).and(Some(number))?,
            _ => drop(record::<Unnamed>(bytes)?),
        }
        Some(())
    }

    pub(super) fn check_subscriptions(&mut self) {
        let (found, subscriptions) = (self.subscribers.len() as u64, self.subscriptions);
        let counted = subscriptions.map(|subscriptions| subscriptions.sessions);
        self.require(counted.unwrap_or_default() == found, || {
            format!("{counted:?} subscribers are counted but there are {found}")
        });
        let last = subscriptions.map_or(0, |subscriptions| subscriptions.last);
        let heard =
            self.subscribers.values().map(|subscriber| subscriber.heard).max().unwrap_or_default();
        let given = self.last_in_limbo;
        self.require(heard <= last && given <= last, || {
            format!("the last number in limbo is {last} but {given} is, and {heard} was heard of")
        });
    }

    /// Exactly the files without names are kept, and by as many sessions as are counted.
    pub(super) fn check_orphans(&mut self, view: &View<'_>) {
        let is_lost = |ino| usize::from(view.inode(ino).is_none());
        let mut lost: usize = view.owners(table::UNNAMED).map(is_lost).sum();
        for (_, ino) in view.scan([table::ORPHAN], |key, _| layout::split_two(key)) {
            view.count(Note::Keepers, ino);
            lost += is_lost(Ino(ino));
        }
        for (_, Limbo { ino, .. }) in view.records(table::LIMBO) {
            view.count(Note::Limbo, ino.0);
            lost += is_lost(ino);
        }
        for (ino, inode) in view.records::<Inode>(table::INODE) {
            let times = view.noted(Note::Limbo, ino.0);
            let kept = view.noted(Note::Keepers, ino.0) + times;
            let unnamed = view.get::<Unnamed>(&layout::unnamed_key(ino));
            let counted = unnamed.as_ref().map(|unnamed| unnamed.keepers);
            let due = if inode.nlink == 0 { counted.unwrap_or(1) } else { 0 };
            let idle = counted == Some(0) || (counted.is_some() && inode.nlink > 0);
            self.require(kept == due && !idle, || {
                format!("inode {ino} with {} names is kept {kept} times, not {due}", inode.nlink)
            });
            let placed = unnamed.is_some_and(|unnamed| !unnamed.above.is_empty());
            self.require(times == 0 && !placed || times == 1 && counted.is_some(), || {
                format!("inode {ino} is {times} times in limbo, which its record contradicts")
            });
        }
        self.require(lost == 0, || format!("{lost} kept files do not exist"));
    }
}

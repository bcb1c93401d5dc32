//! What the kernel may have of snapshots, and when it has to drop that.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bftfs_proto::client::ChangeWatch;
use fuser::INodeNo;
use parking_lot::{Condvar, Mutex};

use super::ranges::Ranges;

/// The time between two looks at the leases, while anything is on record.
const TICK: Duration = Duration::from_millis(200);
/// A drop begins when the leases last less than this. It has what a tick leaves of that.
const MARGIN: Duration = Duration::from_millis(800);
/// New pages need leases that last so long: until the next tick, and for their drop.
const FILL_MARGIN: Duration = TICK.saturating_mul(2);
/// The most bytes of one drop. A read that begins during it can no longer take its pages off.
const DROP_BYTES_MAX: u64 = 1 << 20;
/// With more attributes and ranges on record, all are dropped. That has to fit into the margin.
const RECORDS_MAX: usize = 1 << 16;
/// The same for the bytes of pages.
const BYTES_MAX: u64 = 1 << 30;

/// Whether a watch is unbroken, and stays so for this time unless a recall comes.
pub(super) type Stands<'a> = &'a dyn Fn(&ChangeWatch, Duration) -> bool;
/// Whether a watch is unbroken now.
type IsUnbroken<'a> = &'a dyn Fn(&ChangeWatch) -> bool;

/// Names a [`Lot`] that has a watch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cover(u64);

/// What is dropped together.
#[derive(Default)]
struct Lot {
    snapshot: u64,
    /// Without one, the lot lasts until the next tick.
    watch: Option<ChangeWatch>,
    /// It is being dropped, and takes nothing more.
    is_due: bool,
    attributes: BTreeSet<u64>,
    pages: Ranges,
    /// Of all its reads.
    bytes: u64,
}

impl Lot {
    fn add_pages(&mut self, node: INodeNo, range: (u64, u32)) {
        self.pages.insert(node.0, bytes(range));
        self.bytes += u64::from(range.1);
    }
}

fn bytes((offset, length): (u64, u32)) -> Range<u64> {
    offset..offset.saturating_add(length.into())
}

/// What the thread that drops does next.
pub(super) enum Task {
    /// Calls [`Table::judge`].
    Judge,
    /// Drops attributes.
    Expire(INodeNo),
    /// Drops pages.
    Drop(INodeNo, Range<u64>),
    /// Nothing is due any more, so these guards are dropped.
    Resume(Vec<Box<dyn Send>>),
}

/// A lot stays here until the kernel has dropped all of it.
#[derive(Default)]
pub(super) struct Table {
    lots: BTreeMap<u64, Lot>,
    last_lot: u64,
    /// The guards of [`SnapshotRecords::drop_all`].
    waiting: Vec<Box<dyn Send>>,
    /// The thread has a reason to stop waiting.
    has_news: bool,
    is_dropping: bool,
    has_ended: bool,
}

impl Table {
    /// The cover of a snapshot, perhaps a new one with this `watch`.
    pub(super) fn cover(
        &mut self,
        snapshot: u64,
        is_unbroken: IsUnbroken<'_>,
        watch: impl FnOnce() -> Option<ChangeWatch>,
    ) -> Option<Cover> {
        self.is_current(is_unbroken);
        let found = self.open_lot(snapshot, true);
        found
            .or_else(|| Some(self.add_lot(snapshot, Some(watch().filter(is_unbroken)?))))
            .map(Cover)
    }

    pub(super) fn has_cover(&self, snapshot: u64) -> bool {
        self.open_lot(snapshot, true).is_some()
    }

    fn open_lot(&self, snapshot: u64, is_watched: bool) -> Option<u64> {
        let fits = |lot: &Lot| lot.snapshot == snapshot && lot.watch.is_some() == is_watched;
        self.lots.iter().find(|(_, lot)| fits(lot) && !lot.is_due).map(|(number, _)| *number)
    }

    fn add_lot(&mut self, snapshot: u64, watch: Option<ChangeWatch>) -> u64 {
        self.has_news |= self.lots.is_empty();
        self.last_lot += 1;
        self.lots.insert(self.last_lot, Lot { snapshot, watch, ..Lot::default() });
        self.last_lot
    }

    fn covered(&mut self, cover: Cover, stands: Stands<'_>, time: Duration) -> Option<&mut Lot> {
        let lot = self.lots.get_mut(&cover.0)?;
        (!lot.is_due && lot.watch.as_ref().is_some_and(|watch| stands(watch, time))).then_some(lot)
    }

    /// Puts attributes on record, if the kernel may keep them, and so read pages, for `time`.
    pub(super) fn keep_attributes(
        &mut self,
        cover: Cover,
        node: INodeNo,
        stands: Stands<'_>,
        time: Duration,
    ) -> bool {
        let is_kept = self.has_only_current_pages(cover, stands, time);
        let lot = self.lots.get_mut(&cover.0).filter(|_| is_kept);
        lot.map(|lot| lot.attributes.insert(node.0)).is_some()
    }

    /// Puts pages on record, if their cover lasts until they can be dropped.
    pub(super) fn keep_pages(
        &mut self,
        cover: Cover,
        node: INodeNo,
        range: (u64, u32),
        stands: Stands<'_>,
    ) -> bool {
        self.covered(cover, stands, FILL_MARGIN).map(|lot| lot.add_pages(node, range)).is_some()
    }

    /// Puts pages on record that have no cover. The kernel has no other way to read for an open
    /// file that uses pages.
    pub(super) fn lend_pages(&mut self, snapshot: u64, node: INodeNo, range: (u64, u32)) {
        let number = self.open_lot(snapshot, false).unwrap_or_else(|| self.add_lot(snapshot, None));
        self.lots.entry(number).and_modify(|lot| lot.add_pages(node, range));
    }

    /// The kernel reads these pages, so it has lost them, and keeps them locked until the reply.
    pub(super) fn forget_pages(&mut self, node: INodeNo, range: (u64, u32)) {
        self.lots.values_mut().for_each(|lot| lot.pages.remove(node.0, bytes(range)));
    }

    /// Whether this cover lasts for `time`, and no page of its snapshot can be outdated.
    pub(super) fn has_only_current_pages(
        &mut self,
        cover: Cover,
        stands: Stands<'_>,
        time: Duration,
    ) -> bool {
        let snapshot = self.covered(cover, stands, time).map(|lot| lot.snapshot);
        let is_current =
            |lot: &Lot| lot.watch.as_ref().is_some_and(|it| stands(it, Duration::ZERO));
        snapshot.is_some_and(|of| self.lots.values().filter(|it| it.snapshot == of).all(is_current))
    }

    /// Whether the kernel has nothing whose watch is broken. Otherwise that is dropped next.
    pub(super) fn is_current(&mut self, is_unbroken: IsUnbroken<'_>) -> bool {
        !self.make_due(|lot| lot.watch.as_ref().is_some_and(|watch| !is_unbroken(watch)))
    }

    /// Finds what has no cover that outlasts a drop, or is too much.
    pub(super) fn judge(&mut self, stands: Stands<'_>) {
        let records = self.lots.values().map(|lot| lot.attributes.len() + lot.pages.len());
        let is_full = records.sum::<usize>() > RECORDS_MAX
            || self.lots.values().map(|lot| lot.bytes).sum::<u64>() > BYTES_MAX;
        self.make_due(|lot| is_full || !lot.watch.as_ref().is_some_and(|it| stands(it, MARGIN)));
    }

    /// Returns whether it has `picked` any lot.
    fn make_due(&mut self, picked: impl Fn(&Lot) -> bool) -> bool {
        let mut is_any = false;
        for lot in self.lots.values_mut().filter(|lot| picked(lot)) {
            (lot.is_due, is_any) = (true, true);
        }
        self.is_dropping |= is_any;
        self.has_news |= is_any;
        is_any
    }

    /// The next drop. The last one is done.
    fn next_drop(&mut self) -> Option<Task> {
        loop {
            let (&number, lot) = self.lots.iter_mut().find(|(_, lot)| lot.is_due)?;
            if let Some(node) = lot.attributes.pop_first() {
                return Some(Task::Expire(INodeNo(node)));
            }
            if let Some((node, bytes)) = lot.pages.pop(DROP_BYTES_MAX) {
                return Some(Task::Drop(INodeNo(node), bytes));
            }
            self.lots.remove(&number);
        }
    }
}

/// The table of one mount. Clones share it. Whoever needs the connection's lock takes that first.
#[derive(Clone, Default)]
pub(crate) struct SnapshotRecords(Arc<(Mutex<Table>, Condvar)>);

impl fmt::Debug for SnapshotRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotRecords").finish_non_exhaustive()
    }
}

impl SnapshotRecords {
    pub(super) fn with<T>(&self, with: impl FnOnce(&mut Table) -> T) -> T {
        let (table, news) = &*self.0;
        let mut table = table.lock();
        let result = with(&mut table);
        if std::mem::take(&mut table.has_news) {
            news.notify_one();
        }
        result
    }

    /// Waits for something to do. `None` after [`Self::end`].
    pub(super) fn next_task(&self) -> Option<Task> {
        let (table, news) = &*self.0;
        let mut table = table.lock();
        loop {
            if table.has_ended {
                table.lots.clear();
                let waiting = std::mem::take(&mut table.waiting);
                return (!waiting.is_empty()).then_some(Task::Resume(waiting));
            } else if table.is_dropping {
                let task = table.next_drop();
                table.is_dropping = task.is_some();
                return task.or_else(|| Some(Task::Resume(std::mem::take(&mut table.waiting))));
            } else if table.lots.is_empty() {
                news.wait(&mut table);
            } else if news.wait_for(&mut table, TICK).timed_out() {
                return Some(Task::Judge);
            }
        }
    }

    /// Has the kernel drop everything, then drops `busy`. Its open files outlast the mount.
    pub(crate) fn drop_all(&self, busy: impl Send + 'static) {
        self.with(|table| {
            if !table.has_ended && table.make_due(|_| true) {
                table.waiting.push(Box::new(busy));
            }
        });
    }

    /// The kernel has released the mount.
    pub(in crate::fuse) fn end(&self) {
        self.with(|table| (table.has_ended, table.has_news) = (true, true));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_that_begins_during_the_drop_of_its_file_is_not_waited_for() {
        let (mut table, file) = (Table::default(), INodeNo(2));
        table.lend_pages(1, file, (0, 3 << 20));
        table.make_due(|_| true);
        let next = |table: &mut Table| match table.next_drop() {
            Some(Task::Drop(_, bytes)) => Some(bytes),
            _ => None,
        };
        assert_eq!(next(&mut table), Some(0..1 << 20));
        table.forget_pages(file, (1 << 20, 1 << 20));
        assert_eq!([next(&mut table), next(&mut table)], [Some(2 << 20..3 << 20), None]);
    }
}

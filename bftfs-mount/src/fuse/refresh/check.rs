//! One check of one open file: what has become of it, and what the kernel has to be told.

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bftfs_fs::{
    Attributes, Call, Errno, Operation, Outcome, ROOT, Response, Touch, decode_outcome,
};
use bftfs_proto::client::{ChangeWatch, How};
use fuser::INodeNo;

use super::Refresher;
use crate::session::refresh::{Demand, Refresh};

/// The deadline of a guess. Without a quorum it fails much earlier.
const GUESS_TIMEOUT: Duration = Duration::from_secs(10);

/// However it ends, its waiters go on and the next one follows.
struct Check {
    refresher: Arc<Refresher>,
    file: Arc<Refresh>,
    demand: Demand,
    /// How often the kernel had set the size when it began.
    cuts: u64,
}

/// What a check has found.
#[derive(Default)]
struct Found {
    attributes: Option<Attributes>,
    watch: Option<ChangeWatch>,
    /// The last byte, if the file has outgrown the kernel's size.
    last: Option<u8>,
}

impl Refresher {
    /// Checks a file now, or after the check that is under way.
    pub(super) fn check(self: &Arc<Self>, file: Arc<Refresh>, demand: Demand) {
        if let Some(demand) = file.demand(demand) {
            self.begin(file, demand);
        }
    }

    fn begin(self: &Arc<Self>, file: Arc<Refresh>, demand: Demand) {
        let (size, ino) = (self.volume.mapped().size(&file), file.ino);
        file.lock().checked = Instant::now();
        let cuts = size.map_or(0, |size| size.cuts);
        let check = Check { refresher: Arc::clone(self), file, demand, cuts };
        if size.is_some() && !self.kernel.last_pages.is_ending() {
            check.ask(Operation::Getattr { ino }, |check, found| check.compare(found.as_ref()));
        }
    }
}

impl Drop for Check {
    fn drop(&mut self) {
        drop(mem::take(&mut self.demand));
        if let Some(demand) = self.file.next_demand() {
            self.refresher.begin(Arc::clone(&self.file), demand);
        }
    }
}

impl Check {
    /// Reads. Unless the check insists, that disturbs no other mount and sends no queued write, but
    /// may find no outcome.
    fn ask(self, operation: Operation, next: impl FnOnce(Self, Option<Outcome>) + Send + 'static) {
        let (connection, ino) = (self.refresher.volume.connection().clone(), self.file.ino);
        let call = Call { credentials: self.file.lock().who.clone(), operation };
        let encoded = call.encode();
        let (owns, cached) =
            connection.cached(|files, cache| (files.owns(ino), cache.lookup(&encoded)));
        if let Some(result) = cached.filter(|_| !owns) {
            next(self, decode_outcome(&result).ok());
        } else if owns || self.demand.insists {
            connection.submit(call, How::Read, move |outcome| next(self, outcome.ok()));
        } else {
            connection.send(encoded, How::Guess, GUESS_TIMEOUT, move |result| {
                next(self, result.ok().and_then(|result| decode_outcome(&result).ok()));
            });
        }
    }

    fn compare(self, outcome: Option<&Outcome>) {
        let now = match outcome {
            Some(Ok(Response::Attributes(now))) => *now,
            // The file is gone, and its pages are all that is left of it.
            Some(Err(Errno::ESTALE)) => return,
            _ => return self.without_attributes(),
        };
        let (volume, who) = (&self.refresher.volume, self.file.lock().who.clone());
        let watch = volume.connection().host(|host, _| host.watch_file(&who, &now));
        let found = Found { attributes: Some(now), watch, last: None };
        let Some(size) = volume.mapped().size(&self.file) else { return };
        self.file.lock().needs_stat |= now.size < size.likely();
        if now.size <= size.floor {
            return self.tell(found);
        }
        let (offset, touch) = (now.size - 1, Touch::Never);
        self.ask(
            Operation::Read { ino: now.ino, offset, length: 1, touch },
            move |check, outcome| {
                let last = match outcome {
                    Some(Ok(Response::Data(data))) => data.to_bytes().first().copied(),
                    // Then the kernel cannot read it either.
                    Some(Err(Errno::EACCES)) => Some(0),
                    _ => None,
                };
                let watch = found.watch.filter(|_| last.is_some());
                check.tell(Found { last, watch, ..found });
            },
        );
    }

    /// The file may be delegated to another mount, so its pages go. But an outage must not take the
    /// pages of running programs: then not even the root, which is never delegated, has an answer.
    fn without_attributes(self) {
        if !self.demand.waiters.is_empty() {
            self.tell(Found::default());
        } else if self.file.lock().has_pages {
            self.ask(Operation::Getattr { ino: ROOT }, |check, outcome| {
                if outcome.is_some() {
                    check.tell(Found::default());
                }
            });
        }
    }

    fn tell(self, found: Found) {
        let mut state = self.file.lock();
        let (then, now) = (state.seen, found.attributes);
        let is_same = then.zip(now).is_some_and(|(a, b)| (a.ctime, a.size) == (b.ctime, b.size));
        let drops = state.has_pages && !is_same;
        if !drops && found.last.is_none() {
            (state.seen, state.watch) = (now, found.watch.map(Arc::new));
            return;
        }
        drop(state);
        // From attributes, the kernel learns of all changes but those that keep the mtime.
        let told = self.refresher.volume.mapped().size(&self.file).and_then(|size| size.told);
        let is_evident = told.zip(now).is_some_and(|(told, now)| !drops || told.1 != now.mtime);
        let may_wait = is_evident && self.demand.waiters.is_empty();
        let is_put_off = move |check: &Self| may_wait && check.refresher.is_asked_for(&check.file);
        if is_put_off(&self) {
            return;
        }
        self.refresher.kernel.clone().aside(move |kernel| {
            let mapped = self.refresher.volume.mapped();
            if mapped.is_mapped(self.file.ino) {
                mapped.reads.wait();
            }
            // Either this finds a request for attributes, or that finds the notification.
            self.file.lock().is_notifying = true;
            let notifies = !is_put_off(&self) && !kernel.last_pages.is_ending();
            if notifies {
                self.notify(found, drops);
            }
            let mut state = self.file.lock();
            state.is_notifying = false;
            state.notified = notifies.then(Instant::now).or(state.notified);
            drop(state);
            drop(self);
        });
    }

    /// Blocks while pages are locked.
    fn notify(&self, found: Found, drops: bool) {
        if drops {
            self.file.lock().begin_drop();
            let is_dropped = self.refresher.kernel.drop_now(INodeNo(self.file.ino.0), (0, 0));
            self.file.lock().end_drop(is_dropped);
            if !is_dropped {
                return;
            }
        }
        let grown = found.attributes.zip(found.last);
        let is_done = grown.is_none_or(|(now, last)| self.grow(now.size, last));
        let mut state = self.file.lock();
        (state.seen, state.watch) =
            (found.attributes, found.watch.filter(|_| is_done).map(Arc::new));
    }

    /// Raises the kernel's size. Only storing a byte does that.
    fn grow(&self, size: u64, last: u8) -> bool {
        let Refresher { volume, kernel, .. } = &*self.refresher;
        let (ino, node) = (self.file.ino, INodeNo(self.file.ino.0));
        // A truncation here may have come after the attributes.
        let Some(known) = volume.mapped().size(&self.file).filter(|it| it.cuts == self.cuts) else {
            return false;
        };
        // If the kernel knows of that byte, a mapping may have changed it.
        if known.told.is_some_and(|(told, _)| told >= size) && volume.mapped().is_mapped(ino) {
            self.file.lock().needs_stat = true;
            return true;
        }
        volume.follow_kernel(ino.0, |pages| pages.written(size));
        volume.attribute_cache().extended(ino, size);
        // Until the drop, a page may have anything beyond the old end.
        let old = known.likely().min(size - 1);
        volume.follow_kernel(ino.0, |pages| pages.ignore(old..size));
        let is_done = kernel.store_now(node, size - 1, last)
            && kernel.drop_now(node, (known.floor.min(old).cast_signed(), 0));
        volume.follow_kernel(ino.0, |pages| pages.ignore(0..0));
        is_done
    }
}

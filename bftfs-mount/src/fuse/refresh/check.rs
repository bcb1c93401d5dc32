//! One check of one open file: what has become of it, and what the kernel has to be told.

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bftfs_fs::{Attributes, Call, Errno, Operation, Outcome, Response, Touch, decode_outcome};
use bftfs_proto::client::{ChangeWatch, How};
use fuser::INodeNo;

use super::{ALL, READ_PATIENCE, Refresher, TICK};
use crate::session::Completion;
use crate::session::refresh::{Refresh, Waiters};

/// The deadline of a guess. Without a quorum it fails much earlier.
const GUESS_TIMEOUT: Duration = Duration::from_secs(10);

/// However it ends, its waiters go on and the next one follows.
struct Check {
    refresher: Arc<Refresher>,
    file: Arc<Refresh>,
    waiters: Waiters,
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
    pub(super) fn check(self: &Arc<Self>, file: Arc<Refresh>, waiters: Waiters) {
        if let Some(waiters) = file.demand(waiters) {
            self.begin(file, waiters);
        }
    }

    fn begin(self: &Arc<Self>, file: Arc<Refresh>, waiters: Waiters) {
        let (size, ino) = (self.volume.mapped().size(&file), file.ino);
        file.lock().checked = Instant::now();
        let cuts = size.map_or(0, |size| size.cuts);
        let check = Check { refresher: Arc::clone(self), file, waiters, cuts };
        if size.is_none() || self.kernel.last_pages.is_ending() {
            return;
        }
        let getattr = Operation::Getattr { ino };
        if !check.waiters.is_empty() || !self.must_classify(&check.file) {
            return check.ask(getattr, |check, found| check.compare(found.as_ref()));
        }
        check.ask(Operation::RetainedTop { ino }, move |check, top| {
            check.ask(getattr, move |check, found| {
                // A file that has gone lies in no directory.
                let top = top.filter(|_| matches!(found, Some(Ok(_))));
                let may_be_erased = top.map(|top| top != Ok(Response::RetainedTop(None)));
                check.file.lock().may_be_erased = may_be_erased;
                check.compare(found.as_ref());
            });
        });
    }
}

impl Drop for Check {
    fn drop(&mut self) {
        drop(mem::take(&mut self.waiters));
        let file = vec![Arc::clone(&self.file)];
        Arc::clone(&self.refresher).mend_sizes(file, None, Completion::new(|_| ()));
        if let Some(waiters) = self.file.next_demand() {
            self.refresher.begin(Arc::clone(&self.file), waiters);
        }
    }
}

impl Check {
    /// Reads, which ends another mount's delegation, and waits through an outage. A tick guesses
    /// first, because that sends no queued write.
    fn ask(self, operation: Operation, next: impl FnOnce(Self, Option<Outcome>) + Send + 'static) {
        let (connection, ino) = (self.refresher.volume.connection().clone(), self.file.ino);
        let call = Call { credentials: self.file.lock().who.clone(), operation };
        let encoded = call.encode();
        let (owns, cached) =
            connection.cached(|files, cache| (files.owns(ino), cache.lookup(&encoded)));
        if let Some(result) = cached.filter(|_| !owns) {
            next(self, decode_outcome(&result).ok());
        } else if owns || !self.waiters.is_empty() {
            connection.submit(call, How::Read, move |outcome| next(self, outcome.ok()));
        } else {
            connection.clone().send(encoded, How::Guess, GUESS_TIMEOUT, move |result| {
                if let Ok(result) = result {
                    return next(self, decode_outcome(&result).ok());
                }
                connection.submit(call, How::Read, move |outcome| next(self, outcome.ok()));
            });
        }
    }

    fn compare(self, outcome: Option<&Outcome>) {
        let may_be_erased = self.file.lock().may_be_erased != Some(false);
        let now = match outcome {
            // A read-only client keeps no removed file, so its pages are all that is left of a
            // program that was replaced while it runs.
            Some(Ok(Response::Attributes(now)))
                if self.waiters.is_empty() && self.file.lock().has_only_lost_its_name(now) =>
            {
                return;
            }
            Some(Err(Errno::ESTALE)) if !may_be_erased => return,
            Some(Err(Errno::ESTALE)) => return self.tell(Found::default()),
            Some(Ok(Response::Attributes(now))) => *now,
            // An outage must not take the pages of running programs.
            _ if self.waiters.is_empty() => return,
            _ => return self.tell(Found::default()),
        };
        let (volume, who) = (&self.refresher.volume, self.file.lock().who.clone());
        let watch = volume.connection().host(|host, _| host.watch_file(&who, &now));
        let found = Found { attributes: Some(now), watch, last: None };
        let Some(size) = volume.mapped().size(&self.file) else { return };
        let mut state = self.file.lock();
        if now.size < size.likely() || state.untold_size.is_some() {
            state.untold_size = Some(now.size);
        }
        drop(state);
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

    fn tell(self, found: Found) {
        let mut state = self.file.lock();
        let now = found.attributes;
        let drops = state.has_pages_before(now.as_ref());
        if !drops && found.last.is_none() {
            (state.seen, state.watch) = (now, found.watch.map(Arc::new));
            return;
        }
        drop(state);
        // From attributes with another size, the kernel learns that all its pages are old.
        let size = self.refresher.volume.mapped().size(&self.file);
        let is_evident =
            size.zip(now).is_some_and(|(size, now)| !drops || size.likely() != now.size);
        let may_wait = is_evident && self.waiters.is_empty();
        let is_put_off = move |check: &Self| may_wait && check.refresher.is_asked_for(&check.file);
        if is_put_off(&self) {
            return;
        }
        self.refresher.kernel.clone().aside(move |kernel| {
            // Either this finds a request for attributes, or that finds the notification.
            let notifying = self.file.notifying();
            if !is_put_off(&self) && !kernel.last_pages.is_ending() {
                self.notify(found, drops);
            }
            drop(notifying);
            drop(self);
        });
    }

    /// Blocks while pages are locked.
    fn notify(&self, found: Found, drops: bool) {
        let is_dropped = !drops || self.drop_stale_pages();
        let grown = found.attributes.zip(found.last);
        let is_done = is_dropped && grown.is_none_or(|(now, last)| self.grow(now.size, last));
        let mut state = self.file.lock();
        state.has_unknown_pages |= !is_dropped;
        state.seen = found.attributes.filter(|_| is_dropped);
        state.watch = found.watch.filter(|_| is_done).map(Arc::new);
    }

    fn drop_stale_pages(&self) -> bool {
        let (refresher, file) = (&self.refresher, &self.file);
        let patience = if self.waiters.is_empty() { TICK } else { READ_PATIENCE };
        if refresher.volume.mapped().is_mapped(file.ino) && !file.lock().has_unknown_pages {
            return refresher.drop_pages(file, refresher.stale_pages(file), patience);
        }
        file.lock().begin_drop();
        let is_dropped = refresher.drop_pages(file, [ALL], patience);
        file.lock().end_drop(is_dropped);
        is_dropped
    }

    /// Raises the kernel's size. Only storing a byte does that, which is safe as long as no program
    /// has learned of that byte.
    fn grow(&self, size: u64, last: u8) -> bool {
        let Refresher { volume, kernel, .. } = &*self.refresher;
        let (ino, node) = (self.file.ino, INodeNo(self.file.ino.0));
        let _growing = self.file.growing.write();
        // A truncation here may have come after the attributes.
        let Some(known) = volume.mapped().size(&self.file).filter(|it| it.cuts == self.cuts) else {
            return false;
        };
        if known.likely() >= size && volume.mapped().is_writable(ino) {
            self.file.lock().untold_size = Some(size);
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
        // One that could not wait may have come before the store.
        let cut = volume.mapped().size(&self.file).filter(|it| it.cuts != self.cuts);
        if let Some(cut) = cut {
            self.file.lock().untold_size = Some(cut.likely());
        }
        is_done && cut.is_none()
    }
}

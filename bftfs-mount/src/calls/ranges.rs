//! Calls about parts of open files: seeking, allocating, copying.

use std::sync::Arc;

use bftfs_fs::{Allocation, Attributes, Operation, Sought, Touch};
use tracing::warn;

use super::Volume;
use super::handles::Handle;
use crate::session::wire::{Progress, Written};
use crate::session::{Backend, Completion, Error};

/// A copy that ends within so many bytes of its source is small.
const SMALL_COPY_BYTES: u64 = 256 << 10;

impl<C: Backend> Volume<C> {
    /// Returns the offset of the next data or hole in an open file, from `offset` on (lseek(2)).
    pub fn seek(&self, handle: u64, offset: u64, sought: Sought, call: Completion<u64>) {
        let file = match self.inner.handles.get(handle) {
            Ok(file) => file,
            Err(error) => return call.finish(Err(error)),
        };
        let ino = file.ino;
        let operation = move |offset| Operation::Seek { ino, offset, sought };
        let mapped = self.inner.session.files.mapped(ino);
        if offset >= mapped {
            return self.in_steps((file, None), offset, operation, call, Completion::finish);
        }
        // Only the kernel knows where a mapping wrote, so all that it may have counts as data.
        // Having the kernel write back and drop the pages would lose what calls read into them.
        let (volume, who) = (self.clone(), file.who.clone());
        let next = move |call: Completion<_>, answer: Result<Attributes, Error>| match (
            answer.map(|found| found.size),
            sought,
        ) {
            (Ok(size), _) if offset >= size => call.finish(Err(Error::NXIO)),
            (Ok(_), Sought::Data) => call.finish(Ok(offset)),
            (Ok(size), Sought::Hole) if mapped < size => {
                volume.in_steps((file, None), mapped, operation, call, Completion::finish);
            }
            (size, _) => call.finish(size),
        };
        self.client().ask(who, Operation::Getattr { ino }, call, next);
    }

    /// Allocates, punches or zeroes a range of an open file (fallocate(2)).
    pub fn allocate(
        &self,
        handle: u64,
        offset: u64,
        length: u64,
        how: Allocation,
        call: Completion<()>,
    ) {
        let file = match self.usable(handle) {
            Ok(file) => file,
            Err(error) => return call.finish(Err(error)),
        };
        let (ino, end) = (file.ino, offset.saturating_add(length));
        let operation = move |offset| {
            let length = end.saturating_sub(offset);
            Operation::Allocate { ino, offset, length, how }
        };
        let call = self.write_starts(ino, call);
        let (end, told) = (self.ending(file.if_synced()), Some(file.told()));
        self.in_steps((file, told), offset, operation, call, |call, found| {
            end(call, found.map(drop));
        });
    }

    /// Copies from one open file to another, or within one. Returns the number of bytes: fewer than
    /// `length` at the end of the file, and if it is more than one operation copies.
    pub fn copy(&self, from: (u64, u64), to: (u64, u64), length: u64, call: Completion<u32>) {
        let (source, target) = match (self.usable(from.0), self.usable(to.0)) {
            (Ok(source), Ok(target)) => (source, target),
            (Err(error), _) | (_, Err(error)) => return call.finish(Err(error)),
        };
        // An operation has the rights of one user. And after a copy the kernel discards whole pages
        // of the target, with what a mapping has changed. After EXDEV it copies by itself.
        if source.who != target.who || self.inner.session.files.is_mapped(target.ino) {
            return call.finish(Err(Error::XDEV));
        }
        // That is also cheaper than returning a delegation, if the file is small. But the kernel
        // would copy old pages of a mapped one.
        let is_small = from.1.saturating_add(length) <= SMALL_COPY_BYTES;
        if is_small
            && !self.inner.session.files.is_mapped(source.ino)
            && self.client().are_apart(source.ino, target.ino)
        {
            return call.finish(Err(Error::XDEV));
        }
        let operation = Operation::Copy {
            ino: source.ino,
            offset: from.1,
            target: target.ino,
            target_offset: to.1,
            length,
            touch: if source.keeps_atime { Touch::Never } else { self.inner.policy.touch },
        };
        let call = self.write_starts(target.ino, call);
        let end = self.ending(target.if_synced());
        self.change_contents((&target, target.told()), operation, call, |call, answer| {
            end(call, answer.map(|copied: Written| copied.0));
        });
    }

    /// Sends `operation` for `offset`, and again for each offset that the replicas reached, until
    /// it is complete: one operation does a bounded amount of work. One that changes the file has
    /// the losses that were `told` when the call began.
    fn in_steps<T: 'static>(
        &self,
        (file, told): (Arc<Handle>, Option<u64>),
        offset: u64,
        operation: impl Fn(u64) -> Operation + Send + 'static,
        call: Completion<T>,
        end: impl FnOnce(Completion<T>, Result<u64, Error>) + Send + 'static,
    ) {
        let (volume, step, again) = (self.clone(), operation(offset), (Arc::clone(&file), told));
        let next = move |call, answer| match answer {
            Ok(Progress::Reached(reached)) if reached > offset => {
                volume.in_steps(again, reached, operation, call, end);
            }
            Ok(Progress::Reached(_)) => {
                warn!("a quorum of replicas makes no progress; do they run another version?");
                end(call, Err(Error::IO));
            }
            Ok(Progress::Ended(found)) => end(call, Ok(found)),
            Err(error) => end(call, Err(error)),
        };
        match told {
            Some(told) => self.change_contents((&file, told), step, call, next),
            None => self.client().ask(file.who.clone(), step, call, next),
        }
    }
}

//! Calls about parts of open files: seeking, allocating, copying.

use bftfs_file_client::is_of_snapshots;
use bftfs_fs::{Allocation, Attributes, Operation, Sought, Touch};

use super::Volume;
use crate::session::{Completion, Error};

/// A copy that ends within so many bytes of its source is small.
const SMALL_COPY_BYTES: u64 = 256 << 10;

impl Volume {
    /// Returns the offset of the next data or hole in an open file, from `offset` on (lseek(2)).
    pub fn seek(&self, handle: u64, offset: u64, sought: Sought, call: Completion<u64>) {
        let file = match self.inner.handles.get(handle) {
            Ok(file) => file,
            Err(error) => return call.finish(Err(error)),
        };
        let ino = file.ino;
        let operation = move |offset| Operation::Seek { ino, offset, sought };
        let mapped = self.mapped().end(ino);
        if offset >= mapped {
            return self.session().ask(
                file.who.clone(),
                operation(offset),
                call,
                Completion::finish,
            );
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
                volume.session().ask(file.who.clone(), operation(mapped), call, Completion::finish);
            }
            (size, _) => call.finish(size),
        };
        self.session().ask(who, Operation::Getattr { ino }, call, next);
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
        let file = match self.inner.handles.get(handle) {
            Ok(file) => file,
            Err(error) => return call.finish(Err(error)),
        };
        let operation = Operation::Allocate { ino: file.ino, offset, length, how };
        self.change(&file, vec![operation], file.how.synced, call);
    }

    /// Copies from one open file to another, or within one. Returns the number of bytes: fewer than
    /// `length` at the end of the file, and if it is more than one operation copies.
    pub fn copy(&self, from: (u64, u64), to: (u64, u64), length: u64, call: Completion<u32>) {
        let (source, target) = match (self.usable(from.0), self.usable(to.0)) {
            (Ok(source), Ok(target)) => (source, target),
            (Err(error), _) | (_, Err(error)) => return call.finish(Err(error)),
        };
        // An operation has the rights of one user, and copies only live files. And after a copy the
        // kernel discards whole pages of the target, with what a mapping has changed. After EXDEV
        // it copies by itself.
        if source.who != target.who
            || is_of_snapshots(source.ino)
            || self.mapped().is_mapped(target.ino)
        {
            return call.finish(Err(Error::XDEV));
        }
        // That is also cheaper than returning a delegation, if the file is small. But the kernel
        // would copy old pages of a mapped one.
        let is_small = from.1.saturating_add(length) <= SMALL_COPY_BYTES;
        if is_small
            && !self.mapped().is_mapped(source.ino)
            && self.connection().files(|files| files.are_apart(source.ino, target.ino))
        {
            return call.finish(Err(Error::XDEV));
        }
        let operation = Operation::Copy {
            ino: source.ino,
            offset: from.1,
            target: target.ino,
            target_offset: to.1,
            length,
            touch: if source.how.keeps_atime { Touch::Never } else { self.inner.policy.touch },
        };
        self.change(&target, vec![operation], target.how.synced, call);
    }
}

//! Requests that change contents, and what the kernel does to its pages when it has the reply.

use std::ops::Range;
use std::time::Instant;

use bftfs_fs::{Allocation, Ino};
use fuser::{
    Errno, FileHandle, INodeNo, OpenFlags, ReplyCopyFileRange, ReplyEmpty, ReplyWrite, WriteFlags,
};

use super::asked::Asked;
use super::replies::process;
use super::{Extent, Fuse, convert};
use crate::calls::WriteTo;
use crate::session::wire::Written;
use crate::session::{Completion, Error};
use crate::stats::Kind;

/// A write of so many bytes is one operation, whatever groups its user has.
const ATOMIC_BYTES_MAX: usize = 1000 << 10;

impl Fuse {
    pub(super) fn write_file(
        &self,
        request: &Asked<'_>,
        (ino, FileHandle(handle), offset): (INodeNo, FileHandle, u64),
        data: &[u8],
        (write_flags, flags): (WriteFlags, OpenFlags),
        reply: ReplyWrite,
    ) {
        let to = convert::write_to(offset, flags, write_flags);
        let (mut started, mut is_in_pages) = (None, false);
        if matches!(to, WriteTo::Mapping(_)) {
            let extent = Extent { ino: Ino(ino.0), handle, offset, data: data.to_vec() };
            let Some(ticket) = self.kernel.last_pages.write_starts(extent) else {
                return reply.error(Errno::ENOTCONN);
            };
            started = Some((self.kernel.last_pages.clone(), ticket));
        } else {
            is_in_pages = self.volume.follow_write(handle, offset, data);
            if is_in_pages {
                self.make_room();
            }
        }
        let (volume, kernel, who) = (self.volume.clone(), self.kernel.clone(), process(request));
        let bytes = (offset.cast_signed(), (data.len() as u64).cast_signed());
        let call = self.call(request, Kind::Write, move |result: Result<Written, _>| {
            if let Some((last_pages, ticket)) = started {
                // After a loss, such a write does not tell that it has failed.
                let is_written = || {
                    result.is_ok()
                        && volume.connection().files(|files| files.losses(Ino(ino.0))) == 0
                };
                let is_refused = !result.as_ref().is_ok_and(|written| written.after.is_some());
                last_pages.write_ends(ticket, is_refused, is_written);
            }
            let stored = result.as_ref().map_or(0, |written| i64::from(written.count));
            let is_forbidden = result.as_ref().is_err_and(|errno| {
                [Errno::EPERM, Errno::EROFS].iter().any(|it| it.code() == errno.code())
            });
            let answer = move || match result {
                Ok(Written { count, .. }) => {
                    let end = offset + u64::from(count);
                    volume.follow_kernel(ino.0, |pages| pages.written(end));
                    volume.attribute_cache().extended(Ino(ino.0), end);
                    reply.written(count);
                }
                Err(errno) => {
                    volume.write_failed(handle, who);
                    reply.error(errno);
                }
            };
            if is_in_pages && stored < bytes.1 {
                return kernel.undo(ino, bytes, answer);
            }
            answer();
            // After other errors, the next write-back of these pages tries their bytes again.
            if is_forbidden && matches!(to, WriteTo::Mapping(_)) {
                kernel.drop_pages(ino, bytes, || ());
            }
        });
        // Newer kernels name the thread that began a write-back. The pages are those of all
        // programs, and must be written although that thread ends.
        if matches!(to, WriteTo::Mapping(_)) {
            call.set_unwatched(true);
        }
        let mut call = self.writing(ino, to, data, call);
        let told = self.volume.mapped().with_pages(Ino(ino.0), |pages| pages.size.told);
        if !matches!(to, WriteTo::Mapping(_)) && Some(offset + data.len() as u64) > told {
            call = self.extending(move |_| Ino(ino.0), is_in_pages, call);
        }
        self.volume.write_as(handle, to, data, convert::is_synced(flags), call);
    }

    /// As [`Self::changing`], but the mount keeps what the write tells of the file.
    fn writing(
        &self,
        node: INodeNo,
        to: WriteTo,
        data: &[u8],
        call: Completion<Written>,
    ) -> Completion<Written> {
        // An append that returns at once only guesses the attributes.
        let guesses = || self.volume.connection().files(|files| files.has_async_append());
        if !self.volume.attribute_cache().has_copies() || guesses() {
            return self.changing([node], call);
        }
        let (volume, kernel, asked) = (self.volume.clone(), self.kernel.clone(), Instant::now());
        let may_be_all = to == WriteTo::Offset(0) && data.len() <= ATOMIC_BYTES_MAX;
        let start = may_be_all.then(|| data.to_vec());
        call.map(move |result| {
            let after = result.as_ref().ok().and_then(|written| written.after);
            match after.filter(|_| !matches!(to, WriteTo::Mapping(_))) {
                Some(after) => volume.attribute_cache().written(&after, start.as_deref(), asked),
                None => volume.attribute_cache().changed(Ino(node.0)),
            }
            kernel.expire(node);
            result
        })
    }

    pub(super) fn allocated(
        &self,
        request: &Asked<'_>,
        ino: INodeNo,
        range: Range<u64>,
        how: Result<Allocation, Error>,
        reply: ReplyEmpty,
    ) -> Completion<()> {
        let volume = self.volume.clone();
        self.call(request, Kind::Fallocate, move |result| match result {
            Ok(()) => {
                if let Ok(how) = how {
                    volume.follow_kernel(ino.0, |pages| pages.allocated(range, how));
                }
                reply.ok();
            }
            Err(errno) => reply.error(errno),
        })
    }

    pub(super) fn copied(
        &self,
        request: &Asked<'_>,
        ino_in: INodeNo,
        (ino_out, offset_out): (INodeNo, u64),
        reply: ReplyCopyFileRange,
    ) -> Completion<u32> {
        let (volume, kernel) = (self.volume.clone(), self.kernel.clone());
        self.call(request, Kind::CopyFileRange, move |result: Result<u32, _>| match result {
            Ok(written) => {
                let end = offset_out + u64::from(written);
                volume.follow_kernel(ino_out.0, |pages| pages.written(end));
                volume.attribute_cache().extended(Ino(ino_out.0), end);
                reply.copied(written.into());
            }
            // The kernel copies by itself, from pages that may be old. Those of a mapping stay:
            // a read into one may be under way.
            Err(errno) if errno.code() == Errno::EXDEV.code() && !volume.is_mapped(ino_in.0) => {
                kernel.write_back(ino_in, move || reply.error(errno));
            }
            Err(errno) => reply.error(errno),
        })
    }
}

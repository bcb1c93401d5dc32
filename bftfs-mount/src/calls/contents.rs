//! Calls that read and write open files.

use bftfs_file_client::{FileCall, write_bytes_max};
use bftfs_fs::{Ino, Operation, Response, Touch};
use bytes::Bytes;
use tracing::warn;

use super::handles::Handle;
use super::{Requester, Volume};
use crate::session::pages::{self, Changes, Pages};
use crate::session::wire::Answer;
use crate::session::{Completion, Error};

/// What a read is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadHow {
    /// It fills the kernel's page cache. The pages are remembered: a mapping may change them.
    pub is_for_pages: bool,
    /// It leaves the time of last access alone (`O_NOATIME`).
    pub keeps_atime: bool,
}

/// Where to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteTo {
    /// From this offset on.
    Offset(u64),
    /// At the end of the file, which the replicas determine (`O_APPEND`).
    End,
    /// From this offset on, but only the bytes that a mapping changed, and none beyond the end.
    Mapping(u64),
}

impl Volume {
    /// Reads `length` bytes of an open file, fewer only at its end.
    pub fn read(&self, handle: u64, offset: u64, length: u32, call: Completion<Bytes>) {
        self.read_as(handle, (offset, length), ReadHow::default(), call);
    }

    /// The same with more to choose.
    pub fn read_as(&self, handle: u64, range: (u64, u32), how: ReadHow, call: Completion<Bytes>) {
        let file = match self.inner.handles.get(handle) {
            Ok(file) => file,
            Err(error) => return call.finish(Err(error)),
        };
        let touch = if how.keeps_atime { Touch::Never } else { self.inner.policy.touch };
        let (ino, (offset, length)) = (file.ino, range);
        let read = FileCall::Read { open: file.open, offset, length, touch };
        let volume = how.is_for_pages.then(|| self.clone());
        let fill = volume.as_ref().and_then(|volume| volume.mapped().fills_pages(ino));
        self.session().start(read, call, move |call, answer: Result<Bytes, Error>| {
            if let (Some(volume), Ok(data)) = (volume, &answer) {
                volume.mapped().hold_pages(ino, (offset, length as usize), data, true);
            }
            drop(fill);
            call.finish(answer);
        });
    }

    /// Writes an open file, and returns the number of bytes. Up to 1020 KiB these are all or none.
    pub fn write(&self, handle: u64, to: WriteTo, data: &[u8], call: Completion<u32>) {
        self.write_as(handle, to, data, false, call);
    }

    /// Writes as if the file had been opened with `O_DSYNC`. Pages of mappings are synced by
    /// [`Self::fsync`] only.
    pub fn write_synced(&self, handle: u64, to: WriteTo, data: &[u8], call: Completion<u32>) {
        self.write_as(handle, to, data, true, call);
    }

    pub(crate) fn write_as<T: Answer + From<u32>>(
        &self,
        handle: u64,
        to: WriteTo,
        data: &[u8],
        synced: bool,
        call: Completion<T>,
    ) {
        let file = match self.inner.handles.get(handle) {
            Ok(file) => file,
            Err(error) => return call.finish(Err(error)),
        };
        let (offset, append) = match to {
            WriteTo::Offset(offset) => (offset, false),
            WriteTo::End => (0, true),
            WriteTo::Mapping(offset) => return self.write_mapping(&file, offset, data, call),
        };
        // The kernel has these bytes in its pages, and only the reply can take them back.
        if file.how.uses_pages {
            self.connection().files(|files| files.disable_async_append(file.open));
        }
        let bytes_max = write_bytes_max(&file.who);
        let part = |at: usize| {
            let data = Bytes::copy_from_slice(&data[at..data.len().min(at + bytes_max)]);
            Operation::Write { ino: file.ino, offset: offset + at as u64, append, data }
        };
        let parts: Vec<_> = (0..data.len().max(1)).step_by(bytes_max).map(part).collect();
        self.change(&file, parts, synced || file.how.synced, call);
    }

    /// The answer has attributes only if all the bytes were written.
    fn write_mapping<T: Answer + From<u32>>(
        &self,
        file: &Handle,
        offset: u64,
        data: &[u8],
        call: Completion<T>,
    ) {
        // The remembered pages stay as they are.
        if self.connection().files(|files| files.has_lost_locks(file.open)) {
            return call.finish(Err(Error::IO));
        }
        let (ino, length, files) = (file.ino, data.len(), self.mapped());
        let losses = self.connection().files(|files| files.losses(ino));
        let before = files.with_pages(ino, |pages| pages.baseline(offset, data, losses));
        let runs = pages::runs(&before.unwrap_or_default(), data);
        let part =
            |Changes { runs, data }| Operation::WriteBack { ino, offset, runs, data: data.into() };
        let changes = pages::changes(&runs, data, write_bytes_max(&file.who));
        let parts: Vec<_> = changes.into_iter().map(part).collect();
        let transfer = files.refresh(ino).map(|file| file.transfers.begin());
        // At once, because a call that the kernel makes meanwhile may change the pages again.
        files.hold_pages(ino, (offset, length), data, false);
        files.with_pages(ino, |pages| pages.writes_back(offset, &runs));
        let volume = self.clone();
        let change = FileCall::Change { open: file.open, parts, synced: false };
        self.session().start(change, call, move |call, answer: Result<Response, Error>| {
            drop(transfer);
            let count = u32::try_from(length).expect("a request of the kernel");
            let changed: usize = runs.iter().map(|(start, end)| end - start).sum();
            let answer = answer.and_then(|response| match response {
                Response::Written { count: stored, attributes } if stored as usize == changed => {
                    Ok(T::of(Response::Written { count, attributes }))
                }
                // A later part has failed.
                Response::Written { .. } => Err(Error::IO),
                _ => Ok(None),
            });
            if !matches!(answer, Ok(Some(_))) {
                volume.mapped().with_pages(ino, |pages| pages.failed(offset, &runs));
                // Only msync, fsync and close report this error to the program.
                let error = answer.as_ref().err().unwrap_or(&Error::IO);
                warn!(
                    "inode {ino}: lost {length} bytes at offset {offset} that a mapping changed: \
                     {error}"
                );
            }
            call.finish(answer.map(|written| written.unwrap_or_else(|| count.into())));
        });
    }

    /// Notes that a write of `process` was answered with an error.
    pub fn write_failed(&self, handle: u64, process: Requester) {
        let file = self.inner.handles.get(handle);
        file.into_iter().for_each(|file| file.write_failed(process));
    }

    /// Whether a mapping may have changed the file, and the kernel not have written it back.
    #[must_use]
    pub fn is_mapped(&self, ino: u64) -> bool {
        self.mapped().is_mapped(Ino(ino))
    }

    /// A program writes at the offset that the kernel names. If the open file uses the page cache,
    /// the pages have these bytes already. Returns whether it does.
    pub(crate) fn follow_write(&self, handle: u64, offset: u64, data: &[u8]) -> bool {
        let Some(file) = self.inner.handles.get(handle).ok().filter(|file| file.how.uses_pages)
        else {
            return false;
        };
        let files = self.mapped();
        let _fill = files.fills_pages(file.ino);
        files.with_pages(file.ino, |pages| pages.overwrite(offset, data));
        // The kernel keeps those that were written whole, without reading them.
        if let Some((at, whole)) = pages::whole(offset, data) {
            files.hold_pages(file.ino, (at, whole.len()), whole, true);
        }
        true
    }

    /// Whether an open file must not be read from the page cache, because its locks were lost.
    pub(crate) fn has_unusable_pages(&self, handle: u64) -> bool {
        self.inner.handles.get(handle).is_ok_and(|file| {
            file.how.uses_pages && self.connection().files(|files| files.has_lost_locks(file.open))
        })
    }

    /// Notes what the kernel does to its pages of a file when it gets the reply that follows.
    pub(crate) fn follow_kernel(&self, ino: u64, change: impl FnOnce(&mut Pages)) {
        self.mapped().with_pages(Ino(ino), change);
    }
}

//! Calls that read and write open files.

use std::sync::Arc;
use std::time::Instant;
use std::vec::IntoIter;

use bftfs_fs::behind::write_bytes_max;
use bftfs_fs::{Operation, READ_BYTES_MAX, Touch};
use bytes::Bytes;
use tracing::warn;

use super::handles::Handle;
use super::{Ino, Requester, Volume};
use crate::session::ahead::PIECES_MIN;
use crate::session::pages::{self, Changes, Pages};
use crate::session::wire::Written;
use crate::session::{Backend, Completion, Error};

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

impl<C: Backend> Volume<C> {
    /// Reads `length` bytes of an open file, fewer only at its end.
    pub fn read(&self, handle: u64, offset: u64, length: u32, call: Completion<Bytes>) {
        self.read_as(handle, (offset, length), ReadHow::default(), call);
    }

    /// The same with more to choose.
    pub fn read_as(&self, handle: u64, range: (u64, u32), how: ReadHow, call: Completion<Bytes>) {
        let file = match self.usable(handle) {
            Ok(file) => file,
            Err(error) => return call.finish(Err(error)),
        };
        let touch = if how.keeps_atime { Touch::Never } else { self.inner.policy.touch };
        if !how.is_for_pages {
            return self.read_file(&file, range, touch, call, Completion::finish);
        }
        let (volume, ino, (offset, length)) = (self.clone(), file.ino, range);
        self.read_file(&file, range, touch, call, move |call, answer| {
            if let Ok(data) = &answer {
                volume.inner.session.files.hold_pages(ino, offset, length as usize, data);
            }
            call.finish(answer);
        });
    }

    fn read_file<T: 'static>(
        &self,
        file: &Handle,
        (offset, length): (u64, u32),
        touch: Touch,
        call: Completion<T>,
        next: impl FnOnce(Completion<T>, Result<Bytes, Error>) + Send + 'static,
    ) {
        let (ino, length) = (file.ino, length.min(READ_BYTES_MAX));
        let (who, caches) = (&file.who, self.inner.policy.caches);
        file.reading.follow_link(self.inner.session.ahead.is_slow());
        let cached = caches.then(|| self.client().cached_contents(who, (ino, offset, length)));
        if let Some(data) = cached.flatten() {
            next(call, Ok(data));
            self.read_ahead(file, offset, length);
        } else {
            self.fetch(file, (offset, length), touch, call, next);
        }
        if length > 0 {
            let read = |touch| Operation::Read { ino, offset: 0, length: 1, touch };
            self.touch_later(ino, who, touch, read);
        }
    }

    /// Submits a read. If answers are cached, it asks for more than the program does.
    fn fetch<T: 'static>(
        &self,
        file: &Handle,
        (offset, length): (u64, u32),
        touch: Touch,
        call: Completion<T>,
        next: impl FnOnce(Completion<T>, Result<Bytes, Error>) + Send + 'static,
    ) {
        let ino = file.ino;
        let caches = self.inner.policy.caches && !self.client().owns(ino);
        let range = if caches { file.reading.wanted(offset, length) } else { (offset, length) };
        let skip = usize::try_from(offset - range.0).expect("less than a piece");
        let next = move |call: Completion<T>, found: Result<Bytes, Error>| {
            let part = |data: Bytes| {
                let from = skip.min(data.len());
                data.slice(from..data.len().min(from + length as usize))
            };
            next(call, found.map(part));
        };
        let touch = self.inner.policy.at_once(touch);
        let operation = Operation::Read { ino, offset: range.0, length: range.1, touch };
        if caches {
            let (volume, who) = (self.clone(), file.who.clone());
            let ask = move || volume.client().ask(who, operation, call, next);
            self.inner.session.ahead.after((ino, range.0, range.1), Box::new(ask));
            self.read_ahead(file, offset, length);
        } else {
            self.client().ask(file.who.clone(), operation, call, next);
        }
    }

    /// Fetches what a program that reads a file from front to back will ask for next.
    fn read_ahead(&self, file: &Handle, offset: u64, length: u32) {
        let (ino, ahead) = (file.ino, &self.inner.session.ahead);
        let pieces = file.reading.ahead(offset, length, self.inner.policy.pieces_ahead);
        for (place, (offset, length)) in pieces.into_iter().enumerate() {
            let range = (ino, offset, length);
            if place >= PIECES_MIN && !ahead.has_room(Instant::now()) {
                return;
            }
            if self.client().cached_contents(&file.who, range).is_none() && ahead.start(range) {
                let (ahead, asked) = (Arc::clone(ahead), Instant::now());
                let next = move |data: Result<Bytes, _>| {
                    let bytes = data.map_or(0, |data| data.len());
                    ahead.carried(bytes, asked.elapsed(), Instant::now());
                    ahead.end(range);
                };
                let operation = Operation::Read { ino, offset, length, touch: Touch::Never };
                self.client().ask_for_mount(file.who.clone(), operation, next);
            }
        }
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

    fn write_as(&self, handle: u64, to: WriteTo, data: &[u8], synced: bool, call: Completion<u32>) {
        let file = match self.usable(handle) {
            Ok(file) => file,
            Err(error) => return call.finish(Err(error)),
        };
        let (offset, append) = match to {
            WriteTo::Offset(offset) => (offset, false),
            WriteTo::End => (0, true),
            WriteTo::Mapping(offset) => return self.write_mapping(file, offset, data, call),
        };
        let bytes_max = write_bytes_max(&file.who);
        let part = |at: usize| {
            let data = Bytes::copy_from_slice(&data[at..data.len().min(at + bytes_max)]);
            Operation::Write { ino: file.ino, offset: offset + at as u64, append, data }
        };
        let parts: Vec<_> = (0..data.len().max(1)).step_by(bytes_max).map(part).collect();
        let call = self.write_starts(file.ino, call);
        let end = self.ending((synced || file.is_synced).then(|| Arc::clone(&file)));
        let told = file.told();
        self.write_parts((file, told), parts.into_iter(), 0, call, |call, written, result| {
            end(call, if written > 0 { Ok(written) } else { result.map(|()| 0) });
        });
    }

    fn write_mapping(&self, file: Arc<Handle>, offset: u64, data: &[u8], call: Completion<u32>) {
        let (ino, length, files) = (file.ino, data.len(), &self.inner.session.files);
        let losses = self.client().losses(ino);
        let known =
            files.with_pages(ino, |pages| (pages.baseline(offset, data, losses), pages.told));
        let (before, told) = known.unwrap_or_default();
        let (runs, told) = (pages::runs(&before, data), told.max(file.told()));
        let part =
            |Changes { runs, data }| Operation::WriteBack { ino, offset, runs, data: data.into() };
        let changes = pages::changes(&runs, data, write_bytes_max(&file.who));
        let parts: Vec<_> = changes.into_iter().map(part).collect();
        // At once, because a call that the kernel makes meanwhile may change the pages again.
        files.hold_pages(ino, offset, length, data);
        files.with_pages(ino, |pages| pages.writes_back(offset, &runs));
        let (volume, call) = (self.clone(), self.write_starts(ino, call));
        let end = move |call: Completion<_>, _, mut answer: Result<(), Error>| {
            if let Err(error) = answer {
                volume.inner.session.files.with_pages(ino, |pages| pages.failed(offset, &runs));
                // Only msync, fsync and close report this error to the program.
                warn!(
                    "inode {ino}: lost {length} bytes at offset {offset} that a mapping changed: \
                     {error}"
                );
                // After an error the kernel ends msync itself, and the mount would never learn that
                // the program knows of the loss. So the mount has these calls fail.
                if volume.client().losses(ino) > told {
                    volume.inner.handles.miss(ino);
                    answer = Ok(());
                }
            }
            let length = u32::try_from(length).expect("a request of the kernel");
            call.finish(answer.map(|()| length));
        };
        self.write_parts((file, told), parts.into_iter(), 0, call, end);
    }

    /// Sends the parts of a write one after the other, until one fails. `end` gets the number of
    /// bytes that were `written` by then.
    fn write_parts(
        &self,
        (file, told): (Arc<Handle>, u64),
        mut parts: IntoIter<Operation>,
        written: u32,
        call: Completion<u32>,
        end: impl FnOnce(Completion<u32>, u32, Result<(), Error>) + Send + 'static,
    ) {
        let Some(part) = parts.next() else { return end(call, written, Ok(())) };
        let (volume, again) = (self.clone(), (Arc::clone(&file), told));
        self.change_contents((&file, told), part, call, move |call, answer| match answer {
            Ok(Written(more)) => volume.write_parts(again, parts, written + more, call, end),
            Err(error) => end(call, written, Err(error)),
        });
    }

    /// Counts a write, which calls of fsync wait for until `call` is finished.
    pub(super) fn write_starts<T: 'static>(&self, ino: Ino, call: Completion<T>) -> Completion<T> {
        let ticket = self.inner.session.files.write_starts(ino);
        let volume = self.clone();
        call.afterwards(move || volume.inner.session.files.write_ends(ino, ticket))
    }

    /// Notes that a write of `process` was answered with an error.
    pub fn write_failed(&self, handle: u64, process: Requester) {
        let file = self.inner.handles.get(handle);
        file.into_iter().for_each(|file| file.write_failed(process));
    }

    /// Whether a mapping may have changed the file, and the kernel not have written it back.
    #[must_use]
    pub fn is_mapped(&self, ino: u64) -> bool {
        self.inner.session.files.is_mapped(Ino(ino))
    }

    /// A program writes at the offset that the kernel names. If the open file uses the page cache,
    /// the pages have these bytes already.
    pub(crate) fn follow_write(&self, handle: u64, offset: u64, data: &[u8]) {
        let Some(file) = self.inner.handles.get(handle).ok().filter(|file| file.uses_pages) else {
            return;
        };
        let files = &self.inner.session.files;
        files.with_pages(file.ino, |pages| pages.overwrite(offset, data));
        // The kernel keeps those that were written whole, without reading them.
        if let Some((at, whole)) = pages::whole(offset, data) {
            files.hold_pages(file.ino, at, whole.len(), whole);
        }
    }

    /// Whether an open file must not be read from the page cache, because its locks were lost.
    pub(crate) fn has_unusable_pages(&self, handle: u64) -> bool {
        self.inner
            .handles
            .get(handle)
            .is_ok_and(|file| file.uses_pages && self.has_lost_locks(&file))
    }

    /// Notes what the kernel does to its pages of a file when it gets the reply that follows.
    pub(crate) fn follow_kernel(&self, ino: u64, change: impl FnOnce(&mut Pages)) {
        self.inner.session.files.with_pages(Ino(ino), change);
    }
}

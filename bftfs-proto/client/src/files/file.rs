//! An open file. Its rules are those of [`FileCall`]; this adds the access mode and the position.

mod locks;
mod stream;

use std::path::{Path, PathBuf};
use std::time::Duration;

use bftfs_file_client::{FileCall, OpenId, ReadPolicy};
use bftfs_fs::{Attributes, Errno, Ino, Operation, READ_BYTES_MAX, Response, SetAttributes};
use bftfs_proto::client::Failure;
use bytes::Bytes;
use parking_lot::Mutex;

use super::session::policy;
use super::{Cause, FileError, Files, OpenOptions, TOUCH, attributes_in, data_in};

pub use locks::LockMode;

/// The largest offset, as of `off_t`.
const OFFSET_MAX: u64 = i64::MAX as u64;

/// A file that [`Files::open`] has opened, in the manner of [`std::fs::File`].
///
/// It stays usable when any client removes it, unless its own client is read-only. It keeps the
/// session alive after its [`Files`] is dropped. A quorum of replicas has a write when it returns,
/// unless it is streamed to a [large](OpenOptions::large) file. Threads that share a `File` share
/// its position and its locks: to exclude each other, each opens its own.
///
/// The replicas close a session that they have not heard from for 90 s, and release its locks. If a
/// file has lost one for good, reads, writes and new locks give EIO until it is opened again. If
/// that was exclusive, so do all changes by its user, until the file is unlocked or closed.
///
/// Dropping it is [`Self::close`] without the error, and so may block.
#[derive(Debug)]
pub struct File {
    files: Files,
    /// As it was opened, for errors.
    path: PathBuf,
    open: OpenId,
    ino: Ino,
    options: OpenOptions,
    /// Held during a call that uses it, so that threads do not read or write the same bytes.
    position: Mutex<u64>,
    /// Held from the first queued part of a write to its sync. Only one sync reports a loss, and
    /// the parts after that would leave a hole.
    queue: Mutex<()>,
    is_closed: bool,
}

impl File {
    pub(super) fn new(
        files: Files,
        path: &Path,
        (open, ino): (OpenId, Ino),
        options: OpenOptions,
    ) -> Self {
        let (path, position) = (path.to_owned(), Mutex::new(0));
        Self { files, path, open, ino, options, position, queue: Mutex::new(()), is_closed: false }
    }

    /// Fills `buffer` from `offset` on. Returns the number of bytes, which is smaller only at the
    /// end of the file. Each mebibyte is from one moment. The position stays.
    ///
    /// # Errors
    /// As pread(2), or if no quorum answers within a [timeout](Files::connect_with_timeout). So it
    /// is with all calls.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize, FileError> {
        self.attempt("read", || {
            self.check_readable()?;
            check_offset(offset)?;
            let mut done = 0;
            for part in buffer.chunks_mut(READ_BYTES_MAX as usize) {
                let count = self.read_part(part, offset + done as u64)?;
                done += count;
                if count < part.len() {
                    break;
                }
            }
            Ok(done)
        })
    }

    /// Writes all of `data` at `offset`; as on Linux, at the end if the file was opened to append.
    /// Up to 1020 KiB are written in one piece or not at all. The position stays.
    ///
    /// # Errors
    /// As pwrite(2). Any parts of a larger write may then have replaced what the file had.
    pub fn write_at(&self, data: impl AsRef<[u8]>, offset: u64) -> Result<(), FileError> {
        self.put(data.as_ref(), (offset, self.options.append), false).map(drop)
    }

    /// Adds all of `data` to the end of the file. Up to 1020 KiB are added in one piece or not at
    /// all, whoever else appends. The position stays.
    ///
    /// # Errors
    /// As write(2).
    pub fn append(&self, data: impl AsRef<[u8]>) -> Result<(), FileError> {
        self.put(data.as_ref(), (0, true), false).map(drop)
    }

    /// Truncates the file to `size` bytes, or extends it with zeros. Others may see a large file
    /// shrink in steps. The position stays.
    ///
    /// # Errors
    /// As ftruncate(2).
    pub fn set_len(&self, size: u64) -> Result<(), FileError> {
        self.attempt("resize", || {
            self.check_writable()?;
            let set = SetAttributes { size: Some(size), ..SetAttributes::default() };
            self.call(self.change(Operation::Setattr { ino: self.ino, set, open: true })).map(drop)
        })
    }

    /// The attributes of the file. `nlink` is 0 if it was removed.
    ///
    /// # Errors
    /// As fstat(2).
    pub fn metadata(&self) -> Result<Attributes, FileError> {
        let stat = FileCall::Stat { who: self.files.who.clone(), ino: self.ino };
        self.attempt("examine", || attributes_in(self.call(stat)))
    }

    /// Waits for the writes to the file that other threads have started, and for those that were
    /// streamed to a [large](OpenOptions::large) file. No other write needs a sync.
    ///
    /// # Errors
    /// As fsync(2).
    pub fn sync_all(&self) -> Result<(), FileError> {
        let _turn = self.queue.lock();
        self.attempt("sync", || self.sync())
    }

    /// Closes the file. Its locks are free for others when this returns.
    ///
    /// # Errors
    /// If no quorum confirms their release. That is then repeated while the session lasts. For a
    /// [large](OpenOptions::large) file, also as [`Self::sync_all`].
    pub fn close(mut self) -> Result<(), FileError> {
        self.close_once().map_err(FileError::about("close", &self.path))
    }

    fn close_once(&mut self) -> Result<(), Cause> {
        if std::mem::replace(&mut self.is_closed, true) {
            return Ok(());
        }
        let released = self.minding_queue(self.release_locks());
        self.files.session.close(self.open);
        released
    }

    /// Writes all of `data` to a [large](OpenOptions::large) file, and closes it. So the delegation
    /// is returned with the last parts.
    pub(super) fn fill(mut self, data: &[u8], append: bool) -> Result<(), Cause> {
        let filled = self.minding_queue(self.write_parts((0, append), data));
        if let Err(Cause::NoAnswer(_)) = filled {
            self.is_closed = true;
            self.files.session.close(self.open);
        }
        let closed = self.close_once();
        filled.and(closed)
    }

    fn read_part(&self, part: &mut [u8], offset: u64) -> Result<usize, Cause> {
        let length = u32::try_from(part.len()).unwrap_or(READ_BYTES_MAX);
        let data = self.read_piece(offset, length, usize::MAX)?;
        part.get_mut(..data.len()).ok_or(Cause::Unexpected)?.copy_from_slice(&data);
        Ok(data.len())
    }

    /// Reads up to a mebibyte, and has at most so many further ones read `ahead`.
    pub(super) fn read_piece(
        &self,
        offset: u64,
        length: u32,
        ahead: usize,
    ) -> Result<Bytes, Cause> {
        let read = FileCall::Read { open: self.open, offset, length, touch: TOUCH };
        let policy = ReadPolicy { pieces_ahead: ahead.min(policy().pieces_ahead), ..policy() };
        data_in(self.files.session.start(read, policy).wait(Duration::MAX))
    }

    /// Writes all of `data`. Returns the offset after it. With `may_queue`, a large file may still
    /// have it in its queue.
    fn put(&self, data: &[u8], place: (u64, bool), may_queue: bool) -> Result<u64, FileError> {
        self.attempt("write", || {
            self.check_writable()?;
            check_offset(place.0)?;
            let turn = self.options.large.then(|| self.queue.lock());
            match self.write_parts(place, data) {
                written @ Err(Cause::NoAnswer(_)) => written,
                // Also after a refusal, so that only a timeout leaves parts behind.
                written if turn.is_some() && !may_queue => {
                    // Only this sync reports a loss.
                    self.sync().and(written)
                }
                written => written,
            }
        })
    }

    fn write_parts(&self, (offset, append): (u64, bool), data: &[u8]) -> Result<u64, Cause> {
        self.files.write_parts((self.ino, offset, append), data, |write| self.change(write))
    }

    fn sync(&self) -> Result<(), Cause> {
        self.call(FileCall::Sync(self.open)).map(drop)
    }

    /// After a timeout, the file client goes on sending the queued parts of a large file.
    fn minding_queue<T>(&self, result: Result<T, Cause>) -> Result<T, Cause> {
        if self.options.large && matches!(result, Err(Cause::NoAnswer(_))) {
            self.files.session.note_late_parts(self.ino);
        }
        result
    }

    fn change(&self, operation: Operation) -> FileCall {
        FileCall::Change { open: self.open, parts: vec![operation], synced: false }
    }

    fn call(&self, call: FileCall) -> Result<Response, Cause> {
        self.files.session.call(call)
    }

    fn check_readable(&self) -> Result<(), Cause> {
        if self.options.read { Ok(()) } else { Err(Cause::NotOpenForReading) }
    }

    fn check_writable(&self) -> Result<(), Cause> {
        if self.options.writes() { Ok(()) } else { Err(Cause::NotOpenForWriting) }
    }

    /// Does `work`, and explains its failure.
    fn attempt<T>(
        &self,
        action: &'static str,
        work: impl FnOnce() -> Result<T, Cause>,
    ) -> Result<T, FileError> {
        self.minding_queue(work()).map_err(|cause| {
            let error = FileError::about(action, &self.path)(cause);
            let is_loss =
                matches!(cause, Cause::Refused(Errno::EIO) | Cause::NoAnswer(Failure::SessionLost))
                    && self.files.session.connection.files(|files| files.has_lost_locks(self.open));
            if is_loss { error.after_lost_locks() } else { error }
        })
    }
}

impl Drop for File {
    fn drop(&mut self) {
        let _repeated_later = self.close_once();
    }
}

fn check_offset(offset: u64) -> Result<u64, Errno> {
    if offset <= OFFSET_MAX { Ok(offset) } else { Err(Errno::EINVAL) }
}

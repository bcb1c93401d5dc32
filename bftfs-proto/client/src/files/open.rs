//! Opens files.

use std::path::Path;

use bftfs_file_client::FileCall;
use bftfs_fs::{Errno, FileType, Operation, access};

use super::{Cause, FILE_MODE, File, FileError, Files, attributes_in};

/// How often a path is resolved, if others keep replacing its file before that is open.
const ATTEMPTS_MAX: u32 = 16;

/// How [`Files::open`] opens a file, as with [`std::fs::OpenOptions`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct OpenOptions {
    pub(super) read: bool,
    write: bool,
    pub(super) append: bool,
    truncate: bool,
    create: bool,
    create_new: bool,
    mode: Option<u32>,
    pub(super) large: bool,
}

impl OpenOptions {
    /// Options that allow nothing yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Allows reads.
    pub fn read(self, read: bool) -> Self {
        Self { read, ..self }
    }

    /// Allows writes.
    pub fn write(self, write: bool) -> Self {
        Self { write, ..self }
    }

    /// Allows writes, and has each go to the end of the file (`O_APPEND`).
    pub fn append(self, append: bool) -> Self {
        Self { append, ..self }
    }

    /// Empties the file (`O_TRUNC`). Needs [`Self::write`] without [`Self::append`].
    pub fn truncate(self, truncate: bool) -> Self {
        Self { truncate, ..self }
    }

    /// Creates the file if it is missing (`O_CREAT`). Writes must be allowed.
    pub fn create(self, create: bool) -> Self {
        Self { create, ..self }
    }

    /// As [`Self::create`], but EEXIST if the name exists, even as a symbolic link (`O_EXCL`).
    pub fn create_new(self, create_new: bool) -> Self {
        Self { create_new, ..self }
    }

    /// The permissions of a file that is created, instead of `0o644`. No umask applies.
    pub fn mode(self, mode: u32) -> Self {
        Self { mode: Some(mode), ..self }
    }

    /// Expects many mebibytes. If the open creates the file, several parts are then under way
    /// although they extend it. What is streamed to it through [`std::io::Write`] is safe after a
    /// flush or [`File::close`], as on a mount. A quorum has any other write when it returns.
    ///
    /// For that the file is delegated to this session, from level 6: until it is closed, another
    /// client uses it, or it is idle for 10 s; a retained one for 1 s. If the program dies
    /// meanwhile, others wait for some seconds. Threads that share the [`File`] write in turn.
    pub fn large(self, large: bool) -> Self {
        Self { large, ..self }
    }

    pub(super) fn writes(self) -> bool {
        self.write || self.append
    }

    /// The rights that are needed. EINVAL for the combinations that `std` refuses.
    fn mask(self) -> Result<u8, Errno> {
        let changes = self.truncate || self.create || self.create_new;
        match (self.read, self.writes()) {
            _ if self.append && self.truncate && !self.create_new => Err(Errno::EINVAL),
            (true, true) => Ok(access::READ | access::WRITE),
            (false, true) => Ok(access::WRITE),
            (true, false) if !changes => Ok(access::READ),
            (_, false) => Err(Errno::EINVAL),
        }
    }
}

impl Files {
    /// Opens a regular file.
    ///
    /// From the first open on, the session delays the freeing of files that others remove by up to
    /// 23 s, much as a mount does: it has to say whether they are open.
    ///
    /// # Errors
    /// As open(2). EISDIR for a directory. EINVAL for a pipe, a socket or a device, and for options
    /// that contradict each other or allow nothing.
    pub fn open(&self, path: impl AsRef<Path>, options: OpenOptions) -> Result<File, FileError> {
        let (path, mut attempts) = (path.as_ref(), 1);
        loop {
            match self.open_once(path, options) {
                Err(Cause::Refused(Errno::ESTALE)) if attempts < ATTEMPTS_MAX => attempts += 1,
                opened => return opened.map_err(FileError::about("open", path)),
            }
        }
    }

    fn open_once(&self, path: &Path, options: OpenOptions) -> Result<File, Cause> {
        let operation = self.operation_to_open(path, options)?;
        self.session.subscribe()?;
        self.open_by(path, operation, options)
    }

    /// Unless the session has subscribed, the file does not outlast its removal by another client.
    pub(super) fn open_by(
        &self,
        path: &Path,
        operation: Operation,
        options: OpenOptions,
    ) -> Result<File, Cause> {
        let call = self.call_of(operation);
        let (open, writes) = (self.session.connection.new_handle(), options.writes());
        if options.large {
            self.session.connection.files(|files| files.queue_writes(open));
        }
        let found = attributes_in(self.session.call(FileCall::Open { open, call, writes }))
            .inspect_err(|_| self.session.close(open))?;
        Ok(File::new(self.clone(), path, (open, found.ino), options))
    }

    fn operation_to_open(&self, path: &Path, options: OpenOptions) -> Result<Operation, Cause> {
        let (mask, truncate, exclusive) = (options.mask()?, options.truncate, options.create_new);
        if options.create || exclusive {
            let (parent, name) =
                if exclusive { self.place_of_new_file(path)? } else { self.place_of_file(path)?.0 };
            let mode = options.mode.unwrap_or(FILE_MODE);
            return Ok(Operation::Create { parent, name, mode, exclusive, mask, truncate });
        }
        let found = self.find(path)?;
        match found.kind {
            FileType::Regular => Ok(Operation::Open { ino: found.ino, mask, truncate }),
            FileType::Directory => Err(Errno::EISDIR.into()),
            _ => Err(Errno::EINVAL.into()),
        }
    }
}

//! Files by path, for programs.

mod error;
mod file;
mod open;
mod paths;
mod reads;
mod session;
mod writes;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bftfs_file_client::FileCall;
use bftfs_fs::{
    Attributes, Call, Credentials, DirectoryEntry, Errno, FileType, Ino, Operation,
    READDIR_BYTES_MAX, RenameMode, Response, Touch, access,
};
use bytes::Bytes;

use crate::ClientReport;

use session::Session;

pub use error::{Cause, ConnectError, FileError};
pub use file::{File, LockMode};
pub use open::OpenOptions;

/// The permissions of a new file.
const FILE_MODE: u32 = 0o644;
/// A new file with more bytes is written as a [large](OpenOptions::large) one. That takes up to two
/// more operations, which a smaller one would not make up for.
const LARGE_BYTES: usize = 2 << 20;
/// Reads leave the time of last access alone.
const TOUCH: Touch = Touch::Never;

/// The files of a cluster, by path. It needs neither FUSE nor root.
///
/// A quorum of replicas has a change when its call returns, and a read sees every change that
/// has returned anywhere. Paths begin at the client's root, with or without a slash, and so do the
/// targets of absolute symbolic links. Calls block; any number of threads may make them.
///
/// Clones and [open files](File) share one session, which ends when the last is dropped. That waits
/// for up to 2 s.
#[derive(Clone, Debug)]
pub struct Files {
    session: Arc<Session>,
    who: Credentials,
}

impl Files {
    /// Connects as the client with this certificate and key, and acts as user 0 as far as the
    /// client's rule allows that. Without a quorum, calls wait until there is one again.
    ///
    /// # Errors
    /// If a file cannot be used, or no quorum of replicas answers within 30 s.
    pub fn connect(
        cluster: impl AsRef<Path>,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Self, ConnectError> {
        Self::connect_with_timeout(cluster, certificate, key, Duration::MAX)
    }

    /// As [`Self::connect`], but a call fails with [`Cause::NoAnswer`] if no quorum has answered it
    /// for `timeout`. Its change may still be made, so repeating it can make it twice. A wait for a
    /// lock goes on.
    ///
    /// # Errors
    /// If a file cannot be used, or no quorum of replicas answers within `timeout` or 30 s.
    pub fn connect_with_timeout(
        cluster: impl AsRef<Path>,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
        timeout: Duration,
    ) -> Result<Self, ConnectError> {
        let session =
            Session::connect(cluster.as_ref(), certificate.as_ref(), key.as_ref(), timeout);
        Ok(Self { session: Arc::new(session?), who: Credentials::default() })
    }

    /// The same files for another user.
    #[must_use]
    pub fn as_user(&self, who: Credentials) -> Self {
        Self { session: Arc::clone(&self.session), who }
    }

    /// The attributes of a file, as stat(2) gives them.
    ///
    /// # Errors
    /// As stat(2), or if no quorum answers within a [timeout](Self::connect_with_timeout). So it is
    /// with all calls.
    pub fn metadata(&self, path: impl AsRef<Path>) -> Result<Attributes, FileError> {
        let path = path.as_ref();
        self.find(path).map_err(FileError::about("examine", path))
    }

    /// The contents of a file. Each mebibyte is from one moment.
    ///
    /// # Errors
    /// As open(2) and read(2). ESTALE if the file is removed meanwhile.
    pub fn read(&self, path: impl AsRef<Path>) -> Result<Vec<u8>, FileError> {
        self.read_at(path, 0, u64::MAX)
    }

    /// So many bytes of a file from `offset` on; fewer only at its end.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_at(
        &self,
        path: impl AsRef<Path>,
        offset: u64,
        length: u64,
    ) -> Result<Vec<u8>, FileError> {
        let path = path.as_ref();
        self.read_range(path, offset, length).map_err(FileError::about("read", path))
    }

    /// Replaces the contents of a file, or creates it with mode 644. Others may see it empty or
    /// partly written meanwhile: to avoid that, write another file and [rename](Self::rename) it.
    ///
    /// # Errors
    /// As open(2) and write(2).
    pub fn write(&self, path: impl AsRef<Path>, data: impl AsRef<[u8]>) -> Result<(), FileError> {
        self.put(path.as_ref(), data.as_ref(), false)
    }

    /// Adds to the end of a file, or creates it with mode 644. Up to 1020 KiB are added in one
    /// piece or not at all, whoever else appends.
    ///
    /// # Errors
    /// As open(2) and write(2).
    pub fn append(&self, path: impl AsRef<Path>, data: impl AsRef<[u8]>) -> Result<(), FileError> {
        self.put(path.as_ref(), data.as_ref(), true)
    }

    /// The entries of a directory, without `.` and `..`.
    ///
    /// # Errors
    /// As opendir(3).
    pub fn list(&self, path: impl AsRef<Path>) -> Result<Vec<DirectoryEntry>, FileError> {
        let path = path.as_ref();
        let list = || {
            let (ino, mut all) = (self.find_readable(path)?.ino, Vec::<DirectoryEntry>::new());
            loop {
                let (cookie, bytes_max) = (all.last().map_or(0, |it| it.cookie), READDIR_BYTES_MAX);
                let list = Operation::Readdir { ino, cookie, bytes_max, plus: false, touch: TOUCH };
                let Response::Entries { entries, end } = self.ask(list)? else {
                    return Err(Cause::Unexpected);
                };
                all.extend(entries);
                if end {
                    all.retain(|entry| !paths::is_dots(&entry.name));
                    return Ok(all);
                }
            }
        };
        list().map_err(FileError::about("list", path))
    }

    /// Creates a directory with mode 755.
    ///
    /// # Errors
    /// As mkdir(2).
    pub fn create_dir(&self, path: impl AsRef<Path>) -> Result<(), FileError> {
        let path = path.as_ref();
        let made = self.place(path).and_then(|place| {
            let (parent, name) = place.named(Errno::EEXIST)?;
            self.change(Operation::Mkdir { parent, name, mode: 0o755 })
        });
        made.map(drop).map_err(FileError::about("create", path))
    }

    /// Removes a name of anything but a directory. An open file lasts until it is closed.
    ///
    /// # Errors
    /// As unlink(2).
    pub fn remove_file(&self, path: impl AsRef<Path>) -> Result<(), FileError> {
        let path = path.as_ref();
        let removed = self.place(path).and_then(|place| {
            let is_slashed = place.is_slashed;
            let (parent, name) = place.named(Errno::EISDIR)?;
            if is_slashed {
                self.look_up_directory(parent, &name)?;
                return Err(Errno::EISDIR.into());
            }
            self.change(Operation::Unlink { parent, name, keep: false })
        });
        removed.map(drop).map_err(FileError::about("remove", path))
    }

    /// Removes an empty directory.
    ///
    /// # Errors
    /// As rmdir(2).
    pub fn remove_dir(&self, path: impl AsRef<Path>) -> Result<(), FileError> {
        let path = path.as_ref();
        let removed = self.place(path).and_then(|place| {
            let (parent, name) = place.named(Errno::EINVAL)?;
            self.change(Operation::Rmdir { parent, name, keep: false })
        });
        removed.map(drop).map_err(FileError::about("remove", path))
    }

    /// Moves a name in one step, and replaces what has the new one.
    ///
    /// # Errors
    /// As rename(2).
    pub fn rename(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<(), FileError> {
        let (from, to) = (from.as_ref(), to.as_ref());
        let old = self.place(from).map_err(FileError::about("rename", from))?;
        let new = self.place(to).map_err(FileError::about("rename to", to))?;
        let rename = || {
            let is_slashed = old.is_slashed || new.is_slashed;
            let (parent, name) = old.named(Errno::EINVAL)?;
            let (new_parent, new_name) = new.named(Errno::EINVAL)?;
            if is_slashed {
                self.look_up_directory(parent, &name)?;
            }
            let (mode, keep) = (RenameMode::Replace, false);
            self.change(Operation::Rename { parent, name, new_parent, new_name, mode, keep })
        };
        rename().map(drop).map_err(FileError::about("rename", from))
    }

    /// Has any operation executed in this session, which lasts as long as these files do. Unlike
    /// the other methods, it leaves the order of changes after a timeout to the caller.
    ///
    /// # Errors
    /// Those of the operation, or if no quorum answers.
    pub fn ask(&self, operation: Operation) -> Result<Response, Cause> {
        if let Operation::Unlink { keep: false, .. } | Operation::Rename { keep: false, .. } =
            operation
        {
            return self.change(operation);
        }
        Ok(self.session.connection.ask(self.call_of(operation))??)
    }

    /// The statistics of this session, such as the number of its ordered operations.
    #[must_use]
    pub fn report(&self) -> ClientReport {
        self.session.client.report()
    }

    fn call_of(&self, operation: Operation) -> Call {
        Call { credentials: self.who.clone(), operation }
    }

    /// Makes a change that none that has timed out can follow, and that keeps open files.
    fn change(&self, operation: Operation) -> Result<Response, Cause> {
        self.session.call(FileCall::Plain(self.call_of(operation)))
    }

    fn put(&self, path: &Path, data: &[u8], append: bool) -> Result<(), FileError> {
        let put = || {
            // A change that has timed out may yet take the name away. Only a create waits for that.
            let may_look = append && !self.session.connection.files(|it| it.has_late_changes());
            let ((parent, name), found) = self.place_of_file(path)?;
            let (mode, exclusive, mask, truncate) = (FILE_MODE, false, access::WRITE, !append);
            let create = Operation::Create { parent, name, mode, exclusive, mask, truncate };
            if found.is_none() && data.len() > LARGE_BYTES {
                let options = OpenOptions::new().write(true).large(true);
                return self.open_by(path, create, options)?.fill(data, append);
            }
            let ino = self.open_or_create(found.filter(|_| may_look), create)?;
            let call = |write| FileCall::Plain(self.call_of(write));
            self.write_parts((ino, 0, append), data, call).map(drop)
        };
        put().map_err(FileError::about("write", path))
    }

    /// The file to write to. One that was `found` takes no ordered operation.
    fn open_or_create(&self, found: Option<Attributes>, create: Operation) -> Result<Ino, Cause> {
        if let Some(Attributes { ino, kind: FileType::Regular, .. }) = found {
            match self.ask(Operation::Open { ino, mask: access::WRITE, truncate: false }) {
                Err(Cause::Refused(Errno::ESTALE)) => {}
                opened => return opened.map(|_| ino),
            }
        }
        Ok(attributes_in(self.change(create))?.ino)
    }

    /// Finds a file and checks the right to read it.
    fn find_readable(&self, path: &Path) -> Result<Attributes, Cause> {
        self.attributes(open_to_read(self.find(path)?.ino))
    }

    fn look_up(&self, parent: Ino, name: &Bytes) -> Result<Attributes, Cause> {
        self.attributes(Operation::Lookup { parent, name: name.clone() })
    }

    /// The same, but the times and the size of a directory may be old.
    fn resolve(&self, parent: Ino, name: &Bytes) -> Result<Attributes, Cause> {
        let lookup = self.call_of(Operation::Lookup { parent, name: name.clone() });
        attributes_in(self.session.call(FileCall::Resolve(lookup)))
    }

    fn look_up_directory(&self, parent: Ino, name: &Bytes) -> Result<(), Cause> {
        let is_directory = self.look_up(parent, name)?.kind == FileType::Directory;
        if is_directory { Ok(()) } else { Err(Errno::ENOTDIR.into()) }
    }

    fn attributes(&self, operation: Operation) -> Result<Attributes, Cause> {
        attributes_in(self.ask(operation))
    }
}

const fn open_to_read(ino: Ino) -> Operation {
    Operation::Open { ino, mask: access::READ, truncate: false }
}

fn data_in(answer: Result<Response, Cause>) -> Result<Bytes, Cause> {
    let Response::Data(data) = answer? else { return Err(Cause::Unexpected) };
    Ok(data.to_bytes())
}

fn attributes_in(answer: Result<Response, Cause>) -> Result<Attributes, Cause> {
    let Response::Attributes(attributes) = answer? else { return Err(Cause::Unexpected) };
    Ok(attributes)
}

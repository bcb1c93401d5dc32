//! Calls that open and close files.

use bftfs_file_client::FileCall;
use bftfs_fs::{Attributes, Call, Credentials, Ino, Operation, access};
use bytes::Bytes;

use super::handles::Handle;
use super::{Requester, Volume};
use crate::session::{Completion, Error};

/// The flags of open(2) that matter to the replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenHow {
    /// The rights that are needed, see [`bftfs_fs::access`].
    pub mask: u8,
    /// Whether the file is cut to nothing (`O_TRUNC`).
    pub truncate: bool,
    /// Whether the file must not exist (`O_EXCL`). Only for create.
    pub exclusive: bool,
    /// Whether each change of contents must be durable when it returns (`O_DSYNC`, `O_SYNC`).
    pub synced: bool,
    /// Whether reading leaves the time of last access alone (`O_NOATIME`).
    pub keeps_atime: bool,
    /// Whether reads and writes go through the kernel's page cache.
    pub uses_pages: bool,
    /// Whether the kernel keeps its pages of the file. A read into one may be under way.
    pub keeps_pages: bool,
}

impl Volume {
    /// Opens a file and returns its handle.
    pub fn open(&self, process: Requester, ino: u64, how: OpenHow, call: Completion<u64>) {
        self.open_as(process, ino, how, call, |(_, handle)| handle);
    }

    /// The same with the result that `pick` makes of its attributes and handle.
    pub(crate) fn open_as<T: 'static>(
        &self,
        process: Requester,
        ino: u64,
        how: OpenHow,
        call: Completion<T>,
        pick: fn((Attributes, u64)) -> T,
    ) {
        let (ino, who) = (Ino(ino), self.credentials(process));
        let operation = Operation::Open { ino, mask: how.mask, truncate: how.truncate };
        self.open_by((who, process), operation, how, call, move |call, opened| {
            call.finish(opened.map(pick));
        });
        self.inner.lookups.end(process);
    }

    /// Opens a file with this operation, and passes on its attributes and handle.
    fn open_by<T: 'static>(
        &self,
        (who, process): (Credentials, Requester),
        operation: Operation,
        how: OpenHow,
        call: Completion<T>,
        next: impl FnOnce(Completion<T>, Result<(Attributes, u64), Error>) + Send + 'static,
    ) {
        let (open, writes) = (self.connection().new_handle(), how.mask & access::WRITE != 0);
        let (volume, asked) = (self.clone(), Call { credentials: who.clone(), operation });
        let opened = move |found: Attributes| {
            let watch = volume.connection().host(|host, _| host.watch_file(&who, &found));
            volume.mapped().opened((&found, watch), (&who, process.pid), (how.mask, how.truncate));
            (found, volume.inner.handles.insert(Handle::new(open, found.ino, who, how)))
        };
        self.session().start(FileCall::Open { open, call: asked, writes }, call, |call, answer| {
            next(call, answer.map(opened));
        });
    }

    /// Opens a regular file, and creates it if the name is free. Returns its attributes and handle.
    pub fn create(
        &self,
        process: Requester,
        parent: u64,
        name: &[u8],
        mode: u32,
        how: OpenHow,
        call: Completion<(Attributes, u64)>,
    ) {
        let (parent, who) = (Ino(parent), self.credentials(process));
        let operation = Operation::Create {
            parent,
            name: Bytes::copy_from_slice(name),
            mode,
            exclusive: how.exclusive,
            mask: how.mask,
            truncate: how.truncate,
        };
        let volume = self.clone();
        self.open_by(
            (who.clone(), process),
            operation,
            how,
            call,
            move |call, opened| match opened {
                Err(Error::STALE) if !volume.attribute_cache().is_on() => {
                    volume.explain_stale(who, parent, call);
                }
                opened => {
                    call.finish(opened.inspect(|opened| volume.note_creator(process, opened)));
                }
            },
        );
    }

    /// Opens a new file without a name (`O_TMPFILE`). Returns its attributes and handle.
    pub fn tmpfile(
        &self,
        process: Requester,
        parent: u64,
        mode: u32,
        how: OpenHow,
        call: Completion<(Attributes, u64)>,
    ) {
        let who = self.credentials(process);
        let operation = Operation::Tmpfile { parent: Ino(parent), mode };
        let (volume, error) = (self.clone(), self.naming_error());
        self.open_by((who, process), operation, how, call, move |call, opened| {
            call.finish(opened.inspect(|it| volume.note_creator(process, it)).map_err(error));
        });
    }

    /// Without `O_EXCL`, a create may have opened what another mount has just made. The answer does
    /// not tell, but a file that has ever changed is not new.
    fn note_creator(&self, process: Requester, (found, handle): &(Attributes, u64)) {
        if (found.size, found.ctime) == (0, found.btime) {
            self.inner.handles.created(process, found.ino, *handle);
        }
    }

    /// Finds out why a file was not created. Either its directory was removed, or the name is one
    /// of a special file or a link; after ESTALE the kernel looks it up again and finds that.
    fn explain_stale<T: 'static>(&self, who: Credentials, parent: Ino, call: Completion<T>) {
        let next = |call: Completion<T>, parent: Result<Attributes, Error>| {
            let removed = parent == Err(Error::STALE);
            call.finish(Err(if removed { Error::NOENT } else { Error::STALE }));
        };
        self.session().ask(who, Operation::Getattr { ino: parent }, call, next);
    }

    /// The user who has opened a file.
    pub(crate) fn opener(&self, handle: u64) -> Result<Credentials, Error> {
        Ok(self.inner.handles.get(handle)?.who.clone())
    }

    /// Closes a file. The replicas are told in the background, if they have to be.
    pub fn release(&self, handle: u64) {
        if let Some(file) = self.inner.handles.remove(handle) {
            self.mapped().closed(file.ino, handle, || self.attribute_cache().closed(file.ino));
            let is_sought = self.inner.lookups.is_sought(file.ino);
            self.connection()
                .step(|files, now, cache| files.close(now, file.open, is_sought, cache));
        }
    }
}

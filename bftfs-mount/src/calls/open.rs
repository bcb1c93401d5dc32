//! Calls that open and close files.

use bftfs_fs::{Attributes, Credentials, Ino, Operation, access};
use bytes::Bytes;

use super::handles::Handle;
use super::scan::Step;
use super::{Requester, Volume, in_removed};
use crate::session::wire::Unnamed;
use crate::session::{Backend, Completion, Error};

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
}

impl<C: Backend> Volume<C> {
    /// Opens a file and returns its handle.
    pub fn open(&self, process: Requester, ino: u64, how: OpenHow, call: Completion<u64>) {
        let (ino, who) = (Ino(ino), self.credentials(process));
        let operation = Operation::Open { ino, mask: how.mask, truncate: how.truncate };
        let request = self.client().prepare(who.clone(), operation, call);
        let volume = self.clone();
        let next = move |call, answer: Result<Attributes, Error>, has_waited| {
            if answer.is_ok() && how.mask == access::READ && !how.truncate {
                volume.follow_scan(&who, Step::OpenedFile(ino, has_waited));
            }
            match answer {
                Ok(found) if found.nlink == 0 => volume.opened_orphan(ino, who, how, call),
                answer => volume.opened(ino, who, how, answer.map(|found| found.size), call),
            }
        };
        let volume = self.clone();
        let send = move |volume: &Self, fenced| {
            let request = request.unless_failed(fenced);
            match how.truncate {
                true => volume.change(ino, request, |call, answer| next(call, answer, true)),
                false => volume.client().send_and_tell(request, next),
            }
        };
        self.inner.session.files.open(ino, Box::new(move || volume.after_timeouts(send)));
        self.inner.lookups.end(process);
    }

    /// Calls `next` once no release or unlink that has timed out can free a file any more.
    pub(super) fn after_timeouts(
        &self,
        next: impl FnOnce(&Self, Result<(), Error>) + Send + 'static,
    ) {
        let Some(timed_out) = self.inner.session.files.needs_fence() else {
            return next(self, Ok(()));
        };
        let volume = self.clone();
        self.client().fence(move |fenced| {
            if fenced.is_ok() {
                volume.inner.session.files.fenced(timed_out);
            }
            next(&volume, fenced);
        });
    }

    fn opened(
        &self,
        ino: Ino,
        who: Credentials,
        how: OpenHow,
        size: Result<u64, Error>,
        call: Completion<u64>,
    ) {
        if size.is_err() {
            self.close(ino);
        }
        call.finish(size.map(|size| self.new_handle(ino, who, size, how)));
    }

    fn new_handle(&self, ino: Ino, who: Credentials, size: u64, how: OpenHow) -> u64 {
        let mut file = Handle::file(ino, who, size, how, self.client().losses(ino));
        file.lost_locks = self.inner.session.locks.lost.count(ino);
        if file.writes {
            self.inner.session.files.opened_for_writing(ino, size, how.truncate);
        }
        self.inner.handles.insert(file)
    }

    /// The file has no name. Perhaps another mount unlinked it before this one counted it as open.
    /// Then the replicas may be about to free it, unless this mount has it kept.
    fn opened_orphan(&self, ino: Ino, who: Credentials, how: OpenHow, call: Completion<u64>) {
        let volume = self.clone();
        self.inner.session.renewal.hold(vec![ino], move |held| {
            if held.is_err() {
                // It may be kept all the same, and must be released then.
                let _not_open = volume.inner.session.files.orphaned(ino);
            }
            let kept = |held: Vec<Ino>| if held.is_empty() { Err(Error::STALE) } else { Ok(0) };
            volume.opened(ino, who, how, held.and_then(kept), call);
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
        let ticket = self.inner.session.files.creation_starts();
        let volume = self.clone();
        let opener = who.clone();
        let next = move |call: Completion<_>, answer: Result<Attributes, Error>| {
            let files = &volume.inner.session.files;
            files.creation_ends(ticket, answer.as_ref().ok().map(|attributes| attributes.ino));
            match answer {
                Ok(attributes) => {
                    let handle = volume.new_handle(attributes.ino, opener, attributes.size, how);
                    call.finish(Ok((attributes, handle)));
                }
                Err(Error::STALE) => volume.explain_stale(opener, parent, call),
                Err(error) => call.finish(Err(error)),
            }
        };
        let request = self.client().prepare(who, operation, call);
        self.after_timeouts(move |volume, fenced| {
            volume.change(parent, request.unless_failed(fenced), next);
        });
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
        let ticket = self.inner.session.files.creation_starts();
        let (volume, opener) = (self.clone(), who.clone());
        let next = move |call: Completion<_>, answer: Result<Unnamed, Error>| {
            let files = &volume.inner.session.files;
            files.creation_ends(ticket, answer.as_ref().ok().map(|made| made.0.ino));
            call.finish(answer.map_err(in_removed).map(|Unnamed(attributes)| {
                let _not_open = files.orphaned(attributes.ino);
                (attributes, volume.new_handle(attributes.ino, opener, 0, how))
            }));
        };
        let operation = Operation::Tmpfile { parent: Ino(parent), mode };
        let request = self.client().prepare(who, operation, call);
        self.after_timeouts(|volume, fenced| {
            volume.client().send(request.unless_failed(fenced), next);
        });
    }

    /// Finds out why a file was not created. Either its directory was removed, or the name is one
    /// of a special file or a link; after ESTALE the kernel looks it up again and finds that.
    fn explain_stale<T: 'static>(&self, who: Credentials, parent: Ino, call: Completion<T>) {
        let next = |call: Completion<T>, parent: Result<Attributes, Error>| {
            let removed = parent == Err(Error::STALE);
            call.finish(Err(if removed { Error::NOENT } else { Error::STALE }));
        };
        self.client().ask(who, Operation::Getattr { ino: parent }, call, next);
    }

    /// Closes a file. The replicas are told in the background, if they have to be.
    pub fn release(&self, handle: u64) {
        if let Some(file) = self.inner.handles.remove(handle) {
            self.inner.session.locks.close(file.ino, handle);
            self.close(file.ino);
        }
    }

    /// Counts a close, or an open that failed. Releases the file if it has no name any more.
    fn close(&self, ino: Ino) {
        if self.inner.session.files.close(ino) {
            self.release_unused(ino, self.inner.lookups.is_sought(ino));
        }
    }
}

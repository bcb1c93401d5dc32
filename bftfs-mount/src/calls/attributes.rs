//! Calls about attributes, extended attributes included.

use bftfs_fs::{
    Attributes, Credentials, FileType, Ino, Operation, SetAttributes, Statistics, XattrMode,
};
use bytes::Bytes;

use super::handles::Handle;
use super::{Requester, Volume, truncate};
use crate::session::{Backend, Completion, Error, Premise};

/// A change of attributes.
struct Change {
    who: Credentials,
    ino: Ino,
    set: SetAttributes,
    /// It is made through an open file.
    open: bool,
    /// For ftruncate(2), what its program relies on.
    premise: Option<Premise>,
}

impl<C: Backend> Volume<C> {
    /// Returns the attributes of a file.
    pub fn getattr(&self, process: Requester, ino: u64, call: Completion<Attributes>) {
        self.inner.lookups.examined(process, Ino(ino));
        let (ino, volume) = (Ino(ino), self.clone());
        let next = move |call: Completion<_>, answer| {
            let removed = answer == Err(Error::STALE);
            let known = removed.then(|| volume.last_known(process, ino)).flatten();
            call.finish(known.map_or(answer, Ok));
        };
        let (volume, who) = (self.clone(), self.last_credentials(process));
        let ask = move || volume.client().ask(who, Operation::Getattr { ino }, call, next);
        self.inner.session.after_touches(ino, ask);
    }

    /// The attributes of a removed file, if it is a directory or `process` has just looked it up.
    /// It has no links, as a local stat(2) that races with the removal may find, too.
    fn last_known(&self, process: Requester, ino: Ino) -> Option<Attributes> {
        let found = || self.inner.lookups.last(process, ino).map(|(_, _, found)| found);
        self.inner.known.removed(ino).or_else(found).map(|last| Attributes { nlink: 0, ..last })
    }

    /// Changes attributes of a file, through an open one if there is a handle (ftruncate).
    pub fn setattr(
        &self,
        process: Requester,
        ino: u64,
        handle: Option<u64>,
        set: SetAttributes,
        call: Completion<Attributes>,
    ) {
        let file = handle.and_then(|handle| self.inner.handles.get(handle).ok());
        let cut = file.as_ref().filter(|_| set.size.is_some());
        let synced = cut.and_then(Handle::if_synced);
        let premise = cut.map(|file| self.premise(file, file.told()));
        let open = file.is_some();
        let who = match file {
            Some(file) if self.has_lost_locks(&file) => {
                return call.finish(Err(Error::IO));
            }
            // If it is an ftruncate(2) after all, the program repeats it, and it is sent then.
            Some(file)
                if set.size.is_some()
                    && file.take_failure_of(process)
                    && !truncate::is_requested_by(process.pid) =>
            {
                return call.finish(Err(Error::INTR));
            }
            Some(file) => file.who.clone(),
            None => self.credentials(process),
        };
        self.set(Change { who, ino: Ino(ino), set, open, premise }, call, self.ending(synced));
    }

    /// Sets attributes, in as many operations as it takes to cut the file.
    fn set(
        &self,
        change: Change,
        call: Completion<Attributes>,
        end: impl FnOnce(Completion<Attributes>, Result<Attributes, Error>) + Send + 'static,
    ) {
        let (volume, &Change { ino, set, open, .. }) = (self.clone(), &change);
        let request =
            self.client().prepare(change.who.clone(), Operation::Setattr { ino, set, open }, call);
        let request = request.unless_lost(change.premise.clone());
        self.change(ino, request, move |call, answer: Result<Attributes, Error>| match answer {
            Ok(attributes) if set.size.is_some_and(|size| attributes.size > size) => {
                volume.set(change, call, end);
            }
            answer => end(call, answer),
        });
    }

    /// Checks whether `process` has the rights in `mask`, see [`bftfs_fs::access`].
    pub fn access(&self, process: Requester, ino: u64, mask: u8, call: Completion<()>) {
        self.ask(process, Operation::Access { ino: Ino(ino), mask }, call);
    }

    /// Returns the capacity of the file system and how much is in use. Removed files that nobody
    /// has open do not count.
    pub fn statfs(&self, process: Requester, call: Completion<Statistics>) {
        let volume = self.clone();
        let ask = Box::new(move || volume.ask(process, Operation::Statfs, call));
        self.inner.session.releases.after(|ino| self.inner.lookups.may_use(process, ino), ask);
    }

    /// Sets an extended attribute.
    pub fn setxattr(
        &self,
        process: Requester,
        ino: u64,
        name: &[u8],
        value: &[u8],
        mode: XattrMode,
        call: Completion<()>,
    ) {
        let (name, value) = (Bytes::copy_from_slice(name), Bytes::copy_from_slice(value));
        self.change_xattr(
            process,
            Ino(ino),
            Operation::Setxattr { ino: Ino(ino), name, value, mode },
            call,
        );
    }

    /// Returns the value of an extended attribute.
    pub fn getxattr(&self, process: Requester, ino: u64, name: &[u8], call: Completion<Bytes>) {
        // Everybody may see that these are absent. `ls -l` asks for them for each file.
        let is_open = match name {
            b"system.posix_acl_access" | b"system.posix_acl_default" => true,
            _ => name.starts_with(b"security.") && name.len() > b"security.".len(),
        };
        let name = Bytes::copy_from_slice(name);
        let operation = Operation::Getxattr { ino: Ino(ino), name };
        if is_open {
            self.ask_for_xattrs(process, Ino(ino), operation, Err(Error::NODATA), call);
        } else {
            self.ask(process, operation, call);
        }
    }

    /// Asks what everybody may know of extended attributes, unless the attributes of the file say
    /// that it has none.
    fn ask_for_xattrs(
        &self,
        process: Requester,
        ino: Ino,
        operation: Operation,
        none: Result<Bytes, Error>,
        call: Completion<Bytes>,
    ) {
        if !self.inner.policy.caches {
            return self.ask(process, operation, call);
        }
        let (volume, who) = (self.clone(), self.last_credentials(process));
        let reader = who.clone();
        let next = move |call: Completion<_>, answer| match answer {
            Ok(Attributes { has_xattrs: false, kind, .. }) if kind != FileType::Symlink => {
                call.finish(none);
            }
            _ => volume.client().ask(reader, operation, call, Completion::finish),
        };
        self.client().ask(who, Operation::Getattr { ino }, call, next);
    }

    /// Returns the names of all extended attributes, each terminated by a NUL.
    pub fn listxattr(&self, process: Requester, ino: u64, call: Completion<Bytes>) {
        let (ino, none) = (Ino(ino), Ok(Bytes::new()));
        self.ask_for_xattrs(process, ino, Operation::Listxattr { ino }, none, call);
    }

    /// Removes an extended attribute.
    pub fn removexattr(&self, process: Requester, ino: u64, name: &[u8], call: Completion<()>) {
        let name = Bytes::copy_from_slice(name);
        self.change_xattr(process, Ino(ino), Operation::Removexattr { ino: Ino(ino), name }, call);
    }

    fn change_xattr(&self, process: Requester, ino: Ino, change: Operation, call: Completion<()>) {
        let request = self.client().prepare(self.credentials(process), change, call);
        self.change(ino, request, Completion::finish);
    }
}

//! Calls that look up, create and remove names.

use bftfs_file_client::FileCall;
use bftfs_fs::{Attributes, Call, Credentials, FileType, Ino, Operation, RenameMode, Touch};
use bytes::Bytes;

use super::{Requester, Volume};
use crate::session::wire::{Answer, Part};
use crate::session::{Completion, Error};

/// `renameat2(2)`: fail if the new name exists.
const RENAME_NOREPLACE: u32 = 1;
/// `renameat2(2)`: the names change places.
const RENAME_EXCHANGE: u32 = 2;
/// `renameat2(2)`: leave a whiteout, for overlayfs.
const RENAME_WHITEOUT: u32 = 4;

/// How often a link is looked up again that other processes keep replacing.
const LOOKUPS_MAX: u32 = 100;

fn copied(name: &[u8]) -> Bytes {
    Bytes::copy_from_slice(name)
}

impl Volume {
    /// Returns the attributes of the file with a name.
    pub fn lookup(
        &self,
        process: Requester,
        parent: u64,
        name: &[u8],
        call: Completion<Attributes>,
    ) {
        self.lookup_by(FileCall::Plain, process, (parent, name), call);
    }

    /// The same for the kernel, which asks again for stat(2). See [`FileCall::Resolve`].
    pub(crate) fn resolve(
        &self,
        process: Requester,
        parent: u64,
        name: &[u8],
        mut call: Completion<Attributes>,
    ) {
        if self.attribute_cache().has_copies() {
            let (sought, asked) = ((Ino(parent), copied(name)), std::time::Instant::now());
            if self.attribute_cache().is_absent(&sought) {
                return call.finish(Err(Error::NOENT));
            }
            let volume = self.clone();
            call = call.map(move |answer| {
                if matches!(answer, Err(Error::NOENT)) {
                    volume.attribute_cache().missed(sought, asked);
                }
                answer
            });
        }
        // With `actimeo` a stat(2) may not ask, and copy what a lookup is just storing.
        let how = if self.attribute_cache().is_on() { FileCall::Plain } else { FileCall::Resolve };
        self.lookup_by(how, process, (parent, name), call);
    }

    fn lookup_by(
        &self,
        how: fn(Call) -> FileCall,
        process: Requester,
        (parent, name): (u64, &[u8]),
        call: Completion<Attributes>,
    ) {
        let parent = Ino(parent);
        match name {
            b"." => return self.ask(process, Operation::Getattr { ino: parent }, call),
            b".." => return self.lookup_parent(process, parent, call),
            _ => {}
        }
        let name = copied(name);
        self.inner.lookups.start(process, parent, &name);
        let operation = Operation::Lookup { parent, name };
        let who = self.credentials_to_search(process, parent, &operation);
        let (volume, asked) = (self.clone(), how(Call { credentials: who, operation }));
        let began = std::time::Instant::now();
        self.session().start(asked, call, move |call, answer: Result<Attributes, Error>| {
            volume.inner.lookups.found(process, answer.ok());
            let cache = volume.attribute_cache();
            cache.looked_up(process, answer.ok(), began);
            // After ESTALE the kernel finds what has the name of a removed or lost directory.
            call.finish(answer.map_err(|error| match error {
                Error::STALE | Error::IO if cache.is_named(parent) => Error::STALE,
                error => volume.read_in(parent, error),
            }));
        });
    }

    /// Looks up `..`. Only a server that exports the mount asks for it, and for `.`, to find a file
    /// by its number when the kernel has forgotten it (`name_to_handle_at(2)`).
    fn lookup_parent(&self, process: Requester, ino: Ino, call: Completion<Attributes>) {
        /// The cookie of `.`, and room for the entry that follows it.
        const THIS: (u64, u32) = (1, 32);
        let (cookie, bytes_max) = THIS;
        let list = Operation::Readdir { ino, cookie, bytes_max, plus: false, touch: Touch::Never };
        let (volume, who) = (self.clone(), self.credentials(process));
        let reader = who.clone();
        let next = move |call: Completion<_>, part: Result<Part, Error>| match part
            .map(|part| part.entries.first().map(|parent| parent.ino))
        {
            Ok(Some(ino)) => {
                let operation = Operation::Getattr { ino };
                volume.session().ask(reader, operation, call, Completion::finish);
            }
            Ok(None) => call.finish(Err(Error::STALE)),
            Err(error) => call.finish(Err(error)),
        };
        self.session().ask(who, list, call, next);
    }

    /// Returns the target of a symbolic link. If the link was replaced after `process` looked it
    /// up, returns the target of the link that has the name now.
    pub fn readlink(&self, process: Requester, ino: u64, call: Completion<Bytes>) {
        let (ino, touch) = (Ino(ino), self.inner.policy.touch);
        let who = self.last_credentials(process);
        let volume = self.clone();
        let operation = Operation::Readlink { ino, touch };
        let next = move |call: Completion<_>, target: Result<Bytes, Error>| {
            let removed = target == Err(Error::STALE);
            match volume.inner.lookups.last(process, ino).filter(|_| removed) {
                Some((parent, name, _)) => {
                    let who = volume.credentials(process);
                    volume.readlink_by_name(who, (parent, name), LOOKUPS_MAX, call);
                }
                None => call.finish(target),
            }
        };
        self.session().ask(who, operation, call, next);
    }

    fn readlink_by_name(
        &self,
        who: Credentials,
        (parent, name): (Ino, Bytes),
        lookups: u32,
        call: Completion<Bytes>,
    ) {
        let (volume, reader) = (self.clone(), who.clone());
        let lookup = Operation::Lookup { parent, name: name.clone() };
        let next = move |call: Completion<_>, found: Result<Attributes, Error>| {
            let ino = match found {
                Ok(found) if found.kind == FileType::Symlink && lookups > 0 => found.ino,
                // After ESTALE the kernel looks the name up again.
                Ok(_) => return call.finish(Err(Error::STALE)),
                Err(error) => return call.finish(Err(volume.read_in(parent, error))),
            };
            let (again, who) = (volume.clone(), reader.clone());
            let operation = Operation::Readlink { ino, touch: volume.inner.policy.touch };
            let next = move |call: Completion<_>, target| {
                if target == Err(Error::STALE) {
                    again.readlink_by_name(who, (parent, name), lookups - 1, call);
                } else {
                    call.finish(target);
                }
            };
            volume.session().ask(reader, operation, call, next);
        };
        self.session().ask(who, lookup, call, next);
    }

    /// Makes a file, a device, a pipe or a socket, by the type bits of `mode` (`mknod(2)`).
    pub fn mknod(
        &self,
        process: Requester,
        parent: u64,
        name: &[u8],
        (kind, mode): (FileType, u32),
        rdev: u32,
        call: Completion<Attributes>,
    ) {
        let (parent, name) = (Ino(parent), copied(name));
        self.change_names(process, Operation::Mknod { parent, name, kind, mode, rdev }, call);
    }

    /// Makes a directory.
    pub fn mkdir(
        &self,
        process: Requester,
        parent: u64,
        name: &[u8],
        mode: u32,
        call: Completion<Attributes>,
    ) {
        let (parent, name) = (Ino(parent), copied(name));
        self.change_names(process, Operation::Mkdir { parent, name, mode }, call);
    }

    /// Makes a symbolic link to `target`.
    pub fn symlink(
        &self,
        process: Requester,
        parent: u64,
        name: &[u8],
        target: &[u8],
        call: Completion<Attributes>,
    ) {
        let (parent, name, target) = (Ino(parent), copied(name), copied(target));
        self.change_names(process, Operation::Symlink { parent, name, target }, call);
    }

    /// Gives a file another name.
    pub fn link(
        &self,
        process: Requester,
        ino: u64,
        parent: u64,
        name: &[u8],
        call: Completion<Attributes>,
    ) {
        let (ino, parent, name) = (Ino(ino), Ino(parent), copied(name));
        self.change_names(process, Operation::Link { ino, parent, name }, call);
    }

    fn change_names<T: Answer>(&self, process: Requester, change: Operation, call: Completion<T>) {
        let asked = Call { credentials: self.credentials(process), operation: change };
        self.start_naming(FileCall::Plain(asked), call);
    }

    /// Removes a name of anything but a directory. A file that is open here becomes an orphan.
    pub fn unlink(&self, process: Requester, parent: u64, name: &[u8], call: Completion<()>) {
        let (parent, name) = (Ino(parent), copied(name));
        let taken = (parent, name.clone());
        let unlink = |keep| Operation::Unlink { parent, name, keep };
        self.remove(process, &taken, unlink, call);
    }

    /// Removes an empty directory. An open one need not be kept: the kernel itself refuses to list
    /// a directory that it saw removed.
    pub fn rmdir(&self, process: Requester, parent: u64, name: &[u8], call: Completion<()>) {
        let parent = Ino(parent);
        let operation = Operation::Rmdir { parent, name: copied(name), keep: false };
        self.change_names(process, operation, call);
    }

    /// Moves a name to another, as the flags of `renameat2(2)` say. A file that is replaced and
    /// open here becomes an orphan.
    pub fn rename(
        &self,
        process: Requester,
        from: (u64, &[u8]),
        to: (u64, &[u8]),
        flags: u32,
        call: Completion<()>,
    ) {
        let mode = match flags {
            0 => RenameMode::Replace,
            RENAME_NOREPLACE => RenameMode::NoReplace,
            RENAME_EXCHANGE => RenameMode::Exchange,
            RENAME_WHITEOUT => RenameMode::Whiteout,
            _ => return call.finish(Err(Error::INVAL)),
        };
        let (parent, name) = (Ino(from.0), copied(from.1));
        let (new_parent, new_name) = (Ino(to.0), copied(to.1));
        let taken = (new_parent, new_name.clone());
        let rename =
            move |keep| Operation::Rename { parent, name, new_parent, new_name, mode, keep };
        self.remove(process, &taken, rename, call);
    }

    /// Sends an operation that may take the last name of a file: the one that is called `taken`.
    fn remove(
        &self,
        process: Requester,
        taken: &(Ino, Bytes),
        operation: impl FnOnce(bool) -> Operation,
        call: Completion<()>,
    ) {
        let lookups = &self.inner.lookups;
        let operation = operation(lookups.is_awaited(process, taken.0, &taken.1));
        let is_sought = lookups.is_recent(process, taken.0, &taken.1);
        lookups.end(process);
        let asked = Call { credentials: self.credentials(process), operation };
        self.start_naming(FileCall::Remove { call: asked, is_sought }, call);
    }
}

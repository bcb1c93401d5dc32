//! Calls that look up, create and remove names.

use bftfs_fs::{Attributes, Credentials, FileType, Ino, Operation, RenameMode, Touch};
use bytes::Bytes;

use super::lookups::LIFETIME;
use super::scan::Step;
use super::{Requester, Volume, in_removed};
use crate::session::wire::{Part, Removed};
use crate::session::{Backend, Completion, Error};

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

impl<C: Backend> Volume<C> {
    /// Returns the attributes of the file with a name.
    pub fn lookup(
        &self,
        process: Requester,
        parent: u64,
        name: &[u8],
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
        let taken = (parent, name.clone());
        let operation = Operation::Lookup { parent, name };
        let who = self.credentials_to_search(process, parent, &operation);
        let request = self.client().prepare(who.clone(), operation, call);
        let (volume, name) = (self.clone(), taken.clone());
        let next = move |call: Completion<_>, answer: Result<Attributes, Error>, has_waited| {
            if let Ok(found) = &answer {
                volume.inner.session.touches.found(name, found.ino);
                if has_waited {
                    volume.follow_scan(&who, Step::Found(parent, found.ino));
                }
            }
            volume.inner.lookups.found(process, answer.as_ref().ok().copied());
            call.finish(answer.map_err(in_removed));
        };
        let volume = self.clone();
        let send = Box::new(move || volume.client().send_and_tell(request, next));
        self.inner.session.files.lookup(&taken, send);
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
                volume.client().ask(reader, operation, call, Completion::finish);
            }
            Ok(None) => call.finish(Err(Error::STALE)),
            Err(error) => call.finish(Err(error)),
        };
        self.client().ask(who, list, call, next);
    }

    /// Returns the target of a symbolic link. If the link was replaced after `process` looked it
    /// up, returns the target of the link that has the name now.
    pub fn readlink(&self, process: Requester, ino: u64, call: Completion<Bytes>) {
        let (ino, touch) = (Ino(ino), self.inner.policy.touch);
        let who = self.last_credentials(process);
        self.touch_later(ino, &who, touch, |touch| Operation::Readlink { ino, touch });
        let touch = self.inner.policy.at_once(touch);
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
        self.client().ask(who, operation, call, next);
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
                Err(error) => return call.finish(Err(in_removed(error))),
            };
            let (again, who) = (volume.clone(), reader.clone());
            let policy = volume.inner.policy;
            let operation = Operation::Readlink { ino, touch: policy.at_once(policy.touch) };
            let next = move |call: Completion<_>, target| {
                if target == Err(Error::STALE) {
                    again.readlink_by_name(who, (parent, name), lookups - 1, call);
                } else {
                    call.finish(target);
                }
            };
            volume.client().ask(reader, operation, call, next);
        };
        self.client().ask(who, lookup, call, next);
    }

    /// Makes a file, a device, a pipe or a socket, by the type bits of `mode` (`mknod(2)`).
    pub fn mknod(
        &self,
        process: Requester,
        parent: u64,
        name: &[u8],
        mode: u32,
        rdev: u32,
        call: Completion<Attributes>,
    ) {
        let Some(kind) = kind(mode) else { return call.finish(Err(Error::INVAL)) };
        let (parent, name) = (Ino(parent), copied(name));
        self.make(process, parent, Operation::Mknod { parent, name, kind, mode, rdev }, call);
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
        self.make(process, parent, Operation::Mkdir { parent, name, mode }, call);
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
        self.make(process, parent, Operation::Symlink { parent, name, target }, call);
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
        let (volume, link) = (self.clone(), Operation::Link { ino, parent, name });
        self.inner.session.after_touches(ino, move || volume.make(process, parent, link, call));
    }

    fn make(
        &self,
        process: Requester,
        parent: Ino,
        operation: Operation,
        call: Completion<Attributes>,
    ) {
        let next = |call: Completion<_>, made: Result<Attributes, Error>| {
            call.finish(made.map_err(in_removed));
        };
        let request = self.client().prepare(self.credentials(process), operation, call);
        self.after_timeouts(move |volume, fenced| {
            volume.change(parent, request.unless_failed(fenced), next);
        });
    }

    /// Removes a name of anything but a directory. A file that is open here becomes an orphan.
    pub fn unlink(&self, process: Requester, parent: u64, name: &[u8], call: Completion<()>) {
        let (parent, name) = (Ino(parent), copied(name));
        let taken = (parent, name.clone());
        let unlink = |keep| Operation::Unlink { parent, name, keep };
        self.remove(process, taken, unlink, call);
    }

    /// Removes an empty directory. An open one need not be kept: the kernel itself refuses to list
    /// a directory that it saw removed.
    pub fn rmdir(&self, process: Requester, parent: u64, name: &[u8], call: Completion<()>) {
        let parent = Ino(parent);
        let operation = Operation::Rmdir { parent, name: copied(name), keep: false };
        let next = |call: Completion<_>, removed: Result<Removed, Error>| {
            call.finish(removed.map(drop).map_err(in_removed));
        };
        self.change(
            parent,
            self.client().prepare(self.credentials(process), operation, call),
            next,
        );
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
        let (moved, taken) = ((parent, name.clone()), (new_parent, new_name.clone()));
        let rename =
            move |keep| Operation::Rename { parent, name, new_parent, new_name, mode, keep };
        let volume = self.clone();
        let (session, send) =
            (self.inner.session.clone(), move || volume.remove(process, taken, rename, call));
        self.inner
            .session
            .after_touches(parent, move || session.after_touches_of_name(&moved, send));
    }

    /// Sends an operation that may take the last name of a file: the one that is called `taken`.
    fn remove(
        &self,
        process: Requester,
        taken: (Ino, Bytes),
        operation: impl FnOnce(bool) -> Operation,
        call: Completion<()>,
    ) {
        let awaited = self.inner.lookups.is_awaited(process, taken.0, &taken.1);
        let keep = self.inner.session.files.unlink_starts(&taken, awaited);
        let (volume, name) = (self.clone(), taken.clone());
        let next = move |call: Completion<_>, removed: Result<Removed, Error>| {
            let files = &volume.inner.session.files;
            let kept = removed.as_ref().ok().and_then(|removed| removed.0);
            let unused = kept.filter(|ino| files.orphaned(*ino));
            if !keep && matches!(removed, Err(Error::TIMEDOUT | Error::ACCESS)) {
                files.timed_out();
            }
            files.unlink_ends(&taken, keep);
            if let Some(ino) = unused {
                // A lookup that started later may have found the file before it lost its name.
                let awaited = awaited || volume.inner.lookups.is_recent(process, taken.0, &taken.1);
                volume.inner.lookups.end(process);
                volume.release_unused(ino, awaited);
            }
            call.finish(removed.map(drop).map_err(in_removed));
        };
        let request = self.client().prepare(self.credentials(process), operation(keep), call);
        let (volume, parent) = (self.clone(), name.0);
        let send = move || {
            volume.after_timeouts(move |volume, fenced| {
                volume.change(parent, request.unless_failed(fenced), next);
            });
        };
        self.inner.session.after_touches_of_name(&name, send);
    }

    /// Releases an orphan that is not open here; a little later if another thread has looked it up
    /// and is about to use it.
    pub(super) fn release_unused(&self, ino: Ino, awaited: bool) {
        let releases = &self.inner.session.releases;
        if awaited { releases.release_later(ino, LIFETIME) } else { releases.release(ino) }
    }
}

/// The kind of file for the type bits of a mode (`inode(7)`).
fn kind(mode: u32) -> Option<FileType> {
    use rustix::fs::FileType as Raw;
    match Raw::from_raw_mode(mode) {
        Raw::RegularFile => Some(FileType::Regular),
        Raw::Fifo => Some(FileType::Fifo),
        Raw::Socket => Some(FileType::Socket),
        Raw::CharacterDevice => Some(FileType::CharDevice),
        Raw::BlockDevice => Some(FileType::BlockDevice),
        // mknod(2): no type bits mean a regular file.
        Raw::Unknown if mode & 0o170_000 == 0 => Some(FileType::Regular),
        Raw::Unknown | Raw::Directory | Raw::Symlink => None,
    }
}

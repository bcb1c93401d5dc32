//! Calls about attributes, extended attributes included.

use bftfs_file_client::FileCall;
use bftfs_fs::{Attributes, Call, FileType, Ino, Operation, SetAttributes, Statistics, XattrMode};
use bytes::Bytes;

use super::{Requester, Volume, truncate};
use crate::session::wire::Answer;
use crate::session::{Completion, Error};

impl Volume {
    /// Returns the attributes of a file.
    pub fn getattr(&self, process: Requester, ino: u64, call: Completion<Attributes>) {
        self.inner.lookups.examined(process, Ino(ino));
        let (ino, volume) = (Ino(ino), self.clone());
        let next = move |call: Completion<_>, answer| {
            let removed = answer == Err(Error::STALE)
                && !volume.connection().files(|files| files.is_in_snapshot(ino));
            let known = removed.then(|| volume.last_known(process, ino)).flatten();
            call.finish(volume.unless_stale(process, ino, known.map_or(answer, Ok)));
        };
        self.session().start(
            FileCall::Stat { who: self.last_credentials(process), ino },
            call,
            next,
        );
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
        let operation = Operation::Setattr { ino: Ino(ino), set, open: file.is_some() };
        let file = match file {
            Some(file) => file,
            None if set.size.is_some() => return self.ask(process, operation, call),
            None => return self.set_attribute(process, Ino(ino), operation, call),
        };
        let cuts =
            set.size.is_some() && !self.connection().files(|files| files.has_lost_locks(file.open));
        // If it is an ftruncate(2) after all, the program repeats it, and it is sent then.
        if cuts && file.take_failure_of(process) && !truncate::is_requested_by(process.pid) {
            return call.finish(Err(Error::INTR));
        }
        self.change(&file, vec![operation], cuts && file.how.synced, call);
    }

    /// Whether what mappings have stored must be written before this change. A later write would
    /// replace mtime and clear set-ID bits. Below level 6, it needs its user's present rights.
    pub(crate) fn must_follow_pages(&self, who: Requester, ino: Ino, set: &SetAttributes) -> bool {
        const SET_ID: u32 = 0o6000;
        self.mapped().is_mapped(ino)
            && (set.mtime.is_some()
                || set.mode.is_some_and(|mode| mode & SET_ID != 0)
                || self.inner.handles.has_other_writer(ino, self.credentials(who).uid))
    }

    /// Changes an attribute other than the size. Only the thread that has created the file need not
    /// wait for the replicas: its close does. The kernel names no handle even for fchmod(2).
    fn set_attribute<T: Answer>(
        &self,
        process: Requester,
        ino: Ino,
        operation: Operation,
        call: Completion<T>,
    ) {
        let change = Call { credentials: self.credentials(process), operation };
        let asked = match self.inner.handles.creating(process, ino) {
            Some(open) => FileCall::Initialize { open, call: change },
            None => FileCall::Plain(change),
        };
        self.session().start(asked, call, Completion::finish);
    }

    /// Checks whether `process` has the rights in `mask`, see [`bftfs_fs::access`].
    pub fn access(&self, process: Requester, ino: u64, mask: u8, call: Completion<()>) {
        self.ask(process, Operation::Access { ino: Ino(ino), mask }, call);
    }

    /// Returns the capacity of the file system and how much is in use. Removed files that nobody
    /// has open do not count.
    pub fn statfs(&self, process: Requester, call: Completion<Statistics>) {
        self.connection().step(|files, now, cache| {
            files.hasten_releases(now, |ino| self.inner.lookups.may_use(process, ino), cache);
        });
        self.ask(process, Operation::Statfs, call);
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
        let ino = Ino(ino);
        self.set_attribute(process, ino, Operation::Setxattr { ino, name, value, mode }, call);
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
        let has_none = |found: Attributes| !found.has_xattrs && found.kind != FileType::Symlink;
        if self.attribute_cache().attributes(ino).is_some_and(|(kept, _)| has_none(kept)) {
            return call.finish(none);
        }
        if !self.inner.policy.caches {
            return self.ask(process, operation, call);
        }
        let (volume, who) = (self.clone(), self.last_credentials(process));
        let reader = who.clone();
        let next = move |call: Completion<_>, answer| match answer {
            Ok(found) if has_none(found) => call.finish(none),
            _ => volume.session().ask(reader, operation, call, Completion::finish),
        };
        self.session().ask(who, Operation::Getattr { ino }, call, next);
    }

    /// Returns the names of all extended attributes, each terminated by a NUL.
    pub fn listxattr(&self, process: Requester, ino: u64, call: Completion<Bytes>) {
        let (ino, none) = (Ino(ino), Ok(Bytes::new()));
        self.ask_for_xattrs(process, ino, Operation::Listxattr { ino }, none, call);
    }

    /// Removes an extended attribute.
    pub fn removexattr(&self, process: Requester, ino: u64, name: &[u8], call: Completion<()>) {
        let (ino, name) = (Ino(ino), Bytes::copy_from_slice(name));
        self.set_attribute(process, ino, Operation::Removexattr { ino, name }, call);
    }
}

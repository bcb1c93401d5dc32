//! What the kernel asks for to check permissions: attributes and ACLs (decision 0068).
//!
//! It does so for each directory of a path, with the same request as for stat(2). A check needs
//! only the owner, the group and the mode. These stay cached while the entries of a directory
//! change, and need not wait for an update of atime. So where the whole answer would cost a round
//! trip, the mount first looks for what the caller's thread waits.

use std::{fs, thread};

use bftfs_file_client::is_of_snapshots;
use bftfs_fs::{Attributes, Credentials, Ino, Operation, ROOT};
use bytes::Bytes;

use super::{Requester, Volume};
use crate::session::{Completion, Error};

/// How often to look at a thread that has sent its request, but does not sleep yet.
const LOOKS: usize = 8;

impl Volume {
    /// As [`Self::getattr`]. But for a check of permissions, atime may be old, and so may the other
    /// times, the size and the link count of a directory.
    pub(crate) fn getattr_for_kernel(
        &self,
        process: Requester,
        ino: Ino,
        call: Completion<Attributes>,
    ) {
        if !self.keeps_rights(ino) {
            return self.getattr(process, ino.0, call);
        }
        let who = self.last_credentials(process);
        let has_changed = self.lacks_directory(&who, ino);
        let waits = has_changed || self.connection().files(|files| files.awaits_atime(ino));
        if !(waits && is_checking(process.pid)) {
            return self.getattr(process, ino.0, call);
        }
        self.inner.lookups.examined(process, ino);
        let operation = if has_changed {
            if let Some(rights) = self.cached_rights(&who, ino) {
                return call.finish(Ok(rights));
            }
            // The rights in its answer outlast changes of the entries.
            Operation::Open { ino, mask: 0, truncate: false }
        } else {
            Operation::Getattr { ino }
        };
        let volume = self.clone();
        self.session().ask(who, operation, call, move |call, answer| match answer {
            Err(Error::STALE) => volume.getattr(process, ino.0, call),
            answer => call.finish(answer),
        });
    }

    /// Returns the ACL with this name. A removed directory has none: it may still be used.
    pub(crate) fn acl(&self, process: Requester, ino: Ino, name: &[u8], call: Completion<Bytes>) {
        self.inner.lookups.examined(process, ino);
        let is_directory = self.is_directory(ino);
        if is_directory && self.keeps_rights(ino) {
            let rights = self.cached_rights(&self.last_credentials(process), ino);
            if rights.is_some_and(|rights| !rights.has_xattrs) {
                return call.finish(Err(Error::NODATA));
            }
        }
        let may_be_removed = is_directory && !self.is_past(ino);
        let call = call.map(move |answer| match answer {
            Err(Error::STALE) if may_be_removed => Err(Error::NODATA),
            answer => answer,
        });
        self.getxattr(process, ino.0, name, call);
    }

    /// With `actimeo`, the kernel would keep the old attributes for a later stat(2).
    fn keeps_rights(&self, ino: Ino) -> bool {
        let policy = self.inner.policy;
        policy.kernel_checks
            && policy.caches
            && !self.attribute_cache().is_on()
            && !self.is_past(ino)
    }

    /// Whether a file belongs to a snapshot.
    pub(super) fn is_past(&self, ino: Ino) -> bool {
        is_of_snapshots(ino) || self.connection().files(|files| files.is_in_snapshot(ino))
    }

    /// Whether the kernel has been told that everybody may search this directory.
    pub(crate) fn may_all_search(&self, ino: Ino) -> bool {
        const SEARCH: u16 = 0o111;
        self.inner.known.removed(ino).is_some_and(|it| !it.has_xattrs && it.mode & SEARCH == SEARCH)
    }

    fn is_directory(&self, ino: Ino) -> bool {
        ino == ROOT || self.inner.known.has(ino)
    }

    /// Whether this is a directory whose present attributes only the replicas have.
    fn lacks_directory(&self, who: &Credentials, ino: Ino) -> bool {
        self.is_directory(ino) && !self.session().knows(who, &Operation::Getattr { ino })
    }

    fn cached_rights(&self, who: &Credentials, ino: Ino) -> Option<Attributes> {
        self.connection().cached(|files, cache| files.cached_rights(who, ino, cache))
    }
}

/// Whether a thread that waits for attributes is known to be checking permissions. Only root can
/// read its stack (proc_pid_stack(5)), which is true only once the thread sleeps.
fn is_checking(thread: u32) -> bool {
    let read = |file| fs::read_to_string(format!("/proc/{thread}/{file}"));
    for _ in 0..LOOKS {
        match read("syscall") {
            Ok(call) if call.starts_with("running") => thread::yield_now(),
            Ok(_) => return read("stack").is_ok_and(|stack| stack.contains(" fuse_permission+")),
            Err(_) => break,
        }
    }
    false
}

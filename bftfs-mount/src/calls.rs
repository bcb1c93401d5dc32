//! The POSIX calls of a mount.
//!
//! A call becomes one or more operations of the cluster. It does not wait for them: its
//! [`Completion`] is finished on the cluster's thread. What calls cost:
//!
//! | call | operations |
//! |---|---|
//! | lookup | one, ordered in `strict`, else a fast read |
//! | readlink, read, readdir | the same; one ordered more if it updates atime in `relatime` |
//! | getattr, access, statfs, open, getxattr, listxattr | one fast read |
//! | seek for data | one fast read; for a hole one for each 64 MiB of data before it |
//! | allocate, copy, setattr | one ordered; one more for each 256 blocks punched or cut off |
//! | opendir | one fast read; a mount that caches fetches the first part of the listing with it |
//! | readdir of a part that was fetched before | none |
//! | flush and release without locks; fsync, fsyncdir | none |
//! | open of a file without a name, or after a release or unlink timed out | one ordered more |
//! | getlk | one fast read |
//! | unlock without locks | none |
//! | all others, open with `O_TRUNC` | one ordered |
//!
//! A caller whose groups are not known takes a fast read more for each file whose permissions
//! count.
//!
//! The table is for a mount that neither caches nor writes behind. There a write is acknowledged
//! when a quorum has it, and an fsync only waits for writes of other threads that are in progress.
//!
//! By default, a change in a delegated directory is acknowledged when it is in the memory of the
//! mount. A quorum has it after an fsync, or when the mount has sent it by itself, about a second
//! later. In `sync` durability a quorum has it on disk then, in `replicated` durability in memory.

mod attributes;
mod contents;
mod directories;
mod groups;
mod handles;
mod known;
mod listing;
mod locks;
mod lookups;
mod names;
mod open;
mod policy;
mod ranges;
mod reading;
mod scan;
mod syncs;
mod truncate;

use std::fmt;
use std::sync::Arc;

use bftfs_fs::{Credentials, Ino, Operation, Touch};

pub use contents::{ReadHow, WriteTo};
pub use groups::Requester;
pub(crate) use known::{Node, Place};
pub use listing::Listing;
pub use open::OpenHow;
pub use policy::Policy;

use crate::session::client::{Client, Request};
use crate::session::wire::Answer;
use crate::session::{Backend, Completion, Connection, Error, Premise, Session};
use groups::Groups;
use handles::{Handle, Handles};
use known::Known;
use lookups::Lookups;
use scan::Scans;

/// The file system of one cluster, seen through one mount. Clones share everything.
pub struct Volume<C> {
    inner: Arc<Inner<C>>,
}

struct Inner<C> {
    session: Session<C>,
    policy: Policy,
    groups: Groups,
    handles: Handles,
    known: Known,
    lookups: Lookups,
    scans: Scans,
}

impl<C> Clone for Volume<C> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

impl<C> fmt::Debug for Volume<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Volume")
            .field("policy", &self.inner.policy)
            .field("session", &self.inner.session)
            .finish_non_exhaustive()
    }
}

impl<C: Backend> Volume<C> {
    /// The file system of the cluster behind `connection`. A mode alone is a policy, too.
    #[must_use]
    pub fn new(connection: Connection<C>, policy: impl Into<Policy>) -> Self {
        let policy = policy.into();
        let inner = Inner {
            session: Session::new(connection, policy.mode),
            policy,
            groups: Groups::new(policy.kernel_checks),
            handles: Handles::default(),
            known: Known::default(),
            lookups: Lookups::default(),
            scans: Scans::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// The policy of the mount.
    #[must_use]
    pub fn policy(&self) -> Policy {
        self.inner.policy
    }

    /// The session with the replicas.
    #[must_use]
    pub fn session(&self) -> &Session<C> {
        &self.inner.session
    }

    /// To be called with each request of the kernel, before the call. Ends the call with EINTR if
    /// its process is killed.
    #[must_use]
    pub fn begin<T: 'static>(&self, process: Requester, call: Completion<T>) -> Completion<T> {
        self.inner.lookups.used(process);
        self.client().watch(process.pid, &call);
        call
    }

    /// The directories that the kernel knows.
    pub(crate) fn known(&self) -> &Known {
        &self.inner.known
    }

    fn client(&self) -> &Client<C> {
        &self.inner.session.client
    }

    /// Sends an operation on behalf of `process` and finishes `call` with the answer.
    fn ask<T: Answer>(&self, process: Requester, operation: Operation, call: Completion<T>) {
        self.client().ask(self.credentials(process), operation, call, Completion::finish);
    }

    /// Sends a change of the times of `ino`, after the updates of atime that earlier reads caused.
    fn change<T: 'static, A: Answer>(
        &self,
        ino: Ino,
        request: Request<T>,
        next: impl FnOnce(Completion<T>, Result<A, Error>) + Send + 'static,
    ) {
        let volume = self.clone();
        self.inner.session.after_touches(ino, move || volume.client().send(request, next));
    }

    /// Sends a change of the contents of an open file, for a program that knows of so many `losses`
    /// of it. After a further one it gives EIO: it could leave zeros in place of the lost bytes.
    fn change_contents<T: 'static, A: Answer>(
        &self,
        (file, losses): (&Handle, u64),
        operation: Operation,
        call: Completion<T>,
        next: impl FnOnce(Completion<T>, Result<A, Error>) + Send + 'static,
    ) {
        let request = self.client().prepare(file.who.clone(), operation, call);
        self.change(file.ino, request.unless_lost(Some(self.premise(file, losses))), next);
    }

    /// What a change through an open file relies on, if its program knows of so many `losses`.
    fn premise(&self, file: &Handle, losses: u64) -> Premise {
        let locks = (file.lost_locks, Arc::clone(&self.inner.session.locks.lost));
        Premise { ino: file.ino, losses, locks }
    }

    /// Updates atime after a read that did not, if the policy says so.
    fn touch_later(
        &self,
        ino: Ino,
        who: &Credentials,
        touch: Touch,
        read: impl FnOnce(Touch) -> Operation,
    ) {
        if self.inner.policy.caches && touch != Touch::Never {
            self.inner.session.touch(ino, who.clone(), read(touch));
        }
    }

    /// The open file behind a handle, to read or write through.
    fn usable(&self, handle: u64) -> Result<Arc<Handle>, Error> {
        let file = self.inner.handles.get(handle)?;
        if self.has_lost_locks(&file) { Err(Error::IO) } else { Ok(file) }
    }

    /// Whether locks of a file were lost with the session since it was opened.
    fn has_lost_locks(&self, file: &Handle) -> bool {
        self.inner.session.locks.lost.count(file.ino) > file.lost_locks
    }
}

/// The error for a name in a removed directory: no name exists there, and none can be made.
fn in_removed(error: Error) -> Error {
    if error == Error::STALE { Error::NOENT } else { error }
}

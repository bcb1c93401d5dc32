//! The POSIX calls of a mount.
//!
//! The file client turns a call into operations of the cluster. Nothing waits for them: its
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
//! The kernel adds a getattr for each file whose permissions count, and a getxattr unless the
//! caller owns it.
//!
//! The table is for a mount that neither caches nor writes behind. There a write is acknowledged
//! when a quorum has it, and an fsync only waits for writes of other threads that are in progress.
//!
//! By default, a write in a delegated directory is acknowledged when it is in the memory of the
//! mount, and so are the attributes that a thread gives the file that it has just created. A quorum
//! has them after a close or an fsync, or when the mount has sent them by itself, about a second
//! later. All other changes there wait for a quorum, except with `-o write_behind`. In `sync`
//! durability a quorum has a change on disk then, in `replicated` durability in memory.

mod attribute_cache;
mod attributes;
mod borders;
mod contents;
mod directories;
mod failures;
mod groups;
mod handles;
mod known;
mod listing;
mod locks;
mod lookups;
mod names;
mod open;
mod permissions;
mod policy;
mod ranges;
mod stale;
mod syncs;
mod truncate;
mod wal;

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bftfs_fs::{Ino, Operation};

pub use contents::{ReadHow, WriteTo};
pub(crate) use failures::{Attempt, LogErrors};
pub use groups::Requester;
pub(crate) use known::{Known, Node, Place, Stake};
pub use listing::Listing;
pub use open::OpenHow;
pub use policy::Policy;
pub(crate) use wal::enters_index;

use crate::ids::IdMap;
use crate::session::mapped::Mapped;
use crate::session::wire::Answer;
use crate::session::{Completion, Connection, Error, Session};
use attribute_cache::{AttributeCache, CacheAccess};
use failures::FailureLog;
use groups::Groups;
use handles::{Handle, Handles};
use lookups::Lookups;

/// The file system of one cluster, seen through one mount. Clones share everything.
pub struct Volume {
    inner: Arc<Inner>,
}

struct Inner {
    session: Session,
    policy: Policy,
    groups: Groups,
    handles: Handles,
    attribute_cache: AttributeCache,
    known: Known,
    lookups: Lookups,
    mapped: Mapped,
    /// The index of SQLite whose refusal was logged last.
    refused_index: AtomicU64,
    failures: OnceLock<FailureLog>,
}

impl Clone for Volume {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

impl fmt::Debug for Volume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Volume")
            .field("policy", &self.inner.policy)
            .field("session", &self.inner.session)
            .finish_non_exhaustive()
    }
}

impl Volume {
    /// The file system of the cluster behind `connection`. A mode alone is a policy, too.
    #[must_use]
    pub fn new(connection: Connection, policy: impl Into<Policy>) -> Self {
        Self::with_actimeo(connection, policy.into(), Duration::ZERO, 0)
    }

    /// The same with `-o actimeo`: names, attributes and contents may be as old as `lifetime`. If
    /// the policy has no cache, contents take up to `cache_bytes`.
    #[must_use]
    pub fn with_actimeo(
        connection: Connection,
        policy: Policy,
        lifetime: Duration,
        cache_bytes: usize,
    ) -> Self {
        Self::with_ids(connection, policy, (lifetime, cache_bytes), IdMap::default())
    }

    /// The same with a map of ids. It applies to requesters; the caller maps all other ids.
    pub(crate) fn with_ids(
        connection: Connection,
        policy: Policy,
        (lifetime, cache_bytes): (Duration, usize),
        ids: IdMap,
    ) -> Self {
        let bytes_max = (!policy.caches).then_some(cache_bytes);
        let inner = Inner {
            session: Session::new(connection, policy.of_reads()),
            policy,
            groups: Groups::new(policy.kernel_checks, ids),
            handles: Handles::default(),
            attribute_cache: AttributeCache::new(lifetime, bytes_max, Instant::now()),
            known: Known::default(),
            lookups: Lookups::default(),
            mapped: Mapped::new(cache_bytes),
            refused_index: AtomicU64::new(0),
            failures: OnceLock::new(),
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
    pub fn session(&self) -> &Session {
        &self.inner.session
    }

    /// To be called with each request of the kernel, before the call. Ends the call with EINTR if
    /// its process is killed.
    #[must_use]
    pub fn begin<T: 'static>(&self, process: Requester, call: Completion<T>) -> Completion<T> {
        self.inner.lookups.used(process);
        self.session().watch(process.pid, &call);
        call
    }

    /// The directories that the kernel knows.
    pub(crate) fn known(&self) -> &Known {
        &self.inner.known
    }

    /// The cache of `-o actimeo` at the present time. Do not hold the result across a wait.
    pub(crate) fn attribute_cache(&self) -> CacheAccess<'_> {
        self.inner.attribute_cache.as_of(Instant::now())
    }

    pub(crate) fn mapped(&self) -> &Mapped {
        &self.inner.mapped
    }

    /// The way to the file client.
    #[must_use]
    pub fn connection(&self) -> &Connection {
        &self.session().connection
    }

    /// Sends an operation on behalf of `process` and finishes `call` with the answer.
    fn ask<T: Answer>(&self, process: Requester, operation: Operation, call: Completion<T>) {
        self.session().ask(self.credentials(process), operation, call, Completion::finish);
    }

    /// As [`in_removed`], for a read of `directory`. A removed snapshot must not look empty: a
    /// program that is copying it would report success.
    fn read_in(&self, directory: Ino, error: Error) -> Error {
        if self.connection().files(|files| files.is_in_snapshot(directory)) {
            error
        } else {
            in_removed(error)
        }
    }

    /// The open file behind a handle. EIO if its locks were lost.
    fn usable(&self, handle: u64) -> Result<Arc<Handle>, Error> {
        let file = self.inner.handles.get(handle)?;
        if self.connection().files(|files| files.has_lost_locks(file.open)) {
            Err(Error::IO)
        } else {
            Ok(file)
        }
    }
}

/// The error for a name in a removed directory: no name exists there, and none can be made.
fn in_removed(error: Error) -> Error {
    if error == Error::STALE { Error::NOENT } else { error }
}

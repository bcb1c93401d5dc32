//! The interface to the kernel: its requests become calls of the [`Volume`], results become
//! replies.
//!
//! One thread receives all requests. It does not wait for the cluster: a call takes the reply
//! object with it, and the thread receives the next request. It may read `/proc`, which is fast,
//! with one exception: after a failed write it may wait 10 ms for the thread that truncates the
//! file.
//!
//! Requests that are not implemented are answered with ENOSYS. The kernel remembers that and uses a
//! fallback.

mod asked;
mod convert;
mod filesystem;
mod indexes;
mod interrupts;
mod kernel;
mod last_pages;
mod locks;
pub(crate) mod own_calls;
mod page_cache;
mod read_replies;
mod refresh;
mod replies;
mod revalidation;
mod snapshots;
mod submounts;
mod unlocks;
mod writes;

use std::fmt;
use std::sync::Arc;

use fuser::{Generation, InitFlags, KernelConfig};
use parking_lot::Mutex;
use tracing::debug;

use crate::calls::{Policy, Volume};
use crate::stats::Stats;

pub(crate) use kernel::Kernel;
pub(crate) use last_pages::{Extent, PageSink};
pub(crate) use page_cache::NEEDS_PAGE_CACHE;

use indexes::Indexes;
use interrupts::Interrupts;
use page_cache::PageCache;
use read_replies::ReadReplies;
use refresh::Refresher;
use snapshots::Snapshots;
use unlocks::Unlocks;

/// Inode numbers are never reused.
const GENERATION: Generation = Generation(0);
/// The size of the largest write request.
const WRITE_BYTES_MAX: u32 = 1 << 20;
/// The most read-ahead and asynchronous direct requests that the kernel sends at a time.
const BACKGROUND_MAX: u16 = 64;
/// Requested if the kernel has them, beside those of fuser such as `FUSE_ASYNC_DIO`.
const CAPABILITIES: [InitFlags; 8] = [
    // open(O_TRUNC) is one request.
    InitFlags::FUSE_ATOMIC_O_TRUNC,
    // Lookups and listings in one directory run in parallel.
    InitFlags::FUSE_PARALLEL_DIROPS,
    // The replicas clear set-user-ID bits; the kernel need not check for them before each write.
    InitFlags::FUSE_HANDLE_KILLPRIV_V2,
    // The replicas apply the umask: a default ACL of the directory overrides it.
    InitFlags::FUSE_DONT_MASK,
    // Files are found by their inode numbers, so NFS can export a mount.
    InitFlags::FUSE_EXPORT_SUPPORT,
    // Locks hold across mounts.
    InitFlags::FUSE_POSIX_LOCKS,
    InitFlags::FUSE_FLOCK_LOCKS,
    // sync(2) and syncfs(2) wait for unsent changes. Only a mount of the superuser is offered it.
    InitFlags::FUSE_HAS_SYNCFS,
];

/// A mounted volume.
pub struct Fuse {
    volume: Volume,
    stats: Arc<Stats>,
    kernel: Kernel,
    refresher: Arc<Refresher>,
    snapshots: Arc<Snapshots>,
    unlocks: Unlocks,
    read_replies: ReadReplies,
    interrupts: Interrupts,
    page_cache: PageCache,
    indexes: Indexes,
    ended: Mutex<Option<Box<dyn FnOnce() + Send + Sync>>>,
}

impl fmt::Debug for Fuse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fuse").field("volume", &self.volume).finish_non_exhaustive()
    }
}

impl Fuse {
    /// Serves `volume` and counts its calls in `stats`. Calls `ended` when the kernel has released
    /// the mount.
    #[must_use]
    pub fn new(
        volume: Volume,
        stats: Arc<Stats>,
        ended: impl FnOnce() + Send + Sync + 'static,
    ) -> Self {
        let (kernel, (interrupts, page_cache, indexes)) = (Kernel::default(), Default::default());
        Self {
            refresher: Refresher::start(volume.clone(), kernel.clone()),
            snapshots: Snapshots::new(volume.clone(), kernel.clone()),
            volume,
            stats,
            kernel,
            unlocks: Unlocks::default(),
            read_replies: ReadReplies::default(),
            interrupts,
            page_cache,
            indexes,
            ended: Mutex::new(Some(Box::new(ended))),
        }
    }

    /// The way back to the kernel. It must be told the mount point.
    pub(crate) fn kernel(&self) -> Kernel {
        self.kernel.clone()
    }
}

/// Negotiates capabilities and limits with the kernel. It `keeps_all` files of a mounted snapshot.
fn configure(config: &mut KernelConfig, policy: Policy, keeps_all: bool) {
    let acl = policy.kernel_checks.then_some(InitFlags::FUSE_POSIX_ACL);
    // Each read from the page cache then asks for the attributes. But the kernel also drops all
    // pages at each new mtime, even if a mapping has caused it, and that loses reads into them.
    let asks = (policy.page_cache || keeps_all).then_some(InitFlags::FUSE_AUTO_INVAL_DATA);
    for capability in CAPABILITIES.into_iter().chain(acl).chain(asks) {
        if let Err(missing) = config.add_capabilities(capability) {
            debug!("this kernel has no {missing:?}");
        }
    }
    // fuser lowers these to what the kernel allows, and returns that as an error.
    let _allowed = config.set_max_write(WRITE_BYTES_MAX);
    let _allowed = config.set_max_background(BACKGROUND_MAX);
    if let Err(allowed) = config.set_max_readahead(WRITE_BYTES_MAX) {
        let _set = config.set_max_readahead(allowed);
    }
}

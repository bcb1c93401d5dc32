//! Fits the store to its disk, and logs what the policy (`bftfs-fs`, `policy/disk.rs`) finds.

use std::path::Path;

use bftfs_fs::DiskSpace;
use bftfs_fs::policy::DiskReport;
use bftfs_store::DataOptions;
use rustix::fs::statvfs;
use tracing::{info, warn};

/// The maximum part of a disk for one pack, and for dead blocks.
const PACK_PART: u64 = 16;
/// Size of the smallest pack, in bytes.
const PACK_BYTES_MIN: u64 = 4 << 20;

/// Adapts the options to the disk of `data`. Small disks get small packs, so that dead blocks are
/// freed earlier.
pub(crate) fn fit_to_disk(options: DataOptions, data: &Path) -> DataOptions {
    let Ok(disk) = statvfs(data) else { return options };
    let part = disk.f_blocks.saturating_mul(disk.f_frsize) / PACK_PART;
    let most = part.max(PACK_BYTES_MIN);
    let [pack_bytes, dead_bytes] =
        [options.pack_bytes, options.dead_bytes].map(|bytes| bytes.min(most));
    DataOptions { pack_bytes, dead_bytes, ..options }
}

/// Logs that the space on the disk of `data` is another than `before`.
pub(crate) fn log_change(data: &Path, before: DiskSpace, report: DiskReport) {
    let DiskReport { free_bytes, needed_bytes, space, .. } = report;
    let path = data.display();
    match space {
        DiskSpace::Scarce => warn!(
            "the disk of {path} is nearly full: {free_bytes} bytes are free, {needed_bytes} \
                 are needed. When enough replicas report this, clients get ENOSPC until files are \
                 removed"
        ),
        DiskSpace::Low if before == DiskSpace::Enough => warn!(
            "the disk of {path} has only {free_bytes} free bytes. When enough replicas report \
                 this, mounts wait for each change until the replicas have it"
        ),
        DiskSpace::Low | DiskSpace::Enough => {
            info!("the disk of {path} has enough free space again: {free_bytes} bytes");
        }
    }
}

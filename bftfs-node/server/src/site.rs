//! Data directories on this machine.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bftfs_store::bucket::{Buckets, OpenBucket};
use bftfs_store::{Site, system};

use crate::bucket::ColdSettings;

/// A data directory whose packs may be in S3, or in another directory.
pub fn site(data: &Path) -> Site {
    Site { buckets: Some(Arc::new(RealBuckets)), ..system::site(data) }
}

/// Replaces a small file of a data directory atomically and durably.
pub(crate) fn replace(data: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let (disk, draft) = (system::disk(data), format!("{name}.new"));
    let new = disk.create(&draft)?;
    new.write(bytes, 0)?;
    disk.sync(&new)?;
    disk.rename(&draft, name)?;
    disk.sync_names()
}

/// Opens the bucket that the path of `--cold` describes.
pub fn open_bucket(settings: &Path) -> anyhow::Result<OpenBucket> {
    ColdSettings::load(settings)?.open()
}

#[derive(Debug)]
struct RealBuckets;

impl Buckets for RealBuckets {
    fn open(&self, settings: &Path) -> io::Result<OpenBucket> {
        open_bucket(settings).map_err(|error| io::Error::other(format!("{error:#}")))
    }
}

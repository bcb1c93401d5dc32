//! Buckets without the feature `cold`: their settings are refused, so none can exist.

use std::path::Path;

use anyhow::{Result, bail};
use bftfs_store::bucket::OpenBucket;

/// The settings of a bucket.
#[derive(Debug)]
pub struct NoSettings {
    never: !,
}
pub use NoSettings as ColdSettings;

impl NoSettings {
    /// Refuses them.
    pub fn load(path: &Path) -> Result<Self> {
        bail!(
            "cannot use {} for cold packs: this is a reduced build of bftfs-node; install the \
             package, or build it with `cargo build --release`",
            path.display()
        )
    }

    /// Whether cold packs are to be encrypted.
    pub fn encrypts(&self) -> bool {
        match self.never {}
    }

    pub(crate) fn check_private(&self, _: &Path) -> Result<()> {
        match self.never {}
    }

    pub(crate) fn open(&self) -> Result<OpenBucket> {
        match self.never {}
    }
}

//! Buckets without the feature `cold`: their settings are refused, so none can exist.

mod error;

use std::convert::Infallible;
use std::fmt;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;

pub use self::error::BucketError;

pub(crate) struct ColdSettings {
    place: Infallible,
    pub(crate) settle: Duration,
    pub(crate) scrub_bytes_per_second: u64,
}

impl ColdSettings {
    pub(crate) fn load(path: &Path) -> Result<Self> {
        bail!(
            "cannot use {} for cold packs: this is a reduced build of bftfs-node; install the \
             package, or build it with `cargo build --release`",
            path.display()
        )
    }
}

#[derive(Debug)]
pub(crate) struct Bucket(Infallible);

impl Bucket {
    pub(crate) fn open(settings: &ColdSettings) -> Result<Self> {
        match settings.place {}
    }

    pub(crate) fn expect_tag(&self, _: &str) {
        match self.0 {}
    }

    pub(crate) fn put(&self, _: &str, _: Bytes) -> Result<(), BucketError> {
        match self.0 {}
    }

    pub(crate) fn get(&self, _: &str, _: Range<u64>) -> Result<Bytes, BucketError> {
        match self.0 {}
    }

    pub(crate) fn delete(&self, _: &str) -> Result<(), BucketError> {
        match self.0 {}
    }

    pub(crate) fn close(&self) {
        match self.0 {}
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {}
    }
}

//! The third way out of this package: the bucket for cold packs. Backups use the same calls.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;

/// Objects by name. Calls block, and any number of threads may make them at once.
///
/// A name is `FOLDER/REST`. The folder of cold packs is the tag of the replica's data directory.
/// A change that fails may still take effect, and it is the caller who tries again.
pub trait BucketCalls: fmt::Debug + fmt::Display + Send + Sync {
    /// Notes that an earlier run has stored objects under `tag`. A directory without that
    /// subdirectory is then taken for an unmounted disk, and not written.
    fn expect_tag(&self, _tag: &str) {}
    /// Stores an object, whole or not at all, in place of any that has this name.
    fn put(&self, name: &str, bytes: Bytes) -> Result<(), BucketError>;
    /// Reads a range of an object. The result has exactly the length of the range.
    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError>;
    /// Removes an object, if it exists.
    fn delete(&self, name: &str) -> Result<(), BucketError>;
    /// Lists some of the objects in a folder. `from` is the `next` of the page before.
    fn list_page(&self, folder: &str, from: Option<String>) -> Result<NamePage, BucketError>;
    /// Lists some of the folders that have objects, as [`Self::list_page`] does. By default, nobody
    /// else uses the bucket.
    fn list_folders(&self, _from: Option<String>) -> Result<NamePage, BucketError> {
        Ok(NamePage::default())
    }
    /// Lists some of the deleted or replaced objects that the server keeps, by default none.
    fn list_versions(&self, _from: Option<(String, String)>) -> Result<VersionPage, BucketError> {
        Ok(VersionPage::default())
    }
    /// Makes present and later calls fail at once. A present one may still take effect.
    fn close(&self) {}
}

/// The size of an object or a file, and the seconds and nanoseconds of its last change.
pub type Stamp = (u64, i64, i64);

/// A part of the listing of a folder.
#[derive(Debug, Default)]
pub struct NamePage {
    /// The names, each without `FOLDER/`. A directory of cold packs gives zeros as their stamps.
    pub objects: Vec<(String, Stamp)>,
    /// Where the listing goes on, unless this is its end.
    pub next: Option<String>,
}

/// A part of the listing of noncurrent versions.
#[derive(Debug, Default)]
pub struct VersionPage {
    /// The name of each version's object, with its folder.
    pub names: Vec<String>,
    /// The key and the version after which the listing goes on, unless this is its end.
    pub next: Option<(String, String)>,
}

/// A bucket with its settings.
#[derive(Clone, Debug)]
pub struct OpenBucket {
    /// Its objects.
    pub objects: Arc<dyn BucketCalls>,
    /// The time that its server may take to make an object durable.
    pub settle: Duration,
    /// For how long an object stays after it is no longer needed.
    pub keep_dead: Duration,
    /// The rate at which it is scrubbed without a request; 0 for never.
    pub scrub_bytes_per_second: u64,
    /// Its settings forbid plain uploads.
    pub encrypt: bool,
}

/// Opens buckets.
pub trait Buckets: fmt::Debug + Send + Sync {
    /// Opens the one that the path of `--cold` describes.
    fn open(&self, settings: &Path) -> io::Result<OpenBucket>;
}

/// Why a call of a bucket failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// The store says that the object is absent, or shorter than the range. That is damage.
    #[error("{0}")]
    Lost(String),
    /// Any failure but those below. It says nothing about the object, so try again later.
    #[error("{0}")]
    Unavailable(String),
    /// The store has failed, or broken off its answer. If it keeps doing so, that is damage.
    #[error("{0}")]
    Broken(String),
    /// The store will not serve this call, however often it is asked. The object may be intact.
    #[error("{0}")]
    Refused(String),
}

impl BucketError {
    /// There is no such object.
    pub fn absent() -> Self {
        Self::Lost("the object does not exist".into())
    }

    /// The object ends before the range does.
    pub fn short() -> Self {
        Self::Lost("the object is too short".into())
    }

    /// Any other failure.
    pub fn unavailable(why: impl fmt::Display) -> Self {
        Self::Unavailable(why.to_string())
    }

    /// Whether it is an answer about the object, which no further attempt changes.
    pub fn is_lost(&self) -> bool {
        matches!(self, Self::Lost(_))
    }

    /// The same failure in other words.
    #[must_use]
    pub fn reworded(mut self, words: impl FnOnce(&str) -> String) -> Self {
        let (Self::Lost(why) | Self::Unavailable(why) | Self::Broken(why) | Self::Refused(why)) =
            &mut self;
        *why = words(why);
        self
    }
}

/// The kind of the errors that say nothing about an object (C5).
pub(crate) const UNAVAILABLE: io::ErrorKind = io::ErrorKind::HostUnreachable;

/// Whether the bucket failed in a way that is no damage.
pub fn is_unavailable(error: &io::Error) -> bool {
    error.kind() == UNAVAILABLE
}

/// Whether a block is in an object that the bucket refuses. It is repaired like a damaged one, so
/// the error has the same kind.
pub(crate) fn is_refused(error: &io::Error) -> bool {
    matches!(error.get_ref().and_then(|it| it.downcast_ref()), Some(BucketError::Refused(_)))
}

pub(crate) fn to_io(error: &BucketError) -> io::Error {
    let kind = match error {
        BucketError::Lost(_) | BucketError::Refused(_) => io::ErrorKind::InvalidData,
        BucketError::Unavailable(_) | BucketError::Broken(_) => UNAVAILABLE,
    };
    io::Error::new(kind, error.clone())
}

/// A duty that failed because of the bucket has done nothing, and does not hold up the others.
pub(crate) fn tolerate(result: io::Result<bool>) -> io::Result<bool> {
    result.or_else(|error| if is_unavailable(&error) { Ok(false) } else { Err(error) })
}

//! The calls that backups make to an S3 bucket. Each is one attempt, and says whether another may
//! succeed.

use std::fmt;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::s3::S3;
use super::settings::{ColdSettings, Place};
use super::{BucketError, TIMEOUT, in_time, start_runtime};

/// Objects with names of the form `FOLDER/NAME`. A change that fails may still take effect.
pub trait ObjectCalls: fmt::Debug + Send + Sync {
    /// The address of the bucket, with the prefix.
    fn shown(&self) -> &str;
    /// Stores an object, whole or not at all.
    fn put(&self, name: &str, bytes: Bytes) -> Result<(), ObjectError>;
    /// Reads exactly this range, which is not empty.
    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, ObjectError>;
    /// Removes an object, if it exists.
    fn delete(&self, name: &str) -> Result<(), ObjectError>;
    /// Lists the first objects of a folder, or those at [`ObjectListing::next`].
    fn list(&self, folder: &str, next: Option<String>) -> Result<ObjectListing, ObjectError>;
    /// Waits before another attempt.
    fn pause(&self, time: Duration);
}

/// A part of a folder.
#[derive(Debug)]
pub struct ObjectListing {
    /// Each with its size, and the seconds and nanoseconds of its upload.
    pub objects: Vec<(String, (u64, i64, i64))>,
    /// Where the listing goes on, unless it is complete.
    pub next: Option<String>,
}

/// Why a call to a bucket has failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{why}")]
pub struct ObjectError {
    /// Whether another attempt can help.
    pub kind: ObjectFailure,
    /// The cause, for people.
    pub why: String,
}

impl From<ObjectError> for BucketError {
    fn from(ObjectError { kind, why }: ObjectError) -> Self {
        match kind {
            ObjectFailure::Lost => Self::Lost(why),
            ObjectFailure::Busy => Self::Unavailable(why),
            ObjectFailure::Broken => Self::Broken(why),
            ObjectFailure::Refused => Self::Refused(why),
        }
    }
}

/// The kind of an [`ObjectError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectFailure {
    /// The object is absent or damaged.
    Lost,
    /// The server is away or overloaded.
    Busy,
    /// It has failed, or broken off its answer. Servers also report a damaged object so.
    Broken,
    /// It will say the same again.
    Refused,
}

/// The settings of backups: a file like that of `--cold`.
#[derive(Debug)]
pub struct BackupSettings(ColdSettings);

impl BackupSettings {
    /// Reads the file.
    pub fn load(path: &Path) -> anyhow::Result<Self> {
        let settings = ColdSettings::read(path)?;
        ensure!(
            settings.encrypt != Some(true) || settings.encryption_key.is_some(),
            "`encrypt` is for cold packs: for backups, add the line that `bftfs-node backup \
             new-key` prints"
        );
        Ok(Self(settings))
    }

    /// Fails if a new backup would leak. Those that exist can be read with any settings. `path` is
    /// their file.
    pub fn check_for_backing_up(&self, path: &Path) -> anyhow::Result<()> {
        let (Self(settings), shown) = (self, path.display());
        ensure!(
            !settings.encrypts() || settings.encryption_key.is_some(),
            "{shown} has no `encryption_key`, so the owner of the bucket could read all files. Run \
             `bftfs-node backup new-key >>{shown}`, and keep a copy of that file on another \
             machine. For backups that are not encrypted, add the line `encrypt = false`"
        );
        settings.check_private(path)
    }

    /// The directory that they name in place of a bucket.
    pub fn directory(&self) -> Option<&Path> {
        if let Place::Directory(path) = &self.0.place { Some(path) } else { None }
    }

    /// The key, as it is written.
    pub fn encryption_key(&self) -> Option<&str> {
        self.0.encryption_key.as_ref().map(|key| key.0.as_str())
    }
}

/// The objects in an S3 bucket.
pub struct S3Objects {
    shown: String,
    bucket: S3,
    runtime: Handle,
    _running: oneshot::Sender<()>,
}

impl S3Objects {
    /// Does not touch the network.
    pub fn open(settings: &BackupSettings) -> anyhow::Result<Self> {
        let place = &settings.0.place;
        let Place::S3(server) = place else { bail!("it names the directory {place}") };
        let bucket = S3::for_backups(server)?;
        let (_running, ended) = oneshot::channel();
        let runtime = start_runtime(ended).context("cannot start the thread for the bucket")?;
        Ok(Self { shown: place.to_string(), bucket, runtime, _running })
    }

    fn call<T>(
        &self,
        bytes: u64,
        work: impl Future<Output = Result<T, ObjectError>>,
    ) -> Result<T, ObjectError> {
        self.runtime.block_on(in_time(TIMEOUT, bytes, work))
    }
}

impl ObjectCalls for S3Objects {
    fn shown(&self) -> &str {
        &self.shown
    }

    fn put(&self, name: &str, bytes: Bytes) -> Result<(), ObjectError> {
        self.call(bytes.len() as u64, self.bucket.put(name, bytes))
    }

    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, ObjectError> {
        self.call(range.end - range.start, self.bucket.get(name, range))
    }

    fn delete(&self, name: &str) -> Result<(), ObjectError> {
        self.call(0, self.bucket.delete(name))
    }

    fn list(&self, folder: &str, next: Option<String>) -> Result<ObjectListing, ObjectError> {
        self.call(0, self.bucket.list(folder, next))
    }

    fn pause(&self, time: Duration) {
        std::thread::sleep(time);
    }
}

impl fmt::Debug for S3Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("S3Objects").field(&self.shown).finish()
    }
}

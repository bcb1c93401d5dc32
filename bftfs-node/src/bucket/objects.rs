//! The calls that backups make to an S3 bucket. Each is one attempt, and says whether another may
//! succeed.

use std::fmt;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use object_store::aws::AmazonS3;
use object_store::client::{HttpError, HttpErrorKind};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path as Key;
use object_store::{ObjectMeta, ObjectStoreExt as _, RetryConfig};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::http::MESSAGE_BYTES_MAX;
use super::s3::{builder, causes, refusal, unavailable};
use super::settings::{ColdSettings, Place};
use super::{BYTES_PER_SECOND_MIN, TIMEOUT, start_runtime};

/// What an object may take in a listing, besides its prefix.
const LISTED_BYTES_MAX: usize = 800;

/// Objects with names of the form `FOLDER/NAME`. A change that fails may still take effect.
pub(crate) trait Objects: fmt::Debug + Send + Sync {
    /// The address of the bucket, with the prefix.
    fn shown(&self) -> &str;
    /// Stores an object, whole or not at all.
    fn put(&self, name: &str, bytes: Bytes) -> Result<(), ObjectError>;
    /// Reads exactly this range, which is not empty.
    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, ObjectError>;
    /// Removes an object, if it exists.
    fn delete(&self, name: &str) -> Result<(), ObjectError>;
    /// Lists the first objects of a folder, or those at [`Listing::next`].
    fn list(&self, folder: &str, next: Option<String>) -> Result<Listing, ObjectError>;
    /// Waits before another attempt.
    fn pause(&self, time: Duration);
}

/// A part of a folder.
pub(crate) struct Listing {
    /// Each with its size, and the seconds and nanoseconds of its upload.
    pub(crate) objects: Vec<(String, (u64, i64, i64))>,
    pub(crate) next: Option<String>,
}

#[derive(Clone, Debug, thiserror::Error)]
#[error("{why}")]
pub(crate) struct ObjectError {
    pub(crate) kind: Failure,
    pub(crate) why: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The object is absent or damaged.
    Lost,
    /// The server is away or overloaded.
    Busy,
    /// It has failed, or broken off its answer. Servers also report a damaged object so.
    Broken,
    /// It will say the same again.
    Refused,
}

pub(crate) struct S3Objects {
    shown: String,
    bucket: AmazonS3,
    prefix: String,
    runtime: Handle,
    _running: oneshot::Sender<()>,
}

impl S3Objects {
    /// Reads a file like that of `--cold`. It does not touch the network.
    pub(crate) fn open(settings: &Path) -> anyhow::Result<Self> {
        // The outermost context speaks of cold packs.
        let ColdSettings { place, .. } =
            ColdSettings::load(settings).map_err(|error| anyhow!("{}", error.root_cause()))?;
        let Place::S3(server) = &place else { bail!("it has `directory`: name {place} itself") };
        let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        // No upload is read back, so its signature covers the contents.
        let bucket = builder(server, TIMEOUT)?.with_retry(retry).build()?;
        let (_running, ended) = oneshot::channel();
        let runtime = start_runtime(ended).context("cannot start the thread for the bucket")?;
        let prefix = server.prefix.clone();
        Ok(Self { shown: place.to_string(), bucket, prefix, runtime, _running })
    }

    fn key(&self, name: &str) -> Key {
        format!("{}/{name}", self.prefix).into()
    }

    fn call<T>(
        &self,
        bytes: u64,
        work: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, ObjectError> {
        let limit = TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        let (kind, why) =
            match self.runtime.block_on(async { tokio::time::timeout(limit, work).await }) {
                Ok(Ok(result)) => return Ok(result),
                Ok(Err(error)) => match kind_of(&error) {
                    Failure::Lost => (Failure::Lost, "it is gone, or too short".into()),
                    kind => (kind, unavailable(&error).to_string()),
                },
                Err(_) => (Failure::Busy, format!("timed out after {limit:?}")),
            };
        Err(ObjectError { kind, why })
    }
}

fn kind_of(error: &object_store::Error) -> Failure {
    match refusal(error).map(|(status, code)| (status.as_u16(), code)) {
        Some((404, Some("NoSuchKey")) | (416, _)) => Failure::Lost,
        // Insufficient Storage.
        Some((507, _)) => Failure::Refused,
        Some((500, _)) => Failure::Broken,
        Some((400, Some("RequestTimeout")) | (408 | 409 | 429 | 502.., _)) => Failure::Busy,
        Some(_) => Failure::Refused,
        None => match causes(error).find_map(|it| it.downcast_ref().map(HttpError::kind)) {
            Some(HttpErrorKind::Connect | HttpErrorKind::Timeout) => Failure::Busy,
            _ => Failure::Broken,
        },
    }
}

impl Objects for S3Objects {
    fn shown(&self) -> &str {
        &self.shown
    }

    fn put(&self, name: &str, bytes: Bytes) -> Result<(), ObjectError> {
        self.call(bytes.len() as u64, self.bucket.put(&self.key(name), bytes.into())).map(drop)
    }

    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, ObjectError> {
        let asked = range.end - range.start;
        let bytes = self.call(asked, self.bucket.get_range(&self.key(name), range))?;
        if bytes.len() as u64 != asked {
            let why = format!("{} of {asked} bytes arrived", bytes.len());
            return Err(ObjectError { kind: Failure::Broken, why });
        }
        Ok(bytes)
    }

    fn delete(&self, name: &str) -> Result<(), ObjectError> {
        match self.call(0, self.bucket.delete(&self.key(name))) {
            Err(error) if error.kind == Failure::Lost => Ok(()),
            outcome => outcome,
        }
    }

    fn list(&self, folder: &str, page_token: Option<String>) -> Result<Listing, ObjectError> {
        let prefix = format!("{}/", self.key(folder));
        let max_keys = Some(MESSAGE_BYTES_MAX / (LISTED_BYTES_MAX + prefix.len()));
        let delimiter = Some("/".into());
        let options =
            PaginatedListOptions { delimiter, max_keys, page_token, ..Default::default() };
        let page = self.call(0, self.bucket.list_paginated(Some(&prefix), options))?;
        let stamped = |ObjectMeta { location, size, last_modified: time, .. }| {
            let name = location.as_ref().strip_prefix(&prefix)?.to_owned();
            Some((name, (size, time.timestamp(), time.timestamp_subsec_nanos().into())))
        };
        let objects = page.result.objects.into_iter().filter_map(stamped).collect();
        Ok(Listing { objects, next: page.page_token.filter(|token| !token.is_empty()) })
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

//! Objects in an S3 bucket, and what the server's refusals mean.

use std::error::Error;
use std::iter::successors;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::prefix::PrefixStore;
use object_store::{GetOptions, ObjectStore as _, ObjectStoreExt as _, RetryConfig, RetryError};
use reqwest::StatusCode;

use super::http::Http;
use super::settings::Server;
use super::{BucketError, NamePage};

/// One is enough for a connection that the server has closed meanwhile. The store tries again.
const RETRIES_MAX: usize = 1;
/// A request that took longer to fail is not repeated.
const RETRY_WITHIN: Duration = Duration::from_secs(5);
/// Few enough for the longest answer that the HTTP client takes.
const PAGE_NAMES: usize = 64;
const CODE_BYTES_MAX: usize = 64;
const REASON_CHARS_MAX: usize = 300;

/// The settings of the S3 client that cold packs and backups share.
pub(super) fn builder(server: &Server, silence: Duration) -> anyhow::Result<AmazonS3Builder> {
    // Without keys the builder would ask a cloud's metadata address. A `Server` has both.
    let builder = AmazonS3Builder::new()
        .with_access_key_id(&server.access_key.0)
        .with_secret_access_key(&server.secret_key.0)
        .with_endpoint(server.endpoint.as_str())
        .with_bucket_name(&server.bucket)
        .with_region(&server.region)
        .with_http_connector(Http::new(server, silence)?)
        .with_disable_bulk_delete(true);
    // Amazon S3 requires a checksum in a bucket with Object Lock.
    Ok(if server.checksum { builder.with_checksum_algorithm(Checksum::SHA256) } else { builder })
}

pub(super) struct S3 {
    objects: PrefixStore<AmazonS3>,
    /// The parts of `objects`, which cannot list page by page.
    bucket: AmazonS3,
    prefix: String,
}

impl S3 {
    pub(super) fn new(server: &Server, silence: Duration) -> anyhow::Result<Self> {
        let retry = RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: RETRY_WITHIN,
            ..RetryConfig::default()
        };
        // The store reads each object back and verifies it.
        let bucket =
            builder(server, silence)?.with_retry(retry).with_unsigned_payload(true).build()?;
        let objects = PrefixStore::new(bucket.clone(), server.prefix.as_str());
        Ok(Self { objects, bucket, prefix: server.prefix.clone() })
    }

    pub(super) async fn put(&self, name: &str, bytes: Bytes) -> Result<(), BucketError> {
        let put = self.objects.put(&name.into(), bytes.into()).await;
        put.map(drop).map_err(|error| unavailable(&error))
    }

    pub(super) async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let options = GetOptions::new().with_range(Some(range.clone()));
        match self.objects.get_opts(&name.into(), options).await {
            Ok(found) if found.meta.size < range.end => Err(BucketError::short()),
            Ok(found) => found.bytes().await.map_err(|error| unavailable(&error)),
            Err(error) => Err(match refusal(&error) {
                Some(NO_SUCH_KEY) => BucketError::absent(),
                Some((StatusCode::RANGE_NOT_SATISFIABLE, _)) => BucketError::short(),
                _ => unavailable(&error),
            }),
        }
    }

    pub(super) async fn list_page(
        &self,
        tag: &str,
        page_token: Option<String>,
    ) -> Result<NamePage, BucketError> {
        let below = format!("{}/{tag}/", self.prefix);
        let below = below.trim_start_matches('/');
        let options =
            PaginatedListOptions { max_keys: Some(PAGE_NAMES), page_token, ..Default::default() };
        let page = self.bucket.list_paginated(Some(below), options).await;
        let page = page.map_err(|error| unavailable(&error))?;
        let keys = page.result.objects.iter().map(|object| object.location.as_ref());
        let names = keys.filter_map(|key| Some(key.strip_prefix(below)?.to_owned())).collect();
        Ok(NamePage { names, next: page.page_token })
    }

    pub(super) async fn delete(&self, name: &str) -> Result<(), BucketError> {
        match self.objects.delete(&name.into()).await {
            Err(error) if refusal(&error) != Some(NO_SUCH_KEY) => Err(unavailable(&error)),
            _ => Ok(()),
        }
    }
}

/// The status alone proves no loss: a missing bucket or a gateway without a route has it too.
const NO_SUCH_KEY: (StatusCode, Option<&str>) = (StatusCode::NOT_FOUND, Some("NoSuchKey"));

pub(super) fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    successors(Some(error as &(dyn Error + 'static)), |&error| error.source())
}

/// The status and S3's error code. The rest of an answer is never shown, since it may quote keys.
pub(super) fn refusal(error: &object_store::Error) -> Option<(StatusCode, Option<&str>)> {
    let answer = causes(error).find_map(|cause| cause.downcast_ref::<RetryError>())?;
    let code = answer.body().and_then(|body| {
        let (code, _) = body.split_once("<Code>")?.1.split_once("</Code>")?;
        let is_word = code.bytes().all(|byte| byte.is_ascii_alphabetic());
        (is_word && code.len() <= CODE_BYTES_MAX).then_some(code)
    });
    Some((answer.status()?, code))
}

pub(super) fn unavailable(error: &object_store::Error) -> BucketError {
    let Some((status, code)) = refusal(error) else {
        let reason = causes(error).last().unwrap_or(error).to_string();
        if reason.contains("CaUsedAsEndEntity") {
            return BucketError::unavailable(
                "the server's certificate is that of a CA: make one with basicConstraints=CA:FALSE",
            );
        }
        return BucketError::Unavailable(reason.chars().take(REASON_CHARS_MAX).collect());
    };
    let advice = match status.as_u16() {
        _ if code == Some("RequestTimeTooSkewed") => ": check this machine's clock",
        _ if code == Some("InvalidObjectState") => ": keep the objects out of archive classes",
        300..=399 => ": redirects are not followed, so check `endpoint` and `region`",
        400 => ": check `region` and this machine's clock, or try `checksum = false`",
        401 | 403 => ": check the keys, their permissions and the bucket's quota",
        404 => ": check `endpoint` and `bucket`",
        501 => ": try `checksum = false`",
        _ => "",
    };
    let code = code.map(|code| format!(" ({code})")).unwrap_or_default();
    BucketError::Unavailable(format!("the server answered {status}{code}{advice}"))
}

//! Objects in an S3 bucket, and what the server's refusals mean.

use std::error::Error;
use std::iter::successors;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore as _};
use object_store::path::Path as Key;
use object_store::{
    GetOptions, ObjectMeta, ObjectStore as _, ObjectStoreExt as _, RetryConfig, RetryError,
};
use reqwest::StatusCode;

use super::credentials::Clients;
use super::http::{Http, MESSAGE_BYTES_MAX};
use super::settings::Server;
use super::versions::Versions;
use super::{BucketError, NamePage, TIMEOUT, VersionPage};

/// One is enough for a connection that the server has closed meanwhile. The store tries again.
const RETRIES_MAX: usize = 1;
/// A request that took longer to fail is not repeated.
const RETRY_WITHIN: Duration = Duration::from_secs(5);
/// What an object may take in a listing, besides its prefix.
const LISTED_BYTES_MAX: usize = 800;
const CODE_BYTES_MAX: usize = 64;

/// The settings of the S3 client that cold packs and backups share.
fn builder(server: &Server) -> anyhow::Result<AmazonS3Builder> {
    let builder = AmazonS3Builder::new()
        .with_endpoint(server.endpoint.as_str())
        .with_bucket_name(&server.bucket)
        .with_region(&server.region)
        .with_http_connector(Http::new(server, TIMEOUT)?)
        .with_disable_bulk_delete(true);
    // Amazon S3 requires a checksum in a bucket with Object Lock.
    Ok(if server.checksum { builder.with_checksum_algorithm(Checksum::SHA256) } else { builder })
}

pub(super) struct S3 {
    clients: Clients,
    prefix: String,
    versions: Versions,
}

impl S3 {
    pub(super) fn for_cold_packs(server: &Server) -> anyhow::Result<Self> {
        let retry = RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: RETRY_WITHIN,
            ..RetryConfig::default()
        };
        // The store reads each object back and verifies it.
        let builder = builder(server)?.with_retry(retry).with_unsigned_payload(true);
        Self::new(builder, server)
    }

    /// Only a refused request is repeated, so that the caller knows of every one without an answer.
    pub(super) fn for_backups(server: &Server) -> anyhow::Result<Self> {
        let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        // No upload is read back, so its signature covers the contents.
        let builder = builder(server)?.with_retry(retry);
        Self::new(builder, server)
    }

    fn new(builder: AmazonS3Builder, server: &Server) -> anyhow::Result<Self> {
        let versions = Versions::new(Http::new(server, TIMEOUT)?, server)?;
        Ok(Self {
            clients: Clients::new(builder, server)?,
            prefix: server.prefix.clone(),
            versions,
        })
    }

    fn key(&self, name: &str) -> Key {
        format!("{}/{name}", self.prefix).into()
    }

    pub(super) async fn put(&self, name: &str, bytes: Bytes) -> Result<(), BucketError> {
        let (key, bytes) = (&self.key(name), &bytes);
        let put = |bucket: AmazonS3| async move {
            bucket.put(key, bytes.clone().into()).await.map_err(fault)
        };
        self.clients.call(put).await.map(drop)
    }

    pub(super) async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        self.clients.call(|bucket| Self::read(bucket, self.key(name), range.clone())).await
    }

    async fn read(bucket: AmazonS3, key: Key, range: Range<u64>) -> Result<Bytes, BucketError> {
        let options = GetOptions::new().with_range(Some(range.clone()));
        let found = bucket.get_opts(&key, options).await.map_err(fault_of_head)?;
        if found.meta.size < range.end {
            return Err(BucketError::short());
        }
        let (asked, bytes) = (range.end - range.start, found.bytes().await.map_err(fault)?);
        if bytes.len() as u64 != asked {
            return Err(BucketError::Broken(format!("{} of {asked} bytes arrived", bytes.len())));
        }
        Ok(bytes)
    }

    /// How the keys in a folder begin, and how many of them one answer has room for.
    fn listed(&self, folder: &str) -> (String, usize) {
        let prefix = format!("{}/", self.key(folder)).trim_start_matches('/').to_owned();
        let keys_max = MESSAGE_BYTES_MAX / (LISTED_BYTES_MAX + prefix.len());
        (prefix, keys_max)
    }

    async fn list(
        &self,
        folder: &str,
        page_token: Option<String>,
    ) -> Result<PaginatedListResult, BucketError> {
        let (prefix, keys_max) = &self.listed(folder);
        let (delimiter, max_keys) = (Some("/".into()), Some(*keys_max));
        let options =
            &PaginatedListOptions { delimiter, max_keys, page_token, ..Default::default() };
        let list = |bucket: AmazonS3| async move {
            bucket.list_paginated(Some(prefix), options.clone()).await.map_err(fault)
        };
        self.clients.call(list).await.map_err(fault_of_listing)
    }

    pub(super) async fn list_folders(&self, from: Option<String>) -> Result<NamePage, BucketError> {
        let page = self.list("", from).await?;
        let names = page.result.common_prefixes.iter().filter_map(Key::filename);
        let objects = names.map(|name| (name.to_owned(), (0, 0, 0))).collect();
        Ok(NamePage { objects, next: page.page_token.filter(|token| !token.is_empty()) })
    }

    pub(super) async fn list_versions(
        &self,
        from: Option<(String, String)>,
    ) -> Result<VersionPage, BucketError> {
        let (prefix, keys_max) = self.listed("");
        self.clients
            .call(|client| self.versions.page(client, (&prefix, keys_max), from.as_ref()))
            .await
    }

    pub(super) async fn list_page(
        &self,
        folder: &str,
        from: Option<String>,
    ) -> Result<NamePage, BucketError> {
        let (page, (prefix, _)) = (self.list(folder, from).await?, &self.listed(folder));
        let stamped = |ObjectMeta { location, size, last_modified: time, .. }| {
            let name = location.as_ref().strip_prefix(prefix)?.to_owned();
            Some((name, (size, time.timestamp(), time.timestamp_subsec_nanos().into())))
        };
        let objects = page.result.objects.into_iter().filter_map(stamped).collect();
        Ok(NamePage { objects, next: page.page_token.filter(|token| !token.is_empty()) })
    }

    pub(super) async fn delete(&self, name: &str) -> Result<(), BucketError> {
        let delete =
            |bucket: AmazonS3| async move { bucket.delete(&self.key(name)).await.map_err(fault) };
        match self.clients.call(delete).await {
            Err(BucketError::Lost(_)) => Ok(()),
            outcome => outcome,
        }
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is given to `map_err`")]
fn fault(error: object_store::Error) -> BucketError {
    let why = reason(&error);
    match refusal(&error).map(|(status, code)| (status.as_u16(), code)) {
        // 404 alone proves no loss: a missing bucket or a gateway without a route has it too.
        Some((404, Some("NoSuchKey"))) => BucketError::absent(),
        Some((416, _)) => BucketError::short(),
        // Insufficient Storage.
        Some((507, _)) => BucketError::Refused(why),
        Some((500, _)) => BucketError::Broken(why),
        Some((400, Some("RequestTimeout" | "IncompleteBody")) | (408 | 409 | 429 | 502.., _)) => {
            BucketError::Unavailable(why)
        }
        Some(_) => BucketError::Refused(why),
        None => match causes(&error).find_map(|it| it.downcast_ref().map(HttpError::kind)) {
            Some(HttpErrorKind::Connect | HttpErrorKind::Timeout) => BucketError::Unavailable(why),
            _ => BucketError::Broken(why),
        },
    }
}

/// The error of a read before its bytes. If the exchange has not failed, `object_store` has found
/// fault with the status or a header of a success. Its types for that are private.
fn fault_of_head(error: object_store::Error) -> BucketError {
    if causes(&error).any(<dyn Error>::is::<RetryError>) {
        return fault(error);
    }
    BucketError::Refused(format!(
        "the server does not answer a request for a range as S3 does ({}): check `endpoint` and \
         any proxy before it, or copy the objects to another server",
        reason(&error)
    ))
}

/// A listing names no object, so none can be lost.
fn fault_of_listing(error: BucketError) -> BucketError {
    if !error.is_lost() {
        return error;
    }
    let why = "the server takes `bucket` for the name of an object: write `endpoint` without the \
               name of the bucket";
    BucketError::Refused(why.into())
}

pub(super) fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    successors(Some(error as &(dyn Error + 'static)), |&error| error.source())
}

/// The status and S3's error code. The rest of an answer is never shown, since it may quote keys.
fn refusal(error: &object_store::Error) -> Option<(StatusCode, Option<&str>)> {
    let answer = causes(error).find_map(|cause| cause.downcast_ref::<RetryError>())?;
    let code = answer.body().and_then(|body| {
        let (code, _) = body.split_once("<Code>")?.1.split_once("</Code>")?;
        let is_word = code.bytes().all(|byte| byte.is_ascii_alphabetic());
        (is_word && code.len() <= CODE_BYTES_MAX).then_some(code)
    });
    Some((answer.status()?, code))
}

fn reason(error: &object_store::Error) -> String {
    let Some((status, code)) = refusal(error) else {
        let reason = causes(error).last().unwrap_or(error).to_string();
        if reason.contains("CaUsedAsEndEntity") {
            return "the server's certificate is that of a CA: make one with \
                    basicConstraints=CA:FALSE"
                .into();
        }
        return reason;
    };
    let shown = code.map(|code| format!(" ({code})")).unwrap_or_default();
    let advice = advice(status, code.unwrap_or_default());
    format!("the server answered {status}{shown}{advice}")
}

/// Providers differ in the status that they give to a cause, so the code decides first.
fn advice(status: StatusCode, code: &str) -> &'static str {
    match (status.as_u16(), code) {
        (_, "RequestTimeTooSkewed") => ": check this machine's clock",
        (_, "InvalidObjectState") => ": keep the objects out of archive classes",
        (_, "ExpiredToken") => ": write new credentials into the file of settings",
        (_, "RequestTimeout" | "IncompleteBody") => ": the request did not arrive whole",
        (_, "SecondLevelDomainForbidden" | "PathStyleDomainForbidden") => {
            ": this provider takes no path-style requests, and bftfs sends no others: use another"
        }
        _ if status == StatusCode::INSUFFICIENT_STORAGE || code.contains("Quota") => {
            ": the bucket is full: raise its quota, or make room"
        }
        (300..=399, _) => ": redirects are not followed, so check `endpoint` and `region`",
        (400, _) => ": check `region` and this machine's clock, or try `checksum = false`",
        (401 | 403, _) => ": check the keys, their permissions and the bucket's quota",
        (404, _) => ": check `endpoint` and `bucket`",
        (413, _) => {
            ": let the server and any proxy before it take uploads of 80 MiB, or more with a \
             larger --pack-size"
        }
        (501, _) => ": try `checksum = false`",
        _ => "",
    }
}

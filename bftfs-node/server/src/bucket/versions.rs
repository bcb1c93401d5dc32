//! Lists the noncurrent versions in a bucket, which `object_store` cannot.

use bftfs_store::bucket::VersionPage;
use http_body_util::BodyExt as _;
use object_store::aws::{AmazonS3, AwsAuthorizer};
use object_store::client::{HttpRequest, HttpRequestBody};
use reqwest::{StatusCode, Url};
use serde::Deserialize;

use super::BucketError;
use super::answers::FOREIGN;
use super::http::Http;
use super::settings::Server;

/// The name of a variant is that of the root element.
#[derive(Deserialize)]
enum Listing {
    ListVersionsResult {
        #[serde(default, rename = "$value")]
        items: Vec<Item>,
    },
    /// The server knows no versions, and ignores the question.
    ListBucketResult {},
}

#[derive(Deserialize)]
enum Item {
    #[serde(rename_all = "PascalCase")]
    Version {
        key: String,
        is_latest: bool,
    },
    IsTruncated(bool),
    NextKeyMarker(String),
    NextVersionIdMarker(String),
    #[serde(other)]
    Other,
}

pub(super) struct Versions {
    http: Http,
    bucket: Url,
    region: String,
}

impl Versions {
    pub(super) fn new(http: Http, server: &Server) -> anyhow::Result<Self> {
        let bucket =
            format!("{}/{}", server.endpoint.as_str().trim_end_matches('/'), server.bucket);
        Ok(Self { http, bucket: bucket.parse()?, region: server.region.clone() })
    }

    /// `ListObjectVersions`, signed with the credentials of `client`.
    pub(super) async fn page(
        &self,
        client: AmazonS3,
        (prefix, keys_max): (&str, usize),
        from: Option<&(String, String)>,
    ) -> Result<VersionPage, BucketError> {
        let (mut url, keys_max) = (self.bucket.clone(), keys_max.to_string());
        let markers = from.map(|(key, id)| [("key-marker", &key[..]), ("version-id-marker", id)]);
        let markers = markers.into_iter().flatten().filter(|it| !it.1.is_empty());
        let query = [("versions", ""), ("prefix", prefix), ("max-keys", &keys_max)];
        url.query_pairs_mut().extend_pairs(query.into_iter().chain(markers));
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = url.as_str().parse().map_err(BucketError::unavailable)?;
        let key = client.credentials().get_credential().await.map_err(BucketError::unavailable)?;
        let signed = AwsAuthorizer::new(&key, "s3", &self.region).try_authorize(&mut request, None);
        signed.map_err(BucketError::unavailable)?;
        let answer = self.http.exchange(request, |_, _| Ok(())).await;
        let (head, body) = answer.map_err(BucketError::unavailable)?.into_parts();
        let refusal = format!("the server answered {}", head.status);
        match head.status {
            StatusCode::OK => {
                parse(&body.collect().await.map_err(BucketError::unavailable)?.to_bytes(), prefix)
            }
            // Such a server keeps none.
            StatusCode::NOT_IMPLEMENTED => Ok(VersionPage::default()),
            StatusCode::FORBIDDEN => {
                Err(BucketError::Refused(refusal + ": allow the key s3:ListBucketVersions"))
            }
            _ => Err(BucketError::Unavailable(refusal)),
        }
    }
}

fn parse(body: &[u8], prefix: &str) -> Result<VersionPage, BucketError> {
    let foreign = || BucketError::Broken(FOREIGN.into());
    let (mut page, mut next, mut goes_on) =
        (VersionPage::default(), (String::new(), String::new()), false);
    let Listing::ListVersionsResult { items } =
        quick_xml::de::from_reader(body).map_err(|_| foreign())?
    else {
        return Ok(page);
    };
    for item in items {
        match item {
            Item::Version { key, is_latest: false } => {
                page.names.push(key.strip_prefix(prefix).ok_or_else(foreign)?.into());
            }
            Item::IsTruncated(it) => goes_on = it,
            Item::NextKeyMarker(it) => next.0 = it,
            Item::NextVersionIdMarker(it) => next.1 = it,
            Item::Version { .. } | Item::Other => {}
        }
    }
    if goes_on && next.0.is_empty() {
        return Err(foreign());
    }
    Ok(VersionPage { next: goes_on.then_some(next), ..page })
}

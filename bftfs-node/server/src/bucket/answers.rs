//! Whether an answer with the status of a success is one.
//!
//! `object_store` takes any XML for a listing, and the first page for all if it has no token. A
//! proxy's maintenance page would pass for an empty bucket, or for a stored object.

use reqwest::Method;
use serde::Deserialize;

pub(super) const FOREIGN: &str =
    "the server reports success, but not as S3 does: check `endpoint` and any proxy before it";

/// The name of a variant is that of the root element.
#[derive(Deserialize)]
enum Listing {
    #[serde(rename_all = "PascalCase")]
    ListBucketResult {
        #[serde(default)]
        is_truncated: bool,
        #[serde(default)]
        next_continuation_token: String,
    },
}

/// Checks the body of an answer to anything but a read of an object. No error quotes it.
pub(super) fn check(method: &Method, body: &[u8]) -> Result<(), &'static str> {
    if method != Method::GET {
        return if body.trim_ascii().is_empty() { Ok(()) } else { Err(FOREIGN) };
    }
    let Listing::ListBucketResult { is_truncated, next_continuation_token } =
        quick_xml::de::from_reader(body).map_err(|_| FOREIGN)?;
    if is_truncated && next_continuation_token.is_empty() {
        return Err("the server lists only a part of the objects, and does not say where to go \
                    on: use a server that has ListObjectsV2");
    }
    Ok(())
}

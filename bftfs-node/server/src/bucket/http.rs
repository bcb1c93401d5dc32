//! The HTTP client under `object_store`.
//!
//! That library's own client takes proxies and authorities from the environment, follows
//! redirects, and reads answers of any length. This one does none of that.

use std::fs::File;
use std::path::Path;
use std::pin::Pin;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bftfs_config::input::read_text;
use http_body_util::BodyExt as _;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use reqwest::header::RANGE;
use reqwest::{Certificate, Method, StatusCode, redirect};

use super::answers;
use super::settings::Server;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest answer that is not part of an object.
pub(super) const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// Where Debian, Red Hat, SUSE and Alpine keep the authorities that they trust.
const SYSTEM_AUTHORITIES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

#[derive(Clone, Debug)]
pub(super) struct Http {
    client: reqwest::Client,
    /// The longest wait for the next part of an answer.
    silence: Duration,
}

impl Http {
    pub(super) fn new(server: &Server, silence: Duration) -> anyhow::Result<Self> {
        // This fails only if the process has a provider already.
        let _ = bftfs_net::tls::provider().install_default();
        let client = reqwest::Client::builder()
            .no_proxy()
            .redirect(redirect::Policy::none())
            .tls_certs_only(authorities(server)?)
            .http1_only()
            .user_agent("bftfs")
            .connect_timeout(CONNECT_TIMEOUT)
            .build()?;
        Ok(Self { client, silence })
    }

    /// `check` judges the body of a success, unless that is a part of an object.
    pub(super) async fn exchange(
        &self,
        request: HttpRequest,
        check: fn(&Method, &[u8]) -> Result<(), &'static str>,
    ) -> Result<HttpResponse, HttpError> {
        let (asked, method) = (range_bytes(&request), request.method().clone());
        // An upload is answered only after its last byte.
        let is_upload = method == Method::PUT;
        let answer = HttpService::call(&self.client, request);
        let answer = if is_upload { answer.await } else { self.promptly(answer).await? };
        let (head, body) = answer?.into_parts();
        // A refusal or an unsuitable head must not pass for a broken answer, whatever follows it.
        let bytes = match asked {
            _ if !head.status.is_success() => {
                self.read_beyond(MESSAGE_BYTES_MAX, body).await.unwrap_or_default()
            }
            Some(asked) if head.status == StatusCode::PARTIAL_CONTENT => {
                self.read_beyond(asked, body).await?
            }
            Some(_) => Vec::new(),
            None => {
                let bytes = self.read_beyond(MESSAGE_BYTES_MAX, body).await?;
                if bytes.len() > MESSAGE_BYTES_MAX {
                    let why = format!("the answer ({}) is too long", head.status);
                    return Err(HttpError::new_boxed(HttpErrorKind::Decode, why.into()));
                }
                check(&method, &bytes)
                    .map_err(|why| HttpError::new_boxed(HttpErrorKind::Decode, why.into()))?;
                bytes
            }
        };
        Ok(HttpResponse::from_parts(head, bytes.into()))
    }

    /// Reads a body, but at most one byte more than `most`.
    async fn read_beyond(
        &self,
        most: usize,
        mut body: HttpResponseBody,
    ) -> Result<Vec<u8>, HttpError> {
        // Messages are mostly empty, and a part of an object has its full length.
        let mut bytes = Vec::with_capacity(if most > MESSAGE_BYTES_MAX { most } else { 0 });
        while bytes.len() <= most
            && let Some(frame) = self.promptly(body.frame()).await?
        {
            let Ok(part) = frame?.into_data() else { continue };
            bytes.extend_from_slice(&part[..part.len().min(most + 1 - bytes.len())]);
        }
        Ok(bytes)
    }

    async fn promptly<T>(&self, step: impl Future<Output = T>) -> Result<T, HttpError> {
        tokio::time::timeout(self.silence, step).await.map_err(|_| {
            let why = format!("the server sent nothing for {:?}", self.silence);
            HttpError::new_boxed(HttpErrorKind::Timeout, why.into())
        })
    }
}

fn range_bytes(request: &HttpRequest) -> Option<usize> {
    let range = request.headers().get(RANGE)?.to_str().ok()?;
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    last.parse::<usize>().ok()?.checked_sub(first.parse().ok()?)?.checked_add(1)
}

fn authorities(server: &Server) -> anyhow::Result<Vec<Certificate>> {
    if server.endpoint.scheme() == "http" {
        return Ok(Vec::new());
    }
    let system = || SYSTEM_AUTHORITIES.iter().map(Path::new).find(|path| path.exists());
    let path = server.ca.as_deref().or_else(system);
    let path = path.context("no authority is trusted: install ca-certificates, or set `ca`")?;
    let pem = File::open(path).and_then(read_text);
    let pem = pem.with_context(|| format!("cannot read {}", path.display()))?;
    let found = Certificate::from_pem_bundle(pem.as_bytes()).unwrap_or_default();
    ensure!(!found.is_empty(), "{} has no certificate: set `ca` to a PEM file", path.display());
    Ok(found)
}

impl HttpService for Http {
    fn call<'http, 'call>(
        &'http self,
        request: HttpRequest,
    ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'call>>
    where
        'http: 'call,
    {
        Box::pin(self.exchange(request, answers::check))
    }
}

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

//! The HTTP listener. It only reports: commands need the socket, which has an owner.

use std::future::pending;
use std::net::{SocketAddr, TcpListener as StdListener};
use std::sync::Arc;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use prometheus_client::encoding::prometheus_text;
use tokio::net::{TcpListener, TcpStream};
use tracing::debug;

use crate::metrics::Metrics;
use crate::{DeskError, Operated, OperatorCommand, accept, to_json};

const TEXT: &str = "text/plain; charset=utf-8";
const HTML: &str = "text/html; charset=utf-8";
const JSON: &str = "application/json";
const PATHS: &[&str] = &["/metrics", "/status", "/livez", "/readyz"];

/// What pages may load: their own text and the report.
const POLICY: &str = "default-src 'none'; connect-src 'self'; style-src 'unsafe-inline'; \
                      script-src 'unsafe-inline'; frame-ancestors 'none'";

/// Creates the listener. Must be called within a tokio runtime.
pub(crate) fn listen(address: SocketAddr) -> Result<TcpListener, DeskError> {
    let listener = StdListener::bind(address).and_then(|listener| {
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    });
    listener.map_err(|error| DeskError::Http(address, error))
}

pub(crate) async fn serve<P: Operated>(listener: Option<TcpListener>, process: Arc<P>) -> ! {
    let Some(listener) = listener else { pending().await };
    let next = async || listener.accept().await.map(|(stream, _)| stream);
    accept("the HTTP listener", next, |stream| talk(stream, process.clone())).await
}

async fn talk<P: Operated>(stream: TcpStream, process: Arc<P>) {
    let service = service_fn(|request: Request<Incoming>| {
        let process = process.clone();
        async move {
            let (head, _) = request.into_parts();
            Ok::<_, !>(respond(&*process, &head.method, head.uri.path()).await)
        }
    });
    let connection = http1::Builder::new().keep_alive(false).to_owned();
    if let Err(error) = connection.serve_connection(TokioIo::new(stream), service).await {
        debug!("an HTTP connection failed: {error}");
    }
}

async fn respond<P: Operated>(process: &P, method: &Method, path: &str) -> Response<Full<Bytes>> {
    if method != Method::GET && method != Method::HEAD {
        return reply(StatusCode::METHOD_NOT_ALLOWED, TEXT, "only GET and HEAD are possible\n");
    }
    if path == "/"
        && let Some(page) = P::PAGE
    {
        return reply(StatusCode::OK, HTML, page);
    }
    if !PATHS.contains(&path) {
        let known = format!("there are {}\n", PATHS.join(", "));
        return reply(StatusCode::NOT_FOUND, TEXT, known);
    }
    let report = match process.perform(OperatorCommand::Status).await {
        Ok(report) => report,
        Err(error) => return reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{error}\n")),
    };
    match (path, P::unready(&report)) {
        ("/status", _) => reply(StatusCode::OK, JSON, to_json(Ok(report))),
        ("/metrics", _) => {
            let mut metrics = Metrics::default();
            P::measure(&report, &mut metrics);
            reply(StatusCode::OK, prometheus_text::CONTENT_TYPE, metrics.into_text())
        }
        ("/readyz", Some(why)) => {
            reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("not ready: {why}\n"))
        }
        _ => reply(StatusCode::OK, TEXT, "ok\n"),
    }
}

fn reply(status: StatusCode, kind: &str, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let response = Response::builder().status(status).header(CONTENT_TYPE, kind);
    let response = response.header(CACHE_CONTROL, "no-store");
    let response = response.header(CONTENT_SECURITY_POLICY, POLICY).body(Full::new(body.into()));
    response.expect("status and headers are constants")
}

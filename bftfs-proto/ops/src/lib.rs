//! The inside of a program, not a library: any release may change it.
//!
//! What every process of bftfs offers its operator: a Unix socket that carries out commands, and
//! over HTTP its metrics and its health. `docs/operations.md` describes both. Its [`log`] never
//! makes it wait.
//!
//! The process implements [`Operated`]. [`Desk::open`] serves it on a thread of its own, so that an
//! operator delays nothing but the moment in which the report is made.

pub mod log;
pub mod metrics;
mod queue;
mod service;
mod socket;
pub mod trace;
mod web;

use std::fmt::Display;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

pub use service::{notify_ready, notify_stopping, while_starting};
pub use socket::{AskError, ask};

use metrics::Metrics;
use trace::TraceEvents;

/// Maximum number of connections that are served at once, on the socket and over HTTP each.
const CONNECTIONS_MAX: usize = 16;
/// Maximum duration of a connection.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after the system refused to accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// A command of an operator. On the socket it is a line of JSON such as `{"command":"status"}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "snake_case", deny_unknown_fields)]
pub enum OperatorCommand {
    /// Only report.
    Status,
    /// Read the whole store to find damage.
    Scrub,
    /// Ask the other replicas for another primary.
    Rotate,
    /// Have the cluster reach a checkpoint with everything that it has acknowledged so far.
    Checkpoint,
    /// Add the signatures of a recent checkpoint to the report.
    Certificate {
        /// Its sequence number.
        seq: u64,
    },
    /// After a scrub without damage, remove the objects in the bucket that the store does not know.
    RemoveUnknown,
    /// Add the progress of the last purge to the report.
    Purge {
        /// Begin another one, of what the stored checkpoint does not need.
        begins: bool,
    },
    /// Record the agreement for the next seconds. The reply is [`TraceEvents`], not the report.
    Trace {
        /// The time of the last event that the operator has.
        after: u64,
    },
}

/// Why a command was not carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The process stops or has stopped.
    #[error("the process is stopping")]
    Stopping,
    /// The process does not have this command.
    #[error("a mount only has the command status")]
    Unsupported,
}

/// A process that an operator looks at.
pub trait Operated: Send + Sync + 'static {
    /// The state of the process and its counters since the start.
    type Report: Serialize + Send;
    /// A page for browsers that shows the report, if there is one. It loads nothing else.
    const PAGE: Option<&'static str> = None;

    /// Carries out a command. Returns the report from just before.
    fn perform(
        &self,
        command: OperatorCommand,
    ) -> impl Future<Output = Result<Self::Report, CommandError>> + Send;

    /// Carries out [`OperatorCommand::Trace`].
    fn trace(&self, _after: u64) -> impl Future<Output = Result<TraceEvents, CommandError>> + Send {
        std::future::ready(Err(CommandError::Unsupported))
    }

    /// Adds what a report says to the metrics.
    fn measure(report: &Self::Report, metrics: &mut Metrics);

    /// Why the process cannot do its work at the moment, if so.
    fn unready(report: &Self::Report) -> Option<String>;
}

/// Why an operator cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum DeskError {
    /// There is another kind of file.
    #[error("{0} exists and is not a socket: choose another path for the socket")]
    NoSocket(PathBuf),
    /// A process answers there.
    #[error("another process answers on {0}: choose another path for the socket")]
    Answered(PathBuf),
    /// The socket cannot be created.
    #[error("cannot create the socket {0}: {1}")]
    Socket(PathBuf, io::Error),
    /// The listener cannot be created.
    #[error("cannot listen on {0} for HTTP: {1}; choose another address for --http")]
    Http(SocketAddr, io::Error),
    /// The thread cannot be started.
    #[error("cannot start the thread that serves the operator: {0}")]
    Thread(io::Error),
}

/// Serves the operator, and feeds the watchdog of systemd, until it is dropped. Then the socket's
/// file is removed.
#[derive(Debug)]
pub struct Desk {
    socket: Option<PathBuf>,
    http: Option<SocketAddr>,
    _stop: oneshot::Sender<!>,
}

impl Desk {
    /// Listens on `socket` and `http`, where they are given. A socket that a killed process left
    /// behind is replaced.
    ///
    /// # Errors
    /// If either is in use or cannot be created.
    pub fn open(
        process: impl Operated,
        socket: Option<&Path>,
        http: Option<SocketAddr>,
    ) -> Result<Self, DeskError> {
        // An error drops the new runtime, which panics on the thread of another one.
        thread::scope(|scope| {
            let start = || Self::start(process, socket, http);
            let started = thread::Builder::new().spawn_scoped(scope, start);
            started.map_err(DeskError::Thread)?.join().unwrap_or_else(|it| resume_unwind(it))
        })
    }

    fn start(
        process: impl Operated,
        socket: Option<&Path>,
        http: Option<SocketAddr>,
    ) -> Result<Self, DeskError> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().map_err(DeskError::Thread)?;
        let entered = runtime.enter();
        let commands = socket.map(socket::listen).transpose()?;
        // From here on, an error removes the socket.
        let (stop, stopped) = oneshot::channel();
        let mut desk = Self { socket: socket.map(Path::to_owned), http: None, _stop: stop };
        let http = http.map(web::listen).transpose()?;
        desk.http = http.as_ref().and_then(|listener| listener.local_addr().ok());
        drop(entered);
        let process = Arc::new(process);
        let run = move || {
            runtime.block_on(async {
                tokio::select! {
                    _ = stopped => {}
                    _ = socket::serve(commands, process.clone()) => {}
                    _ = web::serve(http, process.clone()) => {}
                    _ = service::feed_watchdog(process) => {}
                }
            });
        };
        thread::Builder::new().name("ops".into()).spawn(run).map_err(DeskError::Thread)?;
        Ok(desk)
    }

    /// The address that serves HTTP. If port 0 was requested, the system chose one.
    #[must_use]
    pub fn http(&self) -> Option<SocketAddr> {
        self.http
    }
}

impl Drop for Desk {
    fn drop(&mut self) {
        if let Some(path) = &self.socket
            && let Err(error) = std::fs::remove_file(path)
        {
            debug!("cannot remove {}: {error}", path.display());
        }
    }
}

/// Parses `[ADDRESS:]PORT`. A port alone is one of 127.0.0.1, and so are `:PORT` and
/// `localhost:PORT`.
///
/// # Errors
/// If it is neither, with an example.
pub fn parse_http(text: &str) -> Result<SocketAddr, String> {
    let port = text.strip_prefix("localhost:").or_else(|| text.strip_prefix(':')).unwrap_or(text);
    let port = port.parse().map(|port| SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port));
    let wrong = "it must be a port such as 4880, or IP:PORT such as 10.0.0.1:4880";
    port.or_else(|_| text.parse()).map_err(|_| wrong.to_owned())
}

/// Accepts connections forever, and serves each with a time limit.
async fn accept<S, F>(
    what: &str,
    next: impl AsyncFn() -> io::Result<S>,
    serve: impl Fn(S) -> F,
) -> !
where
    F: Future<Output: Send> + Send + 'static,
{
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let place = places.clone().acquire_owned().await;
        match next().await {
            Ok(stream) => {
                let served = timeout(TIMEOUT, serve(stream));
                tokio::spawn(async move {
                    if served.await.is_err() {
                        debug!("a connection was closed after {TIMEOUT:?}");
                    }
                    drop(place);
                });
            }
            Err(error) => {
                warn!("{what} accepts no connection: {error}");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// The reply to a command that was not carried out.
#[derive(Serialize, Deserialize)]
struct Refusal {
    error: String,
}

impl Refusal {
    fn to_json(error: impl Display) -> Vec<u8> {
        let refusal = Self { error: error.to_string() };
        serde_json::to_vec(&refusal).expect("text can be written as JSON")
    }
}

/// A report, or the reason why there is none.
fn to_json<R: Serialize>(report: Result<R, CommandError>) -> Vec<u8> {
    match report {
        Ok(report) => serde_json::to_vec(&report).unwrap_or_else(Refusal::to_json),
        Err(error) => Refusal::to_json(error),
    }
}

#[cfg(test)]
mod tests;

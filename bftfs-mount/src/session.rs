//! The way from the calls of a mount to the file client, which keeps the session.
//!
//! | part | task |
//! |---|---|
//! | `client`, `gate` | start calls, within a bound on their memory |
//! | `wire`, `completion` | turn answers into replies |
//! | `watch`, `interrupt` | cancel the calls of processes with a signal |
//! | `drain` | waits for the closes that the kernel has queued |
//! | `mapped`, `pages` | remember the kernel's pages of mapped files |

pub(crate) mod client;
pub(crate) mod completion;
pub(crate) mod mapped;
pub(crate) mod pages;
pub(crate) mod refresh;
pub(crate) mod wire;

mod drain;
mod gate;
mod interrupt;
mod mode;
pub(crate) mod signals;
mod watch;

use std::fmt;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bftfs_client::timer;
use bftfs_file_client::{FileCall, ReadPolicy};
use bftfs_proto::client::ClientEvent;

pub use bftfs_client::{Backend, Connection};
pub use completion::Completion;
pub use gate::BYTES_MAX;
pub use interrupt::Interrupt;
pub use mode::Mode;

use client::Client;

/// An error number as system calls return them.
pub type Error = rustix::io::Errno;

/// The session of one mount.
pub struct Session<C> {
    pub(crate) client: Arc<Client<C>>,
}

impl<C> Clone for Session<C> {
    fn clone(&self) -> Self {
        Self { client: Arc::clone(&self.client) }
    }
}

impl<C> fmt::Debug for Session<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let files = self.client.connection.open_files();
        f.debug_struct("Session").field("files", &files).finish_non_exhaustive()
    }
}

impl<C: Backend> Session<C> {
    pub(crate) fn new(connection: Connection<C>, policy: ReadPolicy) -> Self {
        Self { client: Arc::new(Client::new(connection, policy)) }
    }

    /// Renews the session at this interval from now on, and completes `first` after the first time.
    ///
    /// The replicas close a session that is not used for
    /// [`SESSION_NANOS`](bftfs_proto::config::SESSION_NANOS), and with it release its locks and the
    /// orphans that they keep for it.
    pub fn keep(&self, interval: Duration, first: Completion<()>) {
        self.client.renew(interval, first);
    }

    /// Handles a message that the replicas sent without a request. One that the connection has
    /// handled need not be passed on.
    pub fn handle(&self, event: &ClientEvent) {
        self.client.connection.handle_quietly(event);
    }

    /// The number of files that are open.
    #[must_use]
    pub fn open_files(&self) -> usize {
        self.client.connection.open_files()
    }

    /// Waits until every call is answered and nothing is left to send; false if that takes longer
    /// than `timeout`.
    #[must_use]
    pub fn wait_idle(&self, timeout: Duration) -> bool {
        let end = Instant::now() + timeout;
        let (done, updated) = mpsc::channel::<Result<(), Error>>();
        self.client.start_anyway(FileCall::UpdateAtimes, move |answer| {
            let _heard = done.send(answer);
        });
        updated.recv_timeout(timeout).is_ok()
            && self.client.gate.wait_idle(end.saturating_duration_since(Instant::now()))
    }
}

//! What a mount keeps with the replicas: its session, requests, open files and locks.
//!
//! `Client` sends operations. The other parts use it and know only the parts they name:
//!
//! | part | keeps |
//! |---|---|
//! | `Files` | the files that are open here, and writes in progress |
//! | `Releases` | orphans that the replicas need not keep any longer |
//! | `Renewal` | the session itself, and files that other mounts unlinked |
//! | `Locks` | lock owners, and calls that wait for locks |
//! | `Touches` | updates of the time of last access that follow reads |
//! | `Ahead` | contents that are fetched before a program asks for them |

pub(crate) mod ahead;
pub(crate) mod caution;
pub(crate) mod client;
pub(crate) mod completion;
pub(crate) mod files;
pub(crate) mod pages;
pub(crate) mod wire;

pub(crate) mod locks;

mod events;
mod gate;
mod in_progress;
mod interrupt;
mod mode;
mod premise;
mod releases;
mod renewal;
mod signals;
mod touches;
mod watch;

use std::fmt;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant, UNIX_EPOCH};

use bftfs_client::timer;
use bftfs_fs::{Attributes, Credentials, Ino, Operation, Time};
use bftfs_proto::client::ClientEvent;
use bytes::Bytes;

pub use bftfs_client::{Backend, Connection};
pub use completion::Completion;
pub use gate::BYTES_MAX;
pub use interrupt::Interrupt;
pub use mode::Mode;
pub(crate) use premise::Premise;

use ahead::Ahead;
use client::Client;
use events::Event;
use files::Files;
use locks::Locks;
use releases::Releases;
use renewal::Renewal;
use timer::Ticket;
use touches::{Touches, Update};

/// An error number as system calls return them.
pub type Error = rustix::io::Errno;

/// The pause before a failed operation is repeated that must succeed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

fn now() -> Time {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    Time { sec: now.as_secs().cast_signed(), nsec: now.subsec_nanos() }
}

/// The session of one mount.
pub struct Session<C> {
    pub(crate) client: Arc<Client<C>>,
    pub(crate) files: Arc<Files>,
    pub(crate) releases: Arc<Releases<C>>,
    pub(crate) renewal: Arc<Renewal<C>>,
    pub(crate) locks: Arc<Locks<C>>,
    pub(crate) touches: Arc<Touches>,
    pub(crate) ahead: Arc<Ahead>,
}

impl<C> Clone for Session<C> {
    fn clone(&self) -> Self {
        Self {
            client: Arc::clone(&self.client),
            files: Arc::clone(&self.files),
            releases: Arc::clone(&self.releases),
            renewal: Arc::clone(&self.renewal),
            locks: Arc::clone(&self.locks),
            touches: Arc::clone(&self.touches),
            ahead: Arc::clone(&self.ahead),
        }
    }
}

impl<C> fmt::Debug for Session<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("files", &self.files).finish_non_exhaustive()
    }
}

impl<C: Backend> Session<C> {
    pub(crate) fn new(connection: Connection<C>, mode: Mode) -> Self {
        let (client, files) = (Arc::new(Client::new(connection, mode)), Arc::<Files>::default());
        let releases = Arc::new(Releases::new(&client, &files));
        let renewal = Arc::new(Renewal::new(&client, &files, &releases));
        let locks = Arc::new(Locks::new(&client));
        let (touches, ahead) = (Arc::default(), Arc::default());
        Self { client, files, releases, renewal, locks, touches, ahead }
    }

    /// Renews the session at this interval from now on, and completes `first` after the first time.
    ///
    /// The replicas close a session that is not used for
    /// [`SESSION_NANOS`](bftfs_proto::config::SESSION_NANOS), and with it release its locks and the
    /// orphans that they keep for it.
    pub fn keep(&self, interval: Duration, first: Completion<()>) {
        self.renewal.start(interval, first);
    }

    /// Handles a message that the replicas sent without a request.
    pub fn handle(&self, event: ClientEvent) {
        match Event::decode(event) {
            Some(Event::LockGranted(owner)) => self.locks.granted(owner),
            Some(Event::LockInDoubt(nudge)) => self.locks.nudged(nudge),
            Some(Event::KeptOrphans(inos)) => self.renewal.kept(&inos),
            Some(Event::SessionLost) => {
                self.locks.session_lost();
                self.renewal.restart();
            }
            None => {}
        }
    }

    /// Has the time of last access of `ino` updated soon, with `read`, if that is due. The
    /// attributes that tell are usually cached.
    pub(crate) fn touch(&self, ino: Ino, who: Credentials, read: Operation) {
        let session = self.clone();
        let begun = (ino, self.touches.start(ino));
        let (reader, read_at) = (who.clone(), now());
        let next = move |found: Result<Attributes, Error>| {
            let Some(found) = found.ok().filter(|found| touches::is_due(found, read_at, now()))
            else {
                return session.touches.end(begun);
            };
            let update = Update { who: reader, read, ctime: found.ctime };
            let planned = session.touches.plan(begun, update, || session.touch_all_later());
            planned.into_iter().for_each(|planned| session.client.hasten(planned));
        };
        self.client.ask_for_mount(who, Operation::Getattr { ino }, next);
    }

    fn touch_all_later(&self) -> Ticket {
        let touches = Arc::clone(&self.touches);
        self.client.later(&self.client, touches::PAUSE, move |client| {
            for (begun @ (ino, _), update) in touches.take() {
                let touches = Arc::clone(&touches);
                update.send(client, ino, move || touches.end(begun));
            }
        })
    }

    /// Calls `action` once the time of last access of `ino` is that of the last read.
    pub(crate) fn after_touches(&self, ino: Ino, action: impl FnOnce() + Send + 'static) {
        let planned = self.touches.after(ino, Box::new(action));
        planned.into_iter().for_each(|planned| self.client.hasten(planned));
    }

    /// As [`Self::after_touches`], for the file that the kernel has just found by this name.
    pub(crate) fn after_touches_of_name(
        &self,
        name: &(Ino, Bytes),
        action: impl FnOnce() + Send + 'static,
    ) {
        match self.touches.named(name) {
            Some(ino) => self.after_touches(ino, action),
            None => action(),
        }
    }

    /// The number of files that are open.
    #[must_use]
    pub fn open_files(&self) -> usize {
        self.files.count()
    }

    /// Waits until every call is answered and nothing is left to send; false if that takes longer
    /// than `timeout`.
    #[must_use]
    pub fn wait_idle(&self, timeout: Duration) -> bool {
        let end = Instant::now() + timeout;
        let (open, closed) = mpsc::channel::<()>();
        for ino in self.touches.pending() {
            let open = open.clone();
            self.after_touches(ino, move || drop(open));
        }
        drop(open);
        let is_late = closed.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout);
        self.client.wait_idle(end.saturating_duration_since(Instant::now())) && !is_late
    }
}

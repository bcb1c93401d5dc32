//! The way from the calls of a mount to the file client, which keeps the session.
//!
//! | part | task |
//! |---|---|
//! | `gate` | bounds the memory of calls |
//! | `wire`, `completion` | turn answers into replies |
//! | `watch`, `interrupt` | cancel the calls of processes with a signal |
//! | `drain` | waits for the closes that the kernel has queued |
//! | `mapped`, `pages` | remember the kernel's pages of mapped files |
//! | `refresh`, `reads` | know when these pages have to be dropped, and when they may be |

pub(crate) mod completion;
pub(crate) mod mapped;
pub(crate) mod pages;
pub(crate) mod refresh;
pub(crate) mod timer;
pub(crate) mod transfers;
pub(crate) mod wire;

mod drain;
mod gate;
mod interrupt;
mod mode;
pub(crate) mod signals;
mod watch;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak, mpsc};
use std::time::{Duration, Instant};

use bftfs_file_client::{FileCall, FileClient, ReadPolicy};
use bftfs_fs::{Attributes, Call, Credentials, Ino, Operation};
use bftfs_net::clock::nanos;
use bftfs_proto::client::How;

pub use bftfs_client::Connection;
pub use completion::Completion;
pub use gate::BYTES_MAX;
pub use interrupt::Interrupt;
pub use mode::Mode;

use drain::Drain;
use gate::Gate;
use timer::Timer;
use watch::{ThreadWatch, Watched};
use wire::Answer;

/// A flush of no file waits for all changes, and leaves earlier losses to be told to programs.
pub(crate) const NO_FILE: Ino = Ino(0);

/// An error number as system calls return them.
pub type Error = rustix::io::Errno;

/// The session of one mount.
pub struct Session {
    pub(crate) connection: Connection,
    policy: ReadPolicy,
    pub(crate) timer: Arc<Timer>,
    gate: Arc<Gate>,
    watch: Arc<ThreadWatch>,
    pub(crate) drain: Arc<Drain>,
    renews: AtomicBool,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let files = self.open_files();
        f.debug_struct("Session").field("files", &files).finish_non_exhaustive()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if *self.renews.get_mut() {
            self.connection.files(FileClient::stop_renewal);
        }
    }
}

/// The memory that a call occupies besides its own size. `None` if it must not be refused.
fn bytes_of(call: &FileCall) -> Option<usize> {
    let of_part = |part: &Operation| {
        if let Operation::WriteBack { runs, data, .. } = part {
            size_of_val(&runs[..]) + data.len()
        } else if let Operation::Write { data, .. } = part {
            data.len()
        } else {
            0
        }
    };
    match call {
        FileCall::Sync(_) => None,
        FileCall::Change { parts, .. } => Some(parts.iter().map(of_part).sum()),
        FileCall::Plain(call)
        | FileCall::Resolve(call)
        | FileCall::Initialize { call, .. }
        | FileCall::Remove { call, .. }
        | FileCall::Open { call, .. } => Some(call.encoded_len()),
        _ => Some(0),
    }
}

impl Session {
    pub(crate) fn new(connection: Connection, policy: ReadPolicy) -> Self {
        let timer = Arc::<Timer>::default();
        let watch = Arc::new(ThreadWatch::new(&connection, &timer));
        let drain = Arc::new(Drain::new(&timer));
        let weak = Arc::downgrade(&drain);
        connection.drain_with(move |guard| {
            if let Some(drain) = weak.upgrade() {
                drain.keep_while_busy(guard);
            }
        });
        Self { connection, policy, timer, gate: Arc::default(), watch, drain, renews: false.into() }
    }

    /// Ends `call` with EINTR soon after `thread`, which waits for it, was killed.
    pub(crate) fn watch<T: 'static>(&self, thread: u32, call: &Completion<T>) {
        self.watch.add(thread, call.watched());
    }

    /// Ends `call` with EINTR if it has no answer `pause` after the `signal`. For a thread that
    /// cannot be watched.
    pub fn end_after<T: 'static>(&self, signal: &Interrupt, pause: Duration, call: &Completion<T>) {
        let (watch, call) = (Arc::clone(&self.watch), call.watched());
        signal.then(Box::new(move || watch.end_after(pause, call)));
    }

    /// Has the file client do what is `asked`, and passes `call` on to `next` with the answer.
    pub(crate) fn start<T: 'static, A: Answer>(
        &self,
        asked: FileCall,
        mut call: Completion<T>,
        next: impl FnOnce(Completion<T>, Result<A, Error>) + Send + 'static,
    ) {
        // Its process was killed, and may have released its locks since.
        if call.is_answered() {
            return next(call, Err(Error::INTR));
        }
        if let Some(bytes) = bytes_of(&asked).filter(|_| !call.has_permit()) {
            match self.gate.enter(bytes) {
                Ok(permit) => call.set_permit(permit),
                // It may be cached, and brings no data with it.
                Err(_) if self.policy.caches && matches!(asked, FileCall::Read { .. }) => {}
                Err(error) => return next(call, Err(error)),
            }
        }
        let caller = call.watched();
        let ticket = self.connection.start((asked, self.policy), move |result| {
            call.note_failure(result.as_ref().err().copied());
            next(call, wire::answer(result));
        });
        self.note_sent(&caller, ticket);
    }

    /// The process may have been killed before there was a ticket to withdraw.
    fn note_sent(&self, caller: &Weak<dyn Watched>, ticket: u64) {
        if caller.upgrade().is_some_and(|caller| !caller.sent(ticket)) {
            self.connection.withdraw(ticket);
        }
    }

    /// The same for a [`FileCall::Plain`].
    pub(crate) fn ask<T: 'static, A: Answer>(
        &self,
        who: Credentials,
        operation: Operation,
        call: Completion<T>,
        next: impl FnOnce(Completion<T>, Result<A, Error>) + Send + 'static,
    ) {
        self.start(FileCall::Plain(Call { credentials: who, operation }), call, next);
    }

    /// Starts what needs no permit, and goes on when its process is killed. Returns its ticket.
    pub(crate) fn start_anyway<A: Answer>(
        &self,
        asked: FileCall,
        next: impl FnOnce(Result<A, Error>) + Send + 'static,
    ) -> u64 {
        self.connection.start((asked, self.policy), move |result| next(wire::answer(result)))
    }

    /// Finishes `call` once the replicas have all that was acknowledged (syncfs(2)). It names no
    /// file, so that earlier losses stay to be told: sync(2) discards errors.
    pub(crate) fn sync_all(&self, call: Completion<()>) {
        let caller = call.watched();
        let ticket = self.connection.flush(NO_FILE, move |it| call.finish(wire::answer(it)));
        self.note_sent(&caller, ticket);
    }

    /// Starts a wait for a lock, which a signal ends. An unmount does not wait for it.
    pub(crate) fn wait_for_lock(&self, asked: FileCall, signal: &Interrupt, call: Completion<()>) {
        call.set_unwatched(true);
        let ticket = self.start_anyway(asked, move |answer| {
            call.finish(if answer == Err(Error::AGAIN) { Err(Error::INTR) } else { answer });
        });
        let connection = self.connection.clone();
        signal.then(Box::new(move || connection.withdraw(ticket)));
    }

    /// Renews the session at this interval from now on, and completes `first` after the first time.
    ///
    /// The replicas close a session that is not used for
    /// [`SESSION_NANOS`](bftfs_proto::config::SESSION_NANOS), and with it release its locks and the
    /// orphans that they keep for it.
    pub fn keep(&self, interval: Duration, first: Completion<()>) {
        self.renews.store(true, Ordering::Relaxed);
        let renew = FileCall::Renew { interval_nanos: nanos(interval) };
        self.start_anyway(renew, |answer| first.finish(answer));
    }

    /// Whether `-o async_append` or `-o async_write` is in force.
    pub(crate) fn has_async_writes(&self) -> bool {
        self.connection.files(|files| files.has_async_append() || files.has_async_write())
    }

    /// Whether the answer to this read is cached.
    pub(crate) fn knows(&self, who: &Credentials, operation: &Operation) -> bool {
        let call = Call { credentials: who.clone(), operation: operation.clone() };
        self.connection.cached(|files, cache| files.knows(&call, cache))
    }

    /// The present attributes of a file, if the cache or a delegation has them.
    pub(crate) fn attributes_at_hand(&self, who: &Credentials, ino: Ino) -> Option<Attributes> {
        let getattr = Call { credentials: who.clone(), operation: Operation::Getattr { ino } };
        let found = Arc::new(OnceLock::new());
        if self.connection.cached(|files, cache| files.knows(&getattr, cache)) {
            let found = Arc::clone(&found);
            self.connection.submit(getattr, How::Read, move |answer| {
                found.get_or_init(|| wire::answer(answer));
            });
        }
        found.get().copied()?.ok()
    }

    /// The number of files that are open.
    #[must_use]
    pub fn open_files(&self) -> usize {
        self.connection.files(|files| files.open_files())
    }

    /// Waits until every call is answered and nothing is left to send; false if that takes longer
    /// than `timeout`.
    #[must_use]
    pub fn wait_idle(&self, timeout: Duration) -> bool {
        let end = Instant::now() + timeout;
        let (done, updated) = mpsc::channel::<Result<(), Error>>();
        self.start_anyway(FileCall::UpdateAtimes, move |answer| {
            let _heard = done.send(answer);
        });
        updated.recv_timeout(timeout).is_ok()
            && self.gate.wait_idle(end.saturating_duration_since(Instant::now()))
    }
}

//! What a mount does from its first signal on, whatever else it waits for.
//!
//! Whoever has sent the signal may kill the process next: a container engine after 10 s, systemd
//! after 90 s. So changes are sent at once, and while the replicas do not confirm them, a local
//! disk gets a spare copy.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use bftfs_file_client::BehindStatus;
use parking_lot::Mutex;

use crate::backlog::Backlog;
use crate::rescue::Rescuer;
use crate::session::NO_FILE;

/// How long changes may be unconfirmed before they are copied.
const COPY_AFTER: Duration = Duration::from_secs(4);
/// How long the replicas may be silent before the mount gives up, whatever `--timeout` is.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The pause between two looks at the backlog.
const PAUSE: Duration = Duration::from_millis(250);
/// How long the end waits until spare copies are removed.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);

/// What the thread shares with the end of the mount.
#[derive(Debug, Default)]
pub(crate) struct Stopping {
    is_silent: AtomicBool,
    copies: Mutex<Copies>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Copies {
    #[default]
    Unneeded,
    Made,
    Ended,
}

impl Stopping {
    /// Starts the thread, which waits for `signal`.
    pub(crate) fn start(backlog: Arc<Backlog>, signal: Arc<OnceLock<()>>) -> io::Result<Arc<Self>> {
        let stopping = Arc::new(Self::default());
        let shared = Arc::clone(&stopping);
        thread::Builder::new().name("stopping".into()).spawn(move || {
            signal.wait();
            shared.guard(&backlog);
        })?;
        Ok(stopping)
    }

    /// Whether the replicas were silent for [`SILENCE_MAX`] after the signal.
    pub(crate) fn gives_up(&self) -> bool {
        self.is_silent.load(Ordering::Relaxed)
    }

    /// Each change is confirmed or lost: removes the copies that have not become those of a loss.
    pub(crate) fn end(&self, rescuer: &Rescuer) {
        if std::mem::replace(&mut *self.copies.lock(), Copies::Ended) == Copies::Made {
            let _removed = rescuer.keep_spares(Vec::new()).recv_timeout(REMOVAL_TIMEOUT);
        }
    }

    fn guard(&self, backlog: &Backlog) {
        let (connection, signalled) = (&backlog.connection, Instant::now());
        let (mut due, mut copied) = (signalled + COPY_AFTER, None);
        // Neither a second flush nor a second copy begins while one is under way.
        let (mut flushing, mut copying) = (None::<Receiver<bool>>, None::<Receiver<()>>);
        loop {
            let (now, status) = (Instant::now(), connection.status());
            if connection.quorum_wait().is_some_and(|it| it.min(now - signalled) >= SILENCE_MAX) {
                self.is_silent.store(true, Ordering::Relaxed);
            }
            if outcome(&mut flushing) == Some(true) || status.unsent == 0 {
                due = now + COPY_AFTER;
            }
            if status.unsent > 0 && flushing.is_none() {
                let (done, flushed) = mpsc::channel();
                connection.flush(NO_FILE, move |result| {
                    let _heard = done.send(result.is_ok());
                });
                flushing = Some(flushed);
            }
            outcome(&mut copying);
            let unsent = mark(status);
            if unsent != copied && (status.unsent == 0 || due <= now) && copying.is_none() {
                let mut copies = self.copies.lock();
                if *copies == Copies::Ended {
                    return;
                }
                copying = Some(
                    backlog.rescuer.keep_spares(connection.files(|files| files.unconfirmed())),
                );
                (*copies, copied, due) = (Copies::Made, unsent, now + COPY_AFTER);
            }
            thread::sleep(PAUSE);
        }
    }
}

/// Differs whenever the unconfirmed changes do. Their number and size are not enough: a writer that
/// waits for room replaces each confirmed change with one of the same size.
fn mark(status: BehindStatus) -> Option<(u64, u64)> {
    (status.unsent > 0).then_some((status.unsent, status.local))
}

/// Takes the result of a job, if it has ended.
fn outcome<T>(job: &mut Option<Receiver<T>>) -> Option<T> {
    job.as_ref()?.try_recv().ok().inspect(|_| *job = None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_changes_of_the_same_size_need_another_copy() {
        let after = |unsent, local| {
            let unsent_bytes = 4096 * unsent;
            mark(BehindStatus { unsent, local, unsent_bytes, ..BehindStatus::default() })
        };
        assert_ne!(after(7, 20), after(7, 27));
        assert_ne!(after(7, 20), after(6, 20));
        assert_eq!(after(0, 20), None);
    }
}

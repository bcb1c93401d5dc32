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

use bftfs_client::ClientHandle;
use bftfs_file_client::BehindStatus;
use bftfs_fs::{Call, Credentials, Operation};
use bftfs_proto::client::How;
use parking_lot::Mutex;

use crate::backlog::{Backlog, NO_FILE};
use crate::rescue::Rescuer;

/// How long changes may be unconfirmed before they are copied.
const COPY_AFTER: Duration = Duration::from_secs(4);
/// How long the replicas may be silent before the mount gives up, whatever `--timeout` is.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(60);
/// After so much silence, the mount asks something small: on a slow link, one log may take longer
/// than [`SILENCE_MAX`]. The connection asks too, but only after a part of `--timeout`.
const ASK_AFTER: Duration = Duration::from_secs(5);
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
    pub(crate) fn start(
        backlog: Arc<Backlog>,
        signal: Arc<OnceLock<()>>,
        client: ClientHandle,
    ) -> io::Result<Arc<Self>> {
        let stopping = Arc::new(Self::default());
        let shared = Arc::clone(&stopping);
        thread::Builder::new().name("stopping".into()).spawn(move || {
            signal.wait();
            shared.guard(&backlog, &client);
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

    fn guard(&self, backlog: &Backlog, client: &ClientHandle) {
        let (connection, mut silence) = (&backlog.connection, Silence::new(Instant::now()));
        let (mut due, mut copied) = (Instant::now() + COPY_AFTER, None);
        // Neither a second flush nor a second copy begins while one is under way.
        let (mut flushing, mut copying) = (None::<Receiver<bool>>, None::<Receiver<()>>);
        let mut asking = None::<Receiver<()>>;
        loop {
            outcome(&mut asking);
            let (now, status) = (Instant::now(), connection.status());
            if silence.is_too_long(now, client.report().operations.ordered) {
                self.is_silent.store(true, Ordering::Relaxed);
            }
            if asking.is_none() && silence.needs_question(now) {
                asking = Some(ask(client));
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

/// Sends an ordered request that does nothing, and that waits for no log.
fn ask(client: &ClientHandle) -> Receiver<()> {
    let (done, answered) = mpsc::channel();
    let call = Call { credentials: Credentials::default(), operation: Operation::Null };
    let done = move |_| {
        let _heard = done.send(());
    };
    client.connection().send(call.encode(), How::Ordered, SILENCE_MAX, done);
    answered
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

/// The time since the number of answers last changed.
struct Silence {
    since: Instant,
    answers: u64,
}

impl Silence {
    const fn new(since: Instant) -> Self {
        Self { since, answers: 0 }
    }

    fn is_too_long(&mut self, now: Instant, answers: u64) -> bool {
        if answers != self.answers {
            *self = Self { since: now, answers };
        }
        now - self.since >= SILENCE_MAX
    }

    fn needs_question(&self, now: Instant) -> bool {
        now - self.since >= ASK_AFTER
    }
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

    #[test]
    fn a_mount_asks_long_before_it_gives_up() {
        let signal = Instant::now();
        let mut silence = Silence::new(signal);
        let look = |(at, answers)| {
            let now = signal + Duration::from_secs(at);
            !silence.is_too_long(now, answers) && silence.needs_question(now)
        };
        assert_eq!([(0, 7), (5, 7), (6, 8), (11, 8)].map(look), [false, true, false, true]);
    }

    #[test]
    fn a_mount_gives_up_a_minute_after_the_last_answer() {
        let signal = Instant::now();
        let mut silence = Silence::new(signal);
        let looks = [(0, 7), (59, 7), (60, 8), (119, 8), (120, 8)];
        let look = |(at, answers)| silence.is_too_long(signal + Duration::from_secs(at), answers);
        assert_eq!(looks.map(look), [false, false, false, false, true]);
    }
}

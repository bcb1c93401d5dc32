//! Works on many files side by side, shows the progress, and reports what is wrong.

use std::fmt::Display;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

/// Each file waits for the replicas several times.
const THREADS_MAX: usize = 32;
const PROGRESS_PERIOD: Duration = Duration::from_secs(5);

/// Why the command fails. A later variant outweighs an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Failure {
    Unsure,
    Wrong,
}

/// What is the matter with one file.
pub(super) struct Problem(Failure, String);

impl Problem {
    pub(super) fn wrong(path: &Path, why: impl Display) -> Self {
        Self(Failure::Wrong, format!("{path:?}: {why}"))
    }

    pub(super) fn unsure(path: &Path, why: impl Display) -> Self {
        Self(Failure::Unsure, format!("{path:?}: {why}"))
    }

    pub(super) fn at<E: Into<io::Error>>(path: &Path) -> impl Fn(E) -> Self {
        move |error| match error.into() {
            missing if missing.kind() == io::ErrorKind::NotFound => Self::wrong(path, missing),
            other => Self::unsure(path, other),
        }
    }
}

pub(super) fn say(text: impl Display) {
    // Without a terminal, the exit status is enough.
    let _said = writeln!(io::stderr(), "bftfs-seal: {text}");
}

#[derive(Default)]
pub(super) struct Work {
    failure: Mutex<Option<Failure>>,
    names: AtomicU64,
    bytes: AtomicU64,
    sealed: AtomicU64,
}

impl Work {
    pub(super) fn note_compared(&self, names: u64, bytes: u64) {
        self.names.fetch_add(names, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
    }

    pub(super) fn note_sealed(&self) {
        self.sealed.fetch_add(1, Relaxed);
    }

    /// Reports a problem at once.
    pub(super) fn note(&self, result: Result<(), Problem>) {
        if let Err(Problem(failure, text)) = result {
            let mut worst = self.failure.lock();
            *worst = worst.max(Some(failure));
            say(text);
        }
    }

    /// Fails if there has been any problem.
    pub(super) fn verdict(&self) -> Result<(), Failure> {
        self.failure.lock().map_or(Ok(()), Err)
    }

    /// Returns the results of the items that had no problem, in any order.
    pub(super) fn each<I: Sync, T: Send>(
        &self,
        items: &[I],
        task: impl Fn(&I) -> Result<T, Problem> + Sync,
    ) -> Vec<T> {
        let (left, results) = (Mutex::new(items.iter()), Mutex::new(Vec::new()));
        let next = || left.lock().next();
        thread::scope(|scope| {
            for _ in 0..THREADS_MAX.min(items.len()) {
                scope.spawn(|| {
                    while let Some(item) = next() {
                        self.note(task(item).map(|result| results.lock().push(result)));
                    }
                });
            }
        });
        results.into_inner()
    }

    pub(super) fn with_progress<T>(&self, task: impl FnOnce() -> T) -> T {
        thread::scope(|scope| {
            let (_runs, ended) = mpsc::channel::<()>();
            scope.spawn(move || {
                while ended.recv_timeout(PROGRESS_PERIOD) == Err(RecvTimeoutError::Timeout) {
                    let [names, bytes, sealed] =
                        [&self.names, &self.bytes, &self.sealed].map(|it| it.load(Relaxed));
                    say(format_args!(
                        "{names} names and {} MiB read, {sealed} sealed",
                        bytes >> 20
                    ));
                }
            });
            task()
        })
    }
}

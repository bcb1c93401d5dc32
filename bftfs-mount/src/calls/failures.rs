//! `-o log_errors`: a line of the log for each call that fails.
//!
//! The replicas answer with an error number only. Where a read tells more, a thread of this module
//! asks after the call has had its reply.

mod causes;
mod paths;

use std::fmt::Write as _;
use std::io;
use std::sync::mpsc::{self, SyncSender, TrySendError};
use std::thread;
use std::time::Instant;

use bftfs_fs::{Credentials, Ino};
use bftfs_proto::client::Failure;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tracing::info;

use super::{Requester, Volume};
use crate::session::Error;
use crate::stats::Kind;
use paths::Paths;

/// Calls that wait for their cause. Further ones are logged without it.
const WAITING_MAX: usize = 1024;

/// Which failures are logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogErrors {
    /// Not that a name or attribute is absent, which the kernel asks before most changes.
    Unusual,
    All,
}

/// A call, as the log describes it.
pub(crate) struct Attempt {
    pub(crate) kind: Kind,
    pub(crate) process: Requester,
    /// One or two files, or directories with a name in them.
    pub(crate) files: Vec<(Ino, Option<Bytes>)>,
    pub(crate) handle: Option<u64>,
}

/// A call that has failed.
struct Failed {
    attempt: Attempt,
    error: Error,
    at: Instant,
    /// With whose rights it was made.
    who: Credentials,
    /// Its files and directories, also those that it knows by name.
    inos: Vec<Ino>,
    line: String,
}

impl Failed {
    fn log(&self, cause: Option<String>) {
        match cause {
            Some(cause) => info!("{}: {cause}", self.line),
            None => info!("{}", self.line),
        }
    }
}

pub(super) struct FailureLog {
    which: LogErrors,
    paths: Mutex<Paths>,
    waiting: SyncSender<Failed>,
}

impl Volume {
    /// Begins the log, before the first call.
    pub(crate) fn log_errors(&self, which: LogErrors) -> io::Result<()> {
        let (waiting, all) = mpsc::sync_channel::<Failed>(WAITING_MAX);
        let connection = self.connection().clone();
        thread::Builder::new().name("causes".into()).spawn(move || {
            for failed in all {
                failed.log(failed.ask_cause(&connection));
            }
        })?;
        self.inner.failures.get_or_init(|| FailureLog { which, paths: Mutex::default(), waiting });
        Ok(())
    }

    pub(crate) fn logs_errors(&self) -> bool {
        self.inner.failures.get().is_some()
    }

    /// The paths for the log, if there is one.
    pub(crate) fn paths(&self) -> Option<MutexGuard<'_, Paths>> {
        Some(self.inner.failures.get()?.paths.lock())
    }

    /// Logs a call without waiting. `failure` says why its last request had no answer.
    pub(crate) fn log_failure(&self, attempt: Attempt, error: Error, failure: Option<Failure>) {
        let Some(log) = self.inner.failures.get() else { return };
        let is_usual = matches!(
            (attempt.kind, error),
            (Kind::Lookup, Error::NOENT) | (Kind::Getxattr, Error::NODATA)
        );
        if is_usual && log.which == LogErrors::Unusual {
            return;
        }
        let (mut line, mut inos) = (attempt.kind.name().to_owned(), Vec::new());
        for (ino, name) in &attempt.files {
            let paths = log.paths.lock();
            let _ = write!(line, " {}", paths.quoted(*ino, name.as_ref()));
            inos.push(*ino);
            inos.extend(name.clone().and_then(|name| paths.at(&(*ino, name))));
        }
        let Requester { pid, uid, gid } = attempt.process;
        let errno = nix::errno::Errno::from_raw(error.raw_os_error());
        let _ = write!(line, " by uid {uid} gid {gid} pid {pid} failed with {errno:?}");
        let handle = attempt.handle.and_then(|handle| self.inner.handles.get(handle).ok());
        let who = handle
            .map_or_else(|| self.with_groups(attempt.process, Vec::new()), |it| it.who.clone());
        let failed = Failed { attempt, error, at: Instant::now(), who, inos, line };
        if !matches!(error, Error::PERM | Error::NOSPC) {
            return failed.log(failed.known_cause(self, failure));
        }
        if let Err(TrySendError::Full(failed) | TrySendError::Disconnected(failed)) =
            log.waiting.try_send(failed)
        {
            failed.log(None);
        }
    }
}

//! The session that [`Files`](super::Files) and its open files share.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use bftfs_file_client::{FileCall, FileClient, OpenId, ReadPolicy};
use bftfs_fs::{Ino, Outcome, Response};
use bftfs_proto::client::Failure;
use bftfs_proto::config::SESSION_NANOS;
use parking_lot::Mutex;

use super::{Cause, ConnectError};
use crate::{ClientHandle, ClientSettings, Connection};

/// How long each step of connecting waits for a quorum at most.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The memory for answers of the replicas, in bytes.
const CACHE_BYTES: usize = 64 << 20;
/// The most memory for large new files, in bytes. What a quorum has takes a sixteenth of it, and
/// the replicas' budget bounds the rest.
const DELEGATED_BYTES: u64 = 128 << 20;
/// How long a queued part may wait for others, in nanoseconds. The end of its write sends it.
const COMMIT_NANOS: u64 = 1_000_000_000;
/// The interval at which the subscription is renewed.
const RENEWAL_NANOS: u64 = SESSION_NANOS / 4;

#[derive(Debug)]
pub(super) struct Session {
    pub(super) client: ClientHandle,
    pub(super) connection: Connection,
    is_subscribed: AtomicBool,
    /// The files that may have queued parts of writes that have failed, and how many writes.
    late: Mutex<BTreeMap<Ino, u64>>,
}

impl Session {
    pub(super) fn connect(
        cluster: &Path,
        certificate: &Path,
        key: &Path,
        timeout: Duration,
    ) -> Result<Self, ConnectError> {
        let mut settings =
            ClientSettings { cache_bytes: Some(CACHE_BYTES), ..ClientSettings::direct(timeout) };
        (settings.behind.bytes_max, settings.behind.commit_nanos) = (DELEGATED_BYTES, COMMIT_NANOS);
        let client = ClientHandle::spawn_with(cluster, certificate, key, settings)?;
        let patience = timeout.min(CONNECT_TIMEOUT);
        let readiness = client.ready(patience);
        if !readiness.is_ready() {
            return Err(ConnectError::NoQuorum(readiness));
        }
        let connection = client.connection();
        crate::await_level(&connection, patience)?;
        connection.watch_quorum();
        Ok(Self {
            client,
            connection,
            is_subscribed: AtomicBool::new(false),
            late: Mutex::default(),
        })
    }

    /// Has open files outlast an unlink by another client. From then on the replicas free no
    /// unlinked file before this session has heard of it, so only an open calls this.
    pub(super) fn subscribe(&self) -> Result<(), Cause> {
        if !self.is_subscribed.load(Ordering::Acquire) {
            self.call(FileCall::Renew { interval_nanos: RENEWAL_NANOS })?;
            self.is_subscribed.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Closes a handle, if it is open.
    pub(super) fn close(&self, open: OpenId) {
        self.connection.step(|files, now, cache| files.close(now, open, false, cache));
    }

    /// A write has failed, and the file client goes on sending its queued parts.
    pub(super) fn note_late_parts(&self, ino: Ino) {
        *self.late.lock().entry(ino).or_default() += 1;
    }

    /// Waits until such parts are executed or lost, so that none follows a later change. A loss is
    /// no error: their write has failed already.
    pub(super) fn await_late_parts(&self) -> Result<(), Cause> {
        let late = self.late.lock().clone();
        for (ino, writes) in late {
            while self.flush(ino)?.is_err() {}
            self.late.lock().retain(|file, count| (*file, *count) != (ino, writes));
        }
        Ok(())
    }

    fn flush(&self, ino: Ino) -> Result<Outcome, Failure> {
        let (done, end) = mpsc::channel();
        self.connection.flush(ino, move |result| drop(done.send(result)));
        end.recv().unwrap_or(Err(Failure::Deadline))
    }

    /// Makes a call, and waits for its end.
    pub(super) fn call(&self, call: FileCall) -> Result<Response, Cause> {
        self.call_within(call, Duration::MAX)
    }

    /// The same, but cancels it after `limit`. It may succeed all the same.
    pub(super) fn call_within(&self, call: FileCall, limit: Duration) -> Result<Response, Cause> {
        if let FileCall::Plain(_) | FileCall::Change { .. } | FileCall::Open { writes: true, .. } =
            call
        {
            self.await_late_parts()?;
        }
        self.start(call, policy()).wait(limit)
    }

    /// Begins a call.
    pub(super) fn start(&self, call: FileCall, policy: ReadPolicy) -> Started<'_> {
        let (done, end) = mpsc::channel();
        let ticket = self.connection.start((call, policy), move |result| drop(done.send(result)));
        Started { connection: &self.connection, ticket, end }
    }
}

/// How the calls of programs read.
pub(super) fn policy() -> ReadPolicy {
    ReadPolicy { caches: true, ..ReadPolicy::default() }
}

/// A call under way.
#[must_use]
pub(super) struct Started<'a> {
    connection: &'a Connection,
    ticket: u64,
    end: mpsc::Receiver<Result<Outcome, Failure>>,
}

impl Started<'_> {
    /// Waits for its end, and cancels it after `limit`.
    pub(super) fn wait(self, limit: Duration) -> Result<Response, Cause> {
        let result = self.end.recv_timeout(limit).or_else(|_| {
            self.connection.withdraw(self.ticket);
            self.end.recv()
        });
        Ok(result.unwrap_or(Err(Failure::Deadline))??)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.connection.files(FileClient::stop_renewal);
        // If this fails, the session expires.
        let _is_closed = self.client.close();
    }
}

//! The session that [`Files`](super::Files) and its open files share.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use bftfs_file_client::{FileCall, FileClient, ReadPolicy};
use bftfs_fs::{Outcome, Response};
use bftfs_proto::client::Failure;
use bftfs_proto::config::SESSION_NANOS;

use super::{Cause, ConnectError};
use crate::{ClientHandle, ClientSettings, Connection};

/// How long each step of connecting waits for a quorum at most.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The memory for answers of the replicas, in bytes.
const CACHE_BYTES: usize = 64 << 20;
/// The interval at which the subscription is renewed.
const RENEWAL_NANOS: u64 = SESSION_NANOS / 4;

#[derive(Debug)]
pub(super) struct Session {
    pub(super) client: ClientHandle,
    pub(super) connection: Connection,
    is_subscribed: AtomicBool,
}

impl Session {
    pub(super) fn connect(
        cluster: &Path,
        certificate: &Path,
        key: &Path,
        timeout: Duration,
    ) -> Result<Self, ConnectError> {
        let settings =
            ClientSettings { cache_bytes: Some(CACHE_BYTES), ..ClientSettings::direct(timeout) };
        let client = ClientHandle::spawn_with(cluster, certificate, key, settings)?;
        let patience = timeout.min(CONNECT_TIMEOUT);
        let readiness = client.ready(patience);
        if !readiness.is_ready() {
            return Err(ConnectError::NoQuorum(readiness));
        }
        let connection = client.connection();
        crate::await_level(&connection, patience)?;
        connection.watch_quorum();
        Ok(Self { client, connection, is_subscribed: AtomicBool::new(false) })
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

    /// Makes a call, and waits for its end.
    pub(super) fn call(&self, call: FileCall) -> Result<Response, Cause> {
        self.call_within(call, Duration::MAX)
    }

    /// The same, but cancels it after `limit`. It may succeed all the same.
    pub(super) fn call_within(&self, call: FileCall, limit: Duration) -> Result<Response, Cause> {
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

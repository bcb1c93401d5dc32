//! The session that [`Files`](super::Files) and its open files share.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bftfs_file_client::{FileCall, ReadPolicy};
use bftfs_fs::{Call, Credentials, FileSystem, Operation, Response};
use bftfs_net::{AnswerCache, ClientHandle};
use bftfs_proto::client::{Failure, How};
use bftfs_proto::config::SESSION_NANOS;
use parking_lot::Mutex;

use super::{Cause, ConnectError};
use crate::connection::{Connection, undelegated};
use crate::timer::Timer;

/// How long a request waits for a quorum.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The memory for answers of the replicas, in bytes.
const CACHE_BYTES: usize = 64 << 20;
/// The interval at which the session is renewed.
const RENEWAL_NANOS: u64 = SESSION_NANOS / 4;

#[derive(Debug)]
pub(super) struct Session {
    client: ClientHandle,
    pub(super) connection: Connection,
    /// Renews the session until [`Self::subscribe`] leaves that to the connection.
    keep_alive: Mutex<Option<Arc<Timer>>>,
}

impl Session {
    pub(super) fn connect(
        cluster: &Path,
        certificate: &Path,
        key: &Path,
    ) -> Result<Self, ConnectError> {
        let cache =
            AnswerCache { service: Arc::new(FileSystem::new(0, 0)), bytes_max: CACHE_BYTES };
        let client = ClientHandle::spawn_with(cluster, certificate, key, Some(cache))?;
        let readiness = std::thread::scope(|scope| {
            scope.spawn(|| client.ready_blocking(TIMEOUT)).join().expect("it only waits")
        });
        if !readiness.is_ready() {
            return Err(ConnectError::NoQuorum(readiness));
        }
        let (connection, timer) =
            (Connection::new(&client, TIMEOUT, undelegated(TIMEOUT)), Arc::default());
        crate::await_level(&connection, TIMEOUT)?;
        keep_alive(&timer, connection.clone());
        Ok(Self { client, connection, keep_alive: Mutex::new(Some(timer)) })
    }

    /// Has open files outlast an unlink by another client. From then on the replicas free no
    /// unlinked file before this session has heard of it, so only an open calls this.
    pub(super) fn subscribe(&self) -> Result<(), Cause> {
        if self.keep_alive.lock().is_some() {
            self.call(FileCall::Renew { interval_nanos: RENEWAL_NANOS })?;
            *self.keep_alive.lock() = None;
        }
        Ok(())
    }

    /// Makes a call, and waits for its end.
    pub(super) fn call(&self, call: FileCall) -> Result<Response, Cause> {
        self.call_within(call, Duration::MAX)
    }

    /// The same, but cancels it after `limit`. It may succeed all the same.
    pub(super) fn call_within(&self, call: FileCall, limit: Duration) -> Result<Response, Cause> {
        let policy = ReadPolicy { caches: true, ..ReadPolicy::default() };
        let (done, end) = mpsc::channel();
        let ticket = self.connection.start((call, policy), move |result| drop(done.send(result)));
        let result = end.recv_timeout(limit).or_else(|_| {
            self.connection.withdraw(ticket);
            end.recv()
        });
        Ok(result.unwrap_or(Err(Failure::Deadline))??)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.connection.stop_renewal();
        // On a thread of its own, since this one may belong to a runtime.
        let close = || self.client.close_blocking();
        std::thread::scope(|scope| drop(std::thread::Builder::new().spawn_scoped(scope, close)));
    }
}

/// The replicas close a session that sends nothing.
fn keep_alive(timer: &Arc<Timer>, connection: Connection) {
    timer.later(timer, Duration::from_nanos(RENEWAL_NANOS), move |timer| {
        let call = Call { credentials: Credentials::default(), operation: Operation::Null };
        connection.submit(call, How::Ordered, drop);
        keep_alive(timer, connection);
    });
}

//! Starts a client on a thread of its own, asks how it is doing, and closes it.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bftfs_config::cluster_file::{ClusterFile, ClusterFileError};
use bftfs_config::identity::{Identity, IdentityError};
use bftfs_file_client::{BehindSettings, BehindStatus, ClientHost, FileClient};
use bftfs_fs::FileSystem;
use bftfs_net::clock::nanos;
use bftfs_net::counters::CounterReport;
use bftfs_net::links::LinksError;
use bftfs_net::{Clock, Links};
use bftfs_proto::client::{CacheStats, Client, ClientStats, Failure, How};
use bftfs_proto::members::Members;
use bftfs_proto::types::{ReplicaId, SessionId};
use bytes::Bytes;
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::driver::{Driver, Job};
use crate::{Connection, Readiness};

/// How a client works.
#[derive(Clone, Copy, Debug)]
pub struct ClientSettings {
    /// How long a request of the file client waits for a quorum. With [`Duration::MAX`] it has no
    /// deadline.
    pub timeout: Duration,
    /// The memory for answers of the replicas, in bytes, if they are cached.
    pub cache_bytes: Option<usize>,
    /// Changes are sent later only if these delegate, and answers are cached.
    pub behind: BehindSettings,
    /// Requests of more than 16 KiB are sent compressed if that makes them smaller. Whoever watches
    /// the network then learns something of their contents from their sizes.
    pub compresses: bool,
}

impl ClientSettings {
    /// No cache, and every change is at the replicas when its call ends.
    #[must_use]
    pub fn direct(timeout: Duration) -> Self {
        let behind = BehindSettings::direct(nanos(timeout));
        Self { timeout, cache_bytes: None, behind, compresses: false }
    }
}

/// Why a client cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The cluster file cannot be used.
    #[error(transparent)]
    ClusterFile(#[from] ClusterFileError),
    /// The certificate or key cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The links cannot be set up.
    #[error(transparent)]
    Links(#[from] LinksError),
    /// The network's thread cannot be started.
    #[error("cannot start the network's thread: {0}")]
    Thread(io::Error),
    /// The system's random number generator failed.
    #[error("the system gives no random numbers: {0}")]
    Random(getrandom::Error),
}

/// Statistics of a client and of its links.
#[derive(Clone, Debug, Default)]
pub struct ClientReport {
    /// Operations.
    pub operations: ClientStats,
    /// The cache, if there is one.
    pub cache: Option<CacheStats>,
    /// Delegations, and the changes in them.
    pub behind: BehindStatus,
    /// Messages.
    pub messages: CounterReport,
}

/// A running client of the cluster. Clones share it. Its methods block, so they are not for
/// callbacks.
///
/// When the last handle is dropped, the client asks the replicas to close its session and
/// disconnects. A process that exits must wait for this with [`Self::close`]. Otherwise the
/// replicas keep the session's state until the session expires.
#[derive(Clone, Debug)]
pub struct ClientHandle {
    connection: Connection<Client>,
    jobs: UnboundedSender<Job>,
}

impl ClientHandle {
    /// [`Self::spawn_with`] the [direct](ClientSettings::direct) settings and a timeout of 30 s.
    ///
    /// # Errors
    /// As [`Self::spawn_with`].
    pub fn spawn(cluster: &Path, certificate: &Path, key: &Path) -> Result<Self, ClientError> {
        Self::spawn_with(cluster, certificate, key, ClientSettings::direct(Duration::from_secs(30)))
    }

    /// Reads the files and begins to connect. It does not wait: see [`Self::ready`].
    ///
    /// # Errors
    /// If a file cannot be used, the identity is not a client of this cluster, or the links or the
    /// thread cannot be set up.
    pub fn spawn_with(
        cluster: &Path,
        certificate: &Path,
        key: &Path,
        settings: ClientSettings,
    ) -> Result<Self, ClientError> {
        let file = ClusterFile::load(cluster)?;
        let identity = Identity::load(certificate, key)?;
        let file = file.with_entry(identity.path(), identity.signer().public());
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().map_err(ClientError::Thread)?;
        let (links, me, events) = {
            let _guard = runtime.enter();
            Links::start_client(&file, &identity, true)?
        };
        if settings.compresses {
            links.enable_compression();
        }
        let (nonce, clock) = (getrandom::u64().map_err(ClientError::Random)?, Clock::default());
        let mut client = Client::new(file.cluster(), me, identity.signer(), nonce, clock.now());
        client.set_urgent(bftfs_fs::is_urgent);
        client.set_is_error(bftfs_fs::is_error);
        if let Some(bytes_max) = settings.cache_bytes {
            client = client.with_cache(Arc::new(FileSystem::new(0, 0)), bytes_max);
        }
        let host =
            ClientHost::new(client, FileClient::new(settings.behind), nanos(settings.timeout));
        let woken = Arc::new(Notify::new());
        let wake = Arc::clone(&woken);
        let connection = Connection::new(host, clock, move || wake.notify_one());
        let (jobs, queue) = unbounded_channel();
        let task = Driver::new(connection.clone(), links, &file, clock).run(queue, events, woken);
        let thread = std::thread::Builder::new().name("bftfs-client".into());
        thread.spawn(move || runtime.block_on(task)).map_err(ClientError::Thread)?;
        Ok(Self { connection, jobs })
    }

    /// The way to make calls. It does not keep the client running.
    #[must_use]
    pub fn connection(&self) -> Connection {
        self.connection.for_calls()
    }

    /// [Sends](Connection::send) an encoded operation, and waits for its result.
    ///
    /// # Errors
    /// The reason for its failure, at the latest after `timeout`.
    pub fn call(&self, operation: Bytes, how: How, timeout: Duration) -> Result<Bytes, Failure> {
        let (done, result) = mpsc::channel();
        self.connection().send(operation, how, timeout, move |result| drop(done.send(result)));
        result.recv().unwrap_or(Err(Failure::Deadline))
    }

    /// Waits until a quorum of replicas has answered, at most for `timeout`.
    #[must_use]
    pub fn ready(&self, timeout: Duration) -> Readiness {
        let closed = Readiness { answered: Vec::new(), missing: Vec::new(), quorum: 1 };
        self.ask(|reply| Job::Ready { timeout, reply }).unwrap_or(closed)
    }

    /// The session, once a quorum has opened it.
    #[must_use]
    pub fn session(&self) -> Option<SessionId> {
        self.connection.client(Client::session)
    }

    /// The last members that this client knows to be in effect.
    #[must_use]
    pub fn members(&self) -> Members {
        self.connection.client(|client| client.members().clone())
    }

    /// See [`Client::senders`].
    #[must_use]
    pub fn senders(&self) -> BTreeMap<ReplicaId, u64> {
        self.connection.client(Client::senders)
    }

    /// The statistics of this client.
    #[must_use]
    pub fn report(&self) -> ClientReport {
        let (operations, cache) = self.connection.client(|it| (it.stats(), it.cache_stats()));
        let behind = self.connection.status();
        let messages = self.ask(Job::Count).unwrap_or_default();
        ClientReport { operations, cache, behind, messages }
    }

    /// Asks the replicas to close the session, which frees its state there, and disconnects. Waits
    /// for a quorum if one is connected, for 2 s at most. Calls that wait, now or later, end as if
    /// their deadline had passed. False if the replicas may not have closed the session, which then
    /// expires.
    #[must_use]
    pub fn close(&self) -> bool {
        self.ask(Job::Close).unwrap_or(false)
    }

    /// `None` if the task has ended.
    fn ask<T>(&self, job: impl FnOnce(mpsc::Sender<T>) -> Job) -> Option<T> {
        let (reply, answer) = mpsc::channel();
        self.jobs.send(job(reply)).ok()?;
        answer.recv().ok()
    }
}

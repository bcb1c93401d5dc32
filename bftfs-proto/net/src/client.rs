//! The client core over links: operations can be submitted from any thread.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bftfs_config::cluster_file::{ClusterFile, ClusterFileError};
use bftfs_config::identity::{Identity, IdentityError};
use bftfs_proto::Digest;
use bftfs_proto::caching::{CacheView, Caching};
use bftfs_proto::client::{
    CacheStats, Client, ClientEvent, ClientInput, ClientOutput, ClientStats, Failure, How,
};
use bftfs_proto::config::quorum;
use bftfs_proto::members::Members;
use bftfs_proto::message::Message;
use bftfs_proto::types::{Mono, Principal, ReplicaId, SessionId};
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tracing::{info, warn};

use crate::clock::{Clock, nanos};
use crate::counters::CounterReport;
use crate::failure::{LinkError, LinkFailure};
use crate::links::{Event, Events, Links, LinksError};

/// Inputs that are handled before outputs are sent, so that messages are sent in batches.
const INPUTS_MAX: usize = 64;
/// How long a closing client waits for the replicas to close its session.
const CLOSE_WAIT: Duration = Duration::from_secs(2);

/// Called with the result of an operation, on the network's thread. It must not block.
pub type Callback = Box<dyn FnOnce(Result<Bytes, Failure>) + Send>;

/// Called with unsolicited events of the session, on the network's thread. It must not block.
pub type Listener = Box<dyn Fn(ClientEvent) + Send>;

/// What a client needs in order to cache answers.
#[derive(Clone)]
pub struct AnswerCache {
    /// The service whose answers are cached.
    pub service: Arc<dyn Caching + Send + Sync>,
    /// The memory that they may take, in bytes.
    pub bytes_max: usize,
}

impl fmt::Debug for AnswerCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AnswerCache").field("bytes_max", &self.bytes_max).finish_non_exhaustive()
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

/// Which replicas can be reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Readiness {
    /// Replicas that answered.
    pub answered: Vec<ReplicaId>,
    /// Replicas that did not answer, with the reason if it is known.
    pub missing: Vec<(ReplicaId, LinkFailure)>,
    /// How many replicas are needed.
    pub quorum: usize,
}

impl Readiness {
    /// Whether enough replicas answered.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.answered.len() >= self.quorum
    }

    /// Whether a quorum says that this client's key was revoked or replaced.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.is_said_by_quorum(&LinkError::Revoked)
    }

    fn is_said_by_quorum(&self, error: &LinkError) -> bool {
        self.missing.iter().filter(|(_, why)| why.error == *error).count() >= self.quorum
    }
}

impl fmt::Display for Readiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.answered[..] {
            [] => f.write_str("no replica answered")?,
            [one] => write!(f, "replica {one} answered")?,
            many => {
                let ids: Vec<_> = many.iter().map(ToString::to_string).collect();
                write!(f, "replicas {} answered", ids.join(", "))?;
            }
        }
        for (id, why) in &self.missing {
            write!(f, "; replica {id} did not ({why})")?;
        }
        write!(f, "; a quorum of {} is needed", self.quorum)?;
        let is_refusal = |(_, why): &(_, LinkFailure)| {
            use LinkError::{Revoked, Stranger, Unsent, WrongId};
            matches!(why.error, Stranger | Revoked | WrongId(_) | Unsent(_))
        };
        let is_unheard = self.answered.is_empty() && !self.missing.iter().any(is_refusal);
        if is_unheard {
            f.write_str(
                ". Firewalls must pass UDP, not TCP. If the replicas have other addresses now, ask \
                 an administrator for a current cluster file",
            )?;
        }
        if is_unheard || self.is_said_by_quorum(&LinkError::OtherCluster) {
            f.write_str(
                ". If the cluster was restored, a user gives its new file to `bftfs-certs follow`. \
                 A replica's machine runs `bftfs-certs prepare-restore` instead: see \
                 docs/restore.md",
            )?;
        }
        Ok(())
    }
}

/// Statistics of a client and of its links.
#[derive(Clone, Debug, Default)]
pub struct ClientReport {
    /// Operations.
    pub operations: ClientStats,
    /// The cache, if there is one.
    pub cache: Option<CacheStats>,
    /// Messages.
    pub messages: CounterReport,
}

enum Job {
    Submit { ticket: u64, operation: Bytes, how: How, deadline: Mono, done: Callback },
    Withdraw(u64),
    Ready { deadline: Mono, reply: oneshot::Sender<Readiness> },
    Report(oneshot::Sender<ClientReport>),
    Listen(Listener),
    Compress,
    Close(oneshot::Sender<bool>),
}

/// A client of the cluster that any thread may use. Clones share it.
///
/// When the last handle is dropped, the client asks the replicas to close its session and
/// disconnects; pending operations are abandoned and their callbacks are dropped without being
/// called. A process that exits must wait for this with [`Self::close`]. Otherwise the replicas
/// keep the session's state until the session expires.
#[derive(Clone)]
pub struct ClientHandle {
    core: Arc<Mutex<Client>>,
    jobs: mpsc::UnboundedSender<Job>,
    clock: Clock,
    tickets: Arc<AtomicU64>,
}

impl fmt::Debug for ClientHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientHandle")
    }
}

impl ClientHandle {
    /// Connects as the client that `identity` belongs to. Must be called on a tokio runtime, which
    /// then runs the client's task. Does not wait for the replicas: see [`Self::ready`].
    ///
    /// # Errors
    /// If the identity is not a client of this cluster or the links cannot be set up.
    pub fn connect(file: &ClusterFile, identity: &Identity) -> Result<Self, ClientError> {
        let (handle, work) = Self::prepare(file, identity, None)?;
        tokio::spawn(work);
        Ok(handle)
    }

    /// Reads the files and connects on a new thread with its own runtime.
    ///
    /// # Errors
    /// If a file cannot be used, the identity is not a client of this cluster, or the links or the
    /// thread cannot be set up.
    pub fn spawn(cluster: &Path, certificate: &Path, key: &Path) -> Result<Self, ClientError> {
        Self::spawn_with(cluster, certificate, key, None)
    }

    /// [`Self::spawn`], with a cache for the answers to fast reads.
    ///
    /// # Errors
    /// As [`Self::spawn`].
    pub fn spawn_with(
        cluster: &Path,
        certificate: &Path,
        key: &Path,
        cache: Option<AnswerCache>,
    ) -> Result<Self, ClientError> {
        let file = ClusterFile::load(cluster)?;
        let identity = Identity::load(certificate, key)?;
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().map_err(ClientError::Thread)?;
        let (handle, work) = {
            let _guard = runtime.enter();
            Self::prepare(&file, &identity, cache)?
        };
        let thread = std::thread::Builder::new().name("bftfs-client".into());
        thread.spawn(move || runtime.block_on(work)).map_err(ClientError::Thread)?;
        Ok(handle)
    }

    /// Returns a handle and the task that must run for it.
    fn prepare(
        file: &ClusterFile,
        identity: &Identity,
        cache: Option<AnswerCache>,
    ) -> Result<(Self, impl Future<Output = ()> + use<>), ClientError> {
        let file = &file.clone().with_entry(identity.path(), identity.signer().public());
        let (links, me, events) = Links::start_client(file, identity, true)?;
        let (cluster, clock) = (file.cluster(), Clock::default());
        let nonce = getrandom::u64().map_err(ClientError::Random)?;
        let mut client = Client::new(cluster, me, identity.signer(), nonce, clock.now());
        if let Some(AnswerCache { service, bytes_max }) = cache {
            client = client.with_cache(service, bytes_max);
        }
        let core = Arc::new(Mutex::new(client));
        let driver = Driver {
            core: Arc::clone(&core),
            links,
            file: (file.id, file.path.clone()),
            clock,
            callbacks: BTreeMap::new(),
            listener: None,
            connected: BTreeSet::new(),
            is_cut_off: false,
            refusing: BTreeSet::new(),
            waiting: Vec::new(),
            closing_until: None,
            closer: None,
            has_left: false,
            has_lost_session: false,
        };
        let (jobs, receiver) = mpsc::unbounded_channel();
        let handle = Self { core, jobs, clock, tickets: Arc::default() };
        Ok((handle, driver.run(receiver, events)))
    }

    /// Submits `operation`. `done` is called with its result or with the reason for its failure, at
    /// the latest after `deadline`; for an operation that is still queued, that time starts again
    /// whenever another one completes. Returns immediately with a ticket for [`Self::withdraw`].
    /// May be called from any thread. If the result is cached, `done` is called before this
    /// returns.
    pub fn submit(&self, operation: Bytes, how: How, deadline: Duration, done: Callback) -> u64 {
        if how.is_read() {
            let known = lock(&self.core).cached(self.clock.now().mono, &operation);
            if let Some(result) = known {
                done(Ok(result));
                return self.tickets.fetch_add(1, Ordering::Relaxed);
            }
        }
        self.send(operation, how, deadline, done)
    }

    /// [`Self::submit`] for a caller that has looked into the cache itself.
    pub fn send(&self, operation: Bytes, how: How, deadline: Duration, done: Callback) -> u64 {
        let ticket = self.tickets.fetch_add(1, Ordering::Relaxed);
        let deadline = self.clock.now().mono.after(nanos(deadline));
        let job = Job::Submit { ticket, operation, how, deadline, done };
        if let Err(refused) = self.jobs.send(job)
            && let Job::Submit { done, .. } = refused.0
        {
            done(Err(Failure::Deadline));
        }
        ticket
    }

    /// The answer to a read, if it is cached, and true for so long unless it is recalled.
    #[must_use]
    pub fn known(&self, operation: &Bytes, lasting: Duration) -> Option<Bytes> {
        lock(&self.core).known(self.clock.now().mono.after(nanos(lasting)), operation)
    }

    /// See [`Client::lookup`].
    #[must_use]
    pub fn lookup(&self, key: &[u8]) -> Option<Bytes> {
        lock(&self.core).lookup(self.clock.now().mono, key)
    }

    /// See [`Client::read_cache`]. The network's thread waits while `read` runs.
    pub fn read_cache<T>(&self, read: impl FnOnce(&mut dyn CacheView) -> Option<T>) -> Option<T> {
        lock(&self.core).read_cache(self.clock.now().mono, read)
    }

    /// Gives up on the operation with this ticket, as if its deadline had passed. If it was already
    /// sent, it may still be executed.
    pub fn withdraw(&self, ticket: u64) {
        let _ = self.jobs.send(Job::Withdraw(ticket));
    }

    /// Submits `operation` and waits for its result.
    ///
    /// # Errors
    /// The reason for its failure, at the latest after `deadline`.
    pub async fn call(
        &self,
        operation: Bytes,
        how: How,
        deadline: Duration,
    ) -> Result<Bytes, Failure> {
        let (sender, receiver) = oneshot::channel();
        // The receiver may have stopped waiting.
        let done = Box::new(|result| drop(sender.send(result)));
        self.submit(operation, how, deadline, done);
        receiver.await.unwrap_or(Err(Failure::Deadline))
    }

    /// [`Self::call`] for a thread without a runtime.
    ///
    /// # Errors
    /// As [`Self::call`].
    ///
    /// # Panics
    /// On a thread of a tokio runtime, which must not be blocked.
    pub fn call_blocking(
        &self,
        operation: Bytes,
        how: How,
        deadline: Duration,
    ) -> Result<Bytes, Failure> {
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(|result| drop(sender.send(result)));
        self.submit(operation, how, deadline, done);
        receiver.blocking_recv().unwrap_or(Err(Failure::Deadline))
    }

    /// Calls `listener` with unsolicited events of the session from now on. Delivery of nudges is
    /// not guaranteed.
    pub fn listen(&self, listener: Listener) {
        let _ = self.jobs.send(Job::Listen(listener));
    }

    /// From now on, requests of more than 16 KiB are sent compressed if that makes them smaller.
    /// Whoever watches the network then learns something of their contents from their sizes.
    pub fn enable_compression(&self) {
        let _ = self.jobs.send(Job::Compress);
    }

    /// See [`Client::set_urgent`].
    pub fn set_urgent(&self, is_urgent: fn(&Bytes) -> bool) {
        lock(&self.core).set_urgent(is_urgent);
    }

    /// Waits until a quorum of replicas answered, at most for `timeout`, and returns which ones
    /// did.
    pub async fn ready(&self, timeout: Duration) -> Readiness {
        self.when_ready(timeout).await.unwrap_or_else(|_| Readiness::unknown())
    }

    /// [`Self::ready`] for a thread without a runtime.
    ///
    /// # Panics
    /// On a thread of a tokio runtime, which must not be blocked.
    #[must_use]
    pub fn ready_blocking(&self, timeout: Duration) -> Readiness {
        self.when_ready(timeout).blocking_recv().unwrap_or_else(|_| Readiness::unknown())
    }

    fn when_ready(&self, timeout: Duration) -> oneshot::Receiver<Readiness> {
        let (reply, receiver) = oneshot::channel();
        let deadline = self.clock.now().mono.after(nanos(timeout));
        let _ = self.jobs.send(Job::Ready { deadline, reply });
        receiver
    }

    /// Returns the session, once a quorum has opened it.
    #[must_use]
    pub fn session(&self) -> Option<SessionId> {
        lock(&self.core).session()
    }

    /// The last members that this client knows to be in effect.
    #[must_use]
    pub fn members(&self) -> Members {
        lock(&self.core).members().clone()
    }

    /// See [`Client::senders`].
    #[must_use]
    pub fn senders(&self) -> BTreeMap<ReplicaId, u64> {
        lock(&self.core).senders()
    }

    /// Returns the statistics of this client.
    pub async fn report(&self) -> ClientReport {
        self.ask_report().await.unwrap_or_default()
    }

    /// [`Self::report`] for a thread without a runtime.
    ///
    /// # Panics
    /// On a thread of a tokio runtime, which must not be blocked.
    #[must_use]
    pub fn report_blocking(&self) -> ClientReport {
        self.ask_report().blocking_recv().unwrap_or_default()
    }

    fn ask_report(&self) -> oneshot::Receiver<ClientReport> {
        let (reply, receiver) = oneshot::channel();
        let _ = self.jobs.send(Job::Report(reply));
        receiver
    }

    /// Asks the replicas to close the session, which frees its state there, and disconnects. Waits
    /// for a quorum if one is connected, for 2 s at most. Pending operations are abandoned. Returns
    /// false if the replicas may not have closed the session; it then expires.
    pub async fn close(&self) -> bool {
        self.ask_to_close().await.unwrap_or(false)
    }

    /// [`Self::close`] for a thread without a runtime.
    ///
    /// # Panics
    /// On a thread of a tokio runtime, which must not be blocked.
    #[must_use]
    pub fn close_blocking(&self) -> bool {
        self.ask_to_close().blocking_recv().unwrap_or(false)
    }

    fn ask_to_close(&self) -> oneshot::Receiver<bool> {
        let (reply, receiver) = oneshot::channel();
        let _ = self.jobs.send(Job::Close(reply));
        receiver
    }
}

impl Readiness {
    /// The result if the client's task has ended.
    fn unknown() -> Self {
        Self { answered: Vec::new(), missing: Vec::new(), quorum: 1 }
    }
}

fn lock(core: &Mutex<Client>) -> MutexGuard<'_, Client> {
    core.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The task that steps the client core.
struct Driver {
    /// Shared with the handles, which look into its cache.
    core: Arc<Mutex<Client>>,
    links: Links,
    /// The id of the cluster, and its file.
    file: (Digest, PathBuf),
    clock: Clock,
    callbacks: BTreeMap<u64, Callback>,
    listener: Option<Listener>,
    connected: BTreeSet<ReplicaId>,
    /// There was a quorum of connections, and there is none now.
    is_cut_off: bool,
    /// Replicas that report that our access was revoked.
    refusing: BTreeSet<ReplicaId>,
    waiting: Vec<(Mono, oneshot::Sender<Readiness>)>,
    /// Set when the user closes the client: when to stop waiting for the replicas to close the
    /// session.
    closing_until: Option<Mono>,
    /// Told when the client is closed.
    closer: Option<oneshot::Sender<bool>>,
    has_left: bool,
    /// The listener has withdrawn operations that must not enter the next session. So all jobs are
    /// taken before the next event.
    has_lost_session: bool,
}

impl Driver {
    async fn run(mut self, mut jobs: mpsc::UnboundedReceiver<Job>, mut events: Events) {
        let timer = tokio::time::sleep(Duration::ZERO);
        tokio::pin!(timer);
        let mut armed = None;
        while !self.is_over() {
            let due = self.due();
            if due != armed
                && let Some(due) = due
            {
                timer.as_mut().reset(self.clock.instant(due).into());
            }
            armed = due;
            tokio::select! {
                job = jobs.recv(), if self.closing_until.is_none() => {
                    match job {
                        Some(job) => self.on_job(job),
                        None => self.leave(),
                    }
                }
                event = events.recv() => self.on_event(event),
                () = &mut timer, if armed.is_some() => {
                    armed = None;
                    self.on_timeout();
                }
            }
            for _ in 0..INPUTS_MAX {
                if self.has_lost_session {
                    break;
                }
                let Some(event) = events.try_recv() else { break };
                self.on_event(event);
            }
            self.take_jobs(&mut jobs, INPUTS_MAX);
            if std::mem::take(&mut self.has_lost_session) {
                let queued = jobs.len();
                self.take_jobs(&mut jobs, queued);
            }
            self.answer_waiting();
        }
        self.links.close().await;
        if let Some(reply) = self.closer {
            let _ = reply.send(lock(&self.core).session().is_none());
        }
    }

    fn take_jobs(&mut self, jobs: &mut mpsc::UnboundedReceiver<Job>, most: usize) {
        for _ in 0..most {
            // After a request to close, nothing more is taken.
            if self.closing_until.is_some() {
                break;
            }
            let Ok(job) = jobs.try_recv() else { break };
            self.on_job(job);
        }
        self.flush();
    }

    /// Returns when the next timer expires: the core's, one of a call to `ready`, or that of
    /// closing.
    fn due(&self) -> Option<Mono> {
        let waiting = self.waiting.iter().map(|(deadline, _)| *deadline);
        let core = lock(&self.core).poll_timeout();
        waiting.chain(core).chain(self.closing_until).min()
    }

    fn leave(&mut self) {
        self.callbacks.clear();
        self.closing_until = Some(self.clock.now().mono.after(nanos(CLOSE_WAIT)));
        self.step(ClientInput::Leave);
    }

    /// Whether the client was closed and the replicas have closed the session or cannot be reached.
    fn is_over(&self) -> bool {
        let cannot = |until| self.connected.len() < self.quorum() || until <= self.clock.now().mono;
        self.closing_until.is_some_and(|until| self.has_left || cannot(until))
    }

    fn on_timeout(&mut self) {
        let now = self.clock.now().mono;
        for (from, age) in self.links.bulk_ages() {
            lock(&self.core).note_bulk(from, Mono(now.0.saturating_sub(nanos(age))));
        }
        self.step(ClientInput::Timeout);
    }

    fn on_job(&mut self, job: Job) {
        match job {
            Job::Submit { done, .. } if self.is_refused() => done(Err(Failure::Refused)),
            Job::Submit { ticket, operation, how, deadline, done } => {
                self.callbacks.insert(ticket, done);
                self.step(ClientInput::Submit { ticket, operation, how, deadline });
            }
            Job::Withdraw(ticket) => self.step(ClientInput::Withdraw(ticket)),
            Job::Ready { deadline, reply } => self.waiting.push((deadline, reply)),
            Job::Report(reply) => {
                let core = lock(&self.core);
                let (operations, cache) = (core.stats(), core.cache_stats());
                drop(core);
                let report = ClientReport { operations, cache, messages: self.links.counters() };
                let _ = reply.send(report);
            }
            Job::Listen(listener) => self.listener = Some(listener),
            Job::Compress => self.links.enable_compression(),
            Job::Close(reply) => {
                self.closer = Some(reply);
                self.leave();
            }
        }
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Message(Principal::Replica(id), message) => {
                let is_proof = matches!(*message, Message::Members(_));
                self.step(ClientInput::Message(id, message));
                if is_proof {
                    // The links follow before the next event, which may be of a former machine.
                    self.flush();
                }
            }
            Event::Connected(Principal::Replica(id)) => {
                self.connected.insert(id);
                self.refusing.remove(&id);
                if self.is_cut_off && self.connected.len() >= self.quorum() {
                    self.is_cut_off = false;
                    info!("a quorum of replicas is connected again");
                }
                self.step(ClientInput::Connected(id));
            }
            Event::Disconnected(Principal::Replica(id)) => {
                let was_ready = self.connected.len() >= self.quorum();
                self.connected.remove(&id);
                if was_ready && self.connected.len() < self.quorum() && self.closing_until.is_none()
                {
                    self.is_cut_off = true;
                    warn!("calls wait, and nothing is served from the cache: {}", self.readiness());
                }
            }
            Event::Refused(Principal::Replica(id)) => {
                self.refusing.insert(id);
                if self.is_refused() {
                    for (ticket, done) in std::mem::take(&mut self.callbacks) {
                        // If access is given back, fenced operations must wait for this one.
                        self.step(ClientInput::Withdraw(ticket));
                        done(Err(Failure::Refused));
                    }
                }
            }
            // A client has no links to clients.
            _ => {}
        }
    }

    /// The size of a quorum.
    fn quorum(&self) -> usize {
        quorum(self.links.replicas())
    }

    /// Whether our access was revoked: fewer than a quorum may be liars, and replicas that have not
    /// yet seen it restored.
    fn is_refused(&self) -> bool {
        self.refusing.len() >= self.quorum()
    }

    fn step(&mut self, input: ClientInput) {
        lock(&self.core).handle(self.clock.now(), input);
    }

    /// Carries out what the core wants after the inputs that were at hand.
    fn flush(&mut self) {
        let mut core = lock(&self.core);
        let outputs: Vec<ClientOutput> = std::iter::from_fn(|| core.poll_output()).collect();
        // Callbacks may submit further operations.
        drop(core);
        for output in outputs {
            match output {
                ClientOutput::Send { to, message } => self.links.send(to, &message),
                ClientOutput::Event(event) => {
                    self.has_lost_session |= event == ClientEvent::SessionLost;
                    self.notify(event);
                }
                ClientOutput::Left => self.has_left = true,
                ClientOutput::Members(members) => self.follow(members),
                ClientOutput::Complete { ticket, result } => {
                    match (self.callbacks.remove(&ticket), result) {
                        (Some(done), result) => done(result),
                        // The operation has already failed because the replicas refuse us.
                        (None, Ok(result)) => self.notify(ClientEvent::Late(result)),
                        (None, Err(_)) => {}
                    }
                }
            }
        }
    }

    /// Replicas have other keys or addresses now. The file is written on a thread of its own, since
    /// the disk may be slow.
    fn follow(&mut self, members: Members) {
        info!("replicas have changed: following generation {}", members.generation);
        self.links.follow(&members);
        // A former machine does not speak for its successor. The others say it again.
        self.refusing.clear();
        let (id, file) = self.file.clone();
        tokio::task::spawn_blocking(move || ClusterFile::update_of(id, &file, &members));
    }

    fn notify(&self, event: ClientEvent) {
        if let Some(listener) = &self.listener {
            listener(event);
        }
    }

    fn answer_waiting(&mut self) {
        if self.waiting.is_empty() {
            return;
        }
        let (now, readiness) = (self.clock.now().mono, self.readiness());
        for (deadline, reply) in std::mem::take(&mut self.waiting) {
            if readiness.is_ready() || deadline <= now {
                let _ = reply.send(readiness.clone());
            } else {
                self.waiting.push((deadline, reply));
            }
        }
    }

    fn readiness(&self) -> Readiness {
        let failures = self.links.failures();
        let all = (0_u32..).take(self.links.replicas()).map(ReplicaId);
        let missing = all.filter(|id| !self.connected.contains(id));
        let why = |id| failures.get(&id).cloned().unwrap_or_else(|| LinkError::Pending.into());
        Readiness {
            answered: self.connected.iter().copied().collect(),
            missing: missing.map(|id| (id, why(id))).collect(),
            quorum: self.quorum(),
        }
    }
}

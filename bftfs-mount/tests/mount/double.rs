//! A test double of the replicas: one file service in memory, on a thread of its own.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bftfs_fs::{Call, Credentials, FileSystem, Ino, Operation, SetAttributes};
use bftfs_proto::client::{ClientEvent, Failure, How};
use bftfs_proto::config::OPERATION_BYTES_MAX;
use bftfs_proto::service::{Context, Nudge, Service};
use bftfs_proto::types::{ClientId, ReplicaId, Seq, SessionId, Wall};
use bftfs_state::Tree;
use bytes::Bytes;

use crate::backend::{Backend, Done};
use crate::setting::Setting;

/// The capacity in bytes and inodes, more than the tests need.
const CAPACITY: (u64, u64) = (64 << 30, 1 << 20);

/// The number of a session that the replicas closed.
const LOST: u64 = 0;

/// Called with messages that are not answers.
type Listener = Box<dyn Fn(ClientEvent) + Send>;

/// Which operation to wait for, and what to do before it is executed.
type Hook = (fn(&Operation) -> bool, Box<dyn FnOnce() + Send>);

/// A cluster. Each clone has a session of its own, like the mounts of several machines.
#[derive(Debug)]
pub(crate) struct Double {
    shared: Arc<Shared>,
    jobs: Sender<(Bytes, How, Done)>,
    session: Arc<AtomicU64>,
    pub(crate) setting: Setting,
}

struct Shared {
    state: Mutex<State>,
    sessions: AtomicU64,
    ordered: AtomicU64,
    reads: AtomicU64,
    /// The failure of all operations, if they fail.
    failure: Mutex<Option<Failure>>,
    /// The operations that have failed so.
    failed: AtomicU64,
    silent: AtomicBool,
    /// An operation has had to wait for the end of a silence.
    has_held: AtomicBool,
    /// How often each session was renewed.
    renewals: Mutex<BTreeMap<u64, u64>>,
    listeners: Mutex<Vec<(Arc<AtomicU64>, Listener)>>,
    hook: Mutex<Option<Hook>>,
    delay: Mutex<Option<Hook>>,
}

struct State {
    service: FileSystem,
    tree: Tree,
    time: u64,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("sessions", &self.sessions).finish_non_exhaustive()
    }
}

impl Default for Double {
    fn default() -> Self {
        Self::with_capacity(CAPACITY.0)
    }
}

impl Double {
    /// A cluster with a capacity of `bytes`.
    pub(crate) fn with_capacity(bytes: u64) -> Self {
        Self::new(bytes, bftfs_fs::LEVEL)
    }

    /// A cluster that has not risen beyond this level.
    pub(crate) fn at_level(level: u32) -> Self {
        Self::new(CAPACITY.0, level)
    }

    fn new(bytes: u64, level: u32) -> Self {
        let service = FileSystem::new(bytes, CAPACITY.1);
        let mut tree = Tree::new();
        service.genesis(&mut tree);
        service.begin_at_level(&mut tree, level);
        Self::connect(Arc::new(Shared {
            state: Mutex::new(State { service, tree, time: 0 }),
            sessions: AtomicU64::new(0),
            ordered: AtomicU64::new(0),
            reads: AtomicU64::new(0),
            failure: Mutex::new(None),
            failed: AtomicU64::new(0),
            silent: AtomicBool::new(false),
            has_held: AtomicBool::new(false),
            renewals: Mutex::default(),
            listeners: Mutex::default(),
            hook: Mutex::default(),
            delay: Mutex::default(),
        }))
    }
}

impl Clone for Double {
    fn clone(&self) -> Self {
        Self::connect(Arc::clone(&self.shared)).in_setting(self.setting)
    }
}

impl Double {
    fn connect(shared: Arc<Shared>) -> Self {
        let session = Arc::new(AtomicU64::new(shared.new_session()));
        let (jobs, queue) = mpsc::channel::<(Bytes, How, Done)>();
        let (replicas, own) = (Arc::clone(&shared), Arc::clone(&session));
        thread::spawn(move || {
            for (operation, how, done) in queue {
                while replicas.silent.load(Ordering::SeqCst) {
                    replicas.has_held.store(true, Ordering::SeqCst);
                    thread::sleep(Duration::from_millis(5));
                }
                done(replicas.execute(&own, &operation, how));
            }
        });
        Self { shared, jobs, session, setting: Setting::Uncached }
    }

    /// Its mounts have this setting.
    pub(crate) fn in_setting(self, setting: Setting) -> Self {
        Self { setting, ..self }
    }

    /// The session of this clone.
    pub(crate) fn session(&self) -> Session {
        Session { shared: Arc::clone(&self.shared), number: Arc::clone(&self.session) }
    }

    /// From now on all operations time out, or none.
    pub(crate) fn set_dead(&self, dead: bool) {
        self.fail(dead.then_some(Failure::Deadline));
    }

    /// From now on all operations fail like this, or none.
    pub(crate) fn fail(&self, failure: Option<Failure>) {
        *self.shared.failure.lock().expect("lock") = failure;
    }

    /// The operations that were made to fail so far.
    pub(crate) fn failed(&self) -> u64 {
        self.shared.failed.load(Ordering::SeqCst)
    }

    /// From now on operations wait; or they continue, including those that came in the meantime.
    pub(crate) fn set_silent(&self, silent: bool) {
        self.shared.silent.store(silent, Ordering::SeqCst);
    }

    /// Whether an operation has had to wait for the end of a silence.
    pub(crate) fn has_held(&self) -> bool {
        self.shared.has_held.load(Ordering::SeqCst)
    }

    /// Calls `act` before the next such operation is executed. Only its session waits for that.
    pub(crate) fn before(
        &self,
        is_it: fn(&Operation) -> bool,
        act: impl FnOnce() + Send + 'static,
    ) {
        *self.shared.hook.lock().expect("lock") = Some((is_it, Box::new(act)));
    }

    /// The same, but other operations of that session overtake it.
    pub(crate) fn delay(&self, is_it: fn(&Operation) -> bool, act: impl FnOnce() + Send + 'static) {
        *self.shared.delay.lock().expect("lock") = Some((is_it, Box::new(act)));
    }

    /// Takes a delegated directory away from its mount, which does not hear of it.
    pub(crate) fn reclaim(&self, ino: Ino) {
        let mut state = self.shared.state.lock().expect("lock");
        let State { service, tree, time } = &mut *state;
        let want = Operation::Setattr { ino, set: SetAttributes::default(), open: false };
        let reclaim = Operation::Reclaim { ino };
        for (client, operation) in [(ClientId(1), want), (ReplicaId(0).as_client(), reclaim)] {
            let session = SessionId(u64::MAX);
            let context = Context { client, session, time: Wall(*time), seq: Seq(0) };
            let call = Call { credentials: Credentials::default(), operation }.encode();
            service.execute(tree, &context, &call, &mut Vec::new());
        }
    }

    /// The ordered operations and the fast reads so far.
    pub(crate) fn counts(&self) -> (u64, u64) {
        let load = |counter: &AtomicU64| counter.load(Ordering::SeqCst);
        (load(&self.shared.ordered), load(&self.shared.reads))
    }
}

/// A session that a test can end.
#[derive(Debug)]
pub(crate) struct Session {
    shared: Arc<Shared>,
    number: Arc<AtomicU64>,
}

impl Session {
    /// Calls `listener` with messages for this session.
    pub(crate) fn listen(&self, listener: Listener) {
        let listeners = &self.shared.listeners;
        listeners.lock().expect("lock").push((Arc::clone(&self.number), listener));
    }

    /// Whether operations are executed.
    pub(crate) fn is_served(&self) -> bool {
        self.shared.is_served()
    }

    /// How often its mount has renewed it, or its successor if it was closed.
    pub(crate) fn renewals(&self) -> u64 {
        let renewals = self.shared.renewals.lock().expect("lock");
        renewals.get(&self.number.load(Ordering::SeqCst)).copied().unwrap_or(0)
    }

    /// Closes the session. Its mount learns that with the next ordered operation.
    pub(crate) fn lose(&self) {
        let lost = SessionId(self.number.swap(LOST, Ordering::SeqCst));
        let mut state = self.shared.state.lock().expect("lock");
        let State { service, tree, time } = &mut *state;
        let mut nudges = Vec::new();
        service.session_closed(tree, lost, Wall(*time), &mut nudges);
        drop(state);
        self.shared.nudge(&nudges);
    }
}

impl Shared {
    fn is_served(&self) -> bool {
        !self.silent.load(Ordering::SeqCst) && self.failure.lock().expect("lock").is_none()
    }

    fn new_session(&self) -> u64 {
        1 + self.sessions.fetch_add(1, Ordering::SeqCst)
    }

    fn execute(&self, session: &AtomicU64, operation: &Bytes, how: How) -> Result<Bytes, Failure> {
        if operation.len() > OPERATION_BYTES_MAX {
            return Err(Failure::TooLarge);
        }
        let is_due =
            |hook: &mut Hook| Call::decode(operation).is_ok_and(|it| hook.0(&it.operation));
        let hook = self.hook.lock().expect("lock").take_if(is_due);
        hook.into_iter().for_each(|(_, act)| act());
        let failure = *self.failure.lock().expect("lock");
        if let Some(failure) = failure {
            thread::sleep(Duration::from_millis(50));
            self.failed.fetch_add(1, Ordering::SeqCst);
            return Err(failure);
        }
        let mut state = self.state.lock().expect("lock");
        let State { service, tree, time } = &mut *state;
        let clock = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
        let wall = u64::try_from(clock.as_nanos()).expect("before 2554");
        let id = SessionId(session.load(Ordering::SeqCst));
        let context =
            |time| Context { client: ClientId(1), session: id, time: Wall(time), seq: Seq(0) };
        if how.is_read()
            && let Some(reading) = service.query(tree, &context(*time), operation)
        {
            self.reads.fetch_add(1, Ordering::SeqCst);
            return Ok(reading.result.to_bytes());
        }
        if how == How::Guess {
            return Err(Failure::NotRead);
        }
        if id == SessionId(LOST) {
            drop(state);
            self.tell(id, &ClientEvent::SessionLost { session: id, is_settled: false });
            session.store(self.new_session(), Ordering::SeqCst);
            return Err(Failure::SessionLost);
        }
        self.ordered.fetch_add(1, Ordering::SeqCst);
        *time = wall.max(*time + 1);
        let mut nudges = Vec::new();
        let result = service.execute(tree, &context(*time), operation, &mut nudges);
        drop(state);
        if let Ok(Call { operation: Operation::Subscribe { .. }, .. }) = Call::decode(operation) {
            *self.renewals.lock().expect("lock").entry(id.0).or_default() += 1;
        }
        self.nudge(&nudges);
        Ok(result.to_bytes())
    }

    fn nudge(&self, nudges: &[Nudge]) {
        nudges
            .iter()
            .for_each(|nudge| self.tell(nudge.session, &ClientEvent::Nudge(nudge.about.clone())));
    }

    fn tell(&self, session: SessionId, event: &ClientEvent) {
        let listeners = self.listeners.lock().expect("lock");
        let own = listeners.iter().filter(|(own, _)| own.load(Ordering::SeqCst) == session.0);
        own.for_each(|(_, listener)| listener(event.clone()));
    }
}

impl Backend for Double {
    fn submit(&self, operation: Bytes, how: How, done: Done) -> u64 {
        let is_due =
            |it: &mut Hook| Call::decode(&operation).is_ok_and(|call| it.0(&call.operation));
        let (delay, jobs) =
            (self.shared.delay.lock().expect("lock").take_if(is_due), self.jobs.clone());
        let send = move || jobs.send((operation, how, done)).expect("the thread runs");
        match delay {
            Some((_, act)) => drop(thread::spawn(move || {
                act();
                send();
            })),
            None => send(),
        }
        0
    }

    fn submit_without_deadline(&self, operation: Bytes, done: Done) -> u64 {
        let shared = Arc::clone(&self.shared);
        let is_dead = move || *shared.failure.lock().expect("lock") == Some(Failure::Deadline);
        if !is_dead() {
            return self.submit(operation, How::Ordered, done);
        }
        let jobs = self.jobs.clone();
        thread::spawn(move || {
            while is_dead() {
                thread::sleep(Duration::from_millis(5));
            }
            jobs.send((operation, How::Ordered, done)).expect("the thread runs");
        });
        0
    }

    /// A cache that has everything, and is never stale. Its promises end with an outage, except in
    /// tests that make their mounts themselves: these have one write behind meanwhile.
    fn lookup(&self, operation: &Bytes) -> Option<Bytes> {
        if self.setting != Setting::Uncached && !self.shared.is_served() {
            return None;
        }
        let state = self.shared.state.lock().expect("lock");
        let (session, time) = (SessionId(self.session.load(Ordering::SeqCst)), Wall(state.time));
        let context = Context { client: ClientId(1), session, time, seq: Seq(0) };
        Some(state.service.query(&state.tree, &context, operation)?.result.to_bytes())
    }
}

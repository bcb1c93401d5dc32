//! Drives a [`FileClient`] for any number of threads.

mod outputs;

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bftfs_file_client::{
    BehindSettings, BehindStatus, FileCall, FileClient, FileOutput, OpenId, ReadPolicy, Rescue,
};
use bftfs_fs::{Attributes, Call, Credentials, Errno, Ino, Outcome};
use bftfs_net::{ClientHandle, Clock};
use bftfs_proto::client::{ClientEvent, Failure, How};
use bftfs_proto::types::Mono;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RecursiveRwLock};

use crate::backend::{Backend, Replicas};
use crate::timer::Timer;
use crate::unnested::unnested;

/// The pause between two looks whether everything was returned before the end.
const LEAVE_PAUSE: Duration = Duration::from_millis(5);

/// Called with what the replicas say without being asked.
pub type EventListener = Box<dyn Fn(ClientEvent) + Send + Sync>;

/// What waits for the result of a call.
type Caller = Box<dyn FnOnce(Result<Outcome, Failure>) + Send>;

/// Passes on the closes that programs have made so far, and then drops what it is given.
type Drainer = Arc<dyn Fn(Arc<dyn Send + Sync>) + Send + Sync>;

/// Settings with which every change is at the replicas when its call ends. A call waits so long
/// for replicas that do not answer.
#[must_use]
pub fn undelegated(patience: Duration) -> BehindSettings {
    let patience_nanos = u64::try_from(patience.as_nanos()).unwrap_or(u64::MAX);
    BehindSettings { delegates: false, commit_nanos: 0, patience_nanos, bytes_max: 0 }
}

/// One session with the replicas, for calls on files. Clones share everything.
///
/// Callbacks run on the caller's thread if the outcome is known at once, and otherwise on a thread
/// of the connection. They may submit further calls, but must not block.
///
/// Its owner renews the session and closes it, as [`Files`](crate::Files) does. If the settings
/// delegate, changes are lost that no [`Self::flush`] or [`Self::leave`] has followed.
pub struct Connection<B = Replicas> {
    shared: Arc<Shared<B>>,
}

struct Shared<B> {
    backend: B,
    clock: Clock,
    state: Mutex<State>,
    listener: Mutex<Option<Arc<EventListener>>>,
    /// Shared by the threads that are handing changes to the backend.
    sending: RecursiveRwLock<()>,
    last_handle: AtomicU64,
    timer: Timer,
}

struct State {
    files: FileClient,
    last_ticket: u64,
    /// By ticket.
    callers: HashMap<u64, Caller>,
    /// The backend's tickets for requests under way.
    sent: HashMap<u64, u64>,
    /// Requests that were withdrawn while another thread was about to send them.
    unwanted: HashSet<u64>,
    drainers: Vec<Drainer>,
    /// When the timer calls next.
    planned: Option<Mono>,
    /// Takes what is left of lost changes.
    rescuer: Option<Box<dyn Fn(Box<Rescue>) + Send>>,
    /// No request is answered any more.
    is_closed: bool,
}

impl<B> Clone for Connection<B> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<B> fmt::Debug for Connection<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}

impl Connection {
    /// Uses the session of `client`, and becomes its listener. A request fails after `timeout`.
    /// Changes are sent later only if `settings` delegate and `client` has a cache.
    #[must_use]
    pub fn new(client: &ClientHandle, timeout: Duration, settings: BehindSettings) -> Self {
        client.set_urgent(bftfs_fs::is_urgent);
        let connection = Self::with_backend(Replicas { client: client.clone(), timeout }, settings);
        // Otherwise the client would keep itself from being dropped.
        let shared = Arc::downgrade(&connection.shared);
        client.listen(Box::new(move |event| {
            if let Some(shared) = shared.upgrade() {
                let connection = Self { shared };
                connection.handle(&event);
                if event == ClientEvent::SessionLost {
                    // Each change of the old session is withdrawn before the client has a new one.
                    drop(connection.shared.sending.write());
                }
            }
        }));
        connection
    }
}

impl<B> Connection<B> {
    /// See [`FileClient::open_files`].
    #[must_use]
    pub fn open_files(&self) -> usize {
        self.shared.state.lock().files.open_files()
    }

    /// See [`FileClient::show_snapshots`].
    pub fn show_snapshots(&self, name: Bytes) {
        self.shared.state.lock().files.show_snapshots(name);
    }

    /// See [`FileClient::show_only_snapshot`].
    pub fn show_only_snapshot(&self, snapshot: u64) {
        self.shared.state.lock().files.show_only_snapshot(snapshot);
    }

    /// See [`FileClient::is_in_snapshot`].
    #[must_use]
    pub fn is_in_snapshot(&self, ino: Ino) -> bool {
        self.shared.state.lock().files.is_in_snapshot(ino)
    }

    /// See [`FileClient::enable_async_append`].
    pub fn enable_async_append(&self) {
        self.shared.state.lock().files.enable_async_append();
    }

    /// See [`FileClient::enable_async_write`].
    pub fn enable_async_write(&self, stale: Duration) {
        let stale_nanos = u64::try_from(stale.as_nanos()).unwrap_or(u64::MAX);
        self.shared.state.lock().files.enable_async_write(stale_nanos);
    }

    /// See [`FileClient::has_async_write`].
    #[must_use]
    pub fn has_async_write(&self) -> bool {
        self.shared.state.lock().files.has_async_write()
    }

    /// See [`FileClient::take_written`].
    #[must_use]
    pub fn take_written(&self, ino: Ino) -> Option<(Attributes, Option<Vec<u8>>)> {
        self.shared.state.lock().files.take_written(ino)
    }

    /// See [`FileClient::disable_async_append`].
    pub fn disable_async_append(&self, open: OpenId) {
        self.shared.state.lock().files.disable_async_append(open);
    }

    /// See [`FileClient::has_async_append`].
    #[must_use]
    pub fn has_async_append(&self) -> bool {
        self.shared.state.lock().files.has_async_append()
    }

    /// See [`FileClient::stop_renewal`].
    pub fn stop_renewal(&self) {
        self.shared.state.lock().files.stop_renewal();
    }
}

impl<B: Backend> Connection<B> {
    /// Stands before `backend`, whose events must be passed to [`Self::handle`].
    #[must_use]
    pub fn with_backend(backend: B, settings: BehindSettings) -> Self {
        let state = State {
            files: FileClient::new(settings),
            last_ticket: 0,
            callers: HashMap::new(),
            sent: HashMap::new(),
            unwanted: HashSet::new(),
            drainers: Vec::new(),
            planned: None,
            rescuer: None,
            is_closed: false,
        };
        let shared = Shared {
            backend,
            clock: Clock::default(),
            state: Mutex::new(state),
            listener: Mutex::default(),
            sending: RecursiveRwLock::default(),
            last_handle: AtomicU64::new(0),
            timer: Timer::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// A number for a file that is about to be opened.
    #[must_use]
    pub fn new_handle(&self) -> OpenId {
        OpenId(1 + self.shared.last_handle.fetch_add(1, Ordering::Relaxed))
    }

    /// Begins the call of a program, and returns a ticket for [`Self::withdraw`] at once.
    pub fn start(
        &self,
        call: (FileCall, ReadPolicy),
        done: impl FnOnce(Result<Outcome, Failure>) + Send + 'static,
    ) -> u64 {
        let shared = &self.shared;
        let mut state = shared.state.lock();
        let ticket = state.next_ticket();
        state.files.start(shared.clock.now(), ticket, call, &shared.backend);
        match state.files.poll_output() {
            // Most calls end at once.
            Some(FileOutput::Complete { ticket: ended, result }) if ended == ticket => {
                shared.act(state);
                unnested(move || done(result));
            }
            first => {
                state.callers.insert(ticket, Box::new(done));
                shared.act_from(first, state);
            }
        }
        ticket
    }

    /// See [`FileClient::close`].
    pub fn close(&self, open: OpenId, is_sought: bool) {
        self.shared.step(|files, now, cache| files.close(now, open, is_sought, cache));
    }

    /// See [`FileClient::hasten_releases`]. All calls wait while `is_sought` runs.
    pub fn hasten_releases(&self, is_sought: impl Fn(Ino) -> bool) {
        self.shared.step(|files, now, cache| files.hasten_releases(now, is_sought, cache));
    }

    /// See [`FileClient::has_lost_locks`].
    #[must_use]
    pub fn has_lost_locks(&self, open: OpenId) -> bool {
        self.shared.state.lock().files.has_lost_locks(open)
    }

    /// For an owner that hears of closes only after they have returned. For each
    /// [`Drain`](bftfs_file_client::Notice::Drain), `drainer` gets something to drop once it has
    /// passed them on.
    pub fn drain_with(&self, drainer: impl Fn(Arc<dyn Send + Sync>) + Send + Sync + 'static) {
        self.shared.state.lock().drainers.push(Arc::new(drainer));
    }

    /// Has an operation executed as `how` says. Returns a ticket for [`Self::withdraw`] at once.
    pub fn submit(
        &self,
        call: Call,
        how: How,
        done: impl FnOnce(Result<Outcome, Failure>) + Send + 'static,
    ) -> u64 {
        self.shared.submit(self.shared.state.lock(), (call, how), done)
    }

    /// Submits a change if `may` agrees, which is given the [`Self::losses`] of a file. Otherwise
    /// the outcome is EIO. No loss comes between the two.
    pub fn submit_unless_lost(
        &self,
        call: Call,
        (ino, may): (Ino, impl FnOnce(u64) -> bool),
        done: impl FnOnce(Result<Outcome, Failure>) + Send + 'static,
    ) -> u64 {
        let mut state = self.shared.state.lock();
        if may(state.files.losses(ino)) {
            return self.shared.submit(state, (call, How::Ordered), done);
        }
        drop(state);
        unnested(move || done(Ok(Err(Errno::EIO))));
        // No call has it.
        0
    }

    /// Submits a call and waits for its outcome. Not for callbacks.
    ///
    /// # Errors
    /// Why the replicas gave none.
    pub fn call(&self, call: Call, how: How) -> Result<Outcome, Failure> {
        let (done, result) = mpsc::channel();
        self.submit(call, how, move |result| drop(done.send(result)));
        result.recv().unwrap_or(Err(Failure::Deadline))
    }

    /// As [`Self::call`]: a fast read if the operation allows that, and otherwise ordered.
    ///
    /// # Errors
    /// Why the replicas gave no outcome.
    pub fn ask(&self, call: Call) -> Result<Outcome, Failure> {
        let how = if call.operation.effect().allows_fast_read() { How::Read } else { How::Ordered };
        self.call(call, how)
    }

    /// Calls `done` once everything that was acknowledged is at the replicas. The outcome is EIO if
    /// changes of `ino` were lost, or if any are lost meanwhile.
    pub fn flush(&self, ino: Ino, done: impl FnOnce(Result<Outcome, Failure>) + Send + 'static) {
        let mut state = self.shared.state.lock();
        let ticket = state.next_ticket();
        state.callers.insert(ticket, Box::new(done));
        state.files.flush(self.shared.now(), ticket, ino);
        self.shared.act(state);
    }

    /// Ends the call with this ticket as if its deadline had passed: see [`FileClient::cancel`].
    pub fn withdraw(&self, ticket: u64) {
        self.shared.step(|files, now, cache| files.cancel(now, ticket, cache));
    }

    /// See [`FileClient::cached_contents`].
    #[must_use]
    pub fn cached_contents(&self, who: &Credentials, range: (Ino, u64, u32)) -> Option<Bytes> {
        self.shared.state.lock().files.cached_contents(who, range, &self.shared.backend)
    }

    /// See [`FileClient::cached_rights`].
    #[must_use]
    pub fn cached_rights(&self, who: &Credentials, directory: Ino) -> Option<Attributes> {
        self.shared.state.lock().files.cached_rights(who, directory, &self.shared.backend)
    }

    /// Whether a read of names or attributes needs no replicas.
    #[must_use]
    pub fn knows(&self, call: &Call) -> bool {
        self.shared.state.lock().files.knows(call, &self.shared.backend)
    }

    /// See [`FileClient::are_apart`].
    #[must_use]
    pub fn are_apart(&self, one: Ino, other: Ino) -> bool {
        self.shared.state.lock().files.are_apart(one, other)
    }

    /// Whether reads of a file are answered here, so that asking for more than needed costs time.
    #[must_use]
    pub fn owns(&self, ino: Ino) -> bool {
        self.shared.state.lock().files.owns(ino)
    }

    /// Whether acknowledged changes of a file were lost, and nobody was told yet.
    #[must_use]
    pub fn tell_lost(&self, ino: Ino) -> bool {
        self.shared.state.lock().files.tell_lost(ino)
    }

    /// How often acknowledged changes of a file were lost; for the root, of any file.
    #[must_use]
    pub fn losses(&self, ino: Ino) -> u64 {
        self.shared.state.lock().files.losses(ino)
    }

    /// The status for operators.
    #[must_use]
    pub fn status(&self) -> BehindStatus {
        self.shared.state.lock().files.status()
    }

    /// Passes on what the replicas say to `listener` from now on.
    pub fn listen(&self, listener: EventListener) {
        *self.shared.listener.lock() = Some(Arc::new(listener));
    }

    /// Passes what is left of lost changes to `rescuer` from now on, before the status counts them.
    /// All calls wait meanwhile.
    pub fn rescue_with(&self, rescuer: impl Fn(Box<Rescue>) + Send + 'static) {
        self.shared.state.lock().rescuer = Some(Box::new(rescuer));
    }

    /// Handles a message that the replicas sent without a request.
    pub fn handle(&self, event: &ClientEvent) {
        self.shared.tell(event.clone());
        self.handle_quietly(event);
    }

    /// The same without the listener.
    pub fn handle_quietly(&self, event: &ClientEvent) {
        self.shared.step(|files, now, cache| files.handle(now, event, cache));
    }

    /// Sends everything and returns all delegations; false if that takes longer than `timeout`.
    #[must_use]
    pub fn leave(&self, timeout: Duration) -> bool {
        let began = Instant::now();
        self.shared.step(|files, now, _| files.leave(now));
        loop {
            let BehindStatus { delegations, unsent, .. } = self.status();
            if delegations == 0 && unsent == 0 {
                return true;
            }
            if began.elapsed() >= timeout {
                return false;
            }
            std::thread::sleep(LEAVE_PAUSE);
        }
    }

    /// See [`FileClient::unconfirmed`]. All calls wait while the files are copied.
    #[must_use]
    pub fn unconfirmed(&self) -> Vec<Rescue> {
        self.shared.state.lock().files.unconfirmed()
    }

    /// Gives up what the replicas have not confirmed: it is lost.
    pub fn abandon(&self) {
        self.shared.step(FileClient::abandon);
    }

    /// The owner has closed the session, which drops its requests. Calls that wait, now or later,
    /// end as if their deadline had passed.
    pub fn session_closed(&self) {
        let mut state = self.shared.state.lock();
        state.is_closed = true;
        self.shared.act(state);
    }
}

impl State {
    fn next_ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }
}

impl<B: Backend> Shared<B> {
    fn now(&self) -> Mono {
        self.clock.now().mono
    }

    fn tell(&self, event: ClientEvent) {
        let listener = self.listener.lock().clone();
        if let Some(listener) = listener {
            listener(event);
        }
    }

    fn submit(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, State>,
        call: (Call, How),
        done: impl FnOnce(Result<Outcome, Failure>) + Send + 'static,
    ) -> u64 {
        let ticket = state.next_ticket();
        if let Some(outcome) = state.files.submit(self.clock.now(), ticket, call, &self.backend) {
            self.act(state);
            unnested(move || done(Ok(outcome)));
        } else {
            state.callers.insert(ticket, Box::new(done));
            self.act(state);
        }
        ticket
    }

    fn step(self: &Arc<Self>, input: impl FnOnce(&mut FileClient, Mono, &B)) {
        let mut state = self.state.lock();
        input(&mut state.files, self.now(), &self.backend);
        self.act(state);
    }
}

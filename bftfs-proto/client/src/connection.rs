//! Shares a [`ClientHost`] between the threads that make calls and its driver.

mod outputs;
mod promises;

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bftfs_file_client::{
    AgreementClient, AnswerStore, BehindStatus, ClientHost, FileCall, FileClient, OpenId,
    ReadPolicy, Rescue,
};
use bftfs_fs::{Call, Ino, Outcome};
use bftfs_net::Clock;
use bftfs_net::clock::nanos;
use bftfs_proto::client::{Client, ClientEvent, ClientInput, ClientOutput, Failure, How};
use bftfs_proto::types::{Mono, Now};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::unnested::unnested;

use self::promises::PromiseGuard;

/// The pause between two looks whether everything was returned before the end.
const LEAVE_PAUSE: Duration = Duration::from_millis(5);

/// What waits for a result.
type Callback<T> = Box<dyn FnOnce(Result<T, Failure>) + Send>;

/// Passes on the closes that programs have made so far, and then drops what it is given.
type Drainer = Arc<dyn Fn(Arc<dyn Send + Sync>) + Send + Sync>;

/// The agreement's client, or what a test has in its place.
pub type AnyClient = dyn AgreementClient + Send;

/// One session with the replicas, for calls on files from any thread. Clones share everything.
///
/// Callbacks run without the lock: on the caller's thread if the outcome is known at once, and
/// otherwise on the driver's. They may submit further calls, but must not block.
///
/// If the file client delegates, changes are lost that no [`Self::flush`] or [`Self::leave`] has
/// followed.
pub struct Connection<A: ?Sized = AnyClient> {
    shared: Arc<Shared<A>>,
}

struct Shared<A: ?Sized> {
    clock: Clock,
    /// Has [`Connection::drive`] called soon.
    wake: Box<dyn Fn() + Send + Sync>,
    last_handle: AtomicU64,
    state: Mutex<State<A>>,
}

struct State<A: ?Sized> {
    last_ticket: u64,
    /// Of calls, by ticket.
    callers: HashMap<u64, Callback<Outcome>>,
    /// Of encoded operations, by ticket.
    senders: HashMap<u64, Callback<Bytes>>,
    drainers: Vec<Drainer>,
    /// Hears of each file whose lost lock stops a user.
    on_stopped_user: Option<Arc<dyn Fn(Ino) + Send + Sync>>,
    listener: Option<mpsc::Sender<ClientEvent>>,
    /// Takes what is left of lost changes.
    rescuer: Option<Box<dyn Fn(Box<Rescue>) + Send>>,
    promise_guard: Option<PromiseGuard>,
    /// When the driver comes next.
    driver_due: Mono,
    /// Since when a quorum is missing, as far as the log has been told.
    logged_wait: Option<Mono>,
    /// See [`Connection::supersede`].
    is_superseded: bool,
    host: ClientHost<A>,
}

impl<A: ?Sized> Clone for Connection<A> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<A: ?Sized> fmt::Debug for Connection<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}

impl<A: AgreementClient + Send + 'static> Connection<A> {
    /// A connection whose driver calls [`Self::drive`] after each call of `wake`.
    pub fn new(host: ClientHost<A>, clock: Clock, wake: impl Fn() + Send + Sync + 'static) -> Self {
        let state = State {
            last_ticket: 0,
            callers: HashMap::new(),
            senders: HashMap::new(),
            drainers: Vec::new(),
            on_stopped_user: None,
            listener: None,
            rescuer: None,
            promise_guard: None,
            driver_due: Mono(u64::MAX),
            logged_wait: None,
            is_superseded: false,
            host,
        };
        let (wake, last_handle) = (Box::new(wake), AtomicU64::new(0));
        Self { shared: Arc::new(Shared { clock, wake, last_handle, state: Mutex::new(state) }) }
    }

    /// The same connection, for those who only make calls.
    #[must_use]
    pub fn for_calls(&self) -> Connection {
        Connection { shared: Arc::<Shared<A>>::clone(&self.shared) }
    }
}

impl Connection<Client> {
    pub(crate) fn client<T>(&self, read: impl FnOnce(&Client) -> T) -> T {
        read(&self.shared.state.lock().host.client)
    }

    /// Gives up all unsent changes, and fails all calls, now and later. Its inode numbers and
    /// caches would be wrong in the cluster that has taken the place of its own.
    pub(crate) fn supersede(&self) {
        let (mut state, now) = self.lock();
        state.is_superseded = true;
        state.host.handle(now, ClientInput::Leave);
        state.host.with_files(now, |files, cache| files.abandon(now.mono, cache));
        self.finish(state);
    }
}

impl<A: AgreementClient + Send + ?Sized + 'static> Connection<A> {
    /// For the driver: gives the host `input`, passes what concerns the links to `links`, and calls
    /// back. Returns when [`ClientHost::on_timeout`] is due.
    pub fn drive(
        &self,
        input: impl FnOnce(&mut ClientHost<A>, Now),
        links: impl FnMut(ClientOutput),
    ) -> Option<Mono> {
        let (mut state, now) = self.lock();
        input(&mut state.host, now);
        let mut work = outputs::take(&mut state, |host| host.poll_output(now));
        if let State { promise_guard: Some(guard), host, .. } = &mut *state {
            guard.sift(&mut work.for_links, &|watch| host.client.is_unbroken(now.mono, watch));
        }
        outputs::log_quorum(&mut state, now.mono);
        let due = state.host.poll_timeout();
        state.driver_due = due.unwrap_or(Mono(u64::MAX));
        drop(state);
        work.for_links.drain(..).for_each(links);
        work.call_back(self);
        due
    }

    /// Changes a setting of the file client, or asks it something. All calls wait meanwhile.
    pub fn files<T>(&self, ask: impl FnOnce(&mut FileClient) -> T) -> T {
        ask(self.shared.state.lock().host.files_mut())
    }

    /// Asks the file client something that needs the cache. All calls wait meanwhile.
    pub fn cached<T>(&self, ask: impl FnOnce(&FileClient, &dyn AnswerStore) -> T) -> T {
        let (mut state, now) = self.lock();
        state.host.cached(now.mono, ask)
    }

    /// Asks the host something at the present time. All calls wait meanwhile.
    pub fn host<T>(&self, ask: impl FnOnce(&ClientHost<A>, Mono) -> T) -> T {
        let (state, now) = self.lock();
        ask(&state.host, now.mono)
    }

    /// Gives the file client an input. All calls wait meanwhile.
    pub fn step(&self, input: impl FnOnce(&mut FileClient, Mono, &dyn AnswerStore)) {
        let (mut state, now) = self.lock();
        state.host.with_files(now, |files, cache| input(files, now.mono, cache));
        self.finish(state);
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
        self.begin(done, |files, now, ticket, cache| {
            files.start(now, ticket, call, cache);
            files.take_result(ticket)
        })
    }

    /// Has an operation executed as `how` says. Returns a ticket for [`Self::withdraw`] at once.
    pub fn submit(
        &self,
        call: Call,
        how: How,
        done: impl FnOnce(Result<Outcome, Failure>) + Send + 'static,
    ) -> u64 {
        self.begin(done, |files, now, ticket, of| {
            files.submit(now, ticket, (call, how), of).map(Ok)
        })
    }

    /// Calls `done` once everything that was acknowledged is at the replicas. The outcome is EIO if
    /// changes of `ino` were lost, or if any are lost meanwhile. Returns a ticket for
    /// [`Self::withdraw`] at once.
    pub fn flush(
        &self,
        ino: Ino,
        done: impl FnOnce(Result<Outcome, Failure>) + Send + 'static,
    ) -> u64 {
        self.begin(done, |files, now, ticket, _| {
            files.flush(now.mono, ticket, ino);
            None
        })
    }

    /// Submits a call and waits for its outcome. Not for callbacks.
    ///
    /// # Errors
    /// Why the replicas gave none.
    pub fn call(&self, call: Call, how: How) -> Result<Outcome, Failure> {
        self.call_within(call, how, Duration::MAX)
    }

    /// As [`Self::call`]: a fast read if the operation allows that, and otherwise ordered.
    ///
    /// # Errors
    /// Why the replicas gave no outcome.
    pub fn ask(&self, call: Call) -> Result<Outcome, Failure> {
        self.ask_within(call, Duration::MAX)
    }

    /// As [`Self::ask`], but withdraws the call after `limit`, whatever deadline requests have.
    ///
    /// # Errors
    /// Why the replicas gave no outcome.
    pub fn ask_within(&self, call: Call, limit: Duration) -> Result<Outcome, Failure> {
        let how = if call.operation.effect().allows_fast_read() { How::Read } else { How::Ordered };
        self.call_within(call, how, limit)
    }

    fn call_within(&self, call: Call, how: How, limit: Duration) -> Result<Outcome, Failure> {
        let (done, result) = mpsc::channel();
        let ticket = self.submit(call, how, move |result| drop(done.send(result)));
        result.recv_timeout(limit).unwrap_or_else(|_| {
            self.withdraw(ticket);
            Err(Failure::Deadline)
        })
    }

    /// Sends an encoded operation past the file client, so that it waits for no write-behind log.
    /// It fails after `timeout`; while it is queued, that starts again whenever another completes.
    pub fn send(
        &self,
        operation: Bytes,
        how: How,
        timeout: Duration,
        done: impl FnOnce(Result<Bytes, Failure>) + Send + 'static,
    ) {
        let (mut state, now) = self.lock();
        state.last_ticket += 1;
        let (ticket, deadline) = (state.last_ticket, now.mono.after(nanos(timeout)));
        state.senders.insert(ticket, Box::new(done));
        state.host.handle(now, ClientInput::Submit { ticket, operation, how, deadline });
        self.finish(state);
        (self.shared.wake)();
    }

    /// Ends the call with this ticket as if its deadline had passed: see [`FileClient::cancel`].
    pub fn withdraw(&self, ticket: u64) {
        self.step(|files, now, cache| files.cancel(now, ticket, cache));
    }

    /// The status for operators.
    #[must_use]
    pub fn status(&self) -> BehindStatus {
        self.files(|files| files.status())
    }

    /// From now on, logs when calls begin to wait for a quorum and when that ends. See
    /// [`ClientHost::watch_quorum`].
    pub fn watch_quorum(&self) {
        self.shared.state.lock().host.watch_quorum();
    }

    /// For how long no quorum has answered, if [`Self::watch_quorum`] has found one missing.
    #[must_use]
    pub fn quorum_wait(&self) -> Option<Duration> {
        let (state, now) = self.lock();
        state.host.quorum_missing_since().map(|since| between(since, now.mono))
    }

    /// What the replicas say without being asked, from now on.
    #[must_use]
    pub fn events(&self) -> mpsc::Receiver<ClientEvent> {
        let (listener, events) = mpsc::channel();
        self.shared.state.lock().listener = Some(listener);
        events
    }

    /// For an owner that hears of closes only after they have returned. For each
    /// [`Drain`](bftfs_file_client::Notice::Drain), `drainer` gets something to drop once it has
    /// passed them on.
    pub fn drain_with(&self, drainer: impl Fn(Arc<dyn Send + Sync>) + Send + Sync + 'static) {
        self.shared.state.lock().drainers.push(Arc::new(drainer));
    }

    /// Passes the file of each [`UserStopped`](bftfs_file_client::Notice::UserStopped) to `tell`.
    pub fn on_stopped_user(&self, tell: impl Fn(Ino) + Send + Sync + 'static) {
        self.shared.state.lock().on_stopped_user = Some(Arc::new(tell));
    }

    /// Passes what is left of lost changes to `rescuer` from now on, before the status counts them.
    /// All calls wait meanwhile.
    pub fn rescue_with(&self, rescuer: impl Fn(Box<Rescue>) + Send + 'static) {
        self.shared.state.lock().rescuer = Some(Box::new(rescuer));
    }

    /// Sends everything and returns all delegations; false if that takes longer than `timeout`.
    #[must_use]
    pub fn leave(&self, timeout: Duration) -> bool {
        let began = Instant::now();
        self.step(|files, now, _| files.leave(now));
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

    /// The clock is read under the lock, so that the host's time never goes back.
    fn lock(&self) -> (MutexGuard<'_, State<A>>, Now) {
        (self.shared.state.lock(), self.shared.clock.now())
    }

    /// Gives `input` a ticket. It returns the result if it has one at once, as most calls do.
    fn begin(
        &self,
        done: impl FnOnce(Result<Outcome, Failure>) + Send + 'static,
        input: impl FnOnce(&mut FileClient, Now, u64, &dyn AnswerStore) -> Option<CallResult>,
    ) -> u64 {
        let (mut state, now) = self.lock();
        state.last_ticket += 1;
        let ticket = state.last_ticket;
        let result = if state.is_superseded {
            Some(Err(Failure::Superseded))
        } else {
            state.host.with_files(now, |files, of| input(files, now, ticket, of))
        };
        if let Some(result) = result {
            self.finish(state);
            unnested(move || done(result));
        } else {
            state.callers.insert(ticket, Box::new(done));
            self.finish(state);
        }
        ticket
    }

    /// Ends a caller's turn. The driver is woken if it has something to send, or comes too late.
    fn finish(&self, mut state: MutexGuard<'_, State<A>>) {
        let work = outputs::take(&mut state, ClientHost::poll_files);
        let is_sooner = state.host.files().poll_timeout().is_some_and(|it| it < state.driver_due);
        drop(state);
        if work.needs_driver || is_sooner {
            (self.shared.wake)();
        }
        work.call_back(self);
    }
}

type CallResult = Result<Outcome, Failure>;

const fn between(earlier: Mono, later: Mono) -> Duration {
    Duration::from_nanos(later.0.saturating_sub(earlier.0))
}

//! Write-behind for a mount: drives [`WriteBehind`] between the mount and the way to the replicas.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bftfs_fs::behind::{
    BehindOutput, BehindSettings, BehindStatus, CachedRead, Rescue, WriteBehind,
};
use bftfs_fs::{Ino, nudged_delegation};
use bftfs_net::Clock;
use bftfs_proto::client::{ClientEvent, Failure, How};
use bftfs_proto::types::Mono;
use bytes::Bytes;
use tracing::error;

use super::timer::Timer;
use super::unnested::unnested;
use super::{Backend, Done, Premise};

/// The pause between two looks whether everything was returned before an unmount.
const LEAVE_PAUSE: Duration = Duration::from_millis(5);

/// Called with what the replicas say without being asked.
pub type EventListener = Box<dyn Fn(ClientEvent) + Send + Sync>;

/// A backend that executes operations on delegated files itself. Clones share everything.
pub struct Behind<B> {
    shared: Arc<Shared<B>>,
}

struct Shared<B> {
    backend: B,
    clock: Clock,
    state: Mutex<State>,
    listener: Mutex<Option<Arc<EventListener>>>,
    timer: Timer,
}

struct State {
    core: WriteBehind,
    last_ticket: u64,
    /// What waits for the results of operations, by ticket.
    calls: HashMap<u64, Done>,
    /// The backend's tickets for requests under way.
    sent: HashMap<u64, u64>,
    /// When the timer calls next.
    planned: Option<Mono>,
    /// Takes what is left of lost changes.
    rescuer: Option<Box<dyn Fn(Box<Rescue>) + Send>>,
}

impl<B> Clone for Behind<B> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<B> fmt::Debug for Behind<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Behind").finish_non_exhaustive()
    }
}

impl<B: Backend> Behind<B> {
    /// Stands before `backend`.
    #[must_use]
    pub fn new(backend: B, settings: BehindSettings) -> Self {
        let state = State {
            core: WriteBehind::new(settings),
            last_ticket: 0,
            calls: HashMap::new(),
            sent: HashMap::new(),
            planned: None,
            rescuer: None,
        };
        let shared = Shared {
            backend,
            clock: Clock::default(),
            state: Mutex::new(state),
            listener: Mutex::default(),
            timer: Timer::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Passes on what the replicas say to `listener` from now on.
    pub fn listen(&self, listener: EventListener) {
        *self.shared.listener.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(Arc::new(listener));
    }

    /// Passes what is left of lost changes to `rescuer` from now on, before the status counts them.
    /// All calls wait meanwhile.
    pub(crate) fn rescue_with(&self, rescuer: impl Fn(Box<Rescue>) + Send + 'static) {
        self.shared.lock().rescuer = Some(Box::new(rescuer));
    }

    /// Gives up what the replicas have not confirmed: it is lost.
    pub(crate) fn abandon(&self) {
        self.shared.step(|core, now, known| core.abandon(now, known));
    }

    /// Handles a message that the replicas sent without a request.
    pub fn handle(&self, event: ClientEvent) {
        match &event {
            ClientEvent::Nudge(about) => {
                if let Some(top) = nudged_delegation(about) {
                    return self.shared.step(|core, now, _| core.wanted(now, top));
                }
            }
            ClientEvent::SessionLost => {
                // First, so that no change under a lost lock follows those that fail here.
                self.shared.tell(event);
                self.shared.step(|core, now, known| core.session_lost(now, known));
                let state = self.shared.lock();
                let void = state.sent.iter().filter(|(request, _)| state.core.is_void(**request));
                let void: Vec<u64> = void.map(|(_, ticket)| *ticket).collect();
                drop(state);
                return void.into_iter().for_each(|ticket| self.shared.backend.withdraw(ticket));
            }
            ClientEvent::Late(_) => {}
        }
        self.shared.tell(event);
    }

    /// The status for operators.
    #[must_use]
    pub fn status(&self) -> BehindStatus {
        self.shared.lock().core.status()
    }

    /// Sends everything and returns all delegations; false if that takes longer than `timeout`.
    #[must_use]
    pub fn leave(&self, timeout: Duration) -> bool {
        let end = Instant::now() + timeout;
        self.shared.step(|core, now, _| core.leave(now));
        loop {
            let BehindStatus { delegations, unsent, .. } = self.status();
            if delegations == 0 && unsent == 0 {
                return true;
            }
            if Instant::now() >= end {
                return false;
            }
            std::thread::sleep(LEAVE_PAUSE);
        }
    }
}

impl<B: Backend> Behind<B> {
    fn take(
        &self,
        mut state: MutexGuard<'_, State>,
        operation: Bytes,
        how: How,
        done: Done,
    ) -> u64 {
        let shared = &self.shared;
        state.last_ticket += 1;
        let ticket = state.last_ticket;
        let known = shared.known();
        let now = shared.clock.now();
        state.core.set_clock(now);
        let result = state.core.submit(now.mono, ticket, operation, how, &known);
        let done = match result {
            Some(_) => Some(done),
            None => {
                state.calls.insert(ticket, done);
                None
            }
        };
        shared.act(state);
        if let (Some(done), Some(result)) = (done, result) {
            done(Ok(result));
        }
        ticket
    }
}

impl<B: Backend> Backend for Behind<B> {
    fn submit(&self, operation: Bytes, how: How, done: Done) -> u64 {
        self.take(self.shared.lock(), operation, how, done)
    }

    fn submit_unless_lost(&self, operation: Bytes, premise: &Premise, done: Done) -> u64 {
        let mut state = self.shared.lock();
        if !premise.holds(|ino| state.core.losses(ino)) {
            drop(state);
            return super::backend::refuse(done);
        }
        self.take(state, operation, How::Ordered, done)
    }

    fn knows(&self, operation: &Bytes) -> bool {
        self.shared.lock().core.holds(operation) || self.shared.backend.knows(operation)
    }

    fn owns(&self, ino: Ino) -> bool {
        self.shared.lock().core.owns(ino)
    }

    fn withdraw(&self, ticket: u64) {
        let mut state = self.shared.lock();
        let request = state.core.request_of(ticket);
        let sent = request.and_then(|request| state.sent.get(&request).copied());
        state.core.withdraw(ticket);
        self.shared.act(state);
        sent.into_iter().for_each(|sent| self.shared.backend.withdraw(sent));
    }

    fn tell_lost(&self, ino: Ino) -> bool {
        self.shared.lock().core.tell_lost(ino)
    }

    fn losses(&self, ino: Ino) -> u64 {
        self.shared.lock().core.losses(ino)
    }

    fn flush(&self, ino: Ino, done: Done) {
        let mut state = self.shared.lock();
        state.last_ticket += 1;
        let ticket = state.last_ticket;
        state.calls.insert(ticket, done);
        state.core.flush(self.shared.now(), ticket, ino);
        self.shared.act(state);
    }
}

impl<B: Backend> Shared<B> {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Mono {
        self.clock.now().mono
    }

    fn tell(&self, event: ClientEvent) {
        let listener = self.listener.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(listener) = listener {
            listener(event);
        }
    }

    /// Answers the questions of the core from the cache.
    fn known(&self) -> impl Fn(&Bytes) -> Option<Bytes> {
        move |question| self.backend.known(question)
    }

    fn step(self: &Arc<Self>, input: impl FnOnce(&mut WriteBehind, Mono, CachedRead<'_>)) {
        let mut state = self.lock();
        input(&mut state.core, self.now(), &self.known());
        self.act(state);
    }

    /// Carries out the outputs, without the lock: callbacks may submit further operations.
    fn act(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        let outputs: Vec<BehindOutput> = std::iter::from_fn(|| state.core.poll_output()).collect();
        self.plan(&mut state);
        let mut done = Vec::new();
        let (mut sends, mut late) = (Vec::new(), Vec::new());
        for output in outputs {
            match output {
                BehindOutput::Send { request, operation, how } => {
                    sends.push((request, operation, how, state.core.needs_answer(request)));
                }
                BehindOutput::Complete { ticket, result } => {
                    done.extend(state.calls.remove(&ticket).map(|call| (call, result)));
                }
                #[expect(deprecated, reason = "it is never returned")]
                BehindOutput::Nudge(_) => {}
                BehindOutput::Late(result) => late.push(result),
                BehindOutput::Rescue(rescue) => {
                    if let Some(rescuer) = &state.rescuer {
                        rescuer(rescue);
                    }
                }
                BehindOutput::Lost { name, changes, .. } => error!(
                    "lost {changes} changes in the directory {:?}: the replicas did not confirm \
                     them in time, refused them, or gave the directory to others. While the mount \
                     runs, programs that use its files get EIO",
                    String::from_utf8_lossy(&name)
                ),
            }
        }
        drop(state);
        for (request, operation, how, needs_answer) in sends {
            let shared = Arc::clone(self);
            let answered = unnested(move |result| shared.answered(request, result));
            let ticket = if needs_answer {
                self.backend.submit_without_deadline(operation, answered)
            } else {
                self.backend.submit(operation, how, answered)
            };
            let mut state = self.lock();
            if state.core.is_under_way(request) {
                state.sent.insert(request, ticket);
            }
            if state.core.is_void(request) {
                drop(state);
                self.backend.withdraw(ticket);
            }
        }
        late.into_iter().for_each(|result| self.tell(ClientEvent::Late(result)));
        done.into_iter().for_each(|(call, result)| call(result));
    }

    fn answered(self: &Arc<Self>, request: u64, result: Result<Bytes, Failure>) {
        self.lock().sent.remove(&request);
        self.step(|core, now, known| core.answered(now, request, result, known));
    }

    /// Has the timer call when something is due.
    fn plan(self: &Arc<Self>, state: &mut State) {
        let Some(due) = state.core.poll_timeout() else { return };
        if state.planned.is_some_and(|planned| planned <= due) {
            return;
        }
        state.planned = Some(due);
        let pause = Duration::from_nanos(due.0.saturating_sub(self.now().0));
        self.timer.later(self, pause, move |shared| {
            shared.lock().planned.take_if(|planned| *planned == due);
            shared.step(|core, now, known| core.on_timeout(now, known));
        });
    }
}

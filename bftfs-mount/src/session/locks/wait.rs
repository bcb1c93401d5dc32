//! Calls that wait for a lock.
//!
//! The replicas know who waits and grant locks in order. They tell the mount whose turn it is, and
//! that call requests its lock again. That message may be lost, so the calls that wait for one file
//! also poll: the oldest one, which is likely to be next, and another one in rotation. The number
//! of requests does not grow with the number of waiting calls.
//!
//! A wait has no deadline. It ends when the lock is granted, or when its process has a signal.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bftfs_fs::{Credentials, Ino, Lock, LockClass, Operation};
use parking_lot::{Mutex, MutexGuard};

use super::super::client::Request;
use super::super::watch::Watched;
use super::super::wire::{Cancelled, Granted};
use super::super::{Backend, Completion, Error, Interrupt, RETRY_PAUSE};
use super::owners::{Holds, Owner};
use super::{Locks, holds};

/// The interval between polls, at first and at most.
const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long the replicas may take to say whether an interrupted call has its lock after all.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);

/// What a call waits for, and for whom.
pub(super) struct Waiter {
    pub(super) interrupt: Interrupt,
    pub(super) who: Credentials,
    pub(super) owner: Owner,
    pub(super) lock: Lock,
    pub(super) class: LockClass,
}

/// A call that waits.
struct Wait {
    waiter: Waiter,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The call, between the first answer and the end of the wait.
    call: Option<Completion<()>>,
    /// A request has no answer yet.
    requested: bool,
    /// Another request is sent after that answer: the lock was granted in the meantime.
    again: bool,
    interrupted: bool,
    /// The replicas may have it as a wait.
    has_begun: bool,
}

/// The calls that wait for locks of one file.
struct Crowd {
    /// In the order in which they came.
    waits: Vec<Arc<Wait>>,
    /// The index of the call that polls next, besides the first.
    turn: usize,
    /// The interval until the next poll; `None` if no call had to wait yet.
    pause: Option<Duration>,
}

/// The calls that wait, by file.
#[derive(Default)]
pub(super) struct Waits {
    table: Mutex<HashMap<Ino, Crowd>>,
}

impl Waits {
    fn lock(&self) -> MutexGuard<'_, HashMap<Ino, Crowd>> {
        self.table.lock()
    }

    fn insert(&self, wait: &Arc<Wait>) {
        let mut table = self.lock();
        let empty = || Crowd { waits: Vec::new(), turn: 0, pause: None };
        let crowd = table.entry(wait.waiter.owner.ino).or_insert_with(empty);
        crowd.waits.push(Arc::clone(wait));
    }

    fn remove(&self, wait: &Arc<Wait>) {
        let mut table = self.lock();
        if let Some(crowd) = table.get_mut(&wait.waiter.owner.ino) {
            crowd.waits.retain(|other| !Arc::ptr_eq(other, wait));
            if crowd.waits.is_empty() {
                table.remove(&wait.waiter.owner.ino);
            }
        }
    }

    fn of(&self, owner: Owner) -> Vec<Arc<Wait>> {
        let table = self.lock();
        let waits = table.get(&owner.ino).into_iter().flat_map(|crowd| &crowd.waits);
        waits.filter(|wait| wait.waiter.owner == owner).cloned().collect()
    }

    /// A call has to wait. Returns the pause until the first poll, unless polls are planned.
    fn begin(&self, ino: Ino) -> Option<Duration> {
        let mut table = self.lock();
        let crowd = table.get_mut(&ino).filter(|crowd| crowd.pause.is_none())?;
        crowd.pause = Some(PAUSE);
        crowd.pause
    }

    /// The calls that poll now, and the pause until the next poll. `None` if no call waits.
    fn next(&self, ino: Ino) -> Option<(Vec<Arc<Wait>>, Duration)> {
        let mut table = self.lock();
        let crowd = table.get_mut(&ino)?;
        crowd.turn = (crowd.turn + 1) % crowd.waits.len();
        let first = crowd.waits.first().filter(|_| crowd.turn != 0);
        let polling = first.into_iter().chain(crowd.waits.get(crowd.turn)).cloned().collect();
        let pause = crowd.pause.map_or(PAUSE, |pause| (2 * pause).min(PAUSE_MAX));
        crowd.pause = Some(pause);
        Some((polling, pause))
    }
}

impl Wait {
    fn new(waiter: Waiter) -> Arc<Self> {
        Arc::new(Self { waiter, state: Mutex::default() })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Ends the call, unless it has ended.
    fn finish(&self, result: Result<(), Error>) {
        let call = self.state().call.take();
        call.into_iter().for_each(|call| call.finish(result));
    }
}

impl<C: Backend> Locks<C> {
    /// Lets a signal end a request that may have to wait for unlocks before it is sent.
    pub(super) fn heed_while_deferred(
        self: &Arc<Self>,
        request: &Request<()>,
        interrupt: &Interrupt,
    ) {
        let (this, call) = (Arc::clone(self), request.make_interruptible());
        interrupt.then(Box::new(move || this.end_soon(call)));
    }

    /// Without an answer an interrupted call ends all the same. If it gets the lock later, the lock
    /// is released when the file is closed.
    fn end_soon(&self, call: Weak<dyn Watched>) {
        self.client.later(&self.client, CANCEL_TIMEOUT, move |client| client.interrupt(&call));
    }

    /// Sends a lock request, and repeats it until the lock is granted.
    pub(super) fn wait_for_lock(self: &Arc<Self>, request: Request<()>, waiter: Waiter) {
        let wait = Wait::new(waiter);
        wait.state().requested = true;
        self.waits.insert(&wait);
        // The wait owns its interrupt.
        let (this, waiting) = (Arc::clone(self), Arc::downgrade(&wait));
        let call = request.make_interruptible();
        wait.waiter.interrupt.then(Box::new(move || {
            if let Some(wait) = waiting.upgrade() {
                this.interrupt_wait(&wait, call);
            }
        }));
        let this = Arc::clone(self);
        self.client.send(request, move |mut call, answer| {
            // A wait may be long, and needs no memory for a request. An unmount does not wait for
            // it.
            call.set_permit(None);
            wait.state().call = Some(call);
            this.lock_answered(&wait, answer);
        });
    }

    /// The replicas granted a lock to this owner: its calls request it at once.
    pub(in super::super) fn granted(self: &Arc<Self>, owner: Owner) {
        for wait in self.waits.of(owner) {
            let mut state = wait.state();
            state.again |= state.requested;
            drop(state);
            self.request_lock(&wait);
        }
    }

    /// Requests locks of a file whose calls may have one without knowing it.
    fn poll(self: &Arc<Self>, ino: Ino) {
        if let Some((polling, pause)) = self.waits.next(ino) {
            polling.iter().for_each(|wait| self.request_lock(wait));
            self.client.later(self, pause, move |this| this.poll(ino));
        }
    }

    /// Sends a lock request again, unless there is one without an answer or the wait has ended.
    fn request_lock(self: &Arc<Self>, wait: &Arc<Wait>) {
        let mut state = wait.state();
        if state.requested || state.interrupted || state.call.is_none() {
            return;
        }
        state.requested = true;
        drop(state);
        let Waiter { ref who, owner, lock, class, .. } = wait.waiter;
        let operation = Operation::SetLockOf { ino: owner.ino, lock, wait: true, class };
        let (this, waiting) = (Arc::clone(self), Arc::clone(wait));
        self.client.ask_for_mount(who.clone(), operation, move |answer| {
            this.lock_answered(&waiting, answer);
        });
    }

    fn lock_answered(self: &Arc<Self>, wait: &Arc<Wait>, answer: Result<Granted, Error>) {
        let timed_out = matches!(answer, Err(Error::TIMEDOUT));
        let has_begun = wait.state().has_begun;
        match answer {
            Ok(Granted::NotYet) | Err(Error::TIMEDOUT) => {}
            // The replicas still have the wait, and would grant the lock.
            Err(error) if has_begun && error != Error::DEADLK => {
                return self.cancel_lock(wait, error);
            }
            answer => {
                let holds = holds(&answer);
                return self.end_wait(wait, answer.map(drop), holds);
            }
        }
        let mut state = wait.state();
        (state.requested, state.has_begun) = (false, true);
        let (interrupted, again) = (state.interrupted, std::mem::take(&mut state.again));
        drop(state);
        if interrupted {
            return self.cancel_lock(wait, Error::INTR);
        }
        if again {
            self.request_lock(wait);
        } else if timed_out {
            // The replicas may not have the request, and would never grant the lock.
            let retried = Arc::clone(wait);
            self.client.later(self, RETRY_PAUSE, move |this| this.request_lock(&retried));
        }
        let ino = wait.waiter.owner.ino;
        if let Some(pause) = self.waits.begin(ino) {
            self.client.later(self, pause, move |this| this.poll(ino));
        }
    }

    /// Ends a wait because of a signal. The process must be told whether it has the lock, so the
    /// replicas are asked first.
    fn interrupt_wait(self: &Arc<Self>, wait: &Arc<Wait>, call: Weak<dyn Watched>) {
        let mut state = wait.state();
        state.interrupted = true;
        // One that has ended needs no answer either.
        let requested = state.requested || state.call.is_none();
        drop(state);
        if !requested {
            self.cancel_lock(wait, Error::INTR);
        }
        self.end_soon(call);
    }

    /// Ends a wait with `error`, unless it has its lock.
    fn cancel_lock(self: &Arc<Self>, wait: &Arc<Wait>, error: Error) {
        let Waiter { ref who, owner, lock, class, .. } = wait.waiter;
        let operation = Operation::CancelLockOf { ino: owner.ino, lock, class };
        let (this, waiting) = (Arc::clone(self), Arc::clone(wait));
        self.client.ask_for_mount(who.clone(), operation, move |answer| match answer {
            Ok(Cancelled { granted: true }) => this.end_wait(&waiting, Ok(()), Holds::Possibly),
            Ok(_) => this.end_wait(&waiting, Err(error), Holds::Unchanged),
            Err(_) => this.end_wait(&waiting, Err(error), Holds::Possibly),
        });
    }

    fn end_wait(self: &Arc<Self>, wait: &Arc<Wait>, result: Result<(), Error>, holds: Holds) {
        self.waits.remove(wait);
        self.answered(wait.waiter.owner, holds);
        wait.finish(result);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bftfs_fs::LockKind;

    fn wait(number: u64) -> Arc<Wait> {
        let owner = Owner { ino: Ino(7), number };
        let lock = Lock { start: 0, end: 9, kind: LockKind::Write, owner: number, pid: 0 };
        let (interrupt, who) = (Interrupt::default(), Credentials::default());
        Wait::new(Waiter { interrupt, who, owner, lock, class: LockClass::Fcntl })
    }

    #[test]
    fn of_waiting_calls_the_first_polls_and_the_others_in_rotation() {
        let waits = Waits::default();
        let crowd: Vec<Arc<Wait>> = (0..4).map(wait).collect();
        crowd.iter().for_each(|wait| waits.insert(wait));
        assert_eq!(
            [waits.begin(Ino(7)), waits.begin(Ino(7))],
            [Some(PAUSE), None],
            "one poll for all"
        );
        let next = || {
            let (polling, pause) = waits.next(Ino(7)).expect("calls wait");
            let numbers = polling.iter().map(|wait| wait.waiter.owner.number).collect::<Vec<_>>();
            (numbers, pause.as_millis())
        };
        let polled: Vec<_> = (0..5).map(|_| next()).collect();
        let wanted = [vec![0, 1], vec![0, 2], vec![0, 3], vec![0], vec![0, 1]];
        assert_eq!(polled, wanted.into_iter().zip([100, 200, 400, 800, 1000]).collect::<Vec<_>>());
        waits.remove(&crowd[0]);
        assert_eq!(next().0, [1, 3]);
        crowd.iter().for_each(|wait| waits.remove(wait));
        assert!(waits.next(Ino(7)).is_none() && waits.begin(Ino(7)).is_none());
    }
}

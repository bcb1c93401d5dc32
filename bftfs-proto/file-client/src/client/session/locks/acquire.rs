//! Calls that take a lock, and perhaps wait for it.
//!
//! The replicas know who waits and grant locks in order. They notify the client whose turn it is,
//! and that call requests its lock again. Notifications may be lost, so the calls that wait for one
//! file also poll: the oldest one, which is likely to be next, and another one in rotation. The
//! number of requests does not grow with the number of waiting calls.
//!
//! A wait has no deadline. It ends when the lock is granted, or when it is cancelled. The program
//! must then be told whether it has the lock, so the replicas are asked first.

use alloc::vec::Vec;

use bftfs_fs::{Call, Credentials, Errno, Ino, Lock, LockClass, LockKind, Operation, Response};
use bftfs_proto::client::{Failure, How};
use bftfs_proto::types::Mono;

use crate::client::calls::OpenId;
use crate::client::session::order::Key;
use crate::client::session::{
    Answer, DONE, INVALID, IO_ERROR, MILLI_NANOS, OWN_TICKETS, Pending, RETRY_NANOS, SECOND_NANOS,
    Step, Timer, call_of,
};
use crate::faults::FileFault;

use super::{Asked, Due, Owner};

/// The interval between polls, at first and at most.
const POLL_NANOS: u64 = 50 * MILLI_NANOS;
const POLL_NANOS_MAX: u64 = SECOND_NANOS;
/// How long the replicas may take to say whether a cancelled call has its lock after all.
const CANCEL_NANOS: u64 = SECOND_NANOS;
/// How long a request waits for the holders of locks that are pending release. They may be dead.
const PATIENCE_NANOS: u64 = 5 * SECOND_NANOS;
/// How long a wait in a cycle is repeated while its owner releases other locks.
const DEADLOCK_NANOS: u64 = 30 * SECOND_NANOS;

const NOT_GRANTED: Answer = Ok(Err(Errno::EAGAIN));

/// A call that takes a lock.
#[derive(Debug)]
pub(super) struct Request {
    open: OpenId,
    owner: Owner,
    who: Credentials,
    lock: (Lock, LockClass),
    waits: bool,
    state: State,
    caller: Caller,
    /// Its owner's count of failures when it was last sent. `None` if it never was.
    sent: Option<u64>,
    /// The replicas may have it as a wait.
    is_queued: bool,
    /// Their last answer was that it has the lock.
    is_granted: bool,
    /// When a holder was first asked for it, and the number of the last question.
    asked: Option<(Mono, u64)>,
    /// When the replicas first found it in a cycle.
    deadlocked: Option<Mono>,
}

#[derive(Debug)]
enum State {
    /// It is sent at the next occasion.
    Idle,
    /// It waits for the unlocks and abandoned requests of its owner.
    Deferred,
    /// With the ticket of the operation, and whether its answer may be out of date.
    Sent(u64, bool),
    /// The wait is being ended. This is the result, unless it has the lock.
    Cancelling(Answer),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Caller {
    Waiting,
    Interrupted,
    /// It was told that it has no lock.
    Gone,
}

/// The calls that wait for locks of one file.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// In the order in which they came.
    tickets: Vec<u64>,
    /// The index of the call that polls next, besides the first.
    turn: usize,
    /// The interval until the next poll; 0 if no call had to wait yet.
    pause_nanos: u64,
}

impl Request {
    fn cancellation(&self) -> Call {
        let (ino, (lock, class)) = (self.owner.ino, self.lock);
        call_of(&self.who, Operation::CancelLockOf { ino, lock, class })
    }
}

impl Step<'_> {
    pub(in super::super) fn start_lock(
        &mut self,
        ticket: u64,
        open: OpenId,
        (lock, class): (Lock, LockClass),
        wait: bool,
    ) {
        let Some(handle) = self.session.files.handles.get(&open) else {
            return self.session.complete(ticket, INVALID);
        };
        // Nobody can write there, so a lock has nothing to keep out.
        if self.session.snapshots.has(handle.ino) {
            return self.session.complete(ticket, DONE);
        }
        let (ino, who) = (handle.ino, handle.who.clone());
        let owner = Owner { ino, number: lock.owner };
        if lock.kind == LockKind::Unlock {
            self.session.locks.forfeits.unlock(owner, (lock, class));
            let unlock = call_of(&who, Operation::SetLockOf { ino, lock, wait, class });
            return self.start_unlock(ticket, owner, unlock);
        }
        let request = Request {
            open,
            owner,
            who,
            lock: (lock, class),
            waits: wait,
            state: State::Idle,
            caller: Caller::Waiting,
            sent: None,
            is_queued: false,
            is_granted: false,
            asked: None,
            deadlocked: None,
        };
        self.session.locks.requests.insert(ticket, request);
        if wait {
            self.session.locks.queues.entry(ino).or_default().tickets.push(ticket);
        }
        self.retry_unlocks(owner);
        self.request_lock(ticket);
    }

    /// The unlocks that a request has waited for are answered.
    pub(super) fn resume_lock(&mut self, ticket: u64) {
        if let Some(request) = self.session.locks.requests.get_mut(&ticket)
            && let State::Deferred = request.state
        {
            request.state = State::Idle;
            self.request_lock(ticket);
        }
    }

    /// An unlock has failed, and so do the requests behind it. A wait outlasts an outage.
    pub(super) fn fail_deferred(&mut self, owner: Owner, error: &Answer) {
        let is_outage = matches!(error, Err(Failure::Deadline | Failure::SessionLost));
        for ticket in self.known(owner).deferred.clone() {
            if let Some(&Request { state: State::Deferred, waits, .. }) =
                self.session.locks.requests.get(&ticket)
                && !(waits && is_outage)
            {
                self.give_up(ticket, error.clone());
            }
        }
    }

    /// Takes the next step of an idle request: sends it, defers it or ends it.
    pub(super) fn request_lock(&mut self, ticket: u64) {
        let session = &mut *self.session;
        let Some(&Request { state: State::Idle, open, .. }) = session.locks.requests.get(&ticket)
        else {
            return;
        };
        let is_usable = session.files.handles.contains_key(&open) && !session.has_lost_locks(open);
        let Some(request) = session.locks.requests.get_mut(&ticket) else { return };
        let known = session.locks.owners.entry(request.owner).or_default();
        let is_blocked = request.is_queued || request.deadlocked.is_some() && !request.is_granted;
        let is_unwanted = request.caller == Caller::Interrupted && is_blocked;
        if !is_usable {
            return self.give_up(ticket, IO_ERROR);
        } else if is_unwanted || request.caller == Caller::Gone {
            return self.give_up(ticket, NOT_GRANTED);
        } else if known.is_unlocking() || known.abandoned > 0 && request.sent.is_none() {
            // An unlock that is repeated would release the new lock.
            request.state = State::Deferred;
            return known.deferred.push(ticket);
        } else if request.is_granted && request.sent == Some(known.failures) {
            return self.end_lock(ticket, DONE);
        }
        if request.sent.replace(known.failures).is_none() {
            known.handles.insert(open);
            known.begin_request();
        }
        request.is_granted = false;
        let (ino, (lock, class), wait) = (request.owner.ino, request.lock, request.waits);
        let call = call_of(&request.who, Operation::SetLockOf { ino, lock, wait, class });
        let sent = self.ask(Pending::Lock(Asked::Set(ticket)), call, How::Ordered);
        let request = self.session.locks.requests.entry(ticket);
        request.and_modify(|request| request.state = State::Sent(sent, false));
    }

    pub(super) fn set_answered(&mut self, ticket: u64, answer: Answer) {
        if let Some(&Request { state: State::Sent(sent, _), .. }) =
            self.session.locks.requests.get(&ticket)
        {
            self.session.end(Key::Cancelled, sent - OWN_TICKETS);
        }
        if self.session.breaks(FileFault::GrantQueued) && answer == Ok(Ok(Response::Waiting)) {
            return self.end_lock(ticket, DONE);
        }
        let (now, repeat) = (self.session.now, Timer::Lock(Due::Repeat(ticket)));
        let locks = &mut self.session.locks;
        let Some(request) = locks.requests.get_mut(&ticket) else { return };
        let known = locks.owners.entry(request.owner).or_default();
        let state = core::mem::replace(&mut request.state, State::Idle);
        match answer {
            Ok(Ok(Response::Locked { .. })) => {
                known.may_have_gained();
                (request.is_granted, request.is_queued) = (true, false);
                self.request_lock(ticket);
            }
            Ok(Ok(Response::Waiting)) | Err(Failure::Deadline) if request.waits => {
                (request.is_queued, request.deadlocked) = (true, None);
                let ino = request.owner.ino;
                if request.caller != Caller::Waiting || matches!(state, State::Sent(_, true)) {
                    self.request_lock(ticket);
                } else if answer.is_err() {
                    // The replicas may not have the request, and would never grant the lock.
                    self.session.set_timer(repeat, RETRY_NANOS);
                }
                self.begin_polls(ino);
            }
            Ok(Ok(Response::Asked { number })) => {
                let (since, last) = request.asked.unwrap_or((now, number));
                request.asked = Some((since, number));
                locks.questions.remove(&last);
                if since.after(PATIENCE_NANOS) <= now {
                    return self.end_lock(ticket, NOT_GRANTED);
                }
                locks.questions.insert(number, ticket);
                self.session.set_timer(repeat, RETRY_NANOS);
            }
            // That has ended its wait. The cycle may lead through a lock that its owner has given
            // up, and whose release is late.
            Ok(Err(Errno::EDEADLK)) => {
                request.is_queued = false;
                let since = *request.deadlocked.get_or_insert(now);
                let mut own = locks.owners.iter().filter(|it| it.0.number == request.owner.number);
                let may_pass = matches!(state, State::Sent(_, true))
                    || own.any(|(_, known)| known.is_unlocking() || known.abandoned > 0);
                if !may_pass || since.after(DEADLOCK_NANOS) <= now {
                    self.end_lock(ticket, answer);
                } else if request.caller == Caller::Waiting {
                    self.session.set_timer(repeat, RETRY_NANOS);
                } else {
                    self.end_lock(ticket, NOT_GRANTED);
                }
            }
            Ok(Err(Errno::EAGAIN | Errno::ENOLCK)) => self.give_up(ticket, answer),
            // After any other error it may still have been executed.
            _ => {
                known.may_have_gained();
                request.is_queued |= request.waits && answer.is_err();
                let error = self.session.error(answer);
                self.give_up(ticket, error);
            }
        }
    }

    /// The holder of a lock that is pending release says whether it keeps it.
    pub(super) fn holder_answered(&mut self, question: u64, is_held: bool) {
        let Some(ticket) = self.session.locks.questions.remove(&question) else { return };
        // Otherwise the request was sent again meanwhile.
        if self.session.stop_timer(Timer::Lock(Due::Repeat(ticket))) {
            if is_held { self.end_lock(ticket, NOT_GRANTED) } else { self.request_lock(ticket) }
        }
    }

    /// The replicas may have granted a lock to this owner: its calls request it at once.
    pub(super) fn granted(&mut self, owner: Owner) {
        let queue = self.session.locks.queues.get(&owner.ino);
        for ticket in queue.map(|queue| queue.tickets.clone()).unwrap_or_default() {
            match self.session.locks.requests.get_mut(&ticket).filter(|it| it.owner == owner) {
                Some(Request { state: State::Sent(_, is_outdated), .. }) => *is_outdated = true,
                Some(_) => self.request_lock(ticket),
                None => {}
            }
        }
    }

    /// An owner has released locks, which a wait under way may have met in a cycle.
    pub(super) fn outdate_waits(&mut self, number: u64) {
        for request in self.session.locks.requests.values_mut() {
            if let State::Sent(_, is_outdated) = &mut request.state {
                *is_outdated |= request.owner.number == number;
            }
        }
    }

    fn begin_polls(&mut self, ino: Ino) {
        if !self.session.breaks(FileFault::NoPolls)
            && let Some(queue @ Queue { pause_nanos: 0, .. }) =
                self.session.locks.queues.get_mut(&ino)
        {
            queue.pause_nanos = POLL_NANOS;
            self.session.set_timer(Timer::Lock(Due::Poll(ino)), POLL_NANOS);
        }
    }

    /// Requests locks of a file whose calls may have one without knowing it.
    pub(super) fn poll_lock(&mut self, ino: Ino) {
        let Some(queue) = self.session.locks.queues.get_mut(&ino) else { return };
        queue.turn = (queue.turn + 1) % queue.tickets.len();
        queue.pause_nanos = (2 * queue.pause_nanos).min(POLL_NANOS_MAX);
        let (polling, pause) = ([queue.tickets[0], queue.tickets[queue.turn]], queue.pause_nanos);
        self.session.set_timer(Timer::Lock(Due::Poll(ino)), pause);
        polling.into_iter().for_each(|ticket| self.request_lock(ticket));
    }

    pub(in super::super) fn cancel_lock(&mut self, ticket: u64) {
        let Some(request) = self.session.locks.requests.get_mut(&ticket) else { return };
        if !request.waits {
            self.abandon_lock(ticket);
        } else if request.caller == Caller::Waiting {
            request.caller = Caller::Interrupted;
            self.session.set_timer(Timer::Lock(Due::Interrupt(ticket)), CANCEL_NANOS);
            self.request_lock(ticket);
        }
    }

    /// Ends a call without an answer of the replicas. If it gets the lock later and its owner has
    /// others, it is released with them.
    pub(super) fn abandon_lock(&mut self, ticket: u64) {
        let Some(request) = self.session.locks.requests.get_mut(&ticket) else { return };
        if core::mem::replace(&mut request.caller, Caller::Gone) == Caller::Gone {
            return;
        }
        let result = if request.waits { NOT_GRANTED } else { Err(Failure::Deadline) };
        let known = self.session.locks.owners.entry(request.owner).or_default();
        known.abandoned += 1;
        self.session.order.begin(Key::Abandoned(request.owner), 0);
        // A wait that is granted later would turn an exclusive lock into a shared one, unnoticed.
        if request.waits && request.sent.is_some() && known.exclusive.is_downgraded_by(request.lock)
        {
            *self.session.locks.lost.entry(request.owner.ino).or_default() += 1;
        }
        match request.state {
            State::Sent(sent, _) => {
                self.session.order.begin(Key::Cancelled, sent - OWN_TICKETS);
                self.behind.cancel(sent);
            }
            State::Idle | State::Deferred => self.give_up(ticket, NOT_GRANTED),
            State::Cancelling(_) => {}
        }
        self.session.complete(ticket, result);
    }

    /// Ends a request with an error. If the replicas have it as a wait, they would grant the lock.
    fn give_up(&mut self, ticket: u64, error: Answer) {
        if self.session.breaks(FileFault::KeepWait) {
            return self.end_lock(ticket, error);
        }
        let Some(request) = self.session.locks.requests.get_mut(&ticket) else { return };
        if !request.is_queued {
            return self.end_lock(ticket, error);
        }
        request.state = State::Cancelling(error);
        let call = request.cancellation();
        self.ask(Pending::Lock(Asked::Cancel(ticket)), call, How::Ordered);
    }

    pub(super) fn cancel_answered(&mut self, ticket: u64, answer: &Answer) {
        let Some(request) = self.session.locks.requests.get_mut(&ticket) else { return };
        let State::Cancelling(error) = core::mem::replace(&mut request.state, State::Idle) else {
            return;
        };
        let Request { owner, lock, caller, .. } = *request;
        let call = request.cancellation();
        match answer {
            Ok(Ok(Response::Done)) => {}
            Ok(Ok(Response::Locked { .. })) => return self.set_answered(ticket, answer.clone()),
            _ => {
                self.known(owner).may_have_gained();
                // As in `abandon_lock`.
                if caller != Caller::Gone && self.known(owner).exclusive.is_downgraded_by(lock) {
                    *self.session.locks.lost.entry(owner.ino).or_default() += 1;
                }
                self.unlock(owner, call, None);
            }
        }
        self.end_lock(ticket, error);
    }

    fn end_lock(&mut self, ticket: u64, result: Answer) {
        let locks = &mut self.session.locks;
        let Some(Request { owner, caller, sent, asked, lock, .. }) = locks.requests.remove(&ticket)
        else {
            return;
        };
        if let Some((_, question)) = asked {
            locks.questions.remove(&question);
        }
        if let Some(queue) = locks.queues.get_mut(&owner.ino) {
            queue.tickets.retain(|other| *other != ticket);
            if queue.tickets.is_empty() {
                locks.queues.remove(&owner.ino);
                self.session.stop_timer(Timer::Lock(Due::Poll(owner.ino)));
            }
        }
        self.session.stop_timer(Timer::Lock(Due::Repeat(ticket)));
        self.session.stop_timer(Timer::Lock(Due::Interrupt(ticket)));
        let known = self.known(owner);
        known.requests -= usize::from(sent.is_some());
        known.abandoned -= usize::from(caller == Caller::Gone);
        if result == DONE {
            known.exclusive.set(lock);
            known.pid = lock.0.pid;
        }
        known.was_granted |= result == DONE;
        if known.abandoned == 0 {
            self.session.end(Key::Abandoned(owner), 0);
        }
        if caller != Caller::Gone {
            self.session.complete(ticket, result);
        }
        self.settle_owner(owner);
    }
}

//! Sends operations to the cluster: for calls, and for the mount itself.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bftfs_fs::{Attributes, Call, Credentials, Ino, Operation};
use bftfs_proto::client::How;
use bytes::Bytes;

use super::caution;
use super::gate::Gate;
use super::timer::{Ticket, Timer};
use super::watch::{ThreadWatch, Watched};
use super::wire::{self, Answer};
use super::{Backend, Completion, Connection, Error, Mode, Premise};

/// The way to the cluster.
pub(crate) struct Client<C> {
    connection: Connection<C>,
    mode: Mode,
    gate: Arc<Gate>,
    timer: Arc<Timer>,
    watch: Arc<ThreadWatch<C>>,
}

/// An operation that can be sent, for a call.
pub(crate) struct Request<T> {
    asked: Call,
    how: How,
    call: Completion<T>,
    /// Why it must not be sent, such as the error of the gate if it had no room.
    admitted: Result<(), Error>,
    premise: Option<Premise>,
}

impl<T: 'static> Request<T> {
    /// See [`Connection::submit_unless_lost`].
    pub(crate) fn unless_lost(self, premise: Option<Premise>) -> Self {
        Self { premise, ..self }
    }

    /// After an error, sending it only passes that on.
    pub(crate) fn unless_failed(self, earlier: Result<(), Error>) -> Self {
        Self { admitted: self.admitted.and(earlier), ..self }
    }

    /// From now on an interrupt ends the call, with [`Client::interrupt`].
    pub(super) fn make_interruptible(&self) -> Weak<dyn Watched> {
        self.call.make_interruptible();
        self.call.watched()
    }

    /// What it asks.
    pub(super) fn asked(&self) -> &Call {
        &self.asked
    }

    /// Ends the call with an error instead of sending the operation.
    pub(super) fn fail(self, error: Error) {
        self.call.finish(Err(error));
    }
}

impl<C: Backend> Client<C> {
    pub(super) fn new(connection: Connection<C>, mode: Mode) -> Self {
        let timer = Arc::<Timer>::default();
        let watch = Arc::new(ThreadWatch::new(&connection, &timer));
        Self { connection, mode, gate: Arc::default(), timer, watch }
    }

    /// Ends `call` with EINTR soon after `thread`, which waits for it, was killed.
    pub(crate) fn watch<T: 'static>(&self, thread: u32, call: &Completion<T>) {
        self.watch.add(thread, call.watched());
    }

    /// Ends a call with EINTR and withdraws its request, unless it has ended.
    pub(super) fn interrupt(&self, call: &Weak<dyn Watched>) {
        call.upgrade()
            .iter()
            .for_each(|call| call.kill(&|ticket| self.connection.withdraw(ticket)));
    }

    /// Sends an operation for `call` and passes the call on to `next` with the answer.
    pub(crate) fn ask<T: 'static, A: Answer>(
        &self,
        who: Credentials,
        operation: Operation,
        call: Completion<T>,
        next: impl FnOnce(Completion<T>, Result<A, Error>) + Send + 'static,
    ) {
        self.send(self.prepare(who, operation, call), next);
    }

    /// Takes a permit for the call of an operation, unless the call has one. A request that is
    /// deferred between this and [`Client::send`] occupies memory, so it counts already.
    pub(crate) fn prepare<T: 'static>(
        &self,
        who: Credentials,
        operation: Operation,
        mut call: Completion<T>,
    ) -> Request<T> {
        let how = self.mode.how(&operation);
        let asked = Call { credentials: who, operation };
        let admitted = if call.has_permit() {
            Ok(())
        } else {
            self.gate.enter(asked.encoded_len()).map(|permit| call.set_permit(Some(permit)))
        };
        Request { asked, how, call, admitted, premise: None }
    }

    /// Whether the answer to this read is cached.
    pub(crate) fn knows(&self, who: &Credentials, operation: &Operation) -> bool {
        self.connection.knows(&Call { credentials: who.clone(), operation: operation.clone() })
    }

    /// The present attributes of a file, if the cache or a delegation has them.
    pub(crate) fn attributes_at_hand(&self, who: &Credentials, ino: Ino) -> Option<Attributes> {
        let (getattr, found) = (Operation::Getattr { ino }, Arc::new(OnceLock::new()));
        if self.owns(ino) || self.knows(who, &getattr) {
            let found = Arc::clone(&found);
            self.ask_for_mount(who.clone(), getattr, move |answer| {
                found.get_or_init(|| answer);
            });
        }
        found.get().copied()?.ok()
    }

    /// See [`Connection::cached_contents`].
    pub(crate) fn cached_contents(
        &self,
        who: &Credentials,
        range: (Ino, u64, u32),
    ) -> Option<Bytes> {
        self.connection.cached_contents(who, range)
    }

    /// See [`Connection::tell_lost`].
    pub(crate) fn tell_lost(&self, ino: Ino) -> bool {
        self.connection.tell_lost(ino)
    }

    /// See [`Connection::losses`].
    pub(crate) fn losses(&self, ino: Ino) -> u64 {
        self.connection.losses(ino)
    }

    /// Whether reads of a file are answered by this mount.
    pub(crate) fn owns(&self, ino: Ino) -> bool {
        self.connection.owns(ino)
    }

    /// See [`Connection::are_apart`].
    pub(crate) fn are_apart(&self, one: Ino, other: Ino) -> bool {
        self.connection.are_apart(one, other)
    }

    /// Sends what [`Client::prepare`] returned.
    pub(crate) fn send<T: 'static, A: Answer>(
        &self,
        request: Request<T>,
        next: impl FnOnce(Completion<T>, Result<A, Error>) + Send + 'static,
    ) {
        if let Err(error) = request.admitted {
            return next(request.call, Err(error));
        }
        let needs = caution::needs(&request.asked);
        if needs.is_empty() {
            return Self::submit(&self.connection, request, next);
        }
        let (connection, who) = (self.connection.clone(), request.asked.credentials.clone());
        let checked = move |verdict| match verdict {
            Ok(()) => Self::submit(&connection, request, next),
            Err(error) => next(request.call, Err(error)),
        };
        caution::check(&self.connection, who, needs, Box::new(checked));
    }

    fn submit<T: 'static, A: Answer>(
        connection: &Connection<C>,
        request: Request<T>,
        next: impl FnOnce(Completion<T>, Result<A, Error>) + Send + 'static,
    ) {
        let Request { asked, how, call, premise, .. } = request;
        // Its process was killed while it waited here, and may have released its locks since.
        if call.is_answered() {
            return next(call, Err(Error::INTR));
        }
        let caller = call.watched();
        let done = move |result| next(call, wire::answer(result));
        let ticket = match &premise {
            Some(premise) => {
                let holds = |losses| premise.holds(losses);
                connection.submit_unless_lost(asked, (premise.ino, holds), done)
            }
            None => connection.submit(asked, how, done),
        };
        // The process may have been killed before there was a ticket to withdraw.
        if caller.upgrade().is_some_and(|caller| !caller.sent(ticket)) {
            connection.withdraw(ticket);
        }
    }

    /// As [`Self::send`]. `next` also learns whether the answer was not at hand.
    pub(crate) fn send_and_tell<T: 'static, A: Answer>(
        &self,
        request: Request<T>,
        next: impl FnOnce(Completion<T>, Result<A, Error>, bool) + Send + 'static,
    ) {
        let has_returned = Arc::new(AtomicBool::new(false));
        let has_waited = Arc::clone(&has_returned);
        self.send(request, move |call, answer| {
            next(call, answer, has_waited.load(Ordering::Relaxed));
        });
        has_returned.store(true, Ordering::Relaxed);
    }

    /// Calls `next` once everything that was acknowledged is at the replicas.
    pub(crate) fn flush(&self, ino: Ino, next: impl FnOnce(Result<(), Error>) + Send + 'static) {
        self.connection.flush(ino, move |flushed| next(wire::answer(flushed)));
    }

    /// Calls `next` once no operation can be executed any more that has timed out by now.
    pub(crate) fn fence(&self, next: impl FnOnce(Result<(), Error>) + Send + 'static) {
        let null = Call { credentials: Credentials::default(), operation: Operation::Null };
        self.connection.submit(null, How::Fenced, move |fenced| next(wire::answer(fenced)));
    }

    /// Sends an operation of the mount itself. It is not withdrawn when a process is killed, and
    /// needs no permit: for each call there is at most one such operation at a time.
    pub(crate) fn ask_for_mount<A: Answer>(
        &self,
        who: Credentials,
        operation: Operation,
        next: impl FnOnce(Result<A, Error>) + Send + 'static,
    ) {
        let how = self.mode.how(&operation);
        let done = move |result| next(wire::answer(result));
        self.connection.submit(Call { credentials: who, operation }, how, done);
    }

    /// Sends a read to fill the cache. EAGAIN if it would have to be ordered, or if its file is
    /// delegated to anybody.
    pub(crate) fn guess<A: Answer>(
        &self,
        who: Credentials,
        operation: Operation,
        next: impl FnOnce(Result<A, Error>) + Send + 'static,
    ) {
        let done = move |result| next(wire::answer(result));
        self.connection.submit(Call { credentials: who, operation }, How::Guess, done);
    }

    /// Sends a read for its effect on atime. `next` is called when that is over, whatever the
    /// answer is.
    pub(super) fn touch(
        &self,
        who: Credentials,
        read: Operation,
        next: impl FnOnce() + Send + 'static,
    ) {
        let how = self.mode.how(&read);
        self.connection.submit(Call { credentials: who, operation: read }, how, move |_| next());
    }

    /// Calls `action` after `pause`, unless `owner` is gone by then.
    pub(crate) fn later<T: Send + Sync + 'static>(
        &self,
        owner: &Arc<T>,
        pause: Duration,
        action: impl FnOnce(&Arc<T>) + Send + 'static,
    ) -> Ticket {
        self.timer.later(owner, pause, action)
    }

    /// Calls an action at once that was to be called later.
    pub(super) fn hasten(&self, ticket: Ticket) {
        let action = self.timer.take(ticket);
        action.into_iter().for_each(|action| action());
    }

    pub(super) fn wait_idle(&self, timeout: Duration) -> bool {
        self.gate.wait_idle(timeout)
    }
}

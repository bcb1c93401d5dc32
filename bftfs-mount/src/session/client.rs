//! Passes calls to the file client, bounds their memory, and cancels those of killed processes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bftfs_file_client::{FileCall, ReadPolicy};
use bftfs_fs::{Attributes, Call, Credentials, Ino, Operation};
use bftfs_net::clock::nanos;
use bftfs_proto::client::How;

use super::drain::Drain;
use super::gate::Gate;
use super::timer::Timer;
use super::watch::ThreadWatch;
use super::wire::{self, Answer};
use super::{Backend, Completion, Connection, Error, Interrupt};

/// The way to the cluster.
pub(crate) struct Client<C> {
    pub(crate) connection: Connection<C>,
    policy: ReadPolicy,
    pub(super) gate: Arc<Gate>,
    watch: Arc<ThreadWatch<C>>,
    pub(crate) drain: Arc<Drain>,
    renews: AtomicBool,
}

impl<C> Drop for Client<C> {
    fn drop(&mut self) {
        if *self.renews.get_mut() {
            self.connection.stop_renewal();
        }
    }
}

/// The memory that a call occupies besides its own size. `None` if it must not be refused.
fn bytes_of(call: &FileCall) -> Option<usize> {
    let of_part = |part: &Operation| {
        if let Operation::WriteBack { runs, data, .. } = part {
            size_of_val(&runs[..]) + data.len()
        } else if let Operation::Write { data, .. } = part {
            data.len()
        } else {
            0
        }
    };
    match call {
        FileCall::Sync(_) => None,
        FileCall::Change { parts, .. } => Some(parts.iter().map(of_part).sum()),
        FileCall::Plain(call)
        | FileCall::Resolve(call)
        | FileCall::Remove { call, .. }
        | FileCall::Open { call, .. } => Some(call.encoded_len()),
        _ => Some(0),
    }
}

impl<C: Backend> Client<C> {
    pub(super) fn new(connection: Connection<C>, policy: ReadPolicy) -> Self {
        let timer = Arc::<Timer>::default();
        let watch = Arc::new(ThreadWatch::new(&connection, &timer));
        let drain = Arc::new(Drain::new(&timer));
        let weak = Arc::downgrade(&drain);
        connection.drain_with(move |guard| {
            if let Some(drain) = weak.upgrade() {
                drain.keep_while_busy(guard);
            }
        });
        Self { connection, policy, gate: Arc::default(), watch, drain, renews: false.into() }
    }

    /// Ends `call` with EINTR soon after `thread`, which waits for it, was killed.
    pub(crate) fn watch<T: 'static>(&self, thread: u32, call: &Completion<T>) {
        self.watch.add(thread, call.watched());
    }

    /// Has the file client do what is `asked`, and passes `call` on to `next` with the answer.
    pub(crate) fn start<T: 'static, A: Answer>(
        &self,
        asked: FileCall,
        mut call: Completion<T>,
        next: impl FnOnce(Completion<T>, Result<A, Error>) + Send + 'static,
    ) {
        // Its process was killed, and may have released its locks since.
        if call.is_answered() {
            return next(call, Err(Error::INTR));
        }
        if let Some(bytes) = bytes_of(&asked).filter(|_| !call.has_permit()) {
            match self.gate.enter(bytes) {
                Ok(permit) => call.set_permit(permit),
                // It may be cached, and brings no data with it.
                Err(_) if self.policy.caches && matches!(asked, FileCall::Read { .. }) => {}
                Err(error) => return next(call, Err(error)),
            }
        }
        let caller = call.watched();
        let ticket = self.connection.start((asked, self.policy), move |result| {
            call.note_failure(result.as_ref().err().copied());
            next(call, wire::answer(result));
        });
        // The process may have been killed before there was a ticket to withdraw.
        if caller.upgrade().is_some_and(|caller| !caller.sent(ticket)) {
            self.connection.withdraw(ticket);
        }
    }

    /// The same for a [`FileCall::Plain`].
    pub(crate) fn ask<T: 'static, A: Answer>(
        &self,
        who: Credentials,
        operation: Operation,
        call: Completion<T>,
        next: impl FnOnce(Completion<T>, Result<A, Error>) + Send + 'static,
    ) {
        self.start(FileCall::Plain(Call { credentials: who, operation }), call, next);
    }

    /// Starts what needs no permit, and goes on when its process is killed. Returns its ticket.
    pub(crate) fn start_anyway<A: Answer>(
        &self,
        asked: FileCall,
        next: impl FnOnce(Result<A, Error>) + Send + 'static,
    ) -> u64 {
        self.connection.start((asked, self.policy), move |result| next(wire::answer(result)))
    }

    /// Starts a wait for a lock, which a signal ends. An unmount does not wait for it.
    pub(crate) fn wait_for_lock(&self, asked: FileCall, signal: &Interrupt, call: Completion<()>) {
        call.make_interruptible();
        let ticket = self.start_anyway(asked, move |answer| {
            call.finish(if answer == Err(Error::AGAIN) { Err(Error::INTR) } else { answer });
        });
        let connection = self.connection.clone();
        signal.then(Box::new(move || connection.withdraw(ticket)));
    }

    /// Renews the session for as long as this exists.
    pub(super) fn renew(&self, interval: Duration, first: Completion<()>) {
        self.renews.store(true, Ordering::Relaxed);
        let renew = FileCall::Renew { interval_nanos: nanos(interval) };
        self.start_anyway(renew, |answer| first.finish(answer));
    }

    /// Whether the answer to this read is cached.
    pub(crate) fn knows(&self, who: &Credentials, operation: &Operation) -> bool {
        self.connection.knows(&Call { credentials: who.clone(), operation: operation.clone() })
    }

    /// The present attributes of a file, if the cache or a delegation has them.
    pub(crate) fn attributes_at_hand(&self, who: &Credentials, ino: Ino) -> Option<Attributes> {
        let getattr = Call { credentials: who.clone(), operation: Operation::Getattr { ino } };
        let found = Arc::new(OnceLock::new());
        if self.connection.knows(&getattr) {
            let found = Arc::clone(&found);
            self.connection.submit(getattr, How::Read, move |answer| {
                found.get_or_init(|| wire::answer(answer));
            });
        }
        found.get().copied()?.ok()
    }
}

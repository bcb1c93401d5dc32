//! Tells the replicas which orphans they need not keep for this mount any longer.
//!
//! An orphan is a file without a name that exists because it is open. Nothing else would free it
//! while the session lasts, so a release that fails is sent again until it succeeds.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bftfs_fs::{Credentials, Ino, Operation, RELEASES_MAX};
use parking_lot::Mutex;
use tracing::warn;

use super::client::Client;
use super::files::Files;
use super::in_progress::InProgress;
use super::timer::{Action, Ticket};
use super::{Backend, Error, RETRY_PAUSE};

/// The releases of one mount.
pub(crate) struct Releases<C> {
    client: Arc<Client<C>>,
    files: Arc<Files>,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    /// Each with its number in `unanswered`.
    waiting: Vec<(Ino, u64)>,
    /// Those that are put off, and when they are due.
    put_off: HashMap<Ino, Ticket>,
    /// Releases until their first answer.
    unanswered: InProgress,
    /// A release is in progress, or failed and will be sent again. Those that wait go with the
    /// next, so many files are released with few operations.
    busy: bool,
    /// The last release failed. It is logged once.
    failed: bool,
}

impl<C: Backend> Releases<C> {
    pub(super) fn new(client: &Arc<Client<C>>, files: &Arc<Files>) -> Self {
        Self { client: Arc::clone(client), files: Arc::clone(files), queue: Mutex::default() }
    }

    /// Releases an orphan in the background.
    pub(crate) fn release(self: &Arc<Self>, ino: Ino) {
        let number = self.queue.lock().unanswered.start();
        self.enqueue(ino, number);
    }

    /// Releases an orphan after a pause.
    pub(crate) fn release_later(self: &Arc<Self>, ino: Ino, pause: Duration) {
        let mut queue = self.queue.lock();
        let number = queue.unanswered.start();
        let due = self.client.later(self, pause, move |this| {
            this.queue.lock().put_off.remove(&ino);
            this.enqueue(ino, number);
        });
        queue.put_off.insert(ino, due);
    }

    /// Calls `action` once the releases so far are answered. Those that are put off go at once,
    /// unless their file `is_sought`.
    pub(crate) fn after(&self, is_sought: impl Fn(Ino) -> bool, action: Action) {
        let mut queue = self.queue.lock();
        let put_off: Vec<_> = queue.put_off.iter().map(|(ino, due)| (*ino, *due)).collect();
        let ready = queue.unanswered.after(action);
        drop(queue);
        for (_, due) in put_off.into_iter().filter(|(ino, _)| !is_sought(*ino)) {
            self.client.hasten(due);
        }
        ready.into_iter().for_each(|action| action());
    }

    fn end(&self, number: u64) {
        let ready = self.queue.lock().unanswered.end(number);
        ready.into_iter().for_each(|action| action());
    }

    fn enqueue(self: &Arc<Self>, ino: Ino, number: u64) {
        let mut queue = self.queue.lock();
        queue.waiting.push((ino, number));
        if !queue.busy {
            queue.busy = true;
            drop(queue);
            self.send();
        }
    }

    /// The next files to release, without those that are open again. Empty if none waits.
    fn take(&self) -> Vec<(Ino, u64)> {
        loop {
            let mut queue = self.queue.lock();
            let count = queue.waiting.len().min(RELEASES_MAX);
            let due: Vec<_> = queue.waiting.drain(..count).collect();
            queue.busy = count > 0;
            drop(queue);
            let (unused, open): (Vec<_>, Vec<_>) =
                due.into_iter().partition(|(ino, _)| self.files.release_starts(*ino));
            open.into_iter().for_each(|(_, number)| self.end(number));
            if count == 0 || !unused.is_empty() {
                return unused;
            }
        }
    }

    fn send(self: &Arc<Self>) {
        let inos = self.take();
        if inos.is_empty() {
            return;
        }
        let this = Arc::clone(self);
        let operation = Operation::Release { inos: inos.iter().map(|(ino, _)| *ino).collect() };
        self.client.ask_for_mount(Credentials::default(), operation, move |released| {
            if matches!(released, Err(Error::TIMEDOUT | Error::ACCESS)) {
                this.files.timed_out();
            }
            this.files.releases_end();
            match released {
                Ok(()) => {
                    inos.iter().for_each(|(_, number)| this.end(*number));
                    this.queue.lock().failed = false;
                    this.send();
                }
                Err(error) => this.retry(inos, error),
            }
        });
    }

    fn retry(self: &Arc<Self>, mut inos: Vec<(Ino, u64)>, error: Error) {
        let mut queue = self.queue.lock();
        queue.waiting.append(&mut inos);
        if !std::mem::replace(&mut queue.failed, true) {
            warn!("cannot release unlinked files: {error}; trying again");
        }
        // Nobody shall wait for those that are not tried while this one fails.
        let numbers: Vec<u64> = queue.waiting.iter().map(|(_, number)| *number).collect();
        drop(queue);
        numbers.into_iter().for_each(|number| self.end(number));
        self.client.later(self, RETRY_PAUSE, Self::send);
    }
}

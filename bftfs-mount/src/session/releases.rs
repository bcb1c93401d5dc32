//! Tells the replicas which orphans they need not keep for this mount any longer.
//!
//! An orphan is a file without a name that exists because it is open. Nothing else would free it
//! while the session lasts, so a release that fails is sent again until it succeeds.

use std::sync::Arc;

use bftfs_fs::{Credentials, Ino, Operation, RELEASES_MAX};
use parking_lot::Mutex;
use tracing::warn;

use super::client::Client;
use super::{Backend, Error, RETRY_PAUSE};

/// The releases of one mount.
pub(crate) struct Releases<C> {
    client: Arc<Client<C>>,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    waiting: Vec<Ino>,
    /// A release is in progress, or failed and will be sent again. Those that wait go with the
    /// next, so many files are released with few operations.
    busy: bool,
    /// The last release failed. It is logged once.
    failed: bool,
}

impl<C: Backend> Releases<C> {
    pub(super) fn new(client: &Arc<Client<C>>) -> Self {
        Self { client: Arc::clone(client), queue: Mutex::default() }
    }

    /// Releases an orphan in the background.
    pub(crate) fn release(self: &Arc<Self>, ino: Ino) {
        let mut queue = self.queue.lock();
        queue.waiting.push(ino);
        if !queue.busy {
            queue.busy = true;
            drop(queue);
            self.send();
        }
    }

    fn send(self: &Arc<Self>) {
        let mut queue = self.queue.lock();
        let keep = queue.waiting.len().saturating_sub(RELEASES_MAX);
        let inos = queue.waiting.split_off(keep);
        queue.busy = !inos.is_empty();
        drop(queue);
        if inos.is_empty() {
            return;
        }
        let this = Arc::clone(self);
        let operation = Operation::Release { inos: inos.clone() };
        self.client.ask_for_mount(
            Credentials::default(),
            operation,
            move |released| match released {
                Ok(()) => {
                    this.queue.lock().failed = false;
                    this.send();
                }
                Err(error) => this.retry(inos, error),
            },
        );
    }

    fn retry(self: &Arc<Self>, mut inos: Vec<Ino>, error: Error) {
        let mut queue = self.queue.lock();
        queue.waiting.append(&mut inos);
        if !std::mem::replace(&mut queue.failed, true) {
            warn!("cannot release unlinked files: {error}; trying again");
        }
        drop(queue);
        self.client.later(self, RETRY_PAUSE, Self::send);
    }
}

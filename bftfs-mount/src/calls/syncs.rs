//! Calls that wait until the replicas have the changes, and who is told of lost ones.
//!
//! As with Linux's `errseq_t`, each file has a count of losses, and each handle the count that it
//! has told. A loss that nobody was told is also told to the first sync through a later handle.
//! Until an fsync through a handle has told a loss, no contents change through that handle.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bftfs_fs::ROOT;

use super::Volume;
use super::handles::Handle;
use crate::session::{Backend, Completion, Error};

impl<C: Backend> Volume<C> {
    /// Finishes `call` once every write to the file that has started is answered, and everything
    /// that the mount has acknowledged is at the replicas.
    pub fn fsync(&self, handle: u64, call: Completion<()>) {
        let file = match self.inner.handles.get(handle) {
            Ok(file) => file,
            Err(error) => return call.finish(Err(error)),
        };
        let (volume, ino, before) = (self.clone(), file.ino, self.client().losses(ROOT));
        let sync = move || {
            volume.clone().sync(Arc::clone(&file), before, move |synced, losses| {
                file.losses.fetch_max(losses, Ordering::Relaxed);
                if file.writes {
                    let files = &volume.inner.session.files;
                    files.with_pages(ino, |pages| pages.told = pages.told.max(losses));
                }
                let missed = file.missed.swap(false, Ordering::Relaxed);
                call.finish(if missed { Err(Error::IO) } else { synced });
            });
        };
        self.inner.session.files.after_writes(ino, Box::new(sync));
    }

    /// Returns what ends a call that changes contents. If it is `synced` through a file and has
    /// succeeded, that waits until the replicas have the change.
    pub(super) fn ending<T: Send + 'static>(
        &self,
        synced: Option<Arc<Handle>>,
    ) -> impl FnOnce(Completion<T>, Result<T, Error>) + Send + use<C, T> {
        let synced = synced.map(|file| (self.clone(), file, self.client().losses(ROOT)));
        move |call: Completion<T>, result| match (synced, result) {
            (Some((volume, file, before)), Ok(result)) => {
                volume.sync(Arc::clone(&file), before, move |synced, _| {
                    // An fsync may have waited in the kernel for this call, and so across the loss.
                    file.missed.fetch_or(synced.is_err(), Ordering::Relaxed);
                    call.finish(synced.map(|()| result));
                });
            }
            (_, result) => call.finish(result),
        }
    }

    /// Calls `next` once the replicas have everything, with the losses of the file. The mount had
    /// lost changes `before` times when the call came.
    fn sync(
        &self,
        file: Arc<Handle>,
        before: u64,
        next: impl FnOnce(Result<(), Error>, u64) + Send + 'static,
    ) {
        let (volume, ino) = (self.clone(), file.ino);
        let written = self.inner.session.files.with_pages(ino, |pages| pages.write_backs());
        self.client().flush(ino, move |flushed| {
            let client = volume.client();
            let losses = client.losses(ino);
            if file.told() < losses || client.losses(ROOT) != before {
                client.tell_lost(ino);
                return next(Err(Error::IO), losses);
            }
            if let (Ok(()), Some(written)) = (flushed, written) {
                volume.inner.session.files.with_pages(ino, |pages| pages.synced(written, losses));
            }
            next(flushed, losses);
        });
    }

    /// Whether closing a descriptor must tell a loss. That leaves it to be told again: a child
    /// process may close the descriptor, and the writer not hear of it.
    pub(super) fn close_fails(&self, handle: u64) -> bool {
        let Ok(file) = self.inner.handles.get(handle) else { return false };
        let missed = file.missed.load(Ordering::Relaxed);
        let fails = file.writes && (missed || file.told() < self.client().losses(file.ino));
        if fails {
            self.client().tell_lost(file.ino);
        }
        fails
    }
}

//! Requests in the other direction: from the mount to the kernel.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use fuser::{INodeNo, Notifier};
use tracing::warn;

use super::last_pages::LastPages;
use super::own_calls;
use super::snapshots::SnapshotRecords;
use crate::mount_table;
use crate::sentinel::Sentinel;

/// How long the reply to a failed write waits for the drop of its pages.
const UNDO_PATIENCE: Duration = Duration::from_millis(100);

/// The kernel, once the file system is mounted. Clones share everything.
#[derive(Clone, Debug, Default)]
pub(crate) struct Kernel {
    mount: Arc<OnceLock<(PathBuf, Notifier)>>,
    /// Its device in the table of mounts.
    device: Arc<OnceLock<String>>,
    sentinel: Arc<OnceLock<Sentinel>>,
    pub(crate) last_pages: LastPages,
    pub(crate) snapshots: SnapshotRecords,
}

impl Kernel {
    /// The file system is mounted on `point`.
    pub(crate) fn mounted(&self, point: &Path, notifier: Notifier) {
        if let Ok(entry) = mount_table::find(point) {
            let _first = Sentinel::of(&entry.device).map(|sentinel| self.sentinel.set(sentinel));
            let _first = self.device.set(entry.device);
        }
        let _first = self.mount.set((point.to_owned(), notifier));
    }

    /// Does `work` on a thread of its own. A notification blocks while pages are read or written,
    /// and the calling thread may have to serve those requests.
    pub(super) fn aside(&self, work: impl FnOnce(&Self) + Send + 'static) {
        let kernel = self.clone();
        let thread = thread::Builder::new().name("write-back".to_owned());
        if let Err(error) = thread.spawn(move || work(&kernel)) {
            warn!("cannot start a thread to write back or drop the kernel's pages: {error}");
        }
    }

    /// Waits for a system call on the mount's own files: see [`own_calls::run`]. The calling thread
    /// must be [aside](Self::aside).
    pub(super) fn own_call<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        // A seccomp filter can make these threads share the device.
        self.post_sentinel();
        own_calls::run(call)
    }

    /// Has the kernel write back and drop its pages of a file, then calls `next`.
    pub(crate) fn write_back(&self, ino: INodeNo, next: impl FnOnce() + Send + 'static) {
        self.drop_pages(ino, (0, 0), next);
    }

    /// The same for the pages of so many bytes from an offset on. A length of 0 means all.
    pub(super) fn drop_pages(
        &self,
        ino: INodeNo,
        bytes: (i64, i64),
        next: impl FnOnce() + Send + 'static,
    ) {
        self.aside(move |kernel| {
            kernel.drop_now(ino, bytes);
            next();
        });
    }

    /// The same on the calling thread, which must be [aside](Self::aside). False if it fails.
    pub(super) fn drop_now(&self, ino: INodeNo, (offset, length): (i64, i64)) -> bool {
        self.notify(ino, "write back and drop its pages", |it| it.inval_inode(ino, offset, length))
    }

    /// Puts a byte into the kernel's pages, in the same way. The file's size grows to include it.
    pub(super) fn store_now(&self, ino: INodeNo, offset: u64, byte: u8) -> bool {
        self.notify(ino, "raise its size", |it| it.store(ino, offset, &[byte]))
    }

    /// The calling thread is about to wait in the kernel for this mount, beyond any signal.
    pub(super) fn post_sentinel(&self) {
        self.sentinel.get().inspect(|sentinel| sentinel.post());
    }

    fn notify(
        &self,
        ino: INodeNo,
        task: &str,
        send: impl FnOnce(&Notifier) -> io::Result<()>,
    ) -> bool {
        self.post_sentinel();
        let sent = self.mount.get().map(|(_, notifier)| send(notifier));
        if let Some(Err(error)) = &sent {
            warn!("inode {ino:?}: the kernel does not {task}: {error}");
        }
        sent.is_some_and(|sent| sent.is_ok())
    }

    /// Drops the pages into which the kernel has copied a failed write, then calls `reply`. If the
    /// kernel had not read the last of them, it keeps that locked until the reply. Nobody can see
    /// such a page, but the drop waits for it, so the reply must not wait for ever.
    pub(super) fn undo(
        &self,
        ino: INodeNo,
        bytes: (i64, i64),
        reply: impl FnOnce() + Send + 'static,
    ) {
        let (dropping, dropped) = mpsc::channel::<()>();
        self.drop_pages(ino, bytes, move || drop(dropping));
        // Without a thread, the reply is dropped, which gives EIO.
        let _started = thread::Builder::new().name("undo".to_owned()).spawn(move || {
            let _is_done = dropped.recv_timeout(UNDO_PATIENCE);
            reply();
        });
    }

    /// Has the kernel drop the attributes of a file, and ignore those of replies that are under
    /// way. That waits for no call. At the end it could wait for an unmount, which waits for the
    /// last write-back. Returns whether it is done.
    pub(super) fn expire(&self, node: INodeNo) -> bool {
        let mount = self.mount.get().filter(|_| !self.last_pages.is_ending());
        let sent = mount.map(|(_, notifier)| notifier.inval_inode(node, -1, 0));
        if let Some(Err(error)) = &sent {
            warn!(
                "inode {node:?}: stat may show old attributes until their lifetime ends: {error}"
            );
        }
        sent.is_some_and(|sent| sent.is_ok())
    }

    /// Whether an entry of the table of mounts is known to be of another file system.
    pub(super) fn is_foreign(&self, entry: &mount_table::Entry) -> bool {
        self.device.get().is_some_and(|own| *own != entry.device)
    }

    /// Where the file system is mounted.
    pub(super) fn point(&self) -> Option<&Path> {
        self.mount.get().map(|(point, _)| point.as_path())
    }
}

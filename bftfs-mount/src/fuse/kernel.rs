//! Requests in the other direction: from the mount to the kernel.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use fuser::{Errno, INodeNo, Notifier};
use tracing::warn;

use super::last_pages::LastPages;
use crate::mount_table::{self, Entry};
use crate::sentinel::Sentinel;

/// How long the reply to a failed write waits for the drop of its pages.
const UNDO_PATIENCE: Duration = Duration::from_millis(100);

/// The kernel, once the file system is mounted. Clones share everything.
#[derive(Clone, Debug, Default)]
pub(crate) struct Kernel {
    mount: Arc<OnceLock<(PathBuf, Notifier)>>,
    sentinel: Arc<OnceLock<Sentinel>>,
    pub(crate) last_pages: LastPages,
}

impl Kernel {
    /// The file system is mounted on `point`.
    pub(crate) fn mounted(&self, point: &Path, notifier: Notifier) {
        if let Some(sentinel) =
            mount_table::find(point).ok().and_then(|it| Sentinel::of(&it.device))
        {
            let _first = self.sentinel.set(sentinel);
        }
        let _first = self.mount.set((point.to_owned(), notifier));
    }

    /// Has the kernel write back and drop its pages of a file, then calls `next`. The notification
    /// blocks until the pages are written, and the calling thread has to serve those writes, so it
    /// runs on a thread of its own.
    pub(crate) fn write_back(&self, ino: INodeNo, next: impl FnOnce() + Send + 'static) {
        self.drop_pages(ino, (0, 0), next);
    }

    /// The same for the pages of so many bytes from an offset on. A length of 0 means all.
    pub(super) fn drop_pages(
        &self,
        ino: INodeNo,
        (offset, length): (i64, i64),
        next: impl FnOnce() + Send + 'static,
    ) {
        let kernel = self.clone();
        let written = thread::Builder::new().name("write-back".to_owned()).spawn(move || {
            if let Some(sentinel) = kernel.sentinel.get() {
                sentinel.post();
            }
            if let Some((_, notifier)) = kernel.mount.get()
                && let Err(error) = notifier.inval_inode(ino, offset, length)
            {
                warn!("inode {ino:?}: cannot write back pages that a mapping changed: {error}");
            }
            next();
        });
        if let Err(error) = written {
            warn!("cannot start a thread to write back pages that a mapping changed: {error}");
        }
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
    /// last write-back.
    pub(super) fn expire(&self, node: INodeNo) {
        if !self.last_pages.is_ending()
            && let Some((_, notifier)) = self.mount.get()
            && let Err(error) = notifier.inval_inode(node, -1, 0)
        {
            warn!("inode {node:?}: stat may show old attributes for the time of actimeo: {error}");
        }
    }

    /// The error for a failed lookup. After most errors the kernel forgets the name, and unmounts
    /// everything that is mounted below it. If there is something, ETIMEDOUT becomes ENOMEM, which
    /// the kernel only passes on.
    pub(super) fn keep_mounts(&self, errno: Errno) -> Errno {
        let holds_mounts = || {
            let table = mount_table::entries().unwrap_or_default();
            self.mount.get().is_some_and(|(point, _)| holds_mounts(&table, point))
        };
        if errno.code() == Errno::ETIMEDOUT.code() && holds_mounts() {
            Errno::ENOMEM
        } else {
            errno
        }
    }
}

/// Whether something is mounted on the file system at `point`, bind mounts of it included.
fn holds_mounts(mounts: &[Entry], point: &Path) -> bool {
    mounts.iter().rfind(|mount| mount.point == point).is_some_and(|own| {
        let ours = |id| mounts.iter().any(|mount| mount.id == id && mount.device == own.device);
        mounts.iter().any(|mount| ours(mount.parent))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holds_mounts(table: &str, point: &Path) -> bool {
        let latin = b"20 21 0:39 / /cl\xe9 rw - tmpfs none rw\n";
        super::holds_mounts(&mount_table::parse(&[latin, table.as_bytes()].concat()), point)
    }

    #[test]
    fn mounts_on_a_mount_are_found_whatever_names_others_have() {
        let table = "21 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
                     30 21 0:40 / /mnt rw shared:1 - fuse.bftfs bftfs rw\n\
                     31 21 0:41 / /other rw - fuse.bftfs bftfs rw\n\
                     32 21 0:41 /a /bound rw - fuse.bftfs bftfs rw\n";
        let point = |point| Path::new(point);
        assert!(!holds_mounts(table, point("/mnt")));
        let more = format!("{table}33 30 0:42 / /mnt/a/b rw - tmpfs none rw\n");
        assert!(holds_mounts(&more, point("/mnt")) && !holds_mounts(&more, point("/other")));
        let more = format!("{table}33 32 0:42 / /bound/b rw - tmpfs none rw\n");
        assert!(holds_mounts(&more, point("/other")) && !holds_mounts(&more, point("/mnt")));
        let blank =
            "30 21 0:40 / /a\\040b rw - x y rw\n33 30 0:42 / /a\\040b/c rw - tmpfs none rw\n";
        assert!(holds_mounts(blank, point("/a b")));
        assert!(!holds_mounts("", point("/mnt")) && !holds_mounts("odd\n", point("/mnt")));
    }
}

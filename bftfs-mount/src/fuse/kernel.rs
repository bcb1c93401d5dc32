//! Requests in the other direction: from the mount to the kernel.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::thread;

use fuser::{Errno, INodeNo, Notifier};
use tracing::warn;

use super::last_pages::LastPages;

/// The kernel, once the file system is mounted. Clones share everything.
#[derive(Clone, Debug, Default)]
pub(crate) struct Kernel {
    mount: Arc<OnceLock<(PathBuf, Notifier)>>,
    pub(crate) last_pages: LastPages,
}

impl Kernel {
    /// The file system is mounted on `point`.
    pub(crate) fn mounted(&self, point: &Path, notifier: Notifier) {
        let _first = self.mount.set((point.to_owned(), notifier));
    }

    /// Has the kernel write back and drop its pages of a file, then calls `next`. The notification
    /// blocks until the pages are written, and the calling thread has to serve those writes, so it
    /// runs on a thread of its own.
    pub(crate) fn write_back(&self, ino: INodeNo, next: impl FnOnce() + Send + 'static) {
        let kernel = self.clone();
        let written = thread::Builder::new().name("write-back".to_owned()).spawn(move || {
            if let Some((_, notifier)) = kernel.mount.get()
                && let Err(error) = notifier.inval_inode(ino, 0, 0)
            {
                warn!("inode {ino:?}: cannot write back pages that a mapping changed: {error}");
            }
            next();
        });
        if let Err(error) = written {
            warn!("cannot start a thread to write back pages that a mapping changed: {error}");
        }
    }

    /// The error for a failed lookup. After most errors the kernel forgets the name, and unmounts
    /// everything that is mounted below it. If there is something, ETIMEDOUT becomes ENOMEM, which
    /// the kernel only passes on.
    pub(super) fn keep_mounts(&self, errno: Errno) -> Errno {
        let holds_mounts = || {
            let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
            self.mount.get().is_some_and(|(point, _)| holds_mounts(&table, point))
        };
        if errno.code() == Errno::ETIMEDOUT.code() && holds_mounts() {
            Errno::ENOMEM
        } else {
            errno
        }
    }
}

/// Whether something is mounted on the file system at `point`, bind mounts of it included. `table`
/// is the text of `/proc/PID/mountinfo`, proc(5).
fn holds_mounts(table: &str, point: &Path) -> bool {
    let mounts: Vec<[&str; 4]> = table
        .lines()
        .filter_map(|line| {
            let mut words = line.split(' ');
            let [id, parent, device] = [words.next()?, words.next()?, words.next()?];
            Some([id, parent, device, words.nth(1)?])
        })
        .collect();
    let own = mounts.iter().rfind(|mount| Path::new(&unescaped(mount[3])) == point);
    own.is_some_and(|own| {
        let ours = |id: &str| mounts.iter().any(|mount| mount[0] == id && mount[2] == own[2]);
        mounts.iter().any(|mount| ours(mount[1]))
    })
}

/// Decodes a path of that file, in which some characters are octal numbers.
fn unescaped(path: &str) -> String {
    [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")]
        .iter()
        .fold(path.to_owned(), |path, (number, character)| path.replace(number, character))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_on_a_mount_are_found() {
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

//! Keeps what is mounted below the mount point when a lookup fails.

use std::path::Path;

use fuser::Errno;

use super::Kernel;
use crate::mount_table::{self, Entry};

impl Kernel {
    /// The error for a failed lookup. After most errors the kernel forgets the name, and unmounts
    /// everything that is mounted below it. If there is something, ETIMEDOUT becomes ENOMEM, which
    /// the kernel only passes on.
    pub(super) fn keep_mounts(&self, errno: Errno) -> Errno {
        let holds_mounts = || {
            let table = mount_table::entries().unwrap_or_default();
            self.point().is_some_and(|point| holds_mounts(&table, point))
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

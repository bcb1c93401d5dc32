//! Keeps what is mounted below the mount point when a lookup fails (decision 0068).
//!
//! If a name no longer leads to the file that the kernel has under it, the kernel unmounts
//! everything below that name. So it does after any error, except ENOMEM and EINTR, which it only
//! passes on. So a name with mounts below it gives ENOMEM, until a lookup has found their directory
//! under its new name. The kernel then moves them there.
//!
//! It moves only directories (`d_splice_alias`). So any other file with a mount on it keeps its
//! former name as well.

use std::path::{Path, PathBuf};
use std::time::Instant;

use bftfs_fs::{Attributes, Ino};
use fuser::Errno;
use tracing::warn;

use super::{Fuse, Kernel};
use crate::calls::{Known, Place, Requester, Stake, Volume};
use crate::mount_table::{self, Entry};
use crate::session::{Completion, Error};

impl Kernel {
    /// The error for a lookup that has not found out what a name stands for.
    pub(super) fn keep_mounts(&self, known: &Known, place: &Place, errno: Errno) -> Errno {
        let is = |error: &Error| error.raw_os_error() == errno.code();
        let is_settled = [Error::NOENT, Error::STALE, Error::NOMEM, Error::INTR].iter().any(is);
        let holds_mounts = |path| self.submounts().iter().any(|point| point.starts_with(&path));
        if !is_settled && known.path(place).is_some_and(holds_mounts) {
            Errno::ENOMEM
        } else {
            errno
        }
    }

    fn submounts(&self) -> Vec<PathBuf> {
        let table = mount_table::entries().unwrap_or_default();
        self.point().map(|point| submounts(&table, point)).unwrap_or_default()
    }
}

impl Fuse {
    /// A lookup that may find that another mount has renamed a file.
    pub(super) fn keeping_mounts(
        &self,
        who: Requester,
        place: Place,
        asked: Instant,
        call: Completion<Attributes>,
    ) -> Completion<Attributes> {
        let (volume, kernel) = (self.volume.clone(), self.kernel.clone());
        call.then(move |call, answer| {
            let found = match answer {
                Ok(found) => Some(found.ino),
                Err(Error::NOENT | Error::STALE) => None,
                Err(_) => return call.finish(answer),
            };
            let stake = volume.known().at_stake(&place, found, asked, || kernel.submounts());
            let keeper = volume.clone();
            let sought = place.clone();
            let pass = move |call: Completion<Attributes>| {
                if let Ok(found) = answer {
                    keeper.known().bring_mounts(sought, found.ino, || kernel.submounts());
                }
                call.finish(answer);
            };
            match stake {
                Stake::Nothing => pass(call),
                Stake::Moving => call.finish(Err(Error::NOMEM)),
                Stake::File(file) => keep_if_it_exists(&volume, who, file, call, pass),
                Stake::Mounts(all) => refuse_if_any_exists(&volume, (who, place), all, call, pass),
            }
        })
    }
}

/// Mounts on removed files are unmounted, as after a removal in another mount namespace.
fn is_removed(found: &Result<Attributes, Error>) -> bool {
    matches!(found, Ok(Attributes { nlink: 0, .. }) | Err(Error::STALE | Error::IO))
}

fn keep_if_it_exists(
    volume: &Volume,
    who: Requester,
    file: Ino,
    call: Completion<Attributes>,
    pass: impl FnOnce(Completion<Attributes>) + Send + 'static,
) {
    let judge = move |found| if is_removed(&found) { pass(call) } else { call.finish(found) };
    volume.getattr(who, file.0, Completion::new(judge));
}

fn refuse_if_any_exists(
    volume: &Volume,
    (who, place): (Requester, Place),
    mut directories: Vec<Ino>,
    call: Completion<Attributes>,
    pass: impl FnOnce(Completion<Attributes>) + Send + 'static,
) {
    let Some(directory) = directories.pop() else { return pass(call) };
    let keeper = volume.clone();
    let judge = Completion::new(move |found| {
        if is_removed(&found) {
            return refuse_if_any_exists(&keeper, (who, place), directories, call, pass);
        }
        if let Some(path) = keeper.known().first_refusal(&place) {
            warn!(
                "another mount has renamed {path:?}, and file systems are mounted below it. \
                 That name gives ENOMEM until they have moved: use their new path once"
            );
        }
        call.finish(Err(Error::NOMEM));
    });
    volume.getattr(who, directory.0, judge);
}

/// The paths within the file system at `point` on which something is mounted, also by way of its
/// bind mounts.
fn submounts(mounts: &[Entry], point: &Path) -> Vec<PathBuf> {
    let Some(own) = mount_table::topmost(mounts, point) else { return Vec::new() };
    let ours: Vec<_> = mounts.iter().filter(|mount| mount.device == own.device).collect();
    let within = |mount: &Entry| {
        let parent = ours.iter().find(|parent| parent.id == mount.parent)?;
        Some(parent.root.join(mount.point.strip_prefix(&parent.point).ok()?))
    };
    mounts.iter().filter_map(within).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(table: &str, point: &str) -> String {
        let latin = b"20 21 0:39 / /cl\xe9 rw - tmpfs none rw\n";
        let table = mount_table::parse(&[latin, table.as_bytes()].concat());
        submounts(&table, Path::new(point)).iter().map(|path| format!("{path:?}")).collect()
    }

    #[test]
    fn mounts_on_a_mount_are_found_whatever_names_others_have() {
        let table = "21 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
                     30 21 0:40 / /mnt rw shared:1 - fuse.bftfs bftfs rw\n\
                     31 21 0:41 / /other rw - fuse.bftfs bftfs rw\n\
                     32 21 0:41 /a /bound rw - fuse.bftfs bftfs rw\n";
        assert_eq!(found(table, "/mnt"), "");
        let more = format!("{table}33 30 0:42 / /mnt/a/b rw - tmpfs none rw\n");
        assert_eq!([found(&more, "/mnt"), found(&more, "/other")], [r#""/a/b""#, ""]);
        let more = format!("{table}33 32 0:42 / /bound/b rw - tmpfs none rw\n");
        assert_eq!([found(&more, "/mnt"), found(&more, "/other")], ["", r#""/a/b""#]);
        let blank =
            "30 21 0:40 / /a\\040b rw - x y rw\n33 30 0:42 / /a\\040b/c rw - tmpfs none rw\n";
        assert_eq!(found(blank, "/a b"), r#""/c""#);
        assert_eq!([found("", "/mnt"), found("odd\n", "/mnt")], ["", ""]);
    }
}

//! The credentials of a process: user, group and supplementary groups.
//!
//! A request does not carry the supplementary groups, so they are read from `/proc` while its
//! thread waits. That takes about as long as the request itself, but a thread may have other groups
//! at each call, as those of a file server do. So former groups serve only calls whose result no
//! group can change. These find the cached answers of earlier calls with them.

use std::collections::VecDeque;
use std::fs::File;
use std::io::Read as _;
use std::sync::atomic::{AtomicBool, Ordering};

use bftfs_file_client::{UNKNOWN_GROUPS, lists_snapshots};
use bftfs_fs::{Call, Credentials, GROUPS_MAX, Ino, Operation};
use bftfs_proto::client::How;
use parking_lot::Mutex;
use rustix::process::{getegid, geteuid};

use super::Volume;
use crate::ids::IdMap;

/// The most processes whose groups are remembered.
const PROCESSES_MAX: usize = 64;
/// Room for the usual status of a process, so that one call reads it.
const STATUS_BYTES: usize = 4096;
/// The bits of a mode with which the group and others may search a directory.
const ALL_SEARCH: u16 = 0o011;

/// The process behind a kernel request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requester {
    /// The thread, in the PID namespace of the mount; 0 if it is in another one.
    pub pid: u32,
    /// File-system user.
    pub uid: u32,
    /// File-system group.
    pub gid: u32,
}

/// The supplementary groups of processes.
#[derive(Debug)]
pub(super) struct Groups {
    /// The kernel has checked each call with the true groups.
    kernel_checks: bool,
    ids: IdMap,
    /// The groups that were read last, the newest first.
    recent: Mutex<VecDeque<(Requester, Vec<u32>)>>,
    /// The attributes of a directory are being fetched.
    is_fetching: AtomicBool,
}

impl Groups {
    pub(super) fn new(kernel_checks: bool, ids: IdMap) -> Self {
        Self { kernel_checks, ids, recent: Mutex::default(), is_fetching: AtomicBool::new(false) }
    }

    /// The groups that `process` has now. The superuser needs none.
    fn present(&self, process: Requester) -> Vec<u32> {
        if self.is_superuser(process) {
            return Vec::new();
        }
        let unknown = || Vec::from_iter((!self.kernel_checks).then_some(UNKNOWN_GROUPS));
        let groups = self.visible(process).unwrap_or_else(unknown);
        let mut recent = self.recent.lock();
        recent.retain(|(known, _)| *known != process);
        recent.truncate(PROCESSES_MAX - 1);
        recent.push_front((process, groups.clone()));
        groups
    }

    fn is_superuser(&self, process: Requester) -> bool {
        self.ids.users.of_caller(process.uid) == 0
    }

    /// The groups of a process in the cluster, unless `/proc` hides them.
    fn visible(&self, process: Requester) -> Option<Vec<u32>> {
        let local = parse(&status(process.pid)?, process)?.into_iter();
        Some(local.filter_map(|gid| self.ids.groups.to_cluster(gid)).take(GROUPS_MAX).collect())
    }

    fn former(&self, process: Requester) -> Option<Vec<u32>> {
        let recent = self.recent.lock();
        recent.iter().find(|(known, _)| *known == process).map(|(_, groups)| groups.clone())
    }
}

impl Volume {
    pub(crate) fn ids(&self) -> &IdMap {
        &self.inner.groups.ids
    }

    pub(super) fn with_groups(
        &self,
        Requester { uid, gid, .. }: Requester,
        groups: Vec<u32>,
    ) -> Credentials {
        let ids = self.ids();
        Credentials { uid: ids.users.of_caller(uid), gid: ids.groups.of_caller(gid), groups }
    }

    /// The credentials that `process` has now.
    pub(super) fn credentials(&self, process: Requester) -> Credentials {
        self.with_groups(process, self.inner.groups.present(process))
    }

    /// Credentials for a call that needs no permission.
    pub(crate) fn last_credentials(&self, process: Requester) -> Credentials {
        if !self.ids().has(process.uid, process.gid) {
            // The client's rule would refuse it fstat(2). The map has the mount's own ids.
            let own = Requester { pid: 0, uid: geteuid().as_raw(), gid: getegid().as_raw() };
            return self.with_groups(own, Vec::new());
        }
        let groups = &self.inner.groups;
        self.with_groups(process, groups.former(process).unwrap_or_else(|| groups.present(process)))
    }

    /// Credentials for a `lookup` in `directory`.
    pub(super) fn credentials_to_search(
        &self,
        process: Requester,
        directory: Ino,
        lookup: &Operation,
    ) -> Credentials {
        if lists_snapshots(directory) && !self.inner.groups.is_superuser(process) {
            // Neither its mode nor the kernel's checks tell of the directories that were above it.
            let groups = self.inner.groups.visible(process);
            return self.with_groups(process, groups.unwrap_or_else(|| vec![UNKNOWN_GROUPS]));
        }
        let is_same_for_all_groups = |who: &Credentials| {
            // The cache would tell of the live directory.
            if self.connection().files(|files| files.is_in_snapshot(directory)) {
                return false;
            }
            let exact = self.session().attributes_at_hand(who, directory);
            let rights = || {
                self.connection().cached(|files, cache| files.cached_rights(who, directory, cache))
            };
            let Some(found) = exact.or_else(rights) else {
                if self.session().knows(who, lookup) {
                    self.fetch_attributes(who, directory);
                }
                return false;
            };
            found.uid == who.uid || !found.has_xattrs && found.mode & ALL_SEARCH == ALL_SEARCH
        };
        let former =
            self.inner.groups.former(process).map(|groups| self.with_groups(process, groups));
        former
            .filter(|who| self.inner.policy.caches && is_same_for_all_groups(who))
            .unwrap_or_else(|| self.credentials(process))
    }

    /// Brings the attributes of a directory to the cache, one at a time. No lookup does that for
    /// the directory in which a path begins, such as the root.
    fn fetch_attributes(&self, who: &Credentials, ino: Ino) {
        if self.inner.groups.is_fetching.swap(true, Ordering::Relaxed) {
            return;
        }
        let volume = self.clone();
        let next = move |_| {
            volume.inner.groups.is_fetching.store(false, Ordering::Relaxed);
        };
        // The rights in its answer outlast changes of the entries.
        let operation = Operation::Open { ino, mask: 0, truncate: false };
        self.connection().submit(Call { credentials: who.clone(), operation }, How::Guess, next);
    }
}

/// `/proc/PID/status` (proc(5)). The name of the program in it may be any bytes.
fn status(pid: u32) -> Option<String> {
    let file = (pid != 0).then(|| File::open(format!("/proc/{pid}/status")))?.ok()?;
    let mut bytes = Vec::with_capacity(STATUS_BYTES);
    // A plain file would first be asked for its size and its position.
    file.take(u64::MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// The sorted groups in the status of a process. `None` if it shows another user or group than the
/// request: then the kernel acts with other credentials, as its NFS server does.
fn parse(status: &str, process: Requester) -> Option<Vec<u32>> {
    let numbers = |label: &str| -> Option<Vec<u32>> {
        let line = status.lines().find_map(|line| line.strip_prefix(label))?;
        line.split_ascii_whitespace().map(|word| word.parse().ok()).collect()
    };
    let (uids, gids, mut groups) = (numbers("Uid:")?, numbers("Gid:")?, numbers("Groups:")?);
    // The real ones come first, which access(2) uses. Those for file systems come last.
    let is_at = |at| (uids.get(at), gids.get(at)) == (Some(&process.uid), Some(&process.gid));
    groups.sort_unstable();
    groups.dedup();
    (is_at(0) || is_at(3)).then_some(groups)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_read_from_a_status_that_shows_the_user_of_the_request() {
        let status = "Name:\tsh\nUid:\t1\t2\t3\t4\nGid:\t5\t6\t7\t8\nGroups:\t27 4 1000 4 \n";
        let of = |status, uid, gid| parse(status, Requester { pid: 1, uid, gid });
        assert_eq!(of(status, 4, 8), Some(vec![4, 27, 1000]));
        assert_eq!(of(status, 1, 5), Some(vec![4, 27, 1000]));
        assert_eq!([of(status, 2, 6), of(status, 4, 5), of("", 4, 8)], [None, None, None]);
        assert_eq!(of("Uid:\t1\t1\t1\t1\nGid:\t5\t5\t5\t5\nGroups:\t\n", 1, 5), Some(vec![]));
    }

    #[test]
    fn memory_is_bounded_and_the_superuser_needs_no_groups() {
        let groups = Groups::new(false, IdMap::default());
        for pid in 1..500 {
            groups.present(Requester { pid, uid: 1, gid: 1 });
            assert!(groups.present(Requester { pid, uid: 0, gid: 1 }).is_empty());
        }
        assert!(groups.recent.lock().len() <= PROCESSES_MAX);
    }
}

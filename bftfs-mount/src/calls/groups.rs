//! The credentials of a process: user, group and supplementary groups.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bftfs_fs::{Credentials, GROUPS_MAX};
use parking_lot::Mutex;

/// How long the supplementary groups of a process are cached. If a process changes them and keeps
/// its user and group, calls may have the old ones for this long.
const GROUPS_TTL: Duration = Duration::from_millis(200);
/// The most processes whose groups are cached.
const PROCESSES_MAX: usize = 64;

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

/// Caches the supplementary groups of processes.
#[derive(Debug, Default)]
pub(super) struct Groups {
    recent: Mutex<VecDeque<(Requester, Instant, Vec<u32>)>>,
}

impl Groups {
    /// The credentials of `process`.
    pub(super) fn credentials(&self, process: Requester) -> Credentials {
        Credentials { uid: process.uid, gid: process.gid, groups: self.of(process) }
    }

    /// The supplementary groups of `process`. Empty for the superuser, who needs none, and for a
    /// process that has ended or is in another PID namespace.
    fn of(&self, process: Requester) -> Vec<u32> {
        if process.uid == 0 || process.pid == 0 {
            return Vec::new();
        }
        let now = Instant::now();
        let mut recent = self.recent.lock();
        recent.retain(|(_, since, _)| now.duration_since(*since) < GROUPS_TTL);
        if let Some((_, _, groups)) = recent.iter().find(|(known, _, _)| *known == process) {
            return groups.clone();
        }
        let groups = read(process.pid);
        recent.truncate(PROCESSES_MAX - 1);
        recent.push_front((process, now, groups.clone()));
        groups
    }
}

fn read(pid: u32) -> Vec<u32> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    parse(&status)
}

/// Parses the groups in `/proc/PID/status` (proc(5)): sorted, at most [`GROUPS_MAX`].
fn parse(status: &str) -> Vec<u32> {
    let line = status.lines().find_map(|line| line.strip_prefix("Groups:")).unwrap_or_default();
    let words = line.split_ascii_whitespace();
    let mut groups: Vec<u32> =
        words.filter_map(|word| word.parse().ok()).take(GROUPS_MAX).collect();
    groups.sort_unstable();
    groups.dedup();
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_read_from_the_status_of_a_process() {
        let status = "Name:\tsh\nGid:\t5\t5\t5\t5\nGroups:\t27 4 1000 4 \nNStgid:\t1\n";
        assert_eq!(parse(status), [4, 27, 1000]);
        assert!(parse("Name:\tsh\nGroups:\t\n").is_empty());
        assert!(parse("").is_empty());
    }

    #[test]
    fn memory_is_bounded_and_the_superuser_needs_no_groups() {
        let groups = Groups::default();
        for pid in 1..500 {
            groups.of(Requester { pid, uid: 1, gid: 1 });
            groups.of(Requester { pid, uid: 0, gid: 1 });
        }
        assert!(groups.recent.lock().len() <= PROCESSES_MAX);
    }
}

//! Which processes descend from each other.
//!
//! It reads only `/proc/PID/status`. Most other files there wait for an execve(2), which may be
//! waiting for this mount to close a file.

use std::fs;

/// A thread's process, and then the ancestors of that.
pub(super) struct Lineage(Vec<u32>);

impl Lineage {
    /// `None` if the thread has ended or cannot be seen.
    pub(super) fn of(thread: u32) -> Option<Self> {
        let (process, mut parent) = ids(thread)?;
        let mut line = vec![process];
        while !line.contains(&parent)
            && let Some((ancestor, next)) = ids(parent)
        {
            line.push(ancestor);
            parent = next;
        }
        Some(Self(line))
    }

    /// Whether both are one process, or one descends from the other.
    pub(super) fn is_related_to(&self, other: &Self) -> bool {
        self.0.contains(&other.0[0]) || other.0.contains(&self.0[0])
    }
}

/// The process of a thread, and its parent (`proc_pid_status(5)`).
fn ids(thread: u32) -> Option<(u32, u32)> {
    let status = fs::read(format!("/proc/{thread}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    let number = |key| status.lines().find_map(|line| line.strip_prefix(key)?.trim().parse().ok());
    number("Tgid:").zip(number("PPid:"))
}

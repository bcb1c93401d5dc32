//! The name of a lock: `KIND_TIME_HOST_PID_SCOPE_RANDOM`. Time and host are only for people.

use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::time::SystemTime;

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

use crate::tools::backup::folder::Access;

pub(super) fn random() -> u64 {
    RandomState::new().hash_one(())
}

/// No name is used twice, so a late removal cannot hit a later lock.
pub(super) fn new_name(access: Access) -> String {
    let kind = match access {
        Access::List | Access::Read => "read",
        Access::Create => "backup",
        Access::Change => "prune",
    };
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let (time, pid) = (time.replace(['-', ':'], ""), std::process::id());
    format!("{kind}_{time}_{}_{pid}_{}_{:016x}", host(), scope().unwrap_or_default(), random())
}

/// A lock of an unknown kind excludes all others, as that of `prune` does.
pub(super) fn is_shared(name: &str) -> bool {
    matches!(name.split('_').next(), Some("read" | "backup"))
}

/// Whether the process of a lock runs, if this machine's kernel can tell.
pub(super) fn is_running(name: &str) -> Option<bool> {
    let [_, _, _, pid, of, _] = name.split('_').collect::<Vec<_>>()[..] else { return None };
    let pid = pid.parse().ok().filter(|pid| *pid > 0).and_then(Pid::from_raw)?;
    (scope()? == of).then(|| test_kill_process(pid) != Err(Errno::SRCH))
}

fn host() -> String {
    let is_odd = |letter: char| !letter.is_ascii_alphanumeric() && letter != '.';
    rustix::system::uname().nodename().to_string_lossy().replace(is_odd, "-")
}

/// Where the id of this process has its meaning: in one namespace, during one boot.
fn scope() -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let namespace = fs::read_link("/proc/self/ns/pid").ok()?;
    let all = format!("{boot} {} {}", namespace.display(), host());
    Some(blake3::hash(all.as_bytes()).to_hex()[..16].to_owned())
}

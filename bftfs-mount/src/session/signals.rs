//! Whether a thread is ending, read from `/proc`.

use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::str::FromStr;

/// SIGKILL in a set of signals. The kernel adds it for every signal that ends a process.
const KILL: u64 = 1 << 8;

/// How a thread ends. It closes its files then, and waits for that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Exit,
    Signal,
}

pub(crate) fn is_ending(thread: u32) -> bool {
    ending(thread).is_some()
}

/// `None` if the thread is not ending, or cannot be seen.
pub(super) fn ending(thread: u32) -> Option<Ending> {
    let read = |file| fs::read_to_string(format!("/proc/{thread}/{file}")).unwrap_or_default();
    let stat = read("stat");
    if !is_exiting(&stat) {
        return is_killed(&read("status")).then_some(Ending::Signal);
    }
    // Only the status of wait(2) tells: `exit_group` ends the other threads with a signal.
    let status = field(&stat, 52).map(ExitStatus::from_raw);
    Some(if status.is_some_and(|it| it.code().is_some()) { Ending::Exit } else { Ending::Signal })
}

/// A field of `/proc/TID/stat` by its number in proc(5). The program's name may contain spaces.
fn field<T: FromStr>(stat: &str, number: usize) -> Option<T> {
    stat.rsplit(')').next()?.split_ascii_whitespace().nth(number - 3)?.parse().ok()
}

fn is_exiting(stat: &str) -> bool {
    /// The kernel's `PF_EXITING`, and `PF_SIGNALED`, which it sets before it dumps core.
    const EXITING: u32 = 4 | 0x400;
    field(stat, 9).is_some_and(|flags: u32| flags & EXITING != 0)
}

/// Parses `/proc/TID/status`, proc(5).
fn is_killed(status: &str) -> bool {
    let set = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        u64::from_str_radix(line.trim_start_matches(':').trim(), 16).unwrap_or(0)
    };
    (set("SigPnd") | set("ShdPnd")) & KILL != 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn only_a_pending_kill_counts() {
        let status = |[thread, process]: [u64; 2]| {
            is_killed(&format!(
                "Name:\tSigPnd\nSigQ:\t1/7\nSigPnd:\t{thread:016x}\nShdPnd:\t{process:016x}\n\
                 SigCgt:\t00000000ffffffff\n"
            ))
        };
        assert_eq!([[0, 0], [2, 4], [KILL, 0], [0, KILL]].map(status), [false, false, true, true]);
        assert!(!is_killed("nonsense"));
    }

    #[test]
    fn an_exiting_thread_is_recognized_by_its_flags() {
        let stat = |flags| format!("7 (a) b (c) D 1 2 3 0 -1 {flags} 8 9");
        assert!(is_exiting(&stat(4_194_308)));
        assert!(!is_exiting(&stat(4_194_304)));
        assert!(!is_exiting("") && !is_exiting("nonsense"));
    }

    #[test]
    fn a_killed_process_ends_and_is_gone_once_reaped() {
        assert!(!is_ending(std::process::id()));
        let mut child = Command::new("sleep").arg("1000").spawn().expect("sleep runs");
        assert!(!is_ending(child.id()));
        child.kill().expect("killed");
        // A zombie: its status was not collected yet.
        while ending(child.id()) != Some(Ending::Signal) {
            std::thread::yield_now();
        }
        child.wait().expect("reaped");
        assert!(!is_ending(child.id()));
    }
}

//! Whether a thread is ending, read from `/proc`.

use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::str::FromStr;

/// SIGKILL in a set of signals. The kernel adds it for every signal that ends a process.
const KILL: u64 = 1 << 8;
/// The signals that end no process by default: SIGCHLD to SIGURG, and SIGWINCH.
const HARMLESS: u64 = (0x7f << 16) | (1 << 27);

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
    // The flags do not tell: `exit_group` ends the other threads with a signal.
    let is_signal = match field(&stat, 52) {
        // Also what Linux shows to those who may not trace the thread.
        Some(0) => has_fatal_signal(&stat, &read("status")),
        status => status.map(ExitStatus::from_raw).is_none_or(|it| it.code().is_none()),
    };
    Some(if is_signal { Ending::Signal } else { Ending::Exit })
}

/// What all users can see of a signal that ends a process: it stays pending, or dumps core.
fn has_fatal_signal(stat: &str, status: &str) -> bool {
    /// The kernel's `PF_DUMPCORE`, which it sets even if no core is written.
    const DUMPS_CORE: u32 = 0x200;
    let set = |name| signals(status, name);
    let pending = (set("SigPnd") & !KILL) | set("ShdPnd");
    pending & !(set("SigBlk") | set("SigIgn") | set("SigCgt") | HARMLESS) != 0
        || field(stat, 9).is_some_and(|flags: u32| flags & DUMPS_CORE != 0)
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

/// A set of signals in `/proc/TID/status`, proc(5).
fn signals(status: &str, name: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    u64::from_str_radix(line.trim_start_matches(':').trim(), 16).unwrap_or(0)
}

fn is_killed(status: &str) -> bool {
    (signals(status, "SigPnd") | signals(status, "ShdPnd")) & KILL != 0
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
    fn a_signal_is_told_from_an_exit_without_the_status_of_the_process() {
        for end in ["kill -KILL $$", "kill -TERM $$", "kill -ABRT $$", "exit 0", "exit 9"] {
            let script = format!("ulimit -c 0; {end}");
            let mut child = Command::new("sh").args(["-c", &script]).spawn().expect("sh runs");
            let read = |file| fs::read_to_string(format!("/proc/{}/{file}", child.id())).unwrap();
            while field(&read("stat"), 3) != Some('Z') {
                std::thread::yield_now();
            }
            let is_signal = has_fatal_signal(&read("stat"), &read("status"));
            assert_eq!(is_signal, child.wait().expect("reaped").code().is_none(), "{end}");
        }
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

//! Processes of other projects, run so that none of them remains.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use bftfs_dev::testbed::HostReport;
use bftfs_dev::wait_until;
use rustix::process::{Pid, Signal};

use crate::program;
use crate::wait::Wait;

/// Time limit for a process to end after SIGKILL.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for a process to end after its descendants were killed.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of log lines quoted after a failure.
const LOG_LINES: usize = 3;

/// A running process; dropping it ends it and all its descendants.
#[derive(Debug)]
pub(super) struct Daemon {
    child: Child,
    log: PathBuf,
}

impl Daemon {
    /// Starts a server in its own PID namespace, so that daemons that it starts end with it. Its
    /// output goes to `log`.
    ///
    /// # Errors
    /// If it cannot be started.
    pub(super) fn server<S: AsRef<OsStr>>(log: PathBuf, command: &[S]) -> Result<Self> {
        let own = ["unshare", "--pid", "--fork", "--kill-child=KILL", "--"];
        // The parent-death signal is lost when a server drops its privileges, so a shell waits for
        // the server and receives the signal.
        let waiting = ["sh", "-c", "\"$@\"; exit $?", "sh"];
        Self::start(log, &[own.as_slice(), &waiting].concat(), command)
    }

    /// Starts a mount. It stays in our PID namespace, because it must see the processes that use
    /// it.
    ///
    /// # Errors
    /// If it cannot be started.
    pub(super) fn mount<S: AsRef<OsStr>>(log: PathBuf, command: &[S]) -> Result<Self> {
        Self::start(log, &[], command)
    }

    fn start<S: AsRef<OsStr>>(log: PathBuf, inside: &[&str], command: &[S]) -> Result<Self> {
        let output =
            File::create(&log).with_context(|| format!("cannot make {}", log.display()))?;
        let child = Command::new("setpriv")
            // The process must not survive if this one is killed.
            .args(["--pdeathsig", "KILL", "--"])
            .args(inside)
            .args(command)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            // Not in the terminal's process group: Ctrl-C must not end it before the clean-up.
            .process_group(0)
            .spawn()
            .context("cannot start setpriv (util-linux)")?;
        Ok(Self { child, log })
    }

    /// Waits until `ready` returns true.
    ///
    /// # Errors
    /// If the process ends, is not ready in time, or the user interrupts the run.
    pub(super) fn wait(&mut self, what: &str, mut ready: impl FnMut() -> bool) -> Result<()> {
        let waited = Wait::SHORT.until("it is not ready", || {
            let ended = self.child.try_wait()?;
            ended.map_or_else(|| Ok(ready()), |status| bail!("its process ended ({status})"))
        });
        waited.map_err(|error| anyhow!("{what}: {error}: {}", self.log_tail()))
    }

    fn log_tail(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("; ")
    }

    /// Returns its process id and those of all descendants.
    pub(super) fn pids(&self) -> Vec<u32> {
        process_tree(self.child.id(), &parents())
    }

    /// Waits for the process to end, and kills it after `timeout`.
    pub(super) fn end(&mut self, timeout: Duration) {
        if self.has_ended(timeout) {
            return;
        }
        let own = self.child.id();
        let others = self.pids().into_iter().filter(|pid| *pid != own);
        for pid in others.filter_map(|pid| Pid::from_raw(i32::try_from(pid).ok()?)) {
            // The process may have ended in the meantime.
            let _ = rustix::process::kill_process(pid, Signal::KILL);
        }
        // unshare(1) ends when the last process of its namespace has ended.
        if !self.has_ended(KILL_TIMEOUT) {
            let _ = self.child.kill();
            self.has_ended(TIMEOUT);
        }
    }

    fn has_ended(&mut self, timeout: Duration) -> bool {
        wait_until(timeout, || !matches!(self.child.try_wait(), Ok(None)))
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.end(Duration::ZERO);
    }
}

/// Returns the parent of every running process.
fn parents() -> BTreeMap<u32, u32> {
    let processes = procfs::process::all_processes().into_iter().flatten().flatten();
    let running = processes.filter_map(|it| it.stat().ok()).filter(|stat| stat.state != 'Z');
    running.map(|stat| (stat.pid.cast_unsigned(), stat.ppid.cast_unsigned())).collect()
}

/// Returns `root` and all its descendants.
fn process_tree(root: u32, parents: &BTreeMap<u32, u32>) -> Vec<u32> {
    let mut tree = vec![root];
    let mut seen = 0;
    while let Some(&member) = tree.get(seen) {
        tree.extend(parents.iter().filter(|(_, parent)| **parent == member).map(|(pid, _)| *pid));
        seen += 1;
    }
    tree
}

/// Runs a command to completion and returns its standard output.
///
/// # Errors
/// If it cannot be run or fails.
pub(super) fn run<S: AsRef<OsStr>>(name: &str, arguments: &[S]) -> Result<String> {
    Ok(program::run(Command::new(name).args(arguments))?.trim().to_owned())
}

/// Creates the directory `name` in `dir`.
pub(super) fn subdirectory(dir: &Path, name: &str) -> Result<PathBuf> {
    let path = dir.join(name);
    fs::create_dir_all(&path).with_context(|| format!("cannot make {}", path.display()))?;
    Ok(path)
}

/// Builds the words of a command line.
pub(super) fn words<const N: usize>(words: [&dyn AsRef<OsStr>; N]) -> Vec<OsString> {
    words.into_iter().map(|word| word.as_ref().to_owned()).collect()
}

/// Makes `command` run in the network of `host`, if one is given.
pub(super) fn on(host: Option<&HostReport>, command: Vec<OsString>) -> Vec<OsString> {
    let Some(host) = host else { return command };
    // By its path: a server's PID namespace does not have the host's process.
    let network = format!("--net=/proc/{}/ns/net", host.pid);
    [words([&"nsenter", &network, &"--"]), command].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_tree_contains_all_descendants() {
        let parents = BTreeMap::from([(2, 1), (3, 2), (4, 3), (5, 1), (6, 2)]);
        assert_eq!(process_tree(2, &parents), [2, 3, 6, 4]);
    }

    #[test]
    fn the_parent_of_a_process_is_known() {
        assert_eq!(parents()[&std::process::id()], std::os::unix::process::parent_id());
    }
}

//! Work with a time limit.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::interrupt;

/// Interval between two looks at the clock and for Ctrl-C.
pub(super) const POLL: Duration = Duration::from_millis(50);

/// Returns how long `work` takes. After `limit` it calls `abort`, which must make it end, and
/// returns `None`.
///
/// # Errors
/// If the work fails, or the user interrupts it.
pub(super) fn time(
    limit: Duration,
    work: impl FnOnce() -> Result<()> + Send,
    abort: impl FnOnce(),
) -> Result<Option<Duration>> {
    let (sender, ended) = mpsc::channel();
    let start = Instant::now();
    thread::scope(|scope| {
        scope.spawn(move || sender.send(work().map(|()| start.elapsed())));
        while start.elapsed() < limit && interrupt::check().is_ok() {
            if let Ok(result) = ended.recv_timeout(POLL) {
                return result.map(|time| (time <= limit).then_some(time));
            }
        }
        abort();
        interrupt::check().map(|()| None)
    })
}

/// Runs scripts with these variables in their environment.
#[derive(Clone, Debug)]
pub(crate) struct Shell(pub Vec<(&'static str, OsString)>);

impl Shell {
    /// Runs `script` in `dir` until a command fails. Returns how long it took; `None` if it was
    /// ended after `limit`.
    ///
    /// # Errors
    /// If it fails, or the user interrupts it.
    pub(super) fn time(
        &self,
        dir: &Path,
        script: &str,
        limit: Duration,
    ) -> Result<Option<Duration>> {
        let mut bash = Command::new("bash");
        bash.args(["-euo", "pipefail", "-c", &format!("umask 022; cd \"$0\"\n{script}")]).arg(dir);
        bash.envs([("LC_ALL", "C"), ("GIT_CONFIG_GLOBAL", "/dev/null"), ("MAKEFLAGS", "")]);
        bash.envs(self.0.iter().cloned()).process_group(0);
        bash.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = bash.spawn().context("cannot start bash")?;
        let group = Pid::from_child(&child);
        let wait = || {
            let output = child.wait_with_output()?;
            let said = [output.stderr, output.stdout].concat();
            let said = String::from_utf8_lossy(&said);
            let said: Vec<_> = said.lines().take(5).collect();
            ensure!(output.status.success(), "this failed: {}\n{}", script.trim(), said.join("\n"));
            Ok(())
        };
        // Not SIGKILL: git has to remove its lock. The group may have ended in the meantime.
        time(limit, wait, || _ = kill_process_group(group, Signal::TERM))
    }

    /// As [`time`](Self::time), but it is an error to reach the limit.
    pub(crate) fn run(&self, dir: &Path, script: &str, limit: Duration) -> Result<()> {
        let time = self.time(dir, script, limit)?;
        time.map(drop).with_context(|| format!("it takes over {limit:?}; raise --limit"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_succeeds_fails_or_is_ended() {
        let (shell, dir) = (Shell(vec![("WORD", "yes".into())]), Path::new("/"));
        shell
            .run(dir, "test $WORD$PWD = yes/", Duration::MAX)
            .expect("it has its variables and its directory");
        let error =
            shell.run(dir, "echo $WORD; false; true", Duration::MAX).expect_err("a command fails");
        assert!(error.to_string().ends_with("\nyes"), "{error}");
        assert_eq!(shell.time(dir, "sleep 600 | cat", POLL).expect("that is no error"), None);
    }
}

//! Programs that must end: within a time limit or after an interrupt, with all their descendants.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use bftfs_dev::harness::interrupt;
use bftfs_dev::wait_until;
use rustix::process::{Pid, Signal, kill_process_group};

/// Interval between two checks of a program.
const POLL: Duration = Duration::from_millis(5);
/// Time for a program to clean up after SIGTERM.
const TERM_TIMEOUT: Duration = Duration::from_secs(5);
/// Numbers of output lines that a report quotes, from the beginning and from the end.
const QUOTED_LINES: [usize; 2] = [8, 24];

/// A program that has ended or was killed.
#[derive(Debug)]
pub(crate) struct Finished {
    /// The exit status; `None` if the time limit was reached.
    pub(crate) status: Option<ExitStatus>,
    /// Running time.
    pub(crate) took: Duration,
    out: PathBuf,
    err: PathBuf,
}

impl Finished {
    /// Returns whether the program succeeded.
    pub(crate) fn success(&self) -> bool {
        self.status.is_some_and(|status| status.success())
    }

    /// Returns the standard output.
    pub(crate) fn out(&self) -> Result<String> {
        let bytes = fs::read(&self.out).with_context(|| format!("{}", self.out.display()))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Describes the exit status and quotes the output.
    pub(crate) fn failure_message(&self) -> String {
        let how = match self.status {
            Some(status) => status.to_string(),
            None => format!("not finished after {:.0} s", self.took.as_secs_f64()),
        };
        let output = [&self.out, &self.err].map(|file| quote(file)).concat();
        format!("{how}\n{}", output.trim_end())
    }
}

/// Returns the lines of a file, without the middle if there are many.
fn quote(file: &Path) -> String {
    let text = fs::read(file).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    let [first, last] = QUOTED_LINES;
    let indent = |lines: &[&str]| lines.iter().map(|line| format!("    {line}\n")).collect();
    let Some(left_out) = lines.len().checked_sub(first + last).filter(|lines| *lines > 0) else {
        return indent(&lines);
    };
    let ends: [String; 2] = [indent(&lines[..first]), indent(&lines[first + left_out..])];
    ends.join(&format!("    ({left_out} lines)\n"))
}

/// Runs a program for at most `limit`. Its output goes to the files `log.out` and `log.err`.
///
/// # Errors
/// If it cannot be started, or the user interrupts the run.
pub(crate) fn run(command: &mut Command, log: &Path, limit: Duration) -> Result<Finished> {
    let [out, err] = ["out", "err"].map(|stream| log.with_extension(stream));
    command.stdin(Stdio::null()).stdout(File::create(&out)?).stderr(File::create(&err)?);
    let started = Instant::now();
    // A process group of its own, so that all descendants can be killed.
    let child = command.process_group(0).spawn();
    let child = child.with_context(|| format!("cannot run {}", command.get_program().display()))?;
    let mut group = Group(child);
    let status = loop {
        interrupt::check()?;
        if let Some(status) = group.0.try_wait()? {
            break Some(status);
        }
        if started.elapsed() >= limit {
            break None;
        }
        thread::sleep(POLL);
    };
    Ok(Finished { status, took: started.elapsed(), out, err })
}

/// Runs a program that must succeed. Returns its standard output.
///
/// # Errors
/// As [`run`], and if the program fails.
pub(crate) fn run_well(command: &mut Command, log: &Path, limit: Duration) -> Result<String> {
    let finished = run(command, log, limit)?;
    if !finished.success() {
        bail!("{}: {}", command.get_program().display(), finished.failure_message());
    }
    finished.out()
}

/// A program and its descendants. Dropping it ends those that are still running.
struct Group(Child);

impl Group {
    fn signal(&self, signal: Signal) {
        if let Some(pid) = i32::try_from(self.0.id()).ok().and_then(Pid::from_raw) {
            // Usually all of them have ended already.
            let _ = kill_process_group(pid, signal);
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.signal(Signal::TERM);
        // Those that remain are killed.
        wait_until(TERM_TIMEOUT, || !matches!(self.0.try_wait(), Ok(None)));
        self.signal(Signal::KILL);
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, limit: Duration) -> (Finished, tempfile::TempDir) {
        let dir = tempfile::tempdir().expect("a folder");
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(dir.path());
        let finished = run(&mut command, &dir.path().join("log"), limit).expect("sh(1) exists");
        (finished, dir)
    }

    #[test]
    fn the_output_of_a_program_is_quoted() {
        let (finished, _dir) =
            shell("echo to out; echo to err >&2; exit 3", Duration::from_secs(60));
        assert!(!finished.success());
        assert_eq!(finished.out().expect("its output"), "to out\n");
        assert_eq!(finished.failure_message(), "exit status: 3\n    to out\n    to err");
    }

    #[test]
    fn long_output_is_quoted_without_its_middle() {
        let (finished, _dir) = shell("seq 100", Duration::from_secs(60));
        let failure = finished.failure_message();
        assert!(failure.contains("    8\n    (68 lines)\n    77\n"), "{failure}");
    }

    #[test]
    fn a_hanging_program_is_killed_with_its_descendants() {
        let script = "sleep 600 & echo $! >child; wait";
        let (finished, dir) = shell(script, Duration::from_secs(2));
        assert!(finished.status.is_none());
        let child = fs::read_to_string(dir.path().join("child")).expect("it was started");
        let runs = || {
            let stat = fs::read_to_string(format!("/proc/{}/stat", child.trim()));
            stat.is_ok_and(|stat| !stat.contains(") Z "))
        };
        // The kernel may need a moment to end the killed process.
        assert!(wait_until(Duration::from_secs(10), || !runs()), "it runs on");
    }
}

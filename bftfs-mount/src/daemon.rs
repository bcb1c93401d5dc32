//! `--daemon`: starts the program again in the background, and waits until it serves.
//!
//! There is no fork: a process with threads cannot fork safely. The standard output of the child is
//! a pipe, on which it reports that it serves. Its standard error is the terminal until then, so
//! that the user sees why it failed.

use std::ffi::{OsStr, OsString};
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::process::{Command, ExitCode, Stdio};

use anyhow::Context;

const READY: &[u8] = b"ready\n";

/// Starts this program again with these arguments, with `--background` in place of `--daemon`, and
/// waits until it serves. Returns its exit status if it ends earlier.
///
/// # Errors
/// The program cannot be started, or waiting for it fails.
pub fn start(arguments: &[OsString]) -> anyhow::Result<ExitCode> {
    let program = std::env::current_exe().context("cannot find this program's own file")?;
    let arguments = arguments
        .iter()
        .map(|argument| if argument == "--daemon" { OsStr::new("--background") } else { argument });
    let mut child = Command::new(&program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot start {} in the background", program.display()))?;
    let mut message = Vec::new();
    let pipe = child.stdout.take().context("no pipe to the background process")?;
    pipe.take(READY.len() as u64).read_to_end(&mut message)?;
    if message == READY {
        return Ok(ExitCode::SUCCESS);
    }
    let status = child.wait().context("cannot wait for the background process")?;
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    Ok(code.filter(|code| *code != 0).map_or_else(|| ExitCode::from(2), ExitCode::from))
}

/// Reports to the waiting process that the file system is mounted, and leaves the terminal.
/// Standard error is discarded from now on; the log goes to its file, or to syslog.
///
/// # Errors
/// The pipe is gone or the null device cannot be opened.
pub fn notify_ready() -> anyhow::Result<()> {
    // Not earlier: autofs lets only the process group of its daemon see the mount point.
    rustix::process::setsid().context("cannot leave the terminal's session")?;
    // The user sees the warnings of the start before the prompt.
    bftfs_ops::log::flush();
    let mut stdout = io::stdout();
    stdout
        .write_all(READY)
        .and_then(|()| stdout.flush())
        .context("the process that waits for the mount is gone")?;
    let null: File = OpenOptions::new().read(true).write(true).open("/dev/null")?;
    rustix::stdio::dup2_stdout(&null)?;
    rustix::stdio::dup2_stderr(&null)?;
    Ok(())
}

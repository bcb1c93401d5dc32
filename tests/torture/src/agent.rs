//! Each program that uses a mount is a process, which takes operations as lines of JSON. So it owns
//! its locks, and a call that hangs does not keep the run from reporting that.

use std::env;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::calls::Program;
use crate::cluster::Cluster;
use crate::history::{Action, Call, Failure, Kind, Op, Outcome, Span};

/// An operation that takes longer hangs. Faults end with their round, after less than a minute, and
/// a call may wait 150 s for a slow holder.
const PATIENCE: Duration = Duration::from_secs(240);

/// The process: performs what its standard input says.
pub(crate) fn serve(program: &Program) -> Result<()> {
    for line in io::stdin().lines() {
        let outcome = program.perform(&serde_json::from_str(&line?)?);
        writeln!(io::stdout(), "{}", serde_json::to_string(&outcome)?)?;
    }
    Ok(())
}

/// A process on a mount, and what it has done.
pub(crate) struct Agent<'a> {
    cluster: &'a Cluster,
    pub(crate) mount: usize,
    pub(crate) calls: Vec<Call>,
    process: Child,
    input: ChildStdin,
    output: Receiver<io::Result<String>>,
}

impl<'a> Agent<'a> {
    pub(crate) fn start(cluster: &'a Cluster, mount: usize) -> Result<Self> {
        let mut command = Command::new(env::current_exe()?);
        command.arg("agent").arg(cluster.root(mount)).arg(&cluster.dir);
        command.arg(cluster.clock.origin.to_string());
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let input = process.stdin.take().context("it was piped")?;
        let lines = BufReader::new(process.stdout.take().context("it was piped")?).lines();
        let (sender, output) = channel();
        thread::spawn(move || lines.into_iter().try_for_each(|line| sender.send(line)));
        Ok(Self { cluster, mount, calls: Vec::new(), process, input, output })
    }

    /// Performs and records an operation. Once a call hangs, nothing more is begun.
    pub(crate) fn call(&mut self, kind: Kind, path: &str, action: Action) -> Result<&Call> {
        self.perform(Op::new(kind, path, action))
    }

    /// As [`call`](Self::call), also in a snapshot.
    pub(crate) fn perform(&mut self, op: Op) -> Result<&Call> {
        let _mounted = self.cluster.use_mount(self.mount);
        ensure!(!self.cluster.hangs.load(Ordering::Relaxed), "a call hangs");
        let start = self.cluster.clock.now();
        self.input.write_all(format!("{}\n", serde_json::to_string(&op)?).as_bytes())?;
        let outcome = match self.output.recv_timeout(PATIENCE) {
            Err(RecvTimeoutError::Timeout) => {
                self.cluster.hangs.store(true, Ordering::Relaxed);
                Outcome::Hung
            }
            line => serde_json::from_str(&line.context("a program of the workload ended")??)?,
        };
        let span = Span { start, end: self.cluster.clock.now() };
        self.calls.push(Call { mount: self.mount, op, span, outcome });
        Ok(&self.calls[self.calls.len() - 1])
    }

    /// As [`call`](Self::call), and again if it fails: an earlier loss may be told only now. The
    /// checker judges the failures.
    pub(crate) fn insist(&mut self, kind: Kind, path: &str, action: Action) -> Result<&Call> {
        self.insist_on(&Op::new(kind, path, action))
    }

    pub(crate) fn insist_on(&mut self, op: &Op) -> Result<&Call> {
        for _ in 0..3 {
            if !matches!(self.perform(op.clone())?.outcome, Outcome::Failed(_)) {
                break;
            }
            thread::sleep(Duration::from_millis(500));
        }
        Ok(&self.calls[self.calls.len() - 1])
    }

    /// Has the administrators take a snapshot. Returns whether they know that they have.
    pub(crate) fn take_snapshot(&mut self, name: &str, id: u32) -> bool {
        let action = Action::Change { id, sync: false, wait: false };
        let op = Op::new(Kind::Snapshot, name, action);
        self.administer(op, |cluster| cluster.take_snapshot(name).map(|()| Outcome::Done))
    }

    /// The same for a removal.
    pub(crate) fn remove_snapshot(&mut self, name: &str) -> bool {
        let op = Op::new(Kind::Snapshot, name, Action::Remove);
        self.administer(op, |cluster| cluster.remove_snapshots(&[name]).map(|()| Outcome::Done))
    }

    /// The same for a hold, a release or an erasure.
    pub(crate) fn administer_case(&mut self, path: &str, action: Action) -> bool {
        let from_root = path.trim_start_matches('.');
        self.administer(Op::new(Kind::Case, path, action), |cluster| {
            let verb = match action {
                Action::EraseHeld => return cluster.erase_held(from_root),
                Action::Hold => "hold",
                Action::Release => "release",
                _ => "erase",
            };
            cluster.change_path(verb, from_root).map(|()| Outcome::Done)
        })
    }

    fn administer(&mut self, op: Op, command: impl FnOnce(&Cluster) -> Result<Outcome>) -> bool {
        let start = self.cluster.clock.now();
        let result = command(self.cluster).map_err(|error| Failure {
            call: "admin".to_owned(),
            errno: None,
            text: format!("{error:#}"),
        });
        let (is_done, span) = (result.is_ok(), Span { start, end: self.cluster.clock.now() });
        let outcome = result.unwrap_or_else(Outcome::Failed);
        self.calls.push(Call { mount: self.mount, op, span, outcome });
        is_done
    }
}

impl Drop for Agent<'_> {
    fn drop(&mut self) {
        // One that hangs in the kernel ends only with its mount.
        if self.process.kill().is_ok() && !self.cluster.hangs.load(Ordering::Relaxed) {
            let _killed = self.process.wait();
        }
    }
}

//! The target of a measurement: a directory, and the processes that serve it.

use std::fmt;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;

use crate::deployment::Deployment;
use crate::{local_disk, procstat};

/// The file system behind a target, as far as benchmarks need to know it.
pub(crate) trait Backing: fmt::Debug {
    /// Returns the processes of servers and mounts, for CPU accounting; empty if none are known.
    fn pids(&self) -> Vec<u32>;

    /// Returns what these processes have counted since they started; `None` if they do not count.
    ///
    /// # Errors
    /// If a process does not answer.
    fn counters(&self) -> Result<Option<Counters>> {
        Ok(None)
    }

    /// Remounts, for cold caches. Does nothing for a directory that we did not mount.
    ///
    /// # Errors
    /// If the file system cannot be mounted again.
    fn remount(&mut self) -> Result<()> {
        Ok(())
    }

    /// Waits until everything that was written below `dir` is as durable as the file system makes
    /// it. Returns false if no single call does that.
    ///
    /// # Errors
    /// If the call fails.
    fn make_durable(&self, _dir: &Path) -> Result<bool> {
        Ok(false)
    }

    /// Returns whether it belongs to another project. Its failure does not end a benchmark.
    fn is_peer(&self) -> bool {
        false
    }

    /// Returns the replicas of bftfs behind the mount, if there are any.
    fn deployment(&self) -> Option<&Deployment> {
        None
    }
}

/// Counters, summed over all processes of a target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Counters {
    /// Protocol messages sent by replicas and mounts.
    pub messages: u64,
    /// Operations that the replicas executed for the mount.
    pub operations: u64,
    /// Those of them that were ordered.
    pub ordered: u64,
}

/// An existing directory, possibly a mount that we did not set up.
#[derive(Debug)]
pub(crate) struct External;

impl Backing for External {
    fn pids(&self) -> Vec<u32> {
        Vec::new()
    }

    fn make_durable(&self, dir: &Path) -> Result<bool> {
        // syncfs(2) does not reach the server of a FUSE file system.
        let local = local_disk::is_local(dir);
        if local {
            rustix::fs::syncfs(File::open(dir)?)?;
        }
        Ok(local)
    }
}

/// One column of a benchmark.
#[derive(Debug)]
pub(crate) struct Target {
    /// The column's name.
    pub name: String,
    /// The directory for the benchmark, which leaves no files there.
    pub dir: PathBuf,
    /// The file system behind the directory.
    pub backing: Box<dyn Backing>,
}

impl Target {
    /// Returns a target for an existing directory.
    ///
    /// # Errors
    /// If it is not a directory.
    pub(crate) fn external(name: &str, dir: &Path) -> Result<Self> {
        let dir = fs::canonicalize(dir)
            .with_context(|| format!("--target {name}: cannot find {}", dir.display()))?;
        ensure!(dir.is_dir(), "--target {name}: {} is not a directory", dir.display());
        Ok(Self { name: name.to_owned(), dir, backing: Box::new(External) })
    }

    /// Starts to measure the resources that the target's processes use.
    ///
    /// # Errors
    /// If a process cannot be measured.
    pub(crate) fn meter(&self) -> Result<Meter> {
        let pids = self.backing.pids();
        let cpu = procstat::cpu_time(&pids)?;
        Ok(Meter { counters: self.backing.counters()?, cpu, pids })
    }

    /// Returns the resources used since `meter` was created. They are unknown if a process ended or
    /// was replaced in between: a benchmark continues when a replica is killed.
    ///
    /// # Errors
    /// If a process does not answer.
    pub(crate) fn usage(&self, meter: &Meter) -> Result<Usage> {
        let (Ok(cpu), true) = (procstat::cpu_time(&meter.pids), self.backing.pids() == meter.pids)
        else {
            eprintln!("target {}: a process has ended; its CPU time is unknown", self.name);
            return Ok(Usage::default());
        };
        let counters = self.backing.counters()?;
        Ok(Usage {
            cpu: (!meter.pids.is_empty()).then(|| cpu.saturating_sub(meter.cpu)),
            counters: counters.zip(meter.counters).map(|(after, before)| Counters {
                messages: after.messages.saturating_sub(before.messages),
                operations: after.operations.saturating_sub(before.operations),
                ordered: after.ordered.saturating_sub(before.ordered),
            }),
        })
    }
}

/// Counters at the start of a measurement.
#[derive(Debug)]
pub(crate) struct Meter {
    pids: Vec<u32>,
    cpu: Duration,
    counters: Option<Counters>,
}

/// Resources used by a target's processes during a measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// User and system CPU time; `None` if no process is known.
    pub cpu: Option<Duration>,
    /// Messages and operations; `None` if they are not counted.
    pub counters: Option<Counters>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[derive(Debug)]
    struct Process(u32);

    impl Backing for Process {
        fn pids(&self) -> Vec<u32> {
            vec![self.0]
        }
    }

    #[test]
    fn usage_is_unknown_after_a_process_has_ended() {
        let mut child = Command::new("sleep").arg("600").spawn().expect("sleep(1) exists");
        let backing = Box::new(Process(child.id()));
        let target = Target { name: "x".to_owned(), dir: PathBuf::new(), backing };
        let meter = target.meter().expect("it runs");
        assert!(target.usage(&meter).expect("it still runs").cpu.is_some());
        child.kill().and_then(|()| child.wait()).expect("it ends");
        assert_eq!(target.usage(&meter).expect("that is no error"), Usage::default());
        assert!(target.meter().is_err(), "nothing begins with a process that is not there");
    }
}

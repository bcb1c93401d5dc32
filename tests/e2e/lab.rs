//! A cluster for one test.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{Daemon, DevCluster, MountGuard, MountMode, UpOptions, find, interrupt};
use parking_lot::{Mutex, MutexGuard};
use tempfile::TempDir;

use crate::timing::bound;

/// Time that a test may take before it is taken for hung.
const TEST_PATIENCE: Duration = Duration::from_secs(240);

/// That, or as many seconds as the environment variable `BFTFS_PATIENCE` says.
fn patience() -> Duration {
    let seconds = std::env::var("BFTFS_PATIENCE").ok().and_then(|seconds| seconds.parse().ok());
    seconds.map_or_else(|| bound(TEST_PATIENCE), Duration::from_secs)
}

/// The timeout of a mount in a test that waits for it. The set-up has to end within it too.
pub(crate) fn short_timeout() -> String {
    let timeout = bound(Duration::from_secs(3)).min(Duration::from_secs(8));
    format!("{}s", timeout.as_secs())
}

/// Tests run side by side only in processes of their own (`.config/nextest.toml`). Within one, a
/// child of one test would inherit the open files of another, whose mount may be stopped.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
static SIGNALS: Once = Once::new();

/// All ways to carry out reads.
pub(crate) const MODES: [MountMode; 3] =
    [MountMode::Strict, MountMode::Relatime, MountMode::RoLookup];

/// A running cluster and a directory to work in.
#[derive(Debug)]
pub(crate) struct Lab {
    /// The cluster.
    pub cluster: DevCluster,
}

/// Runs `test` on a new cluster of `replicas` replicas; afterwards nothing of it is left.
///
/// Panics if the test fails, after it has shown the ends of all logs.
pub(crate) fn with_cluster(replicas: u32, test: impl FnOnce(&Lab) -> Result<()>) {
    with_options(|options| options.replicas = replicas, test);
}

/// The same, with more to choose.
pub(crate) fn with_options(
    choose: impl FnOnce(&mut UpOptions),
    test: impl FnOnce(&Lab) -> Result<()>,
) {
    let (_alone, mut dir) = alone();
    let cluster_dir = dir.path().join("cluster");
    let (done, watched) = mpsc::channel::<()>();
    watch(watched, cluster_dir.clone());

    let mut options = UpOptions::new(&cluster_dir);
    choose(&mut options);
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let cluster = DevCluster::up(&options)?;
        let lab = Lab { cluster };
        let outcome = catch_unwind(AssertUnwindSafe(|| test(&lab)));
        // Before the cluster is stopped: a program that ended says why at the end of its log.
        if !matches!(outcome, Ok(Ok(()))) {
            show_logs(&cluster_dir);
        }
        outcome.unwrap_or_else(|panic| resume_unwind(panic))
    }));
    drop(done);
    if !matches!(outcome, Ok(Ok(()))) {
        dir.disable_cleanup(true);
        eprintln!("kept for a look: {}", dir.path().display());
    }
    match outcome {
        Ok(outcome) => outcome.unwrap_or_else(|error| panic!("{error:#}")),
        Err(panic) => resume_unwind(panic),
    }
}

/// Waits until no other test runs in this process. Returns a directory for this one.
pub(crate) fn alone() -> (MutexGuard<'static, ()>, TempDir) {
    let alone = ONE_AT_A_TIME.lock();
    SIGNALS.call_once(|| interrupt::stop_clusters_on_signals().expect("signals can be handled"));
    (alone, new_directory())
}

impl Lab {
    /// Makes an empty directory beside the cluster, which every user may enter.
    pub(crate) fn directory(&self, name: &str) -> Result<PathBuf> {
        self.cluster.directory(name)
    }

    /// Mounts the cluster on a new directory, for all users.
    pub(crate) fn mount(&self, name: &str, mode: MountMode) -> Result<MountGuard> {
        self.mount_with(name, mode, &["--timeout", "20s"])
    }

    /// The same with further arguments.
    pub(crate) fn mount_with(
        &self,
        name: &str,
        mode: MountMode,
        extra: &[&str],
    ) -> Result<MountGuard> {
        let mut options = self.cluster.mount_request(name, mode)?;
        options.extra =
            ["-o", "allow_other"].iter().chain(extra).map(ToString::to_string).collect();
        self.cluster.mount(&options)
    }

    /// The last sequence number that each replica that answers has executed.
    pub(crate) fn executed(&self) -> Vec<Option<u64>> {
        let status = self.cluster.status();
        status.into_iter().map(|r| r.counters.map(|c| c.last_executed)).collect()
    }

    /// Waits until all replicas have executed the same, and at least up to `seq`.
    pub(crate) fn wait_until_level(&self, seq: u64, patience: Duration) -> Result<()> {
        self.wait_until_level_but(None, seq, patience)
    }

    /// The same of all replicas but `liar`.
    pub(crate) fn wait_until_level_but(
        &self,
        liar: Option<u32>,
        seq: u64,
        patience: Duration,
    ) -> Result<()> {
        let deadline = Instant::now() + patience;
        loop {
            let mut executed = self.executed();
            if let Some(liar) = liar {
                executed.remove(liar as usize);
            }
            let level = executed.iter().all(|e| *e == executed[0] && e.is_some_and(|e| e >= seq));
            if level {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "replicas are not level at {seq} or above after {patience:?}: {executed:?}"
            );
            thread::sleep(Duration::from_millis(50));
        }
    }
}

fn new_directory() -> TempDir {
    // A disk, not memory: journals are forced to it.
    let dir = tempfile::Builder::new().prefix("bftfs-e2e-").tempdir_in("/var/tmp");
    let dir = dir.expect("a directory for the test");
    let everybody = fs::Permissions::from_mode(0o755);
    fs::set_permissions(dir.path(), everybody).expect("tests act as other users too");
    dir
}

/// Ends everything if the test neither ends nor fails: a hung mount must not hang its callers.
fn watch(watched: mpsc::Receiver<()>, cluster: PathBuf) {
    thread::spawn(move || {
        let patience = patience();
        if watched.recv_timeout(patience) == Err(RecvTimeoutError::Timeout) {
            eprintln!("the test is not done after {patience:?}: it hangs");
            show_logs(&cluster);
            if let Err(error) = DevCluster::open(&cluster).and_then(|cluster| cluster.down()) {
                eprintln!("{error:#}");
            }
            std::process::exit(101);
        }
    });
}

fn show_logs(cluster: &Path) {
    for folder in [cluster.to_owned(), cluster.join("mounts")] {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let process = Daemon::at(&entry.path());
            if process.log().exists() {
                eprintln!("--- the end of {}:\n{}", process.log().display(), process.log_tail());
            }
        }
    }
}

/// Makes a folder whose `bftfs-node` is `program`, with further options for `run`.
pub(crate) fn with_more_options(program: &str, options: &str) -> Result<TempDir> {
    let (folder, program) = (tempfile::tempdir()?, find(program)?);
    let script = folder.path().join("bftfs-node");
    let add = format!("[ \"$1\" = run ] && set -- \"$@\" {options}");
    fs::write(&script, format!("#!/bin/sh\n{add}\nexec {} \"$@\"\n", program.display()))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    Ok(folder)
}

/// Runs a program that is to fail: returns what it says on standard error.
pub(crate) fn refused(program: &str, arguments: &[&str]) -> Result<String> {
    refused_with_status(program, arguments).map(|(_, said)| said)
}

/// The same, and its exit status.
pub(crate) fn refused_with_status(program: &str, arguments: &[&str]) -> Result<(i32, String)> {
    // A program that is not refused would run for ever.
    let mut command = std::process::Command::new("timeout");
    let seconds = bound(Duration::from_secs(30)).as_secs().to_string();
    command.args(["--kill-after=5", &seconds]).arg(find(program)?).args(arguments);
    let output = command.env_remove("RUST_BACKTRACE").output()?;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(!output.status.success(), "{program} {arguments:?} was not refused: {said}");
    ensure!(output.status.code() != Some(124), "{program} {arguments:?} runs on: {said}");
    ensure!(output.status.code() != Some(101), "{program} {arguments:?} panicked: {said}");
    Ok((output.status.code().context("a signal ended it")?, said))
}

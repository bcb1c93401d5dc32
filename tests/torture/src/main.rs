//! Works on three mounts while links and processes fail, and checks what programs saw, in the
//! manner of Jepsen. Start with `run.rs`: `workload.rs` works, `plan.rs` and `nemesis.rs` make
//! faults, and `check.rs` judges the `history.rs` of both.
//!
//! There are four or five replicas, so f is always 1. `--large` adds large files, `--cold` a
//! failing bucket, and `--old` replicas and a mount of the last release. One mount has `-o
//! async_append,async_write,compress`, and another little memory.
//!
//! After each round of about a minute, all faults are mended and every mount reads everything. The
//! checker sees only calls, results, times and faults. It requires:
//!
//! - Every change that has returned and closed its file is there once, also without an fsync and
//!   after a kill. One of each kind is made just before each fault of a mount. Before a kill, the
//!   mount is cut off and they are repeated, so that a change which returns too early is lost.
//!   Every run begins with such a kill. No file has contents that were never written.
//! - Reads are linearizable across mounts, and locks exclude, also those of transactions.
//! - Copied trees equal their source, and databases pass `integrity_check`.
//! - A snapshot has all that was safe and nothing later, and never changes. A retained log refuses
//!   every attack.
//! - Within its grace, a file's maker can rewrite and rename it. It refuses every attack of another
//!   client, and those of its maker after the grace, a hold or a restore. A held file cannot be
//!   erased, and an erased one is gone on all mounts.
//! - No call takes four minutes. None fails unless its mount is killed, or is away for more than 10
//!   s and cannot send its writes again.
//! - At the end, all files are unchanged, also in a cluster restored from a backup. A mount with
//!   `-o snapshot` shows them with their live inode numbers.
//!
//! In every third seed, one mount has `-o write_behind,soft`. Its calls may time out, like those of
//! the last release. If it is killed, or away for more than 10 s, it may lose changes that were not
//! synced and that no other mount has seen. A run also fails if it showed too little, for example
//! if a kind of work never succeeded or a liar did not lie.
//!
//! The first violation ends the run. Its directory is kept, with `report.json`, `history.jsonl`,
//! `plan.jsonl`, `faults.jsonl` and the logs. The seed repeats the faults, but not the timing of
//! the calls. New faults go into `tests/torture/src/plan.rs`.

mod agent;
mod calls;
mod check;
mod cluster;
mod contents;
mod history;
mod nemesis;
mod plan;
mod report;
mod run;
mod workload;

use std::path::{Path, PathBuf};
use std::process::{self, Command, ExitCode, Stdio};
use std::time::{Duration, SystemTime};
use std::{env, fs, io, thread};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{Garage, find, say};
use clap::{Parser, Subcommand};

use crate::calls::Program;
use crate::cluster::{BucketUse, Cluster, LIAR};
use crate::history::{Clock, Micros, SECOND};
use crate::plan::Temper;
use crate::report::Report;
use crate::run::Run;

/// The exit status if this machine cannot run the test, as in Automake.
const CANNOT_RUN: u8 = 77;

/// Works on three mounts while links, mounts and replicas fail, and checks that programs saw one
/// correct file system. Needs root
#[derive(Debug, Parser)]
#[command(name = "bftfs-torture", version)]
#[command(after_help = "Exit status: 0 passed, 1 failed, 2 wrong usage, 77 cannot run here.")]
struct Cli {
    /// Determines the faults and the choices of the programs, but not their timing. With a multiple
    /// of 3, one mount has `-o write_behind,soft` [default: any]
    #[arg(long)]
    seed: Option<u64>,
    /// How long to work. The backup at the end takes some more
    #[arg(long, default_value = "3", value_name = "N", value_parser = parse_minutes)]
    minutes: Micros,
    /// Replicas also lie, and are added, removed, replaced and moved. Needs the program
    /// bftfs-node-byzantine
    #[arg(long)]
    hostile: bool,
    /// Every fault of replicas is a change of members, so that all kinds of them come sooner
    #[arg(long, requires = "hostile")]
    only_changes: bool,
    /// Four organisations found the cluster, and two of them approve each change
    #[arg(long)]
    joint: bool,
    /// The directory with bftfs-node, bftfs-mount and bftfs-certs [default: those of this build]
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// The directory with those of the last release, which found the cluster, and run two replicas
    /// and a mount
    #[arg(long, value_name = "DIR", conflicts_with = "hostile")]
    old: Option<PathBuf>,
    /// Each mount also writes large files, which the others read
    #[arg(long)]
    large: bool,
    /// As --large, with tiny caches. Two replicas keep their contents on Garage, which fails too,
    /// and are replaced. Needs the program garage
    #[arg(long, conflicts_with = "old")]
    cold: bool,
    /// Where the directory of the run is made. It is kept if the run fails [default: /tmp]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    #[command(subcommand)]
    role: Option<Role>,
}

#[derive(Debug, Subcommand)]
enum Role {
    /// The run, in its namespaces
    #[command(hide = true)]
    Inside,
    /// A program that uses a mount
    #[command(hide = true)]
    Agent { root: PathBuf, scratch: PathBuf, origin: u64 },
}

fn parse_minutes(text: &str) -> Result<Micros, String> {
    let minutes = text.parse::<f64>().ok().filter(|minutes| (0.5..=100_000.0).contains(minutes));
    let minutes = minutes.ok_or("it must be a number from 0.5 to 100000")?;
    Ok(Duration::from_secs_f64(minutes * 60.0).as_secs() * SECOND)
}

fn main() -> ExitCode {
    let mut cli = Cli::parse();
    let ended = match cli.role.take() {
        None => isolate(&cli),
        Some(Role::Inside) => torture(cli),
        Some(Role::Agent { root, scratch, origin }) => {
            let program = Program { root, scratch, clock: Clock { origin } };
            agent::serve(&program).map(|()| ExitCode::SUCCESS)
        }
    };
    ended.unwrap_or_else(|error| {
        eprintln!("bftfs-torture: {error:#}");
        ExitCode::FAILURE
    })
}

/// Runs this program again in namespaces for processes and mounts. However this process ends, that
/// one sees the end of its input and exits, and the kernel removes all that it has started.
fn isolate(cli: &Cli) -> Result<ExitCode> {
    if !rustix::process::geteuid().is_root() {
        eprintln!("bftfs-torture: only root may make the namespaces of a testbed: run it as root");
        return Ok(CANNOT_RUN.into());
    }
    if cli.cold
        && let Err(error) = Garage::require()
    {
        eprintln!("bftfs-torture: {error}");
        return Ok(CANNOT_RUN.into());
    }
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "--pid", "--fork", "--mount-proc", "--"]).arg(env::current_exe()?);
    unshare.args(env::args_os().skip(1)).arg("inside").stdin(Stdio::piped());
    let mut inside = unshare.spawn().context("cannot run unshare(1)")?;
    let _alive = inside.stdin.take();
    Ok(if inside.wait()?.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn torture(cli: Cli) -> Result<ExitCode> {
    thread::spawn(|| {
        let _ended = io::copy(&mut io::stdin(), &mut io::sink());
        process::exit(1)
    });
    let old = cli.old.map(|old| programs(Some(old), false)).transpose()?;
    let programs = programs(cli.programs, cli.hostile)?;
    let sqlite = Command::new("sqlite3").arg("-version").output();
    sqlite.context("cannot run sqlite3: apt-get install sqlite3")?;
    let seed = cli.seed.unwrap_or_else(|| fastrand::u64(..1_000_000));
    let parent = cli.dir.unwrap_or_else(env::temp_dir);
    let dir = parent.join(format!("bftfs-torture-{seed}-{:06x}", fastrand::u32(..1 << 24)));
    fs::create_dir(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
    let dir = fs::canonicalize(dir)?;
    eprintln!("seed {seed}, programs of {}, in {}", programs.display(), dir.display());

    let temper = match (cli.hostile, cli.only_changes) {
        (false, _) => Temper::Benign,
        (true, false) => Temper::Hostile,
        (true, true) => Temper::Changing,
    };
    let began = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
    let clock = Clock::start();
    let (large, cold) = (cli.large || cli.cold, cli.cold.then(BucketUse::default));
    let mut report = Report { seed, began, large, cold, ..Report::default() };
    let ran = Cluster::start(&dir, &programs, old, seed, clock, cli.joint, cli.cold).and_then(
        |cluster| {
            report.promises = cluster.promises.into();
            let ran = Run::new(&cluster, &mut report, temper)
                .and_then(|mut run| run.torture(cli.minutes));
            let stopped = cluster.stop();
            ran.and(stopped)
        },
    );
    report.seconds = clock.now() / SECOND;
    report.error = ran.err().map(|error| format!("{error:#}"));
    report.passed = report.error.is_none() && report.violations.is_empty();
    report.kept = (!report.passed).then(|| dir.clone());
    let json = serde_json::to_string_pretty(&report)?;
    say(if cli.json { json.clone() } else { report.to_string() });
    if report.passed {
        fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
        return Ok(ExitCode::SUCCESS);
    }
    fs::write(dir.join("report.json"), json)?;
    Ok(ExitCode::FAILURE)
}

fn programs(chosen: Option<PathBuf>, hostile: bool) -> Result<PathBuf> {
    let folder = match chosen {
        Some(folder) => folder,
        None => find("bftfs-node")?.parent().map(Path::to_owned).context("it is in a folder")?,
    };
    for name in
        ["bftfs-node", "bftfs-mount", "bftfs-certs"].into_iter().chain(hostile.then_some(LIAR))
    {
        let found = folder.join(name).is_file();
        ensure!(found, "{} has no {name}: give a directory of built programs", folder.display());
    }
    Ok(fs::canonicalize(folder)?)
}

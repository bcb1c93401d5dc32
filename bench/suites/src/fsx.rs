//! fsx, the file system exerciser: random operations on one file whose every byte is known.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::harness::deployment::{Deployment, Mount};
use bftfs_dev::harness::progress::Progress;
use bftfs_dev::harness::report::{Report, RunPaths};
use bftfs_dev::harness::table::Table;
use bftfs_dev::{MountMode, say};
use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::LIKE_A_DISK;
use crate::limited::{Finished, run};
use crate::tool;

/// Version of the crate. With the same version, a seed always gives the same operations.
const VERSION: &str = "0.3.2";
/// Operations per run of the program, each with its own seed.
const RUN_OPERATIONS: u64 = 10_000;
/// Time limit of a run. No single operation should need a fraction of it.
const RUN_LIMIT: Duration = Duration::from_secs(600);
/// Operations of the run that detects whether the mount supports an operation.
const TRIAL_OPERATIONS: u64 = 40;
/// The file of 256 KiB stays delegated, but each block that was only written is dropped.
const LITTLE_MEMORY: &[&str] = &[LIKE_A_DISK, "--own-bytes", "400K", "-o", "cache=all"];
const ASYNC_WRITE: &str = "async-write";

/// Operations that every mount must support.
const ALWAYS: [&str; 8] =
    ["close_open", "read", "write", "truncate", "fsync", "fdatasync", "sendfile", "posix_fadvise"];
/// Operations that are included if the mount supports them.
const IF_OFFERED: [&str; 6] =
    ["mapread", "mapwrite", "invalidate", "posix_fallocate", "punch_hole", "copy_file_range"];
/// The messages by which fsx reports an unsupported operation.
const UNSUPPORTED_MESSAGES: [&str; 4] = ["EOPNOTSUPP", "ENOSYS", "ENODEV", "does not support"];

/// How the file system is mounted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    Strict,
    Relatime,
    /// With little memory
    RoLookup,
    /// The default with -o async_write, on a new file that is not delegated
    AsyncWrite,
    /// The default with -o write_behind
    WriteBehind,
}

impl Mode {
    /// Its mount, which has its name.
    fn mount(self) -> Mount<'static> {
        let mount =
            |mode: MountMode, arguments| Mount { mode, arguments, ..Mount::on(mode.name()) };
        match self {
            Self::Strict => mount(MountMode::Strict, &[LIKE_A_DISK]),
            Self::Relatime => mount(MountMode::Relatime, &[LIKE_A_DISK]),
            Self::RoLookup => mount(MountMode::RoLookup, LITTLE_MEMORY),
            Self::AsyncWrite => {
                Mount { arguments: &[LIKE_A_DISK, "-oasync_write"], ..Mount::on(ASYNC_WRITE) }
            }
            Self::WriteBehind => {
                Mount { arguments: &[LIKE_A_DISK, "-owrite_behind"], ..Mount::on("write-behind") }
            }
        }
    }
}

/// Options of `bftfs-bench fsx`.
#[derive(Debug, Args)]
pub struct FsxOptions {
    /// Operations per mode
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    operations: u64,
    /// First seed; every 10,000 operations use the next one
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Test only these modes [default: all]
    #[arg(long = "mode", value_name = "MODE,MODE", value_delimiter = ',', value_enum)]
    modes: Vec<Mode>,
    #[command(flatten)]
    paths: RunPaths,
}

/// The result of one mode.
#[derive(Debug, Default, Serialize)]
struct Exercise {
    /// Operations that the mount does not support.
    #[serde(rename = "not_there")]
    unsupported: Vec<&'static str>,
    /// Operations executed without a miscompare.
    operations: u64,
    seconds: f64,
    /// The failure with its seed, if there was one.
    failure: Option<String>,
}

/// Runs fsx in each mode, prints the results and writes the report.
///
/// # Errors
/// If fsx cannot run, or it failed in a mode.
pub fn exercise(options: &FsxOptions) -> Result<()> {
    let program = tool::installed("fsx", VERSION)?;
    let mut report = Report::new(&options.paths)?;
    let mut deployment = Deployment::start(&options.paths.dir, |defaults| defaults)?;
    let modes = if options.modes.is_empty() { Mode::value_variants() } else { &options.modes };
    let seeds = options.operations.div_ceil(RUN_OPERATIONS);
    let progress = Progress::new(modes.len() * usize::try_from(seeds)?);
    report.set("fsx", VERSION);
    report.set("seed", options.seed);
    // All modes run concurrently on one file system, which gives the replicas more to agree on.
    let mount = |mode: &Mode| Ok((mode.mount().name, deployment.mount(mode.mount())?));
    let mounts = modes.iter().map(mount).collect::<Result<Vec<_>>>()?;
    let exercises: Result<BTreeMap<_, _>> = thread::scope(|scope| {
        let begin = |(mode, point): (&'static str, PathBuf)| {
            let (program, deployment, progress) = (&program, &deployment, &progress);
            scope.spawn(move || {
                let fsx = Fsx::new(program, deployment, &point, mode)?;
                Ok((mode, fsx.exercise(options, progress, mode)?))
            })
        };
        let running: Vec<_> = mounts.into_iter().map(begin).collect();
        running.into_iter().map(|one| one.join().expect("it does not panic")).collect()
    });
    let exercises = exercises?;
    deployment.unmount()?;
    drop(progress);
    let mut table = Table::new(&["fsx"], ["operations", "per second", "unsupported", "failure"]);
    let mut failures = Vec::new();
    for (mode, Exercise { unsupported, operations, seconds, failure }) in &exercises {
        let rate = format!("{:.0}", *operations as f64 / seconds);
        let result = failure.as_ref().map_or("none", |_| "see below").to_owned();
        table.row(&[mode], [operations.to_string(), rate, unsupported.join(", "), result]);
        failures.extend(failure.as_ref().map(|failure| format!("\n{mode}: {failure}\n")));
    }
    say(format_args!("{table}\n{}", failures.concat()));
    report.add("modes", &exercises);
    report.finish()?;
    ensure!(failures.is_empty(), "fsx fails in {} modes", failures.len());
    Ok(())
}

/// The program, with its directories for one mount.
struct Fsx<'a> {
    program: &'a Path,
    file: PathBuf,
    logs: PathBuf,
    /// The start of its configuration.
    settings: &'static str,
}

impl<'a> Fsx<'a> {
    /// Uses a new directory on the mount, or for [`ASYNC_WRITE`] the root, which is not delegated.
    fn new(program: &'a Path, deployment: &Deployment, mount: &Path, mode: &str) -> Result<Self> {
        let dir = mount.join(mode);
        fs::create_dir(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
        let file = if mode == ASYNC_WRITE { mount.join("file") } else { dir.join("file") };
        // A stat after each write would send it before another can join it.
        let settings = if mode == ASYNC_WRITE { "nosizechecks = true\n" } else { "" };
        let logs = deployment.cluster.directory(&format!("log-{mode}"))?;
        Ok(Self { program, file, logs, settings })
    }

    fn exercise(&self, options: &FsxOptions, progress: &Progress, mode: &str) -> Result<Exercise> {
        let mut done = Exercise::default();
        let mut supported = ALWAYS.to_vec();
        // A file is new only until its last close.
        supported.retain(|operation| mode != ASYNC_WRITE || *operation != "close_open");
        for operation in IF_OFFERED {
            let finished = self.run(&["write", operation], options.seed, TRIAL_OPERATIONS)?;
            match finished.success() {
                true => supported.push(operation),
                false if is_unsupported(&finished.failure_message()) => {
                    done.unsupported.push(operation);
                }
                false => {
                    done.failure =
                        Some(format!("{operation} alone: {}", finished.failure_message()));
                    return Ok(done);
                }
            }
        }
        for seed in options.seed.. {
            let operations = RUN_OPERATIONS.min(options.operations - done.operations);
            let label = format!("{mode}: {operations} operations, seed {seed}");
            progress.begin(&label);
            let finished = self.run(&supported, seed, operations)?;
            done.seconds += finished.took.as_secs_f64();
            if !finished.success() {
                progress.end(&format!("{label}: FAILED"));
                done.failure = Some(format!("{label}: {}", finished.failure_message()));
                return Ok(done);
            }
            progress.end(&format!("{label}: {:.1} s", finished.took.as_secs_f64()));
            done.operations += operations;
            if done.operations >= options.operations {
                break;
            }
        }
        Ok(done)
    }

    /// Executes `count` of these operations, with equal weights, on a new file.
    fn run(&self, operations: &[&str], seed: u64, count: u64) -> Result<Finished> {
        let config = self.logs.join("fsx.toml");
        fs::write(&config, [self.settings, &weights(operations)].concat())?;
        if self.file.exists() {
            fs::remove_file(&self.file)?;
        }
        let mut fsx = Command::new(self.program);
        fsx.arg("-f").arg(&config).arg("-P").arg(&self.logs);
        fsx.args(["-S", &seed.to_string(), "-N", &count.to_string()]);
        fsx.arg(&self.file).env_remove("RUST_BACKTRACE");
        run(&mut fsx, &self.logs.join("run"), RUN_LIMIT)
    }
}

/// Returns a configuration with only these operations.
fn weights(operations: &[&str]) -> String {
    let weight = |name: &&str| {
        let weight = if operations.contains(name) { 1.0 } else { 0.0 };
        format!("{name} = {weight:.1}\n")
    };
    let all = ALWAYS.iter().chain(&IF_OFFERED);
    format!("[weights]\n{}", all.map(weight).collect::<String>())
}

fn is_unsupported(failure: &str) -> bool {
    UNSUPPORTED_MESSAGES.iter().any(|words| failure.contains(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_names_every_operation() {
        let text = weights(&["write", "mapread"]);
        assert_eq!(text.matches("= 1.0").count(), 2, "{text}");
        assert_eq!(text.matches("= 0.0").count(), ALWAYS.len() + IF_OFFERED.len() - 2, "{text}");
    }

    #[test]
    fn unsupported_operations_differ_from_failures() {
        let panic = "called `Result::unwrap()` on an `Err` value: ";
        assert!(is_unsupported(&format!("{panic}EOPNOTSUPP")));
        assert!(!is_unsupported(&format!("{panic}EIO")));
        assert!(!is_unsupported("miscompare: offset= 0x10, size = 0x20"));
    }
}

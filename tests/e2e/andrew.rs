//! The five phases of the Andrew benchmark.

use std::process::{Child, Command};
use std::thread;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{MountGuard, MountMode, find};
use fastrand::Rng;

use crate::crashes::backup;
use crate::failover::catches_up;
use crate::lab::{Lab, with_cluster};

const PHASES: [&str; 5] = ["mkdir", "copy", "stat", "read", "make"];
/// Calls of the benchmark after which it is in the midst of copying the tree.
const COPYING_CALLS: u64 = 1000;

#[test]
fn the_andrew_benchmark_completes_although_a_backup_is_killed() {
    with_cluster(4, |lab| {
        run_phases(lab, MountMode::RoLookup, |bench, mount| {
            let victim = backup(lab)?;
            ensure!(makes_calls(bench, mount, COPYING_CALLS)?, "it ended before the kill");
            lab.cluster.kill(victim)?;
            ensure!(makes_calls(bench, mount, COPYING_CALLS)?, "it did little after the kill");
            Ok(())
        })
    });
}

/// Waits until the mount has served so many more calls. Returns false if the benchmark ends before.
fn makes_calls(bench: &mut Child, mount: &MountGuard, more: u64) -> Result<bool> {
    let calls = || -> Result<u64> {
        let counters = mount.counters()?;
        let kinds = counters.other["fuse"].as_object().context("a mount counts its calls")?;
        Ok(kinds.values().filter_map(|kind| kind["count"].as_u64()).sum())
    };
    let enough = calls()? + more;
    loop {
        let has_ended = bench.try_wait()?.is_some();
        let is_enough = calls()? >= enough;
        if is_enough || has_ended {
            return Ok(is_enough);
        }
        thread::sleep(Duration::from_millis(10));
    }
}

/// Runs the benchmark, and meanwhile something else.
fn run_phases(
    lab: &Lab,
    mode: MountMode,
    meanwhile: impl FnOnce(&mut Child, &MountGuard) -> Result<()>,
) -> Result<()> {
    let mount = lab.mount("mnt", mode)?;
    let report = lab.directory("report")?.join("andrew.json");
    let mut bench = Command::new(find("bftfs-bench")?);
    bench.args(["andrew", "--runs", "1", "--target"]);
    bench.arg(format!("here={}", mount.point().display())).arg("--json").arg(&report);
    let mut bench = bench.spawn()?;
    let disturbed = meanwhile(&mut bench, &mount);
    let status = bench.wait()?;
    disturbed?;
    ensure!(status.success(), "the benchmark ends with {status}");
    let report: serde_json::Value = serde_json::from_slice(&fs::read(report)?)?;
    for phase in PHASES {
        let seconds = report["columns"]["here"][phase].as_f64();
        ensure!(seconds.is_some_and(|s| s > 0.0), "{phase} took {seconds:?} seconds: {report}");
    }
    ensure!(fs::read_dir(mount.point())?.next().is_none(), "the benchmark cleans up");
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn the_andrew_benchmark_runs() {
        with_cluster(4, |lab| run_phases(lab, MountMode::Strict, |_, _| Ok(())));
    }

    #[test]
    fn the_andrew_benchmark_completes_although_any_node_is_killed_at_any_moment() {
        let given = env::var("BFTFS_SEED").ok().map(|seed| seed.parse().expect("a number"));
        let seed = given.unwrap_or(1);
        println!("moments and victims are those of BFTFS_SEED={seed}");
        let mut numbers = Rng::with_seed(seed);
        with_cluster(4, |lab| {
            run_phases(lab, MountMode::Strict, |bench, _| {
                while bench.try_wait()?.is_none() {
                    thread::sleep(Duration::from_millis(numbers.u64(..2000)));
                    let victim = numbers.u32(..4);
                    lab.cluster.kill(victim)?;
                    thread::sleep(Duration::from_millis(numbers.u64(..2000)));
                    lab.cluster.restart(victim)?;
                    // One at a time: until it has caught up, it is one of the f.
                    catches_up(lab, victim)?;
                }
                Ok(())
            })
        });
    }
}

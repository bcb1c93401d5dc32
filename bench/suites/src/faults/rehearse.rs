//! The upgrade of `docs/upgrading.md`, rehearsed while users work. The longest time for which they
//! waited is reported.

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use bftfs_dev::harness::output;
use bftfs_dev::say;
use clap::Args;
use serde_json::{Value, json};

use super::load::{Load, longest_pause};
use super::testbed::{Testbed, wait_for};

/// Time in which users work undisturbed, before and after.
const CALM: Duration = Duration::from_secs(1);

/// Options of `bftfs-bench rehearse`.
#[derive(Debug, Args)]
pub struct RehearseOptions {
    /// What to rehearse
    #[arg(value_parser = ["upgrade"], default_value = "upgrade")]
    day: String,
    #[command(flatten)]
    paths: output::RunPaths,
    /// Directory with `bftfs-node` and `bftfs-mount` of the release to begin with
    #[arg(long, value_name = "DIR")]
    old: Option<PathBuf>,
}

/// Restarts one replica after the other with the programs of this build, and prints what users
/// noticed.
///
/// # Errors
/// If a call of a user failed, or the cluster is not whole in the end.
pub fn run(options: &RehearseOptions) -> Result<()> {
    options.paths.check()?;
    let testbed = Testbed::of(&options.paths.dir, [].into(), options.old.clone())?;
    let (cluster, load) = (&testbed.cluster, Load::start(testbed.mount.point())?);
    thread::sleep(CALM);
    let start = Instant::now();
    for id in 0..cluster.replicas() {
        cluster.install(id, None)?;
        cluster.restart(id)?;
        wait_for(&format!("replica {id} does not become ready"), || {
            let counters = cluster.status_of(id).counters?;
            counters.other.get("unready").is_some_and(Value::is_null).then_some(())
        })?;
    }
    testbed.settle()?;
    let mended_s = start.elapsed().as_secs_f64();
    thread::sleep(CALM);
    let waited_ms = longest_pause(&load.stop()?, start, Instant::now()).as_secs_f64() * 1e3;
    say(format_args!("The upgrade took {mended_s:.1} s, and users waited for {waited_ms:.0} ms."));
    let notice = json!({"day": options.day, "waited_ms": waited_ms, "mended_s": mended_s});
    options.paths.write(&[notice])
}

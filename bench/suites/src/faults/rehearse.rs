//! The upgrade of `docs/upgrading.md`, rehearsed while users work. The longest time for which they
//! waited is reported.

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use bftfs_dev::harness::report::RunPaths;
use bftfs_dev::harness::wait::Wait;
use bftfs_dev::{UpOptions, say};
use clap::Args;
use serde_json::{Value, json};

use super::deploy;
use super::load::{Load, longest_pause};

/// Time in which users work undisturbed, before and after.
const CALM: Duration = Duration::from_secs(1);

/// Options of `bftfs-bench rehearse`.
#[derive(Debug, Args)]
pub struct RehearseOptions {
    /// What to rehearse
    #[arg(value_parser = ["upgrade"], default_value = "upgrade")]
    day: String,
    #[command(flatten)]
    paths: RunPaths,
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
    let deployment =
        deploy(&options.paths.dir, |it| UpOptions { programs: options.old.clone(), ..it })?;
    let (cluster, load) = (&deployment.cluster, Load::start(deployment.point())?);
    thread::sleep(CALM);
    let start = Instant::now();
    for id in 0..cluster.replicas() {
        cluster.install(id, None)?;
        cluster.restart(id)?;
        Wait::SHORT.until(&format!("replica {id} does not become ready"), || {
            let counters = cluster.status_of(id).counters;
            Ok(counters.is_some_and(|it| it.other.get("unready").is_some_and(Value::is_null)))
        })?;
    }
    deployment.catch_up()?;
    let mended_s = start.elapsed().as_secs_f64();
    thread::sleep(CALM);
    let waited_ms = longest_pause(&load.stop()?, start, Instant::now()).as_secs_f64() * 1e3;
    say(format_args!("The upgrade took {mended_s:.1} s, and users waited for {waited_ms:.0} ms."));
    let notice = json!({"day": options.day, "waited_ms": waited_ms, "mended_s": mended_s});
    options.paths.write(&[notice])
}

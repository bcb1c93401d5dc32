//! The primary is killed under load, repeatedly.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use bftfs_dev::harness::progress::Progress;
use bftfs_dev::harness::stats::Summary;
use bftfs_dev::harness::table::Table;
use bftfs_dev::say;
use bftfs_proto::config::LEASE_NANOS;
use rustix::process::Signal;
use serde::Serialize;

use super::deploy;
use super::load::{Load, longest_pause};

/// Time without faults between two kills.
const RECOVERY_TIME: Duration = Duration::from_millis(500);
/// Time after which a killed replica takes part again: until then, mounts may use answers that it
/// promised to recall.
const LEASE: Duration = Duration::from_nanos(LEASE_NANOS);

/// The results.
#[derive(Debug, Serialize)]
pub(super) struct Killed {
    /// From SIGKILL of the primary to the end of the first call that started after it.
    pub resumed_ms: Summary,
    /// The longest time without a completed call, from the kill until the load had recovered.
    pub pause_ms: Summary,
    /// Every sample of `resumed_ms`.
    pub samples_ms: Vec<f64>,
}

/// Kills the primary `kills` times. Each one is restarted before the next is killed.
pub(super) fn measure(dir: &Path, kills: usize) -> Result<Killed> {
    let deployment = deploy(dir, |defaults| defaults)?;
    let load = Load::start(deployment.point())?;
    let progress = Progress::new(kills);
    let mut moments = Vec::with_capacity(kills);
    for number in 1..=kills {
        deployment.catch_up()?;
        thread::sleep(RECOVERY_TIME);
        let primary = deployment.cluster.latest()?.primary;
        let label = format!("kill {number}: replica {primary}");
        progress.begin(&label);
        let moment = Instant::now();
        deployment.cluster.replica(primary)?.signal(Signal::KILL)?;
        let resumed = load.resumed(moment)?;
        progress.end(&format!("{label}: {:.0} ms", ms(resumed)));
        moments.push((moment, resumed));
        thread::sleep(RECOVERY_TIME);
        deployment.cluster.restart(primary)?;
        thread::sleep(LEASE);
    }
    let done = load.stop()?;
    let samples_ms: Vec<f64> = moments.iter().map(|(_, resumed)| ms(*resumed)).collect();
    let pause = |(moment, resumed): &(Instant, Duration)| {
        ms(longest_pause(&done, *moment, *moment + *resumed + RECOVERY_TIME))
    };
    let pauses: Vec<f64> = moments.iter().map(pause).collect();
    let summary = |samples: &[f64]| Summary::of(samples).expect("kills are at least one");
    let (resumed_ms, pause_ms) = (summary(&samples_ms), summary(&pauses));
    drop(progress);
    let title = format!("the primary is killed, {kills} times");
    let mut table = Table::new(&[&title], ["median", "worst"]);
    let cells = |it: Summary| [it.median, it.max].map(|value| format!("{value:.0} ms"));
    table.row(&["until the next call succeeds"], cells(resumed_ms));
    table.row(&["longest pause between two calls"], cells(pause_ms));
    say(table);
    Ok(Killed { resumed_ms, pause_ms, samples_ms })
}

pub(super) fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

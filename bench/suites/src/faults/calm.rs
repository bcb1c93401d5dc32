//! A load without any fault, so that every suspicion of a primary is false.

use std::collections::BTreeMap;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bftfs_dev::harness::interrupt;
use bftfs_dev::harness::progress::Progress;
use serde::Serialize;

use super::kill::ms;
use super::load::{Load, longest_pause};
use super::testbed::Testbed;

/// The results.
#[derive(Debug, Serialize)]
pub(super) struct Calm {
    /// Duration of the load.
    pub minutes: u16,
    /// Calls that it made.
    pub calls: usize,
    /// The longest time without a completed call.
    pub pause_ms: f64,
    /// How often a replica suspected its primary, by reason.
    pub suspicions: BTreeMap<String, u64>,
    /// How often the primary was replaced.
    pub views: u64,
}

/// Keeps a healthy cluster busy for `minutes`.
pub(super) fn measure(dir: &Path, minutes: u16) -> Result<Calm> {
    let testbed = Testbed::new(dir, [].into())?;
    let load = Load::start(testbed.mount.point())?;
    let (progress, start) = (Progress::new(minutes.into()), Instant::now());
    for minute in 1..=minutes {
        let label = format!("minute {minute} without faults");
        progress.begin(&label);
        for _ in 0..60 {
            interrupt::check()?;
            thread::sleep(Duration::from_secs(1));
        }
        let (view, suspicions) = (testbed.cluster.latest()?.view, suspicions(&testbed)?);
        progress.end(&format!("{label}: view {view}, suspicions {suspicions:?}"));
    }
    let (end, done) = (Instant::now(), load.stop()?);
    Ok(Calm {
        minutes,
        calls: done.len(),
        pause_ms: ms(longest_pause(&done, start, end)),
        suspicions: suspicions(&testbed)?,
        views: testbed.cluster.latest()?.view,
    })
}

/// Adds up the suspicions of all replicas.
fn suspicions(testbed: &Testbed) -> Result<BTreeMap<String, u64>> {
    let mut all = BTreeMap::new();
    for id in 0..testbed.cluster.replicas() {
        let counts = testbed.wait_for(id, 0)?.other.remove("suspicions");
        let counts = counts.with_context(|| format!("replica {id} does not count suspicions"))?;
        for (why, count) in serde_json::from_value::<BTreeMap<String, u64>>(counts)? {
            *all.entry(why).or_default() += count;
        }
    }
    Ok(all)
}

//! What a large file costs in this release and in an earlier one.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{Durability, MountMode};
use serde_json::json;

use crate::clusters::REPLICAS;
use crate::figure::{self, compare_quantities};
use crate::fill::CHUNK_BYTES;
use crate::free_space::FreeSpace;
use crate::output::RunPaths;
use crate::sequential::Sequential;
use crate::store::testbed::{Plan, Testbed};
use crate::{caches, local_disk, procstat};

const STEPS: [&str; 2] = ["write, fsync", "read, cold"];
const QUANTITIES: [&str; 6] = [
    "rate",
    "CPU seconds",
    "a replica's peak bytes",
    "the mount's peak bytes",
    "replicas read per byte",
    "replicas write per byte",
];

/// Measures a file of `mebibytes` with the programs in `old` and with our own, and reports that.
pub(super) fn run(old: &Path, mebibytes: usize, rounds: usize, paths: &RunPaths) -> Result<()> {
    for name in ["bftfs-node", "bftfs-mount", "bftfs-certs"] {
        ensure!(old.join(name).is_file(), "--old {}: it has no {name}", old.display());
    }
    let bytes = (mebibytes * CHUNK_BYTES) as u64;
    FreeSpace::of(&paths.dir).require(2 * u64::from(REPLICAS) * bytes, "--mebibytes")?;
    let (durability, mode) = (Durability::Sync, MountMode::default());
    let plan = Plan { parent: paths.dir.clone(), replicas: REPLICAS, durability, mode };
    let (cases, mut dropped) = (["old", "new"].map(String::from), true);
    let figures = compare_quantities(STEPS, QUANTITIES, &cases, rounds, |_, case| {
        // A new cluster has no memory and no garbage from the round before.
        let mut testbed = Testbed::with_programs(&plan, [Some(old), None][case])?;
        let dir = testbed.point().join("new");
        fs::create_dir(&dir)?;
        let file = Sequential::new(&dir, mebibytes);
        let write = measure(&testbed, bytes, || {
            let rate = file.write()?;
            testbed.settle(&testbed.admin()?).map(|()| rate)
        })?;
        testbed.remount()?;
        dropped &= caches::drop_kernel_caches();
        Ok(vec![write, measure(&testbed, bytes, || file.read(Duration::MAX))?])
    })?;
    let disk = local_disk::file_system(&paths.dir);
    let caches = if dropped { "dropped" } else { "kept: dropping needs root" };
    let notes = format!(
        "{mebibytes} MiB, {rounds} rounds, {REPLICAS} replicas that share one {disk}.\n\
         The costs of a write include the next checkpoint. The kernel's caches were {caches}."
    );
    let options = json!({
        "old": old, "mebibytes": mebibytes, "rounds": rounds, "disk": disk, "caches": caches,
    });
    figure::report(&figures, &notes, &options, paths)
}

/// Returns the [`QUANTITIES`] of `work`, which moves `bytes` and returns its rate.
fn measure(testbed: &Testbed, bytes: u64, work: impl FnOnce() -> Result<f64>) -> Result<[f64; 6]> {
    let pids = testbed.pids();
    let all = pids.split_last().filter(|(_, replicas)| replicas.len() == REPLICAS as usize);
    let (&mount, replicas) = all.context("a replica or the mount has ended")?;
    let per_byte = |count: fn(u32) -> Result<u64>| -> Result<f64> {
        replicas.iter().map(|&pid| Ok(count(pid)? as f64 / bytes as f64)).sum()
    };
    let peak = |pid| procstat::memory(pid).map(|(_, peak)| peak as f64);
    pids.iter().copied().try_for_each(procstat::reset_peak)?;
    let (read, written) = (per_byte(procstat::read)?, per_byte(procstat::written)?);
    let cpu = procstat::cpu_time(&pids)?;
    Ok([
        work()?,
        procstat::cpu_time(&pids)?.saturating_sub(cpu).as_secs_f64(),
        replicas.iter().try_fold(0.0, |most, &pid| peak(pid).map(|peak| peak.max(most)))?,
        peak(mount)?,
        per_byte(procstat::read)? - read,
        per_byte(procstat::written)? - written,
    ])
}

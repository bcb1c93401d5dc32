//! Removes a large file from two clusters of one replica. In the second, a snapshot keeps it.

use anyhow::{Context as _, Result, ensure};
use bftfs_fs::{Operation, ROOT};

use super::{Options, Part, remove, take};
use crate::figure::{Figure, timed};
use crate::fill::{self, CHUNK_BYTES};
use crate::free_space::FreeSpace;
use crate::store::client::Client;
use crate::store::large::write;
use crate::store::testbed::Testbed;
use crate::{interrupt, procstat};

const FILE: &str = "large";
/// What [`remove_file`] returns.
const REMOVAL: [&str; 4] = ["wall seconds", "CPU seconds", "read bytes", "peak resident bytes"];
/// What [`remove_snapshot`] returns.
const REST: [&str; 2] = ["used bytes", "resident bytes"];

pub(super) fn measure(options: &Options, figures: &mut Vec<Figure>) -> Result<()> {
    if !options.has(Part::Large) {
        return Ok(());
    }
    let bytes = options.large_bytes;
    // In the journal and the store of both.
    FreeSpace::of(&options.paths.dir).require(bytes.0.saturating_mul(4), "--large-bytes")?;
    let mut twins = [Testbed::new(&options.plan(1))?, Testbed::new(&options.plan(1))?];
    fill::run_parallel_with_progress(&format!("files of {bytes}"), 2, 2, |twin| {
        let path = twins[twin].point().join(FILE);
        write(&twins[twin], &path, bytes.0.div_ceil(CHUNK_BYTES as u64)).map(drop)
    })?;
    for (twin, operation) in twins.iter_mut().zip([Operation::Null, take(0)]) {
        twin.unmount()?;
        let admin = twin.admin()?;
        admin.order(operation)?;
        twin.settle(&admin)?;
        // A new process has no contents in its cache, and no memory left over from writing.
        twin.start()?;
    }
    let [plain, kept] = &twins;
    let removals = [remove_file(plain)?, remove_file(kept)?];
    ensure!(kept.admin()?.history()?.bytes >= bytes.0, "the snapshot has not kept the file");
    figures.extend(Figure::of_twins(&format!("rm of {bytes}, one replica"), REMOVAL, removals));
    let rests = [remove_snapshot(plain)?, remove_snapshot(kept)?];
    figures.extend(Figure::of_twins("after the last, one replica", REST, rests));
    Ok(())
}

/// Times end when the last block is removed. Reads and memory include the next checkpoint.
fn remove_file(testbed: &Testbed) -> Result<[f64; 4]> {
    let (admin, pid) = (testbed.admin()?, testbed.pid()?);
    testbed.settle(&admin)?;
    procstat::reset_peak(pid)?;
    let before = procstat::read(pid)?;
    let [wall, cpu] = timed(&[pid], || admin.unlink(ROOT, FILE).and_then(|()| sweep(&admin)))?;
    testbed.settle(&admin)?;
    let read = procstat::read(pid)?.checked_sub(before).context("the replica has ended")?;
    Ok([wall, cpu, read as f64, testbed.memory()?.peak.0 as f64])
}

fn remove_snapshot(testbed: &Testbed) -> Result<[f64; 2]> {
    let admin = testbed.admin()?;
    for snapshot in admin.history()?.snapshots {
        admin.order(remove(snapshot.number))?;
    }
    sweep(&admin)?;
    // The store keeps the checkpoint before the last.
    (0..2).try_for_each(|_| testbed.settle(&admin))?;
    Ok([admin.capacity()?.used_bytes, testbed.memory()?.resident.0].map(|bytes| bytes as f64))
}

/// Orders operations, each of which removes some garbage, until one changes nothing.
fn sweep(admin: &Client) -> Result<()> {
    while admin.capacity()? != admin.capacity()? {
        interrupt::check()?;
    }
    Ok(())
}

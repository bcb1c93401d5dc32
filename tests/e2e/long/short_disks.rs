//! Nearly full disks of replicas whose packs take long to go cold.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use anyhow::{Result, ensure};
use bftfs_dev::{MountGuard, MountMode, wait_until};
use rustix::io::Errno;
use serde_json::Value;

use super::{PATIENCE, field};
use crate::history_space::{contents, pass_checkpoints};
use crate::lab::{Lab, with_cluster};
use crate::small_disk::SmallDisk;
use crate::timing::bound;

const DISK_BYTES: u64 = 400 << 20;
/// Room for a segment of the journal and for small writes of the store, but not for large ones.
const SHORT_BYTES: u64 = 53 << 20;
/// The file `old` fills a few packs.
const BLOCKS: u32 = 96;

fn cold_disk(lab: &Lab, id: u32) -> Result<SmallDisk> {
    let bucket = lab.directory(&format!("bucket-{id}"))?;
    let settings = bucket.with_extension("toml");
    fs::write(&settings, format!("directory = \"{}\"\nsettle = \"1h\"", bucket.display()))?;
    lab.cluster.set_options(id, &["--pack-size=1", &format!("--cold={}", settings.display())])?;
    SmallDisk::under(lab, id, DISK_BYTES)
}

fn await_field(lab: &Lab, id: u32, name: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
    let has_come = wait_until(bound(PATIENCE), || holds(&field(lab, id, name)));
    ensure!(has_come, "{name} of replica {id}: {}", field(lab, id, name));
    Ok(())
}

/// Returns when these replicas have packs of the file `old` that wait to go cold.
fn mount_and_fill(lab: &Lab, cold: &[u32]) -> Result<MountGuard> {
    let mount = lab.mount_with("files", MountMode::Relatime, &["-o", "cache=none"])?;
    fs::write(mount.point().join("old"), contents(BLOCKS))?;
    pass_checkpoints(lab, 1)?;
    for &id in cold {
        await_field(lab, id, "store", |store| store["cold"]["waiting_bytes"].as_u64() > Some(0))?;
    }
    Ok(mount)
}

fn make_short(lab: &Lab, disks: &[SmallDisk]) -> Result<()> {
    disks.iter().try_for_each(|disk| disk.leave_free(SHORT_BYTES))?;
    let all = Value::from(vec!["scarce"; disks.len()]);
    await_field(lab, 0, "disks", |reported| *reported == all)
}

fn reads_and_removes(mount: &MountGuard) -> Result<()> {
    let old = mount.point().join("old");
    ensure!(fs::read(&old)? == contents(BLOCKS));
    Ok(fs::remove_file(old)?)
}

#[test]
fn equal_disks_serve_reads_and_removals_also_after_a_restart_of_two_replicas() {
    with_cluster(4, |lab| {
        let disks = (0..4).map(|id| cold_disk(lab, id)).collect::<Result<Vec<_>>>()?;
        let mount = mount_and_fill(lab, &[0, 1, 2, 3])?;
        let small = mount.point().join("small");
        fs::write(&small, "text")?;
        make_short(lab, &disks)?;
        // A store that waited for room in the first one would keep the cluster from the second.
        pass_checkpoints(lab, 2)?;
        ensure!(fs::read(&small)? == b"text");
        fs::remove_file(small)?;

        for id in [2, 3] {
            lab.cluster.restart(id)?;
        }
        reads_and_removes(&mount)
    });
}

#[test]
fn writes_that_go_on_after_enospc_do_not_fill_the_journal() {
    /// One disk report in each second takes twice as long to reach the next checkpoint.
    const EARLY: Duration = Duration::from_secs(55);
    with_cluster(1, |lab| {
        let disks = [cold_disk(lab, 0)?];
        let mount = mount_and_fill(lab, &[0])?;
        let (log, bytes) = (File::create_new(mount.point().join("log"))?, vec![1; 1 << 20]);
        make_short(lab, &disks)?;
        // Together they are more than the journal and the disk have room for.
        for round in 0..10 {
            let stable = lab.cluster.counters(0)?.last_stable;
            for _ in 0..10 {
                let written = log.write_at(&bytes, 0).map_err(|it| Errno::from_io_error(&it));
                ensure!(written == Err(Some(Errno::NOSPC)), "round {round}: {written:?}");
            }
            let has_checkpoint = || field(lab, 0, "last_stable").as_u64() > Some(stable);
            ensure!(wait_until(EARLY, has_checkpoint), "round {round}: no early checkpoint");
        }
        reads_and_removes(&mount)
    });
}

/// A replica that waits for room stays connected, and executes nothing.
#[test]
fn a_peer_counts_as_failed_while_it_stays_a_checkpoint_behind() {
    with_cluster(4, |lab| {
        let disk = cold_disk(lab, 3)?;
        let _mount = mount_and_fill(lab, &[3])?;
        disk.leave_free(8 << 20)?;
        pass_checkpoints(lab, 1)?;
        await_field(lab, 3, "unready", |why| why.to_string().contains("its disk is full"))?;
        pass_checkpoints(lab, 2)?;
        await_field(lab, 0, "verdict", |verdict| {
            let advice = verdict["advice"].to_string();
            verdict["faults_tolerated"] == 0
                && advice.contains("replica 3 does not take part: it is far behind")
        })?;
        disk.leave_free(DISK_BYTES)?;
        await_field(lab, 0, "verdict", |verdict| verdict["faults_tolerated"] == 1)
    });
}

//! Small disks, and what happens when they fill.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bftfs_dev::{MountMode, wait_until};
use rustix::fs::copy_file_range;
use rustix::io::Errno;

use crate::admin::admin;
use crate::history_space::{contents, pass_checkpoints};
use crate::lab::{Lab, with_cluster};
use crate::small_disk::SmallDisk;
use crate::timing::bound;

/// What each replica has.
const DISK_BYTES: u64 = 400 << 20;
/// How long it may take until removed files have left the disk: some checkpoints.
const PATIENCE: Duration = Duration::from_secs(120);

#[test]
fn clients_are_told_that_disks_are_full_and_make_room_by_removing_files() {
    with_cluster(4, |lab| {
        let disks: Result<Vec<SmallDisk>> =
            (0..4).map(|id| SmallDisk::under(lab, id, DISK_BYTES)).collect();
        let _disks = disks?;
        let mount = lab.mount("files", MountMode::Relatime)?;
        fills_and_empties(lab, mount.point())?;
        // A mount that uses a directory alone acknowledges more before the replicas have it.
        let own = mount.point().join("own");
        fs::create_dir(&own)?;
        fills_and_empties(lab, &own)
    });
}

fn fills_and_empties(lab: &Lab, directory: &Path) -> Result<()> {
    let file = |n: u64| directory.join(format!("f{n}"));
    // Blocks that are equal are stored once, so no two are.
    let contents = |n: u64| {
        let pages = (1..=256).map(|page| (n << 32 | page).to_le_bytes().repeat(512));
        pages.collect::<Vec<_>>().concat()
    };
    let refused = (0..800).find_map(|n| Some((n, fs::write(file(n), contents(n)).err()?)));
    let (written, error) = refused.expect("the disk is smaller than that");
    ensure!(error.raw_os_error() == Some(Errno::NOSPC.raw_os_error()), "{error}");
    eprintln!("{written} MiB were written");
    ensure!(written >= 20, "there was room for more");
    for n in 0..written {
        ensure!(fs::read(file(n))? == contents(n), "file {n} is whole");
    }
    ensure!(lab.executed().iter().all(Option::is_some), "all replicas are there");

    for n in 0..written {
        fs::remove_file(file(n))?;
    }
    // The last file exists only if its creation came before the disks were full.
    let last = fs::remove_file(file(written));
    let absent = last.as_ref().is_err_and(|e| e.kind() == std::io::ErrorKind::NotFound);
    ensure!(last.is_ok() || absent, "{last:?}");
    let start = Instant::now();
    while let Err(error) = fs::write(file(0), contents(0)) {
        ensure!(error.raw_os_error() == Some(Errno::NOSPC.raw_os_error()), "{error}");
        ensure!(start.elapsed() < bound(PATIENCE), "there is no room again");
        std::thread::sleep(Duration::from_millis(100));
    }
    eprintln!("there was room again after {:?}", start.elapsed());
    ensure!(lab.executed().iter().all(Option::is_some), "all replicas are there");
    Ok(())
}

/// Appends about 1 MiB of `source` to `target` in one small request. Its blocks are all new.
fn copy(source: &File, target: &File, number: u64) -> Result<usize, Errno> {
    copy_file_range(source, Some(&mut (number + 1)), target, Some(&mut (number << 20)), 1 << 20)
}

fn source_and_target(directory: &Path) -> Result<(File, File)> {
    fs::write(directory.join("source"), contents(64))?;
    Ok((File::open(directory.join("source"))?, File::create_new(directory.join("target"))?))
}

#[test]
fn copies_are_refused_before_the_disk_is_full() {
    with_cluster(1, |lab| {
        let _disk = SmallDisk::under(lab, 0, 162 << 20)?;
        let mount = lab.mount("files", MountMode::Relatime)?;
        let (source, target) = source_and_target(mount.point())?;
        // Two segments of the journal and the reserve leave about 30 MiB.
        let refusal = (0..50).find_map(|n| Some((n, copy(&source, &target, n).err()?)));
        ensure!(matches!(refusal, Some((10.., Errno::NOSPC))), "{refusal:?}");
        pass_checkpoints(lab, 2)?;
        Ok(fs::remove_file(mount.point().join("target"))?)
    });
}

/// One short disk of four gives clients no ENOSPC.
#[test]
fn a_replica_whose_disk_fills_waits_for_its_packs_to_go_cold() {
    const COPIES: u64 = 150;
    with_cluster(4, |lab| {
        let (cluster, _disk) = (&lab.cluster, SmallDisk::under(lab, 3, 140 << 20)?);
        let [bucket, settings] = ["bucket", "cold.toml"].map(|name| cluster.beside(name));
        fs::create_dir(&bucket)?;
        cluster.set_options(3, &[&format!("--cold={}", settings.display())])?;
        let restart = |settle: &str| {
            fs::write(&settings, format!("directory = {bucket:?}\nsettle = {settle:?}"))?;
            cluster.restart(3)
        };
        restart("1h")?;
        let mount = lab.mount("files", MountMode::Strict)?;
        let (source, target) = source_and_target(mount.point())?;
        (0..COPIES).try_for_each(|number| copy(&source, &target, number).map(drop))?;
        pass_checkpoints(lab, 1)?;
        let unready = || cluster.counters(3).map(|it| it.other["unready"].to_string());
        let waits = || unready().is_ok_and(|why| why.contains("its disk is full"));
        ensure!(wait_until(bound(PATIENCE), waits), "{:?}", unready());

        restart("0s")?;
        let stable = cluster.counters(0)?.last_stable;
        let is_cold = || {
            let status = cluster.counters(3)?;
            anyhow::Ok(status.last_stable >= stable && status.cold()?.bytes >= 100 << 20)
        };
        ensure!(wait_until(bound(PATIENCE), || is_cold().unwrap_or(false)), "{:?}", unready());
        // Every quorum needs its answer now.
        cluster.kill(2)?;
        let (expected, mut found) = (contents(64), vec![0; 1 << 20]);
        for number in (0..COPIES).step_by(15) {
            target.read_exact_at(&mut found, number << 20)?;
            ensure!(expected[usize::try_from(number + 1)?..].starts_with(&found), "{number}");
        }
        Ok(())
    });
}

#[test]
fn cold_contents_need_no_local_room_for_a_snapshot() {
    with_cluster(1, |lab| {
        let (cluster, _disk) = (&lab.cluster, SmallDisk::under(lab, 0, 240 << 20)?);
        let mount = lab.mount("files", MountMode::Relatime)?;
        let (source, target) = source_and_target(mount.point())?;
        for number in 0..150 {
            // Equal blocks are stored once.
            copy_file_range(&source, Some(&mut (number % 40)), &target, None, 1 << 20)?;
            if number % 30 == 29 {
                pass_checkpoints(lab, 1)?;
            }
        }
        admin(lab, &["snapshot", "take", "all"])?;
        let says = |stops: bool| {
            let said =
                || cluster.counters(0).map(|it| it.other["history"]["stops_delegations"].clone());
            wait_until(bound(PATIENCE), || said().is_ok_and(|said| said == stops))
        };
        ensure!(says(true), "the disk has no room for a second copy");
        let bucket = cluster.beside("bucket");
        fs::create_dir(&bucket)?;
        cluster.set_options(0, &[&format!("--cold={}", bucket.display())])?;
        cluster.restart(0)?;
        ensure!(says(false), "{:?}", cluster.counters(0)?.other);
        Ok(())
    });
}

#[test]
fn status_warns_before_delegations_end_and_before_the_disk_is_full() {
    with_cluster(1, |lab| {
        let disk = SmallDisk::under(lab, 0, 800 << 20)?;
        let mount = lab.mount("files", MountMode::Relatime)?;
        let (source, target) = source_and_target(mount.point())?;
        (0..128).try_for_each(|number| copy(&source, &target, number).map(drop))?;
        admin(lab, &["snapshot", "take", "all"])?;
        pass_checkpoints(lab, 2)?;
        let status = || anyhow::Ok(lab.cluster.counters(0)?.other);
        let files = status()?["capacity"]["used_bytes"].as_u64().unwrap();
        // The last step is the way out.
        let steps = [(files + files / 16, "running out of room"), (8 << 20, "a tenth of the disk")];
        for (left, advice) in steps.into_iter().chain([(2 * files, "Healthy")]) {
            let is_said = || {
                let status = status()?;
                disk.leave_free(status["disk"]["needed_bytes"].as_u64().unwrap() + left)?;
                anyhow::Ok(status["verdict"].to_string().contains(advice))
            };
            let is_said = wait_until(bound(PATIENCE), || is_said().unwrap_or(false));
            ensure!(is_said, "{advice}: {}", status()?["verdict"]);
        }
        Ok(())
    });
}

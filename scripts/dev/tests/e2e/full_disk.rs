//! Small disks, and what happens when they fill.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bftfs_dev::MountMode;
use rustix::io::Errno;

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
    let contents = |n: u64| -> Vec<u8> {
        (n << 32..(n << 32) + (1 << 17)).flat_map(u64::to_le_bytes).collect()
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

//! Memory follows the settings, not the work.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{MountGuard, MountMode};
use procfs::process::{Process, Status};
use rustix::mount::{MountFlags, mount_remount};

use crate::lab::with_cluster;

const MIB: u64 = 1 << 20;

fn status(pid: u32) -> Result<Status> {
    Ok(Process::new(pid.try_into()?)?.status()?)
}

/// The most memory that a process has had, in bytes.
pub(crate) fn peak(pid: u32) -> Result<u64> {
    Ok(status(pid)?.vmhwm.context("no peak")? << 10)
}

/// What a mount has allocated and touched, in bytes.
fn memory(mount: &MountGuard) -> Result<u64> {
    let pid = mount.process().pid().context("it runs")?;
    Ok(status(pid)?.rssanon.context("no memory")? << 10)
}

fn fill(dir: &Path) -> Result<()> {
    fs::create_dir(dir)?;
    (0..100).try_for_each(|n| Ok(File::create(dir.join(format!("{n:012}"))).map(drop)?))
}

/// A mount has a record of each file in the kernel's cache, which no setting bounds. A remount
/// empties that cache.
fn forget_files(mount: &MountGuard) -> Result<()> {
    Ok(mount_remount(mount.point(), MountFlags::NOSUID | MountFlags::NODEV, "")?)
}

/// Each setting is tried with two values, because a mount has other memory too.
fn follows_setting(option: &str, [small, large]: [u64; 2]) -> Result<()> {
    let more = large.saturating_sub(small);
    ensure!(more.abs_diff(16 * MIB) <= 4 * MIB, "16 MiB more of {option} take {more} bytes");
    Ok(())
}

#[test]
fn a_mount_does_not_grow_with_its_reads() {
    with_cluster(4, |lab| {
        let mount = lab.mount("mnt", MountMode::default())?;
        let path = mount.point().join("d/f");
        fs::create_dir(mount.point().join("d"))?;
        fs::write(&path, "contents")?;
        let file = File::open(path)?;
        let after = |reads| {
            (0..reads).try_for_each(|_| file.read_exact_at(&mut [0; 8], 0))?;
            memory(&mount)
        };
        let (first, then) = (after(1000)?, after(100_000)?);
        ensure!(then < first + MIB, "{first} bytes, then {then}");
        Ok(())
    });
}

mod long {
    use super::*;

    #[test]
    fn the_settings_of_a_mount_hold_within_a_quarter() {
        with_cluster(4, |lab| {
            let mut directories = 0;
            let mut own = |size: &str| {
                // Otherwise each of some 40,000 files would wait for the disks.
                let options = ["--own-bytes", size, "-o", "write_behind"];
                let mount = lab.mount_with(size, MountMode::default(), &options)?;
                let top = mount.point().join(size);
                fs::create_dir(&top)?;
                let mut most = 0;
                directories = 0;
                while mount.counters()?.other["behind"]["delegations"] != 0 {
                    most = memory(&mount)?;
                    fill(&top.join(directories.to_string()))?;
                    forget_files(&mount)?;
                    directories += 1;
                }
                anyhow::Ok(most)
            };
            follows_setting("--own-bytes", [own("2M")?, own("18M")?])?;
            let cached = |size: &str| {
                let mount =
                    lab.mount_with("mnt", MountMode::default(), &["--cache-bytes", size])?;
                for n in 0..directories.min(300) {
                    for entry in fs::read_dir(mount.point().join(format!("18M/{n}")))? {
                        entry?.metadata()?;
                    }
                    forget_files(&mount)?;
                }
                memory(&mount)
            };
            follows_setting("--cache-bytes", [cached("8M")?, cached("24M")?])
        });
    }

    #[test]
    fn a_replica_does_not_keep_all_blocks_that_small_writes_change() {
        const BLOCK_BYTES: u64 = 32 << 10;
        with_cluster(4, |lab| {
            let mount = lab.mount("mnt", MountMode::default())?;
            fs::create_dir(mount.point().join("d"))?;
            let file = File::create(mount.point().join("d/f"))?;
            for block in 1..=900 * MIB / BLOCK_BYTES {
                file.write_all_at(b"x", block * BLOCK_BYTES - 1)?;
            }
            file.sync_all()?;
            for pid in lab.cluster.pids() {
                ensure!(peak(pid)? < 600 * MIB, "{} bytes for a file of 900 MiB", peak(pid)?);
            }
            Ok(())
        });
    }
}

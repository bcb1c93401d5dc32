//! Snapshots on the disks of the replicas: one written byte can cost a whole block.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_client::{Attributes, Cause, Errno, Files, Operation};
use bftfs_dev::{MountMode, wait_until};

use crate::admin::admin;
use crate::lab::{Lab, with_cluster};
use crate::library::connect;
use crate::small_disk::SmallDisk;
use crate::timing::bound;

const BLOCK_BYTES: u32 = 32 << 10;
/// The size of the file that is changed: 32 MiB.
const BLOCKS: u32 = 1024;
/// Enough for a delegation at first.
const DISK_BYTES: u64 = 384 << 20;
/// So many copies of the file would fill the disk.
const ROUNDS: u32 = 12;
/// The blocks of one write-back: as many as the replicas allow when their disks are short.
const RUNS: u32 = 64;
const PATIENCE: Duration = Duration::from_secs(90);

/// Equal blocks are stored once, so no two are.
pub(crate) fn contents(blocks: u32) -> Vec<u8> {
    let block = |index: u32| u64::from(index + 1).to_be_bytes().repeat(BLOCK_BYTES as usize / 8);
    (0..blocks).map(block).collect::<Vec<_>>().concat()
}

/// The byte of a block that a round changes from 0 to 1.
fn offset(block: u32, round: u32) -> u32 {
    block * BLOCK_BYTES + 8 * round
}

/// A file, as a mount and the library reach it.
struct Target<'a> {
    path: PathBuf,
    name: &'a str,
    files: Files,
}

/// Changes each block for a round until ENOSPC. Returns how many changes were acknowledged.
type Scatter<'a> = &'a dyn Fn(&Target<'_>, u32) -> Result<u32>;

/// Changes [`RUNS`] blocks in one request. False for ENOSPC.
fn write_back_from(files: &Files, file: &Attributes, first: u32, round: u32) -> Result<bool> {
    let ino = file.ino;
    let runs = (0..RUNS).map(|run| (run.min(1) * (BLOCK_BYTES - 1), 1)).collect();
    let (offset, data) = (offset(first, round).into(), vec![1; RUNS as usize].into());
    match files.ask(Operation::WriteBack { ino, offset, runs, data }) {
        Err(Cause::Refused(Errno::ENOSPC)) => Ok(false),
        other => Ok(other.map(|_| true)?),
    }
}

fn write_back(target: &Target<'_>, round: u32) -> Result<u32> {
    let file = target.files.metadata(target.name)?;
    for first in (0..BLOCKS).step_by(RUNS as usize) {
        if !write_back_from(&target.files, &file, first, round)? {
            return Ok(first);
        }
    }
    Ok(BLOCKS)
}

/// Orders operations that change nothing, until replica 0 has so many more stable checkpoints.
pub(crate) fn pass_checkpoints(lab: &Lab, checkpoints: u64) -> Result<()> {
    let files = connect(lab)?;
    let goal = (lab.cluster.counters(0)?.last_executed / 128 + checkpoints) * 128;
    while lab.cluster.counters(0)?.last_stable < goal {
        for _ in 0..16 {
            assert_eq!(files.ask(Operation::Withdraw), Err(Errno::ENOENT.into()));
        }
    }
    Ok(())
}

/// Changes every block of a file after each snapshot, until that is refused.
fn fills_the_disk(name: &str, scatter: Scatter<'_>) {
    fills_the_disk_as(name, false, scatter);
}

/// The pages of a mapping that are refused count as lost. Any other change gets its own error.
fn fills_the_disk_as(name: &str, is_mapped: bool, scatter: Scatter<'_>) {
    with_cluster(1, |lab| {
        let _disk = SmallDisk::under(lab, 0, DISK_BYTES)?;
        let mount = lab.mount("mnt", MountMode::Relatime)?;
        let behind = |what| anyhow::Ok(mount.counters()?.other["behind"][what].clone());
        let target = Target { path: mount.point().join(name), name, files: connect(lab)? };
        fs::create_dir_all(target.path.parent().context("a directory")?)?;
        let (mut expected, mut names) = (contents(BLOCKS), Vec::new());
        fs::write(&target.path, &expected)?;
        File::open(&target.path)?.sync_all()?;
        let mut acknowledged = BLOCKS;
        for round in 0..ROUNDS {
            names.push(round.to_string());
            admin(lab, &["snapshot", "take", &round.to_string()])?;
            ensure!(round > 0 || behind("delegations")? == u64::from(name.contains('/')));
            acknowledged = scatter(&target, round)?;
            (0..acknowledged).for_each(|block| expected[offset(block, round) as usize] = 1);
            if acknowledged < BLOCKS {
                break;
            }
        }
        ensure!(acknowledged < BLOCKS, "more was acknowledged than the disk holds");
        ensure!(names.len() > 2, "there was room for more");
        pass_checkpoints(lab, 2)?;
        let (mut found, last) = (target.files.read(name)?, u32::try_from(names.len() - 1)?);
        // A part of a refused msync may have been written.
        let rest = (acknowledged..BLOCKS).map(|block| offset(block, last) as usize);
        let refused = rest.filter(|at| std::mem::take(&mut found[*at]) == 0).count();
        ensure!(found == expected, "acknowledged changes are lost");
        let (lost, due) = (behind("lost")?, if is_mapped { refused } else { 0 });
        ensure!(lost == due, "the mount counts {lost} changes as lost, not {due}");

        fs::remove_file(&target.path)?;
        ensure!(fs::read(mount.point().join(".snapshots/0").join(name))? == contents(BLOCKS));
        let names = names.iter().map(String::as_str);
        admin(lab, &["snapshot", "remove"].into_iter().chain(names).collect::<Vec<_>>())?;
        let has_room = || pass_checkpoints(lab, 1).is_ok() && target.files.write(name, "x").is_ok();
        ensure!(wait_until(bound(PATIENCE), has_room), "there is no room again");
        Ok(())
    });
}

#[test]
fn scattered_write_backs_are_refused_before_the_disk_is_full() {
    fills_the_disk("file", &write_back);
}

mod long {
    use std::sync::Barrier;
    use std::thread;

    use super::*;
    use crate::damage::{all_are_whole_and_equal, bits_flip_in_a_running_store};
    use crate::lab::with_more_options;
    use crate::small_disk::run;

    /// Sets one byte of each block through a shared mapping. Its exit status is an errno.
    const MAPPER: &str = r"
        #include <errno.h>
        #include <fcntl.h>
        #include <stdlib.h>
        #include <sys/mman.h>
        #include <unistd.h>
        int main(int argc, char **argv) {
            int fd = open(argv[1], O_RDWR);
            off_t size = lseek(fd, 0, SEEK_END);
            char *map = mmap(0, size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
            if (map == MAP_FAILED) return errno;
            for (off_t at = atol(argv[2]); at < size; at += atol(argv[3])) map[at] = 1;
            return msync(map, size, MS_SYNC) ? errno : 0;
        }";

    fn write(target: &Target<'_>, round: u32) -> Result<u32> {
        let file = File::options().write(true).open(&target.path)?;
        for block in 0..BLOCKS {
            match file.write_all_at(&[1], offset(block, round).into()) {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => return Ok(block),
                other => other?,
            }
        }
        file.sync_all()?;
        Ok(BLOCKS)
    }

    #[test]
    fn scattered_writes_are_refused_before_the_disk_is_full() {
        fills_the_disk("file", &write);
    }

    #[test]
    fn scattered_writes_of_a_holder_are_refused_before_the_disk_is_full() {
        fills_the_disk("own/file", &write);
    }

    #[test]
    fn scattered_write_backs_of_a_holder_are_refused_before_the_disk_is_full() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let mapper = folder.path().join("mapper").display().to_string();
        fs::write(format!("{mapper}.c"), MAPPER)?;
        run("cc", &["-o", &mapper, &format!("{mapper}.c")])?;
        fills_the_disk_as("own/file", true, &|target, round| {
            let steps = [offset(0, round), BLOCK_BYTES].map(|bytes| bytes.to_string());
            let status = Command::new(&mapper).arg(&target.path).args(steps).status()?;
            let is_full = status.code() == Some(rustix::io::Errno::NOSPC.raw_os_error());
            ensure!(status.success() || is_full, "{status}");
            Ok(if is_full { 0 } else { BLOCKS })
        });
        Ok(())
    }

    #[test]
    fn write_backs_that_come_all_at_once_are_refused_before_the_disk_is_full() {
        const REQUESTS: u32 = 80;
        with_cluster(1, |lab| {
            let _disk = SmallDisk::under(lab, 0, DISK_BYTES)?;
            let sessions = [connect(lab)?, connect(lab)?];
            for piece in contents(REQUESTS * RUNS).chunks(32 << 20) {
                sessions[0].append("file", piece)?;
                pass_checkpoints(lab, 2)?;
            }
            admin(lab, &["snapshot", "take", "before"])?;
            let (file, start) = (&sessions[0].metadata("file")?, &Barrier::new(REQUESTS as usize));
            let written = thread::scope(|scope| {
                let all = (0..REQUESTS).zip(sessions.iter().cycle()).map(|(index, files)| {
                    scope.spawn(move || {
                        start.wait();
                        write_back_from(files, file, index * RUNS, 0).map(u32::from)
                    })
                });
                let all: Vec<_> = all.collect();
                all.into_iter().map(|it| it.join().expect("it ends")).sum::<Result<u32>>()
            })?;
            eprintln!("{written} requests fitted: {}", lab.cluster.counters(0)?.other["disk"]);
            // More than the replicas allow without another report of the disk.
            ensure!((9..REQUESTS).contains(&written));
            pass_checkpoints(lab, 3)?;
            Ok(sessions[0].remove_file("file")?)
        });
    }

    #[test]
    fn copies_need_space_until_they_are_stored_also_after_a_restart() {
        with_cluster(1, |lab| {
            let programs = with_more_options("bftfs-node", "--reserve 32M")?;
            lab.cluster.install(0, Some(programs.path()))?;
            let target = Target { path: PathBuf::new(), name: "file", files: connect(lab)? };
            let needs = |mebibytes| {
                let bytes = || lab.cluster.counters(0).ok()?.other["disk"]["needed_bytes"].as_u64();
                // The journal may still have a part of the file.
                let is_so = || bytes().is_some_and(|bytes| bytes >> 25 << 5 == mebibytes);
                ensure!(wait_until(bound(PATIENCE), is_so), "{:?}, not {mebibytes} MiB", bytes());
                Ok(())
            };
            target.files.write("file", contents(BLOCKS))?;
            pass_checkpoints(lab, 3)?;
            for round in 0..2 {
                admin(lab, &["snapshot", "take", &round.to_string()])?;
                assert_eq!(write_back(&target, round)?, BLOCKS);
                lab.cluster.restart(0)?;
                needs(64)?;
                pass_checkpoints(lab, 1)?;
                needs(32)?;
            }
            Ok(())
        });
    }

    #[test]
    fn blocks_that_moved_to_a_snapshot_are_kept_transferred_repaired_and_freed() {
        with_cluster(4, |lab| {
            let mount = lab.mount("mnt", MountMode::Strict)?;
            let stores_have = |mebibytes| {
                let live =
                    |id| lab.cluster.counters(id).ok()?.other["store"]["live_bytes"].as_u64();
                let all = || [0, 1, 2, 3].map(|id| live(id).map(|bytes| bytes >> 20));
                ensure!(
                    wait_until(bound(PATIENCE), || all() == [Some(mebibytes); 4]),
                    "{:?}",
                    all()
                );
                Ok(())
            };
            lab.cluster.kill(3)?;
            // The blocks of one file are sealed when they move, and those of the other are not.
            let (all, path) = (contents(64), |name| mount.point().join(name));
            fs::write(path("sealed"), &all[..1 << 20])?;
            pass_checkpoints(lab, 1)?;
            fs::write(path("new"), &all[1 << 20..])?;
            admin(lab, &["snapshot", "take", "a"])?;
            admin(lab, &["snapshot", "take", "b"])?;
            ["sealed", "new"].into_iter().try_for_each(|name| fs::write(path(name), ""))?;
            admin(lab, &["snapshot", "remove", "b"])?;
            pass_checkpoints(lab, 3)?;

            lab.cluster.restart(3)?;
            stores_have(2)?;
            bits_flip_in_a_running_store(lab)?;
            lab.cluster.kill(1)?;
            let kept =
                [fs::read(path(".snapshots/a/sealed"))?, fs::read(path(".snapshots/a/new"))?];
            ensure!(kept.concat() == all, "the snapshot differs");
            lab.cluster.restart(1)?;

            admin(lab, &["snapshot", "remove", "a"])?;
            pass_checkpoints(lab, 4)?;
            stores_have(0)?;
            drop(mount);
            all_are_whole_and_equal(lab)
        });
    }
}

//! The time and the memory of state transfers and backups.
//!
//! The times of a backup include the filling of a checkpoint, which costs the same at any size.

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{Durability, cpu_time};
use bftfs_proto::config::CHECKPOINT_INTERVAL_SEQS;

use super::{COSTS, Options, cases, peak};
use crate::figure::{Figure, compare_quantities, timed};
use crate::store::testbed::Testbed;
use crate::{fill, interrupt, procstat};

/// The replica that fetches. Backups are made beside replica 0.
const BEHIND: u32 = 3;
/// It misses at least so many batches, which no log reaches back to.
const MISSED_SEQS: u64 = 4 * CHECKPOINT_INTERVAL_SEQS;
const BACKUPS: &str = "backups";
const TIMEOUT: Duration = Duration::from_hours(2);
const POLL: Duration = Duration::from_millis(10);

pub(super) fn after_changes(options: &Options) -> Result<Vec<Figure>> {
    let files = options.changed_among;
    options.check_sample(files / 10)?;
    let trees = [options.populated(4, files / 10)?, options.populated(4, files)?];
    trees.iter().try_for_each(|(testbed, _)| back_up(testbed).map(drop))?;
    let steps = ["start and transfer of changes", "backup of changes"];
    compare_quantities(steps, COSTS, &cases(&trees), options.runs, |run, case| {
        let (testbed, population) = &trees[case];
        let (cluster, client) = (testbed.cluster(), testbed.client()?);
        let changed = population.some_files(&client, options.sample)?;
        let stopped_at = testbed.counters()?.last_executed;
        catch_up(testbed)?;
        cluster.replica(BEHIND)?.stop()?;
        changed.into_iter().try_for_each(|file| client.write(file, &run.to_le_bytes()))?;
        testbed.advance(&client, stopped_at + MISSED_SEQS)?;
        testbed.settle(&client)?;
        let fetch = || cluster.restart(BEHIND).and_then(|()| catch_up(testbed));
        let [wall, others] = timed(&testbed.pids(), fetch)?;
        let pid = pid_behind(testbed)?;
        let cpu = others + procstat::cpu_time(&[pid])?.as_secs_f64();
        Ok(vec![[wall, cpu, peak(pid)?], back_up(testbed)?])
    })
}

/// One cluster grows from the base to the full size. Each transfer and backup copies everything.
pub(super) fn of_contents(options: &Options) -> Result<Vec<Figure>> {
    let testbed = Testbed::new(&options.plan(4, Durability::Replicated))?;
    testbed.space().require((5 * options.contents as u64) << 20, "the contents")?;
    let (cluster, client) = (testbed.cluster(), testbed.client()?);
    let sizes = [0, options.contents.div_ceil(4), options.contents];
    let cases = [sizes[1], sizes[2]].map(|size| format!("{size} MiB"));
    let steps =
        ["write", "transfer: sender", "transfer: receiver", "backup: replica", "backup: program"];
    // The highest peak of the other replicas since the last call.
    let take_peak = || {
        (0..BEHIND).try_fold(0.0, |most: f64, id| {
            let pid = cluster.replica(id)?.pid().context("a replica has ended")?;
            let most = most.max(peak(pid)?);
            procstat::reset_peak(pid).map(|()| most)
        })
    };
    compare_quantities(steps, ["peak bytes"], &cases, 1, |_, case| {
        cluster.kill(BEHIND)?;
        fs::remove_dir_all(cluster.data_dir(BEHIND))?;
        let files = sizes[case]..sizes[case + 1];
        fill::chunk_files("files of 1 MiB", testbed.point(), files, testbed.space())?;
        File::open(testbed.point())?.sync_all()?;
        testbed.settle(&client)?;
        let written = take_peak()?;
        cluster.recover_within(BEHIND, TIMEOUT, interrupt::check, |_| {})?;
        let (sender, receiver) = (take_peak()?, peak(pid_behind(&testbed)?)?);
        let [.., program] = back_up(&testbed)?;
        fs::remove_dir_all(cluster.beside(BACKUPS))?;
        Ok(vec![[written], [sender], [receiver], [take_peak()?], [program]])
    })
}

fn pid_behind(testbed: &Testbed) -> Result<u32> {
    testbed.cluster().replica(BEHIND)?.pid().context("the replica that fetches has ended")
}

fn catch_up(testbed: &Testbed) -> Result<()> {
    let (goal, start) = (testbed.counters()?.last_stable, Instant::now());
    while !testbed.cluster().counters(BEHIND).is_ok_and(|it| it.last_executed >= goal) {
        interrupt::check()?;
        pid_behind(testbed)?;
        ensure!(start.elapsed() < TIMEOUT, "replica {BEHIND} does not reach {goal}");
        thread::sleep(POLL);
    }
    Ok(())
}

fn back_up(testbed: &Testbed) -> Result<[f64; 3]> {
    back_up_to(testbed, &testbed.cluster().beside(BACKUPS))
}

/// Returns the [`COSTS`]: the CPU time with that of its replica, and the program's own memory.
pub(super) fn back_up_to(testbed: &Testbed, to: &Path) -> Result<[f64; 3]> {
    let cluster = testbed.cluster();
    let (mut own, mut memory) = (Duration::ZERO, 0.0);
    let [wall, replica] = timed(&[testbed.pid()?], || {
        let mut command = cluster.backup_command(0, to)?;
        let mut backup = command.stdout(Stdio::null()).spawn()?;
        loop {
            own = cpu_time(backup.id()).unwrap_or(own);
            memory = peak(backup.id()).unwrap_or(memory);
            if let Some(status) = backup.try_wait()? {
                ensure!(status.success(), "the backup failed ({status})");
                return Ok(());
            }
            if interrupt::check().is_err() {
                backup.kill()?;
            }
            thread::sleep(POLL);
        }
    })?;
    Ok([wall, replica + own.as_secs_f64(), memory])
}

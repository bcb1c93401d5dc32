//! The time and the memory of state transfers and backups.
//!
//! The times of a backup include the filling of a checkpoint, which costs the same at any size.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use bftfs_dev::{Durability, cpu_time};
use bftfs_proto::config::CHECKPOINT_INTERVAL_SEQS;

use super::{COSTS, MOUNT, Options, cases, peak};
use crate::checkpoint::{self, WATCHED};
use crate::client::Client;
use crate::deployment::Deployment;
use crate::figure::{Figure, compare_quantities, timed};
use crate::wait::Wait;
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
    trees.iter().try_for_each(|(deployment, _)| back_up(deployment).map(drop))?;
    let steps = ["start and transfer of changes", "backup of changes"];
    compare_quantities(steps, COSTS, &cases(&trees), options.runs, |run, case| {
        let (deployment, population) = &trees[case];
        let (cluster, client) = (&deployment.cluster, Client::connect(deployment)?);
        let changed = population.some_files(&client, options.sample)?;
        let stopped_at = checkpoint::counters(deployment)?.last_executed;
        catch_up(deployment)?;
        cluster.replica(BEHIND)?.stop()?;
        changed.into_iter().try_for_each(|file| client.write(file, &run.to_le_bytes()))?;
        checkpoint::advance(deployment, &client, stopped_at + MISSED_SEQS)?;
        checkpoint::settle(deployment, &client)?;
        let fetch = || cluster.restart(BEHIND).and_then(|()| catch_up(deployment));
        let [wall, others] = timed(&deployment.pids(), fetch)?;
        let pid = deployment.pid(BEHIND)?;
        let cpu = others + procstat::cpu_time(&[pid])?.as_secs_f64();
        Ok(vec![[wall, cpu, peak(pid)?], back_up(deployment)?])
    })
}

/// One cluster grows from the base to the full size. Each transfer and backup copies everything.
pub(super) fn of_contents(options: &Options) -> Result<Vec<Figure>> {
    let mut deployment = options.start(4, Durability::Replicated)?;
    deployment.mount(MOUNT)?;
    deployment.space().require((5 * options.contents as u64) << 20, "the contents")?;
    let (cluster, client) = (&deployment.cluster, Client::connect(&deployment)?);
    let sizes = [0, options.contents.div_ceil(4), options.contents];
    let cases = [sizes[1], sizes[2]].map(|size| format!("{size} MiB"));
    let steps =
        ["write", "transfer: sender", "transfer: receiver", "backup: replica", "backup: program"];
    // The highest peak of the other replicas since the last call.
    let take_peak = || {
        (0..BEHIND).try_fold(0.0, |most: f64, id| {
            let pid = deployment.pid(id)?;
            let most = most.max(peak(pid)?);
            procstat::reset_peak(pid).map(|()| most)
        })
    };
    compare_quantities(steps, ["peak bytes"], &cases, 1, |_, case| {
        cluster.kill(BEHIND)?;
        fs::remove_dir_all(cluster.data_dir(BEHIND))?;
        let files = sizes[case]..sizes[case + 1];
        fill::chunk_files("files of 1 MiB", deployment.point(), files, &deployment.space())?;
        deployment.sync()?;
        checkpoint::settle(&deployment, &client)?;
        let written = take_peak()?;
        cluster.recover_within(BEHIND, TIMEOUT, interrupt::check, |_| {})?;
        let (sender, receiver) = (take_peak()?, peak(deployment.pid(BEHIND)?)?);
        // A replica refuses a place that had its backups and is empty now.
        let place = cluster.beside(&format!("{BACKUPS}-{case}"));
        let [.., program] = back_up_to(&deployment, &place)?;
        fs::remove_dir_all(place)?;
        Ok(vec![[written], [sender], [receiver], [take_peak()?], [program]])
    })
}

fn catch_up(deployment: &Deployment) -> Result<()> {
    let goal = checkpoint::counters(deployment)?.last_stable;
    let wait = Wait { timeout: TIMEOUT, interval: POLL };
    wait.until(&format!("replica {BEHIND} does not reach {goal}"), || {
        deployment.pid(BEHIND)?;
        Ok(deployment.cluster.counters(BEHIND).is_ok_and(|it| it.last_executed >= goal))
    })
}

fn back_up(deployment: &Deployment) -> Result<[f64; 3]> {
    back_up_to(deployment, &deployment.cluster.beside(BACKUPS))
}

/// Returns the [`COSTS`]: the CPU time with that of its replica, and the program's own memory.
pub(super) fn back_up_to(deployment: &Deployment, to: &Path) -> Result<[f64; 3]> {
    let cluster = &deployment.cluster;
    let (mut own, mut memory) = (Duration::ZERO, 0.0);
    let [wall, replica] = timed(&[deployment.pid(WATCHED)?], || {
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

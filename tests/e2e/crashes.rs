//! Replicas that are killed and started again.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{DevCluster, MountMode, UpOptions, wait_until};
use bftfs_proto::config::WINDOW_SEQS;
use rustix::process::Signal;

use crate::effort::rounds;
use crate::failover::{catches_up, goes_on};
use crate::lab::{Lab, with_cluster, with_options};
use crate::timing::bound;
use crate::workload::Load;

/// Time that a replica has to execute what it missed.
const PATIENCE: Duration = Duration::from_secs(30);

#[test]
fn a_backup_that_is_away_for_long_fetches_the_state() {
    with_cluster(4, |lab| {
        let mount = lab.mount("mnt", MountMode::Strict)?;
        let backup = backup(lab)?;
        lab.cluster.kill(backup)?;
        // More sequence numbers than the log of the others keeps.
        let load = Load::start(mount.point());
        let enough = passes_windows(lab, 4)?;
        let ledger = load.stop();
        assert_eq!(ledger.failures, [""; 0]);
        lab.cluster.restart(backup)?;
        lab.wait_until_level(enough, bound(PATIENCE))?;
        ledger.verify(mount.point())
    });
}

#[test]
fn all_four_killed_at_once_forget_nothing_that_was_acknowledged() {
    with_cluster(4, |lab| kill_all_under_load(lab, rounds(3)));
}

fn kill_all_under_load(lab: &Lab, times: u32) -> Result<()> {
    let ids = 0..lab.cluster.replicas();
    let mount = lab.mount("mnt", MountMode::Strict)?;
    for time in 0..times {
        let place = mount.point().join(format!("time-{time}"));
        fs::create_dir(&place)?;
        let load = Load::start(&place);
        passes_windows(lab, 1)?;
        goes_on(&load)?;
        for id in ids.clone() {
            lab.cluster.replica(id)?.signal(Signal::KILL)?;
        }
        for id in ids.clone() {
            lab.cluster.restart(id)?;
        }
        goes_on(&load).with_context(|| format!("after kill {time}"))?;
        let ledger = load.stop();
        ensure!(ledger.len() > 10, "little was done: {} files", ledger.len());
        ledger.verify(&place).with_context(|| format!("after kill {time}"))?;

        let fresh = lab.mount(&format!("fresh-{time}"), MountMode::RoLookup)?;
        ledger.verify(&fresh.point().join(format!("time-{time}")))?;
        fresh.unmount()?;
    }
    let executed = lab.executed().into_iter().flatten().max().context("replicas answer")?;
    lab.wait_until_level(executed, bound(PATIENCE))
}

/// Waits until so many more windows of sequence numbers are executed, each with its checkpoints.
/// Returns the last number of them.
fn passes_windows(lab: &Lab, windows: u64) -> Result<u64> {
    let executed = || lab.executed().into_iter().flatten().max();
    let enough = executed().context("replicas answer")? + windows * WINDOW_SEQS;
    let has_passed = wait_until(bound(2 * PATIENCE), || executed() > Some(enough));
    ensure!(has_passed, "nobody gets past {enough}: {:?}", lab.executed());
    Ok(enough)
}

/// A replica that is not the primary.
pub(crate) fn backup(lab: &Lab) -> Result<u32> {
    let status = lab.cluster.counters(0)?;
    Ok((status.primary + 1) % lab.cluster.replicas())
}

mod long {
    use super::*;

    #[test]
    fn a_backup_that_is_killed_under_load_catches_up() {
        with_cluster(4, |lab| {
            let mount = lab.mount("mnt", MountMode::Strict)?;
            let load = Load::start(mount.point());
            let backup = backup(lab)?;
            passes_windows(lab, 1)?;
            lab.cluster.kill(backup)?;
            let before = load.rounds();
            let progress = wait_until(bound(Duration::from_secs(4)), || load.rounds() > before);
            ensure!(progress, "three of four replicas make progress");
            passes_windows(lab, 2)?;
            lab.cluster.restart(backup)?;
            catches_up(lab, backup)?;
            goes_on(&load)?;

            let ledger = load.stop();
            assert_eq!(ledger.failures, [""; 0], "the workload notices nothing");
            let executed = lab.executed().into_iter().flatten().max().context("replicas answer")?;
            lab.wait_until_level(executed, bound(PATIENCE))?;
            ledger.verify(mount.point())
        });
    }

    #[test]
    fn a_primary_that_is_killed_and_restarted_loses_nothing() {
        with_cluster(4, |lab| {
            let mount = lab.mount("mnt", MountMode::Strict)?;
            let load = Load::start(mount.point());
            passes_windows(lab, 1)?;
            let status = lab.cluster.counters(0)?;
            lab.cluster.kill(status.primary)?;
            passes_windows(lab, 2)?;
            lab.cluster.restart(status.primary)?;
            catches_up(lab, status.primary)?;
            goes_on(&load).context("once the primary is back")?;

            let ledger = load.stop();
            assert_eq!(ledger.failures, [""; 0], "requests wait, and do not fail");
            let executed = lab.executed().into_iter().flatten().max().context("replicas answer")?;
            lab.wait_until_level(executed, bound(PATIENCE))?;
            ledger.verify(mount.point())
        });
    }

    #[test]
    fn the_unreplicated_server_killed_forgets_nothing_that_was_acknowledged() {
        with_cluster(1, |lab| kill_all_under_load(lab, 3));
    }

    #[test]
    fn a_cluster_that_is_stopped_and_started_has_everything() {
        for replicas in [1, 4] {
            with_options(
                |options| options.replicas = replicas,
                |lab| {
                    let mount = lab.mount("mnt", MountMode::RoLookup)?;
                    let load = Load::start(mount.point());
                    passes_windows(lab, 2)?;
                    let ledger = load.stop();
                    assert_eq!(ledger.failures, [""; 0]);
                    lab.cluster.down()?;
                    ensure!(lab.cluster.pids().is_empty(), "all have ended");
                    ensure!(!bftfs_dev::is_mounted(mount.point()), "nothing is mounted");

                    let again = UpOptions { replicas, ..UpOptions::new(lab.cluster.dir()) };
                    let again = DevCluster::up(&again)?;
                    let mount = lab.mount("again", MountMode::Strict)?;
                    ledger.verify(mount.point())?;
                    mount.unmount()?;
                    again.down()
                },
            );
        }
    }
}

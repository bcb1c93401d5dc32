//! Whoever is away, the primary too: the others go on.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{Counters, MountMode};
use rustix::process::Signal;

use crate::crashes::backup;
use crate::effort::rounds;
use crate::holder::Holder;
use crate::lab::{Lab, with_cluster};
use crate::timing::bound;
use crate::workload::{Load, SYNC_ROUNDS};

/// Time in which a view change is done, and what was missed is caught up with.
const PATIENCE: Duration = Duration::from_secs(30);

/// Rounds of the load that show that it goes on.
const ROUNDS: u32 = 20;

#[test]
fn work_goes_on_without_the_primary_and_without_the_next_one() {
    with_cluster(4, |lab| {
        let mount = lab.mount("mnt", MountMode::Strict)?;
        let holder = Holder::mount(lab)?;
        let load = Load::with_holder(mount.point(), &holder);
        goes_on(&load)?;
        for _ in 0..2 {
            let primary = primary(lab)?;
            lab.cluster.kill(primary)?;
            goes_on(&load)?;
            ensure!(self::primary(lab)? != primary, "another replica is the primary");
            lab.cluster.restart(primary)?;
            catches_up(lab, primary)?;
        }
        nothing_is_lost(lab, load, holder, mount.point())
    });
}

#[test]
fn work_goes_on_while_the_primary_is_stopped() {
    with_cluster(4, |lab| goes_on_while_stopped(lab, primary(lab)?));
}

pub(crate) fn goes_on_while_stopped(lab: &Lab, id: u32) -> Result<()> {
    let mount = lab.mount("mnt", MountMode::Strict)?;
    let holder = Holder::mount(lab)?;
    let load = Load::with_holder(mount.point(), &holder);
    goes_on(&load)?;
    lab.cluster.replica(id)?.signal(Signal::STOP)?;
    goes_on(&load)?;
    lab.cluster.replica(id)?.signal(Signal::CONT)?;
    catches_up(lab, id)?;
    goes_on(&load)?;
    nothing_is_lost(lab, load, holder, mount.point())
}

#[test]
fn a_replica_that_restarts_in_a_view_change_stays_in_it() {
    with_cluster(4, |lab| {
        let mount = lab.mount("mnt", MountMode::Strict)?;
        let holder = Holder::mount(lab)?;
        let load = Load::with_holder(mount.point(), &holder);
        goes_on(&load)?;
        let further = fs::File::create(mount.point().join("further"))?;
        // Two are enough to leave a view, and too few to begin one.
        let Counters { view, primary, .. } = lab.cluster.counters(3)?;
        let stopped = [primary, (primary + 1) % 4];
        for id in stopped {
            lab.cluster.replica(id)?.signal(Signal::STOP)?;
        }
        // The load may only wait for answers to what is executed, which makes nobody suspicious. It
        // may hold the kernel's lock of the directory, so nothing is created.
        let further = thread::spawn(move || further.set_len(1));
        let others: Vec<u32> = (0..4).filter(|id| !stopped.contains(id)).collect();
        for id in &others {
            wait_until(|| lab.cluster.counters(*id).is_ok_and(|c| c.view > view && !c.active))
                .context("they change views")?;
        }
        let promised = lab.cluster.counters(others[0])?.view;
        lab.cluster.kill(others[0])?;
        lab.cluster.restart(others[0])?;
        let after = lab.cluster.counters(others[0])?;
        ensure!(after.view >= promised && !after.active, "it is where it was: {after:?}");

        lab.cluster.replica(stopped[1])?.signal(Signal::CONT)?;
        goes_on(&load)?;
        further.join().expect("no panic")?;
        lab.cluster.replica(stopped[0])?.signal(Signal::CONT)?;
        goes_on(&load)?;
        for id in 0..4 {
            catches_up(lab, id)?;
        }
        nothing_is_lost(lab, load, holder, mount.point())
    });
}

/// The primary of the latest view that a replica knows of.
fn primary(lab: &Lab) -> Result<u32> {
    Ok(lab.cluster.latest()?.primary)
}

/// Waits for further rounds of the load, among them a whole one that syncs.
pub(crate) fn goes_on(load: &Load) -> Result<()> {
    let enough = load.rounds() + u64::from(rounds(ROUNDS)).max(SYNC_ROUNDS + 1);
    wait_until(|| load.rounds() >= enough).context("the load goes on")
}

/// Waits until replica `id` has executed what the others had executed when this was called, and is
/// in a view that has begun.
pub(crate) fn catches_up(lab: &Lab, id: u32) -> Result<()> {
    let target = lab.executed().into_iter().flatten().max().context("a replica answers")?;
    wait_until(|| lab.cluster.counters(id).is_ok_and(|c| c.last_executed >= target && c.active))
        .with_context(|| {
            format!("replica {id} catches up to {target}: {:?}", lab.cluster.counters(id))
        })
}

pub(crate) fn nothing_is_lost(lab: &Lab, load: Load, holder: Holder, point: &Path) -> Result<()> {
    let ledger = load.stop();
    assert_eq!(ledger.failures, [""; 0], "requests wait, and do not fail");
    holder.wrote_behind()?;
    let executed = lab.executed().into_iter().flatten().max().context("replicas answer")?;
    lab.wait_until_level(executed, bound(PATIENCE))?;
    ledger.verify(point)?;
    holder.leave()
}

fn wait_until(done: impl Fn() -> bool) -> Result<()> {
    ensure!(bftfs_dev::wait_until(bound(PATIENCE), done), "not in time");
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn work_goes_on_while_a_backup_is_stopped() {
        with_cluster(4, |lab| goes_on_while_stopped(lab, backup(lab)?));
    }
}

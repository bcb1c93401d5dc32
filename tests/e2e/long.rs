//! Tests with today's release programs and with those of the last release: `scripts/test --long`.

mod delays;
mod guides;
mod life;
mod losses;
mod newcomers;
mod short_disks;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{MountMode, MountRequest, wait_until};
use bftfs_proto::level::LEVEL;
use serde_json::{Value, json};

use crate::admin::admin;
use crate::lab::{Lab, refused, with_options};
use crate::ransom;
use crate::workload::Load;

/// Time in which a replica takes part again, and reports its level.
const PATIENCE: Duration = Duration::from_secs(60);

/// The commit of the last release, 0.5.0.
const RELEASE: &str = "a6a50872";

/// What a replica says when the cluster has risen above its level.
const OUTDATED: &str = "a later version of this program";

fn released() -> Result<PathBuf> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/release");
    let output = Command::new(script).arg(RELEASE).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim_end().into())
}

#[test]
fn the_released_program_knows_no_lies() {
    let said = refused("bftfs-node", &["run", "--byzantine", "silent"]).expect("it is refused");
    assert!(said.contains("unexpected argument '--byzantine'"), "{said}");
}

#[test]
fn a_replica_of_the_last_release_stays_in_step_until_the_level_is_raised() {
    let old = released().expect("the release is built");
    with_options(
        |options| options.programs = Some(old.clone()),
        |lab| {
            let mount = lab.mount("mnt", MountMode::Strict)?;
            let raise =
                |client| lab.cluster.admin_as(client)?.arg("raise-level").output().context(client);
            admin(lab, &["set", "dev", "--admin"])?;
            // Today's program would also guard the cluster.
            let mut released = Command::new(old.join("bftfs-node"));
            released.args(lab.cluster.admin_as("admin")?.get_args()).args(["approvals", "2"]);
            ensure!(released.status()?.success(), "two administrators are not required");
            upgrade(lab, 0)?;
            upgrade(lab, 2)?;
            ensure!(raise("dev")?.status.code() == Some(3), "it waits for an approval");
            let said = String::from_utf8(raise("admin")?.stderr)?;
            ensure!(said.contains("all but f replicas must have reported"), "{said}");
            reach_checkpoint(lab, mount.point(), &[0, 1, 2, 3])?;

            upgrade(lab, 1)?;
            ensure!(wait_until(PATIENCE, || field(lab, 0, "below_level") == json!([3])));
            ensure!(raise("dev")?.status.code() == Some(3), "it still waits");
            reach_checkpoint(lab, mount.point(), &[0, 1, 2, 3])?;

            let said = String::from_utf8(raise("admin")?.stdout)?;
            ensure!(said.contains(&format!("level {LEVEL}\nreplica 3 has not reported")), "{said}");
            reach_checkpoint(lab, mount.point(), &[0, 1, 2])?;
            ensure!(wait_until(PATIENCE, || has_ended_with(lab, 3, OUTDATED)), "it is faulty");

            // With the new program and its old data, it replaces another replica in the quorum.
            upgrade(lab, 3)?;
            lab.cluster.kill(1)?;
            reach_checkpoint(lab, mount.point(), &[0, 2, 3])
        },
    );
}

#[test]
fn a_replica_can_go_back_to_the_last_release_until_the_level_rises() {
    let old = released().expect("the release is built");
    with_options(
        |options| options.programs = Some(old.clone()),
        |lab| {
            let strict = lab.mount("strict", MountMode::Strict)?;
            let request = MountRequest::new(&lab.directory("old")?, MountMode::Relatime);
            let mount =
                lab.cluster.mount(&MountRequest { programs: Some(old.clone()), ..request })?;
            let work = mount.point().join("work");
            fs::create_dir(&work)?;
            let load = Load::start(&work);
            let go_back = |id| {
                lab.cluster.install(id, Some(&old))?;
                lab.cluster.restart(id)
            };

            (0..3).try_for_each(|id| upgrade(lab, id))?;
            reach_checkpoint(lab, strict.point(), &[0, 1, 2, 3])?;
            go_back(0)?;
            ensure!(wait_until(PATIENCE, || field(lab, 1, "below_level") == json!([0, 3])));
            upgrade(lab, 3)?;
            reach_checkpoint(lab, strict.point(), &[0, 1, 2, 3])?;
            ensure!(field(lab, 3, "agreed_level") == LEVEL - 1, "the level rose too early");

            upgrade(lab, 0)?;
            let has_risen = |id| field(lab, id, "agreed_level") == LEVEL;
            ensure!(wait_until(PATIENCE, || (0..4).all(has_risen)), "the level does not rise");
            // Only the state tells the release that it is too old.
            reach_checkpoint(lab, strict.point(), &[0, 1, 2, 3])?;
            ensure!(go_back(2).is_err() && has_ended_with(lab, 2, OUTDATED));
            upgrade(lab, 2)?;
            reach_checkpoint(lab, strict.point(), &[0, 1, 2, 3])?;

            let ledger = load.stop();
            ensure!(ledger.len() > 0 && ledger.failures.is_empty(), "{:?}", ledger.failures);
            ledger.verify(&lab.mount("new", MountMode::Relatime)?.point().join("work"))
        },
    );
}

#[test]
fn local_locks_exclude_a_mount_of_the_last_release_after_a_recall_and_after_a_reclaim() {
    let old = released().expect("the release is built");
    for is_frozen in [false, true] {
        with_options(|_| {}, |lab| crate::custody::excludes(lab, Some(old.clone()), is_frozen));
    }
}

#[test]
fn a_mount_of_the_last_release_loses_nothing_while_a_thief_is_at_work_and_the_others_recover() {
    ransom::rehearse(Some(released().expect("the release is built")), ransom::PLACES);
}

fn has_ended_with(lab: &Lab, id: u32, words: &str) -> bool {
    let log = fs::read_to_string(lab.cluster.replica_dir(id).join("log")).unwrap_or_default();
    lab.cluster.status_of(id).pid.is_none() && log.contains(words)
}

fn field(lab: &Lab, id: u32, name: &str) -> Value {
    let counters = lab.cluster.status_of(id).counters;
    counters.and_then(|counters| serde_json::to_value(counters).ok()).unwrap_or_default()[name]
        .take()
}

fn upgrade(lab: &Lab, id: u32) -> Result<()> {
    lab.cluster.install(id, None)?;
    lab.cluster.restart(id)?;
    let has_reported = || {
        let below = field(lab, id, "below_level");
        below.as_array().is_some_and(|below| !below.contains(&id.into()))
    };
    ensure!(wait_until(PATIENCE, has_reported), "replica {id} does not report its level");
    Ok(())
}

/// Works until these replicas have a stable checkpoint with all that was executed so far.
fn reach_checkpoint(lab: &Lab, mount: &Path, replicas: &[u32]) -> Result<()> {
    let due = lab.executed().into_iter().flatten().max();
    let has_it = |id: &u32| field(lab, *id, "last_stable").as_u64() >= due;
    let reached = wait_until(PATIENCE, || {
        (0..8).all(|_| fs::write(mount.join("file"), "text").is_ok()) && replicas.iter().all(has_it)
    });
    ensure!(reached, "no common checkpoint after {due:?}: {:?}", lab.cluster.status());
    Ok(())
}

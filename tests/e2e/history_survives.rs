//! Snapshots, schedules and retained directories outlive the replicas that made them.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{MountMode, command, found_again};
use rustix::io::Errno;
use serde_json::{Value, json};

use crate::admin::admin;
use crate::lab::{Lab, with_cluster};

/// The replica that moves to another machine, which has its own cluster file.
const REPLACED: u32 = 2;

mod long {
    use super::*;

    #[test]
    fn the_past_survives_restarts_new_replicas_backups_and_archives() {
        with_cluster(4, |lab| {
            let (cluster, mut past) = (&lab.cluster, Past::make(lab)?);
            (0..4).try_for_each(|id| cluster.kill(id))?;
            start_all(lab)?;
            past.check(lab).context("after a crash of all")?;

            // From now on it is in a checkpoint, and not in the journals.
            let backups = cluster.beside("backups");
            run(node(lab, "backup", 0)?.arg("--to").arg(&backups))?;
            cluster.kill(3)?;
            fs::remove_dir_all(cluster.replica_dir(3).join("data"))?;
            cluster.recover(3, |_| {})?;
            cluster.replace(REPLACED)?;
            // No quorum is without the two that have fetched the state.
            cluster.replica(u32::from(cluster.latest()?.primary == 0))?.stop()?;
            past.check(lab).context("after a lost disk and a replacement")?;

            run(node(lab, "backup", REPLACED)?.arg("--to").arg(&backups))?;
            stop_all(lab)?;
            let former = lose_all(lab)?;
            past.check_extracted(lab, &backups, &former)?;
            for id in 0..4 {
                run(node(lab, "restore", id)?
                    .arg("--from")
                    .arg(&backups)
                    .arg("--signed-by")
                    .arg(&former))?;
            }
            start_all(lab)?;
            admin(lab, &["readmit", "dev"])?;
            past.check(lab).context("after a restore")?;

            // A backup waits until this replica has all that was acknowledged.
            run(node(lab, "backup", 0)?.arg("--to").arg(cluster.beside("later")))?;
            stop_all(lab)?;
            let archive = cluster.beside("archive");
            run(node(lab, "export", 0)?.args(["--id", "0", "--out"]).arg(&archive))?;
            lose_all(lab)?;
            for id in 0..4 {
                run(node(lab, "format", id)?.arg("--import").arg(&archive))?;
            }
            start_all(lab)?;
            admin(lab, &["readmit", "dev"])?;
            past.check(lab).context("after an import")
        });
    }
}

/// What has to stay.
struct Past {
    /// Of each file in the snapshot: several blocks.
    contents: [(&'static str, Vec<u8>); 2],
    log: String,
    listed: Value,
}

impl Past {
    fn make(lab: &Lab) -> Result<Self> {
        let contents = ["changed", "removed"].map(|name| (name, name.repeat(10_000).into_bytes()));
        admin(lab, &["retain", "audit", "--for", "7y"])?;
        let mount = lab.mount("mnt", MountMode::Strict)?;
        let (work, log) = (mount.point().join("work"), "first\n".to_owned());
        fs::write(mount.point().join("audit/log"), &log)?;
        fs::create_dir(&work)?;
        contents.iter().try_for_each(|(name, bytes)| fs::write(work.join(name), bytes))?;
        admin(lab, &["snapshot", "take", "before"])?;
        fs::remove_file(work.join("removed"))?;
        admin(lab, &["snapshot", "schedule", "yearly", "--every", "1y", "--keep", "2y"])?;
        mount.unmount()?;
        Ok(Self { contents, log, listed: listed(lab)? })
    }

    /// All is there, and is still protected from new changes.
    fn check(&mut self, lab: &Lab) -> Result<()> {
        let mount = lab.mount("mnt", MountMode::Strict)?;
        let (work, log) = (mount.point().join("work"), mount.point().join("audit/log"));
        File::options().write(true).open(work.join("changed"))?.write_all(self.log.as_bytes())?;
        ensure!(!work.join("removed").exists(), "the removed file is back");
        self.compare(&work.join(".snapshots/before"))?;

        let errno = |result: io::Result<()>| Errno::from_io_error(&result.err()?);
        let refusals = [fs::write(&log, "forged"), fs::remove_file(&log)].map(errno);
        ensure!(refusals == [Some(Errno::PERM); 2], "the log is not retained: {refusals:?}");
        File::options().append(true).open(&log)?.write_all(b"more\n")?;
        self.log.push_str("more\n");
        ensure!(fs::read_to_string(&log)? == self.log, "the log differs");

        let listed = listed(lab)?;
        ensure!(listed == self.listed, "{listed} was {}", self.listed);
        mount.unmount()
    }

    fn check_extracted(&self, lab: &Lab, backups: &Path, trusted: &Path) -> Result<()> {
        let out = lab.cluster.beside("extracted");
        for what in [&["work", "--snapshot", "before"][..], &["audit/log"]] {
            let mut extract = command("bftfs-node", None)?;
            extract.args(["backup", "extract"]).arg(backups).args(what);
            run(extract.arg("--to").arg(&out).arg("--signed-by").arg(trusted))?;
        }
        ensure!(fs::read_to_string(out.join("log"))? == self.log, "the extracted log differs");
        self.compare(&out.join("work"))
    }

    fn compare(&self, dir: &Path) -> Result<()> {
        for (name, bytes) in &self.contents {
            ensure!(fs::read(dir.join(name))? == *bytes, "{name} differs in {}", dir.display());
        }
        Ok(())
    }
}

/// What administrators are told, without what changes with the time.
fn listed(lab: &Lab) -> Result<Value> {
    let ask = |what: &[&str]| -> Result<Value> {
        Ok(serde_json::from_slice(&run(lab.cluster.admin_as("admin")?.args(what).arg("--json"))?)?)
    };
    let (all, retained) = (ask(&["snapshot", "list"])?, ask(&["retained"])?);
    let (snapshot, schedule) = (&all["snapshots"][0], &all["schedules"][0]);
    let snapshot = ["name", "number", "time"].map(|field| &snapshot[field]);
    let schedule = ["name", "every_secs", "keep_secs"].map(|field| &schedule[field]);
    ensure!(!snapshot.iter().chain(&schedule).any(|field| field.is_null()), "{all}");
    Ok(json!([snapshot, schedule, retained]))
}

fn start_all(lab: &Lab) -> Result<()> {
    (0..4).try_for_each(|id| lab.cluster.restart(id))
}

fn stop_all(lab: &Lab) -> Result<()> {
    (0..4).try_for_each(|id| lab.cluster.replica(id)?.stop())
}

/// Removes all data directories, and founds the cluster again. Returns its former file.
fn lose_all(Lab { cluster }: &Lab) -> Result<PathBuf> {
    (0..4).try_for_each(|id| fs::remove_dir_all(cluster.replica_dir(id).join("data")))?;
    found_again(cluster.dir(), &[])
}

/// A command on the machine of a replica.
pub(crate) fn node(lab: &Lab, verb: &str, id: u32) -> Result<Command> {
    let mut node = command("bftfs-node", None)?;
    node.current_dir(lab.cluster.replica_dir(id));
    node.args([verb, "--data", "data", "--cluster"]).arg(lab.cluster.cluster_file());
    if ["restore", "format"].contains(&verb) {
        node.args(["--id", &id.to_string(), "--cert", "replica.crt", "--key", "replica.key"]);
    }
    Ok(node)
}

fn run(command: &mut Command) -> Result<Vec<u8>> {
    let output = command.output()?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(output.stdout)
}

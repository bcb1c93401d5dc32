//! Compares the cluster with the record, while nobody writes.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use bftfs_ops::OperatorCommand;
use serde_json::Value;

use super::users::{AUDITOR, BOB, MOUNT};
use super::{Life, eventually};
use crate::joint::EAST;
use crate::ransom::snapshot_names;

/// The record has no copy of snapshots that were taken under load. Their logs must be beginnings of
/// today's.
const COMPARE: &str = r#"
    same $record $mount
    for name in $recorded; do same record-$name $mount/.snapshots/$name; done
    for name in $seen; do
        for log in $mount/.snapshots/$name/audit/*; do
            cmp -n "$(stat -c %s $log)" $log $record/audit/${log##*/}
        done
    done
    umount $mount"#;

/// Bob's release lists a real `.snapshots`, such as the thief's, but opens the snapshots in its
/// place. So the names in his root are compared one by one.
const COMPARE_NAMES: &str = r#"
    root() { stat -c '%A %u %g' $1; ls -A --ignore .snapshots $1; }
    diff <(root $record) <(root $mount)
    for name in $(ls -A $record); do same $record/$name $mount/$name; done"#;

impl Life<'_> {
    /// Returns what was checked.
    pub(super) fn check(&mut self) -> Result<String> {
        if !self.recorded.is_empty() {
            let now = BTreeSet::from_iter(self.snapshots()?);
            ensure!(now.is_superset(&self.seen), "of {:?}, only {now:?} are left", self.seen);
            self.seen = now;
        }
        self.check_files()?;
        let seq = self.check_replicas()?;
        let (recorded, seen) = (self.recorded.len(), self.seen.len());
        Ok(format!("all files, {recorded} of {seen} snapshots in full, checkpoint {seq}"))
    }

    fn check_files(&self) -> Result<()> {
        let (recorded, seen) =
            (self.recorded.join(" "), Vec::from_iter(self.seen.clone()).join(" "));
        let script = format!("recorded='{recorded}' seen='{seen}'; {MOUNT} {COMPARE}");
        self.bash(AUDITOR, &script)?;
        // What his mount has cached must be current too.
        self.bash(BOB, COMPARE_NAMES)
    }

    /// A quorum's answers hide one bad replica. So each must have the same new checkpoint, whose
    /// number this returns, and all its blocks.
    fn check_replicas(&self) -> Result<u64> {
        self.on_each_replica(|host| eventually(|| is_healthy(&self.status(host)?)))?;
        let executed = self.ask(EAST, OperatorCommand::Checkpoint)?["last_executed"].as_u64();
        let (seq, roots) = eventually(|| {
            let stable = self.status(EAST)?["last_stable"].as_u64();
            let seq = stable.filter(|_| stable > executed).context("no new checkpoint")?;
            let roots = self.replicas.iter().map(|host| self.root(host, seq));
            Ok((seq, roots.collect::<Result<Vec<_>>>()?))
        })?;
        ensure!(roots.iter().all(|root| *root == roots[0]), "the states differ: {roots:?}");
        self.on_each_replica(|host| {
            self.hosts.run(host, "bftfs-node scrub >&2")?;
            let status = self.status(host)?;
            ensure!(status["mended"] == 0, "{} blocks were damaged", status["mended"]);
            ensure!(status["diverged"] == false, "it has diverged");
            Ok(())
        })?;
        Ok(seq)
    }

    fn root(&self, host: &str, seq: u64) -> Result<Value> {
        let status = self.ask(host, OperatorCommand::Certificate { seq })?;
        let root = status["certified"].get("root").cloned();
        root.with_context(|| format!("{host} lacks checkpoint {seq}: {status}"))
    }

    /// The names of all snapshots, the oldest first.
    pub(super) fn snapshots(&self) -> Result<Vec<String>> {
        snapshot_names(self.hosts.run(EAST, "bftfs-node admin snapshot list --json")?.as_bytes())
    }

    /// Waits until the schedule has taken one more than `count`, and copies the record for it.
    pub(super) fn record_snapshot_after(&mut self, count: usize) -> Result<()> {
        let name = eventually(|| self.snapshots()?.get(count).cloned().context("no new snapshot"))?;
        self.hosts.run(AUDITOR, &format!("cp -a record record-{name}"))?;
        self.recorded.push(name);
        Ok(())
    }
}

/// The only advice may be about the quota, which the thief fills.
fn is_healthy(status: &Value) -> Result<()> {
    let verdict = &status["verdict"];
    let advice = verdict["advice"].as_array().context("no verdict")?;
    let is_harmless = advice.iter().all(|it| it.to_string().contains("of the capacity is used"));
    ensure!(verdict["faults_tolerated"] == 1 && is_harmless, "{verdict}");
    Ok(())
}

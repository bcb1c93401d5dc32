//! The commands for snapshots and retention. They may run during a change of members, so they have
//! their own cluster file, and other administrators: each has one request at a time.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::testbed::WAITS;
use serde_json::Value;

use super::keys::FOUNDERS;
use super::{Cluster, OLD_HOSTS, SPARES};
use crate::history::Outcome;

/// Where the commands run. Its link fails only in hostile runs.
const OFFICE: &str = SPARES[1];
const FILE: &str = "keys/snapshots.toml";

impl Cluster {
    pub(crate) fn retain(&self, name: &str, options: &[&str]) -> Result<()> {
        self.command(&[&["retain", name, "--for", "1y"], options].concat(), true).map(drop)
    }

    /// Holds, releases or erases.
    pub(crate) fn change_path(&self, verb: &str, path: &str) -> Result<()> {
        self.command(&self.words(verb, path), true).map(drop)
    }

    /// A snapshot may have a case under the names of its draft, so an erasure needs force.
    fn words<'a>(&self, verb: &'a str, path: &'a str) -> Vec<&'a str> {
        let force = (verb == "erase" && self.old_for(verb).is_none()).then_some("--force");
        [verb, path].into_iter().chain(force).collect()
    }

    /// The last release, if it has to give this command. Today's erasures need today's level.
    pub(super) fn old_for(&self, verb: &str) -> Option<&PathBuf> {
        self.old_on(OLD_HOSTS[0]).filter(|_| verb == "erase")
    }

    /// The replicas must refuse even the first request.
    pub(crate) fn erase_held(&self, path: &str) -> Result<Outcome> {
        let _alone = self.snapshot_command.lock();
        fs::copy(self.dir.join("keys/cluster.toml"), self.dir.join(FILE))?;
        let output = self.in_office(&self.words("erase", path))?.stderr(Stdio::piped()).output()?;
        if output.status.success() || output.status.code() == Some(WAITS.into()) {
            return Ok(Outcome::Done);
        }
        let text = String::from_utf8_lossy(&output.stderr);
        ensure!(text.contains("a hold covers"), "erase {path} failed: {text}");
        Ok(Outcome::Refused)
    }

    pub(crate) fn take_snapshot(&self, name: &str) -> Result<()> {
        self.command(&["snapshot", "take", name], false).map(drop)
    }

    pub(crate) fn remove_snapshots(&self, names: &[&str]) -> Result<()> {
        self.command(&[&["snapshot", "remove"], names].concat(), true).map(drop)
    }

    /// Removes all other snapshots, also those whose commands were not confirmed.
    pub(crate) fn keep_only(&self, snapshot: &str) -> Result<()> {
        let list = self.command(&["snapshot", "list", "--json"], false)?;
        let list: Value = serde_json::from_slice(&list).context("no list of the snapshots")?;
        let all = list["snapshots"].as_array().into_iter().flatten();
        let (kept, others): (Vec<_>, _) =
            all.filter_map(|it| it["name"].as_str()).partition(|name| *name == snapshot);
        ensure!(kept == [snapshot], "snapshot {snapshot} is not in the list: {list}");
        if others.is_empty() { Ok(()) } else { self.remove_snapshots(&others) }
    }

    fn in_office(&self, words: &[&str]) -> Result<Command> {
        let name = FOUNDERS[if self.is_joint { 2 } else { 0 }];
        self.on_host(OFFICE, self.admin_as((name, FILE), words))
    }

    /// Returns what it prints.
    fn command(&self, words: &[&str], needs_approval: bool) -> Result<Vec<u8>> {
        let _alone = self.snapshot_command.lock();
        fs::copy(self.dir.join("keys/cluster.toml"), self.dir.join(FILE))?;
        if self.is_joint && needs_approval {
            self.request(OFFICE, (FOUNDERS[3], FILE), words)?;
        }
        let output = self.in_office(words)?.stdout(Stdio::piped()).output()?;
        let status = output.status;
        ensure!(status.success(), "{words:?} failed ({status}): see logs/{OFFICE}.log");
        Ok(output.stdout)
    }
}

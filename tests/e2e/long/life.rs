//! The life of a joint cluster, with the commands of the manual and the default sizes: the step
//! `life` of `scripts/test --long`.
//!
//! Each change is made on a mount and in the *record*, a local directory. After each step, the
//! cluster is compared with that. Bob keeps the programs of the last release, and his mount
//! until the cluster is restored from a backup.

mod attack;
mod backup;
mod check;
mod cold;
mod receipt;
mod replicas;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::testbed::Link;
use bftfs_dev::{Garage, Proxy, say};
use bftfs_proto::level::LEVEL;

use self::users::{ALICE, AUDITOR, BOB, MOUNT, THIEF};
use super::released;
use crate::joint::{EAST, Hosts, NEWCOMER, NORTH, SOUTH, WEST};
use crate::testbed::with_bare_testbed;
use crate::timing::bound;

/// After this time, an event is taken not to come.
const PATIENCE: Duration = Duration::from_secs(180);
/// Pause between two looks for it. Most start a program.
const POLL: Duration = Duration::from_millis(250);

struct Life<'a> {
    hosts: Hosts<'a>,
    dir: &'a Path,
    /// The hosts of the replicas.
    replicas: [&'static str; 4],
    /// By the hosts that have one.
    buckets: BTreeMap<&'static str, (Proxy, Garage)>,
    /// The snapshots of which the record has a copy, the oldest first.
    recorded: Vec<String>,
    /// All snapshots that a check has seen.
    seen: BTreeSet<String>,
}

#[test]
fn every_synced_byte_outlives_all_that_happens_to_a_cluster() -> Result<()> {
    Garage::require()?;
    let old = released()?;
    with_bare_testbed(Link::default(), |testbed, dir| {
        let mut life = Life {
            hosts: Hosts::new(testbed),
            dir,
            replicas: [EAST, NORTH, SOUTH, WEST],
            buckets: BTreeMap::new(),
            recorded: Vec::new(),
            seen: BTreeSet::new(),
        };
        life.step("found a cluster with the last release, and fill it", |life| life.found(&old))?;
        life.step("retain a log, and schedule snapshots", Life::keep_history)?;
        life.step("upgrade under load", |life| life.upgrade())?;
        life.step("move two replicas to Garage", Life::move_to_garage)?;
        life.step("lose a disk", |life| life.lose_disk())?;
        life.step("replace an organisation", Life::replace_west)?;
        life.step("a client destroys all it can", Life::suffer_attack)?;
        life.step("restore from a snapshot", |life| life.restore_snapshot())?;
        life.step("restore from a backup", |life| life.restore_backup())?;
        life.step("work on", Life::work_on)?;
        life.step("prove the log to an outsider", |life| life.prove_log())
    });
    Ok(())
}

impl Life<'_> {
    fn step(&mut self, name: &str, act: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        say(format_args!("--- {name}"));
        let start = Instant::now();
        act(self).with_context(|| format!("in the step {name:?}"))?;
        say(format_args!("    done after {} s", start.elapsed().as_secs()));
        let checked = self.check().with_context(|| format!("after the step {name:?}"))?;
        say(format_args!("    checked after {} s: {checked}", start.elapsed().as_secs()));
        Ok(())
    }

    /// `docs/deploy.md`.
    fn found(&self, old: &Path) -> Result<()> {
        for host in self.replicas.into_iter().chain([ALICE, BOB]) {
            self.hosts.testbed.install(host, Some(old))?;
            self.hosts.run(host, &format!("bftfs-mount --version | grep 'level {}'", LEVEL - 1))?;
        }
        self.hosts.testbed.deploy()?;
        self.admit(AUDITOR, "auditor")?;
        self.admit(THIEF, "thief")?;
        self.fill()?;
        self.under_load(|| self.back_up().map(drop))
    }

    /// `docs/upgrading.md`.
    fn upgrade(&self) -> Result<()> {
        self.under_load(|| {
            for host in self.replicas {
                ensure!(
                    self.status(host)?["agreed_level"] == LEVEL - 1,
                    "the level rose without {host}"
                );
                self.hosts.testbed.install(host, None)?;
                self.restart(host)?;
                self.wait_for_work()?;
            }
            self.on_each_replica(|host| {
                eventually(|| {
                    ensure!(self.status(host)?["agreed_level"] == LEVEL, "the level does not rise");
                    Ok(())
                })
            })
        })?;
        self.hosts.testbed.install(ALICE, None)?;
        self.bash(ALICE, &format!("umount $mount; {MOUNT}"))
    }

    /// `docs/retention.md`. With the shortest interval, snapshots fall into the later steps.
    fn keep_history(&mut self) -> Result<()> {
        self.hosts.agree(EAST, NORTH, "retain audit --for 7y")?;
        self.bash(BOB, "mkdir $record/audit; both 'seq 20000 >>audit/log'")?;
        self.hosts.agree(SOUTH, WEST, "snapshot schedule often --every 1min --keep 2h")?;
        self.record_snapshot_after(0)?;
        self.under_load(|| self.cannot_change_the_log(BOB))
    }

    /// `docs/repair.md`. The replica has cold packs, as has one of its sources.
    fn lose_disk(&self) -> Result<()> {
        self.under_load(|| {
            self.destroy_disk(NORTH)?;
            self.wait_for_work()?;
            self.hosts.run(NORTH, "bftfs-node recover")?;
            self.start(NORTH)?;
            self.wait_until_ready(NORTH)?;
            self.wait_until_cold(NORTH)
        })
    }

    /// `docs/administration.md`. The auditor gets back the rule that the last release has logged.
    fn replace_west(&mut self) -> Result<()> {
        self.hosts.admin(WEST, "revoke auditor", 0)?;
        self.under_load(|| self.hosts.expel_west())?;
        self.replicas[3] = NEWCOMER;
        self.hosts.run(NEWCOMER, "bftfs-node admin log | grep 'by west alone'")?;
        self.hosts.agree(NEWCOMER, SOUTH, "set auditor --as-before")?;
        self.hosts.compare(&[EAST, NORTH, SOUTH, NEWCOMER, ALICE, BOB])
    }

    /// Retention, the schedule and the buckets work in the restored cluster too.
    fn work_on(&mut self) -> Result<()> {
        self.under_load(|| {
            self.cannot_change_the_log(ALICE)?;
            self.buckets.keys().try_for_each(|host| self.wait_until_cold(host))
        })?;
        self.record_snapshot_after(self.snapshots()?.len())
    }
}

/// Tries until it succeeds. Otherwise returns the last error.
fn eventually<T>(attempt: impl Fn() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + bound(PATIENCE);
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline => thread::sleep(POLL),
            outcome => return outcome.context("waited in vain"),
        }
    }
}

//! The life of a joint cluster, as its organisations see it: each on a host of its own, with the
//! commands of `docs/administration.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::testbed::{Link, Testbed};
use bftfs_dev::wait_until;

use crate::testbed::with_testbed;

const PATIENCE: Duration = Duration::from_secs(120);
pub(crate) const EAST: &str = "replica-0";
pub(crate) const NORTH: &str = "replica-1";
pub(crate) const SOUTH: &str = "replica-2";
/// The organisation that turns against the others.
pub(crate) const WEST: &str = "replica-3";
/// The one that takes its place.
pub(crate) const NEWCOMER: &str = "carol";
/// The options of `add` that limit nothing.
pub(crate) const ALL: &str = "--subtree / --uids any --gids any";
/// The hosts and names of the organisations, once west is expelled.
pub(crate) const AFTER_WEST: [(&str, &str); 4] =
    [(EAST, "east"), (NORTH, "north"), (SOUTH, "south"), (NEWCOMER, "centre")];
const START: &str = "nohup bftfs-node run >>/var/log/bftfs.log 2>&1 &";

pub(crate) struct Hosts<'a> {
    pub(crate) testbed: &'a Testbed,
    /// The host on which each private key was first seen.
    keys: BTreeMap<String, String>,
}

impl<'a> Hosts<'a> {
    pub(crate) fn new(testbed: &'a Testbed) -> Self {
        Self { testbed, keys: BTreeMap::new() }
    }

    pub(crate) fn run(&self, host: &str, commands: &str) -> Result<String> {
        self.testbed.shell(host, &format!("cd /mnt/exchange\n{commands}"))
    }

    /// Runs a command of an administrator that has to end with this status. Returns what it says.
    pub(crate) fn admin(&self, host: &str, arguments: &str, status: u8) -> Result<String> {
        let said =
            self.run(host, &format!("bftfs-node admin {arguments} 2>&1 || echo status $?"))?;
        let found = said.lines().last().and_then(|line| line.strip_prefix("status "));
        ensure!(found.unwrap_or("0") == status.to_string(), "{host}: {arguments}: {said}");
        Ok(said)
    }

    /// One administrator asks for a change, and another one approves it.
    pub(crate) fn agree(&self, asker: &str, approver: &str, arguments: &str) -> Result<String> {
        let said = self.admin(asker, arguments, 3)?;
        let change = said.split_whitespace().skip_while(|word| *word != "approve").nth(1);
        self.admin(approver, &format!("--timeout 120 approve {}", change.context("none")?), 0)
    }

    pub(crate) fn stop(&self, host: &str) -> Result<()> {
        let status = self.run(host, "bftfs-node status --json")?;
        let pid = &serde_json::from_str::<serde_json::Value>(&status)?["pid"];
        self.run(host, &format!("kill {pid}"))?;
        self.ends(host)
    }

    /// Waits until the replica of a host has let go of its data.
    pub(crate) fn ends(&self, host: &str) -> Result<()> {
        let has_ended = || self.run(host, "! grep -qx bftfs-node /proc/[0-9]*/comm").is_ok();
        ensure!(wait_until(PATIENCE, has_ended), "the replica on {host} does not end");
        Ok(())
    }

    /// Checks that all have the same fingerprint, once they have written their files.
    pub(crate) fn compare(&self, hosts: &[&str]) -> Result<()> {
        let of = |host: &&str| self.run(host, "bftfs-certs show | grep ^fingerprint").ok();
        let agree = || {
            of(&hosts[0]).is_some_and(|it| hosts.iter().all(|host| of(host) == Some(it.clone())))
        };
        ensure!(wait_until(PATIENCE, agree), "{:?}", hosts.iter().map(of).collect::<Vec<_>>());
        Ok(())
    }

    /// Step 1 of `docs/restore.md`, for stopped replicas on these hosts. The users follow at once.
    pub(crate) fn found_again(&self, founders: &[(&str, &str)], users: &[&str]) -> Result<()> {
        self.run(founders[0].0, "rm -f ./*.member")?;
        for (host, name) in founders {
            let address = self.testbed.host(host)?.address;
            self.run(host, "mv /etc/bftfs /etc/bftfs.old; rm -rf /var/lib/bftfs/*")?;
            self.run(host, &format!("bftfs-certs member {name} --address {address}"))?;
            self.run(host, "cp /etc/bftfs/*.member .")?;
        }
        for (host, _) in founders {
            self.run(host, "bftfs-certs found --like /etc/bftfs.old/cluster.toml ./*.member")?;
            self.run(host, "cd /etc/bftfs.old; test ! -e cold.toml || cp -p cold.toml /etc/bftfs")?;
        }
        let show = "cp /etc/bftfs/cluster.toml new.toml; bftfs-certs show | grep ^fingerprint";
        let told = self.run(founders[0].0, show)?;
        let digits = told.trim_start_matches("fingerprint").trim();
        for user in users {
            self.run(user, &format!("bftfs-certs follow new.toml --fingerprint '{digits}'"))?;
        }
        self.compare(&[&Vec::from_iter(founders.iter().map(|it| it.0))[..], users].concat())
    }

    /// Checks that no private key is on another host than at first, or was handed around.
    fn check_keys(&mut self) -> Result<()> {
        // Each key of bftfs begins so in PEM.
        let search =
            "grep -rhI ^MC4CAQAwBQYDK2Vw /etc/bftfs* /var/l??/bftfs* . 2>/dev/null || true";
        for host in self.testbed.hosts()? {
            for key in self.run(&host.name, search)?.lines() {
                let first = self.keys.entry(key.to_owned()).or_insert_with(|| host.name.clone());
                ensure!(*first == host.name, "{} has a key of {first}", host.name);
            }
        }
        Ok(())
    }

    fn works(&self, word: &str) -> Result<()> {
        self.run("alice", &format!("echo {word} >/mnt/bftfs/word; sync /mnt/bftfs/word"))?;
        self.run("bob", &format!("grep -x {word} /mnt/bftfs/word")).map(drop)
    }

    /// West tries what it can alone, with its administrator, its replica and its files.
    fn west_alone(&self) -> Result<()> {
        let state = || {
            Ok::<_, anyhow::Error>(
                self.admin(EAST, "list --json", 0)? + &self.admin(EAST, "replica list", 0)?,
            )
        };
        let before = state()?;
        let own = "--certificate /etc/bftfs-own/client.crt";
        self.run(WEST, "bftfs-certs request mallory --dir /etc/bftfs-own")?;
        self.admin(WEST, &format!("add mallory {own} {ALL} --out /etc/bftfs-own/cluster.toml"), 3)?;
        self.run(WEST, "bftfs-certs request alice --dir /etc/bftfs-alice")?;
        self.admin(WEST, "set alice --certificate /etc/bftfs-alice/client.crt", 3)?;
        let waiting = self.admin(EAST, "approvals", 0)?;
        ensure!(waiting.contains("ANOTHER KEY") && waiting.contains("by west"), "{waiting}");
        let replica = format!("replica set 0 {own} --unchecked");
        for change in
            ["set west --read-write", "capacity --bytes 1B", "approvals 3", "revoke east", &replica]
        {
            self.admin(WEST, change, 3)?;
        }
        let said =
            self.admin(WEST, &format!("add mallory {own} {ALL} --admin --out second.toml"), 1)?;
        ensure!(said.contains("two votes"), "{said}");
        self.run(WEST, "test ! -e second.toml")?;
        let said = self.admin(WEST, "add mallory --certificate /etc/bftfs-own/client.key", 1)?;
        ensure!(said.contains("is a private key"), "{said}");
        // A cluster file that lists the key does not help, even if another replica reads it.
        self.run(WEST, "cp /etc/bftfs-own/cluster.toml mallory.toml")?;
        self.stop(SOUTH)?;
        self.run(SOUTH, &format!("cp mallory.toml /etc/bftfs/cluster.toml; {START}"))?;
        ensure!(wait_until(PATIENCE, || self.run(SOUTH, "bftfs-node status").is_ok()), "no start");
        let files = "--cluster mallory.toml --cert /etc/bftfs-own/client.crt \
                     --key /etc/bftfs-own/client.key";
        let said = self.admin(WEST, &format!("{files} --timeout 2 list"), 1)?;
        ensure!(said.contains("no replica answered"), "{said}");
        ensure!(state()? == before, "west has changed something");
        Ok(())
    }

    /// North gives its replica a new key and an empty disk.
    fn refresh(&self) -> Result<()> {
        self.stop(NORTH)?;
        self.run(NORTH, "rm -r /var/lib/bftfs*; bftfs-certs replica 1; bftfs-node format")?;
        self.run(NORTH, &format!("cp /etc/bftfs/replica.crt north.crt; {START}"))?;
        let said = self.agree(NORTH, EAST, "replica set 1 --certificate north.crt")?;
        ensure!(said.contains("It votes"), "{said}");
        Ok(())
    }

    /// The others give the place of west to a newcomer, while its replica runs.
    pub(crate) fn expel_west(&self) -> Result<()> {
        self.agree(EAST, SOUTH, "revoke west")?;
        self.run(NEWCOMER, "bftfs-certs request centre; cp /etc/bftfs/client.crt centre.crt")?;
        let add = "add centre --certificate centre.crt --admin --read-only --out centre.toml";
        self.agree(EAST, NORTH, &format!("{add} {ALL}"))?;
        self.run(NEWCOMER, "cp centre.toml /etc/bftfs/cluster.toml")?;
        self.compare(&[EAST, NEWCOMER])?;
        self.run(NEWCOMER, "bftfs-certs replica 3 --address 192.0.2.22:4800; bftfs-node format")?;
        self.run(NEWCOMER, &format!("cp /etc/bftfs/replica.crt new.crt; {START}"))?;
        let change = "replica set 3 --certificate new.crt --address 192.0.2.22:4800";
        let said = self.agree(SOUTH, NEWCOMER, change)?;
        ensure!(said.contains("It votes"), "{said}");
        self.ends(WEST)
    }

    /// All begin again from one backup, and keep who may do what.
    fn restore(&self) -> Result<()> {
        self.run(EAST, "bftfs-node backup --to backups")?;
        ["alice", "bob"].iter().try_for_each(|it| self.run(it, "umount /mnt/bftfs").map(drop))?;
        AFTER_WEST.iter().try_for_each(|(host, _)| self.stop(host))?;
        self.found_again(&AFTER_WEST, &["alice", "bob"])?;
        for (host, _) in AFTER_WEST {
            self.run(host, "bftfs-node restore --from backups")?;
        }
        AFTER_WEST.iter().try_for_each(|(host, _)| self.run(host, START).map(drop))?;
        self.agree(NEWCOMER, SOUTH, "readmit --all")?;
        let log = self.admin(NORTH, "log", 0)?;
        let revoked = "\"west\": revoked\n    asked for by east, approved by south\n";
        ensure!(log.contains(revoked) && !log.contains("by west, approved"), "{log}");
        self.admin(NEWCOMER, "set north --read-write", 3)?;
        self.admin(WEST, "--timeout 1 list", 1)?;
        self.run("bob", "bftfs-mount --daemon --log /var/log/bftfs-mount.log /mnt/bftfs")?;
        self.run("bob", "grep -x replaced /mnt/bftfs/word").map(drop)
    }
}

#[test]
fn four_organisations_run_a_cluster_and_none_of_them_is_trusted() {
    with_testbed(Link::default(), |testbed| {
        let mut hosts = Hosts::new(testbed);
        hosts.compare(&[EAST, NORTH, SOUTH, WEST, "alice", "bob"])?;
        hosts.check_keys()?;
        ensure!(hosts.keys.len() == 10, "two keys of each founder, and one of each user");
        hosts.run(EAST, "bftfs-certs renew")?;
        hosts.west_alone()?;
        hosts.refresh()?;
        hosts.works("refreshed")?;
        hosts.check_keys()?;
        hosts.expel_west()?;
        hosts.works("replaced")?;
        hosts.compare(&[EAST, NORTH, SOUTH, NEWCOMER, "alice", "bob"])?;
        hosts.restore()?;
        hosts.check_keys()
    });
}

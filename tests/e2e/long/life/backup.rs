//! `docs/backups.md`: all disks and buckets are lost, and the cluster begins again from a backup.

use anyhow::{Context as _, Result, ensure};

use super::Life;
use super::users::{ALICE, AUDITOR, BOB, MOUNT};
use crate::joint::{EAST, NEWCOMER, NORTH, SOUTH};

impl Life<'_> {
    /// Returns the digest. The first backup is by the last release, and the next adds to it.
    pub(super) fn back_up(&self) -> Result<String> {
        let said = self.hosts.run(EAST, "bftfs-node backup --to backups")?;
        self.hosts.run(SOUTH, "bftfs-node backup verify backups >&2")?;
        let digest = said.lines().find_map(|line| line.strip_prefix("digest "));
        digest.map(str::to_owned).context(said)
    }

    pub(super) fn restore_backup(&self) -> Result<()> {
        let digest = self.back_up()?;
        let access = || self.hosts.run(NORTH, "bftfs-node admin list; bftfs-node admin log");
        let before = access()?;
        // The record lacks this, as the backup does.
        self.bash(ALICE, "echo too late >>$mount/greeting; sync $mount; umount $mount")?;
        self.bash(BOB, "umount $mount")?;
        self.on_each_replica(|host| self.destroy_disk(host))?;
        self.buckets.values().try_for_each(|(_, garage)| garage.lose_objects())?;

        let machines = [EAST, NORTH, SOUTH, NEWCOMER, ALICE, BOB, AUDITOR];
        machines.iter().try_for_each(|host| self.bash(host, "bftfs-certs new-id"))?;
        self.hosts.compare(&machines)?;
        self.on_each_replica(|host| {
            let restore = "bftfs-node restore --from backups --signed-by /etc/bftfs/cluster-*.toml";
            let said = self.hosts.run(host, &format!("{restore} {}", self.cold_option(host)))?;
            ensure!(said.contains(&digest), "the backup had the digest {digest}: {said}");
            self.start(host)
        })?;
        self.on_each_replica(|host| self.wait_until_ready(host))?;
        let after = access()?;
        let added = after.strip_prefix(&before).unwrap_or_default();
        let is_logged = added.lines().count() == 2 && added.contains(digest.trim());
        ensure!(is_logged, "the clients and the log were\n{before}and are\n{after}");
        [ALICE, BOB].iter().try_for_each(|user| self.bash(user, MOUNT))
    }
}

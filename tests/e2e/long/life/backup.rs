//! `docs/backups.md`: all disks and buckets are lost, and the cluster begins again from a backup.

use anyhow::{Context as _, Result, ensure};

use super::Life;
use super::users::{ALICE, AUDITOR, BOB, MOUNT};
use crate::joint::{AFTER_WEST, EAST, NORTH, SOUTH};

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
        let users = || self.hosts.run(NORTH, "bftfs-node admin list | grep -v centre");
        let log = || self.hosts.admin(NORTH, "log", 0);
        let (admitted, before) = (users()?, log()?);
        // The record lacks this, as the backup does.
        self.bash(ALICE, "echo too late >>$mount/greeting; sync $mount; umount $mount")?;
        self.bash(BOB, "umount $mount")?;
        self.on_each_replica(|host| self.destroy_disk(host))?;
        self.buckets.values().try_for_each(|(_, garage)| garage.lose_objects())?;

        self.hosts.found_again(&AFTER_WEST, &[ALICE, BOB, AUDITOR])?;
        self.on_each_replica(|host| {
            let restore = format!("bftfs-node restore --from backups {}", self.cold_option(host));
            let said = self.hosts.run(host, &restore)?;
            ensure!(said.contains(&digest), "the backup had the digest {digest}: {said}");
            Ok(())
        })?;
        self.on_each_replica(|host| self.start(host))?;
        self.on_each_replica(|host| self.wait_until_ready(host))?;
        self.hosts.agree(EAST, SOUTH, "readmit --all")?;
        let (after, readmitted) = (log()?, users()?);
        let added = after.strip_prefix(&before).unwrap_or_default();
        ensure!(added.contains(digest.trim()), "the log was\n{before}and is\n{after}");
        ensure!(readmitted == admitted, "the clients were\n{admitted}and are\n{readmitted}");
        [ALICE, BOB].iter().try_for_each(|user| self.bash(user, MOUNT))
    }
}

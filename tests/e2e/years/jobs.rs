//! The timers of the packages, and what their jobs cost. West makes the backups. East and north
//! sign receipts.

use std::thread;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::say;

use super::manual::{printed, service};
use super::{CASES_BYTES, LOG_BYTES, MEASURED_STEP, Site};
use crate::joint::{EAST, NORTH, WEST};

/// What a job may read for each file that exists, to compare names and to check packs. An average
/// file has over 200 KiB.
const CHECK_BYTES: u64 = 4 << 10;

/// Those of one step, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Costs {
    inodes: u64,
    /// The sizes of the files in east's new receipts.
    receipts_hashed: u64,
    /// What all replicas sent meanwhile.
    receipts_read: u64,
    receipts_stored: u64,
    /// From its own files, and from the replica's store.
    backup_read: u64,
    backup_stored: u64,
}

impl Site<'_> {
    pub(super) fn set_up_backups(&self) -> Result<()> {
        let settings = printed("backups.md", "TO=/mnt/backup")?;
        let write = format!("cat >/etc/default/bftfs-backup <<'END'\n{settings}END");
        // All replicas restore from it.
        self.run(WEST, &format!("mkdir backup; ln -s $PWD/backup /mnt/backup; {write}")).map(drop)
    }

    pub(super) fn run_timers(&mut self) -> Result<()> {
        let (backup, receipt) = (service("bftfs-backup")?, service("bftfs-receipt")?);
        let said = if [MEASURED_STEP, self.plan.steps].contains(&self.step) {
            let said = self.measure(&backup, &receipt)?;
            self.run(NORTH, &receipt)?;
            said
        } else {
            // Now and then, north's timer misses two steps: first over the erasure and late change.
            let signers: &[_] = if self.step % 12 / 2 == 1 { &[EAST] } else { &[EAST, NORTH] };
            thread::scope(|scope| {
                let (site, receipt) = (&*self, &receipt);
                let sign = |host| scope.spawn(move || site.run(host, receipt));
                let jobs: Vec<_> = signers.iter().copied().map(sign).collect();
                let said = self.run(WEST, &backup);
                jobs.into_iter().try_for_each(|it| it.join().expect("no panic").map(drop))?;
                said
            })?
        };
        let name = said.strip_prefix("backup ").and_then(|it| it.split(' ').next());
        self.backups.push(name.with_context(|| format!("no backup: {said}"))?.to_owned());

        let month = |step: u32| &self.days[step as usize][..7];
        if month(self.step) != month(self.step - 1) {
            self.run(WEST, &service("bftfs-prune")?)?;
        }
        Ok(())
    }

    pub(super) fn number(&self, host: &str, commands: &str) -> Result<u64> {
        Ok(self.run(host, commands)?.trim().parse()?)
    }

    /// Runs east's and west's jobs one after the other. Returns what the backup says.
    fn measure(&mut self, backup: &str, receipt: &str) -> Result<String> {
        let counts = || {
            let sent = |host| self.status(host)?["bytes_sent"].as_u64().context("no count");
            let hashed = "find receipts/east -name entries -exec cat {} + | tr '\\0' '\\n' |
                awk '$1 == \"f\" { sum += $2 } END { printf \"%.0f\", sum }'";
            anyhow::Ok([
                self.replicas.into_iter().map(sent).sum::<Result<u64>>()?,
                self.number(EAST, hashed)?,
                self.number(EAST, "bytes_in receipts/east/logs receipts/east/cases")?,
                self.number(WEST, "bytes_in backup")?,
                self.status(WEST)?["store_read_bytes"].as_u64().context("no count")?,
            ])
        };
        let before = counts()?;
        self.run(EAST, receipt)?;
        let between = counts()?;
        // A process inherits the counts of the children for which it has waited.
        let said = self.run(WEST, &format!("{backup}\ngrep -oP 'rchar: \\K.*' /proc/$$/io"))?;
        let after = counts()?;
        let from_files: u64 = said.lines().last().unwrap_or_default().parse()?;
        let costs = Costs {
            inodes: self.status(EAST)?["capacity"]["used_inodes"].as_u64().context("no inodes")?,
            receipts_read: between[0] - before[0],
            receipts_hashed: after[1] - before[1],
            receipts_stored: after[2] - before[2],
            backup_read: from_files + after[4] - between[4],
            backup_stored: after[3] - before[3],
        };
        say(format_args!("{costs:?}"));
        self.costs.push(costs);
        Ok(said)
    }

    /// A daily job costs what the day added.
    pub(super) fn check_costs(&self) -> Result<()> {
        let (early, last) = (self.costs[0], self.costs[1]);
        let added = u64::from(LOG_BYTES + CASES_BYTES);
        let checks = CHECK_BYTES * last.inodes;
        let counted = [last.receipts_read, last.backup_read, last.backup_stored];
        ensure!(counted.iter().all(|it| *it >= added), "contents go uncounted: {last:?}");
        for (what, early, last, allowance) in [
            ("receipts hash", early.receipts_hashed, last.receipts_hashed, 0),
            ("receipts read", early.receipts_read, last.receipts_read, checks),
            ("receipts store", early.receipts_stored, last.receipts_stored, 0),
            ("a backup reads", early.backup_read, last.backup_read, checks),
            ("a backup stores", early.backup_stored, last.backup_stored, 0),
        ] {
            let figures = format!("{what} {early} bytes in step {MEASURED_STEP}, {last} at last");
            say(format_args!("{figures}"));
            ensure!(last > 0 && last <= 2 * early + allowance, "{figures}");
        }
        Ok(())
    }
}

//! What must be true after eight years.

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::say;

use super::{ALICE, BOB, FIRST_CASE, LATE_STEP, Site};
use crate::joint::{EAST, Hosts, WEST};

const SUMS: &str = "cd /mnt/b; find logs cases -type f -exec sha256sum {} +";

impl Site<'_> {
    pub(super) fn end(&mut self) -> Result<()> {
        self.look_at_status()?;
        let (expired, renewals) = (self.record.expired, self.renewals);
        say(format_args!("{expired} files expired; the reservation was renewed {renewals} times"));
        ensure!(expired > 0 && renewals > 0, "the run shows too little");
        self.mount(BOB)?;
        self.record.has_contents(self.step + 1, &self.run(BOB, SUMS)?)?;
        // Each of these is worth knowing after a long run, whatever the others find.
        let outcomes = [
            self.check_costs(),
            self.check_room(),
            self.check_emergencies(),
            self.check_receipts(),
            self.restore_oldest_backup(),
        ];
        let failures: Vec<_> =
            outcomes.into_iter().filter_map(Result::err).map(|it| format!("{it:#}")).collect();
        ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
        Ok(())
    }

    fn check_room(&self) -> Result<()> {
        let last = &self.used[(self.plan.steps - self.plan.level) as usize..];
        for (at, what) in ["bytes", "inodes", "memory"].into_iter().enumerate() {
            let all = || last.iter().map(|used| used[at]);
            let (least, most) = all().min().zip(all().max()).context("no steps")?;
            let figures =
                format!("used {what} in the last {} steps: {least} to {most}", last.len());
            say(format_args!("{figures}"));
            ensure!(most * 100 <= least * 105, "{figures}");
        }
        Ok(())
    }

    /// Routine work has used up neither the log nor the holds.
    fn check_emergencies(&self) -> Result<()> {
        let log = self.run(EAST, "admin log")?;
        let erasure = format!("ERASE \"/cases/{FIRST_CASE}/passport\"");
        ensure!(log.contains(&erasure), "the log lacks {erasure}; it begins: {log:.1000}");
        let case = format!("cases/{}-1", self.step);
        let ask = format!("getfattr --only-values -n system.bftfs.retention /mnt/a/{case}/image");
        ensure!(!self.run(ALICE, &ask)?.contains("held"), "routine work has held {case}");
        self.run(ALICE, &format!("admin hold {case}; {ask} | grep -w held")).map(drop)
    }

    fn check_receipts(&self) -> Result<()> {
        self.run(EAST, "diff -r -x '*.sig' -x '.*' -x 'admin-log-*' receipts/east receipts/north")?;
        let lacking = (1..=self.step).find(|step| {
            let (snapshot, day) = (self.snapshot(*step), &self.days[*step as usize - 1]);
            let last = format!("{step}-{}", self.plan.cases_per_step);
            let both = format!("{{logs/{snapshot}/{day},cases/{snapshot}/{last}}}");
            self.run(EAST, &format!("ls receipts/north/{both}/north.sig")).is_err()
        });
        ensure!(lacking.is_none(), "step {lacking:?} lacks a receipt");

        let first = format!("cases/{}/{FIRST_CASE}", self.snapshot(1));
        let held = format!("/mnt/b/cases/{FIRST_CASE}");
        self.run(BOB, &format!("check {first} first-case"))?;
        let said = self.run(BOB, &format!("check {first} {held} --present || (($? == 3))"))?;
        ensure!(said.contains("1 missing; only 2 of 3 files are proved, by east north"), "{said}");

        let (snapshot, day) = (self.snapshot(LATE_STEP), &self.days[0]);
        self.run(BOB, &format!("check logs/{snapshot}/{day} logs/{day}")).map(drop)
    }

    /// `docs/restore.md`.
    fn restore_oldest_backup(&self) -> Result<()> {
        let list = self.run(WEST, "bftfs-node backup list /mnt/backup")?;
        let kept = (1..).zip(&self.backups).find(|(_, name)| list.contains(*name));
        let (step, name) = kept.context("no backup is kept")?;
        say(format_args!("restore {name} of step {step}; {} are kept", list.lines().count()));
        ensure!(step > 1, "no backup was ever pruned");
        let said = self.run(WEST, "bftfs-node backup verify /mnt/backup")?;
        ensure!(said.contains(&format!("{name}: intact and signed")), "{said}");

        self.run(ALICE, "umount /mnt/a")?;
        self.run(BOB, "umount /mnt/b")?;
        for host in self.replicas {
            self.run(host, "systemctl stop bftfs-node")?;
        }
        let founders =
            Vec::from_iter(self.replicas.into_iter().zip(["east", "north", "south", "west"]));
        Hosts::new(self.testbed).found_again(&founders, &[ALICE, BOB])?;
        let restore = format!(
            "bftfs-node restore --from backup --backup {name} 2>&1 | grep -e ^digest -e ^state"
        );
        let said = self.replicas.iter().map(|host| self.run(host, &restore));
        let said = said.collect::<Result<Vec<_>>>()?;
        ensure!(said.iter().all(|it| *it == said[0] && it.lines().count() == 2), "{said:?}");
        for host in self.replicas {
            self.run(host, "systemctl start bftfs-node")?;
        }
        self.run(EAST, "bftfs-node admin readmit --all || (($? == 3))")?;
        self.run(WEST, "bftfs-node admin readmit --all")?;
        [ALICE, BOB].into_iter().try_for_each(|user| self.mount(user))?;
        self.record.has_contents(step, &self.run(BOB, SUMS)?)?;
        self.run(ALICE, "echo restored >/mnt/a/word; sync /mnt/a")?;
        self.run(BOB, "grep -x restored /mnt/b/word").map(drop)
    }
}

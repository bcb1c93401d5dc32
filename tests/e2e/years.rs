//! A joint cluster lives eight years by the manual, with default options.
//!
//! All wall clocks step ahead together while the cluster is idle. Certificates, graces, schedules
//! and `prune` see the whole step. But periods count at most 15 minutes of it, so they are given in
//! steps.
//!
//! The default run takes 18 steps. The step `years` of `--long` takes 418 of a week, and closes
//! 1254 cases.
//!
//! In each step a log grows, cases are stored and expired files are removed by the recipes, and the
//! commands of `scripts/units` make backups and two organisations' receipts. On the way, a file is
//! erased, a case is held, an old log grows, the reservation is renewed, replicas and mount restart
//! in year two, and a replica is replaced. The test requires:
//!
//! - No command fails, `status` is healthy, and exactly the expired files are gone after each step.
//! - The last receipts and backup read and store at most twice as much as the tenth. They may also
//!   read 4 KiB for each inode, to check names and packs.
//! - Used bytes, inodes and memory are level within 5 % in the last year.
//! - `admin log` still has the erasure, and a new hold can be taken.
//! - Both organisations sign the same statements, and the first receipt proves the held files.
//! - The oldest backup that is kept restores the files of its time.

mod churn;
pub(crate) mod clock;
mod end;
mod jobs;
mod manual;
mod record;

use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::say;
use bftfs_dev::testbed::{Link, Testbed};
use serde_json::Value;

use self::clock::{Clock, period};
use self::jobs::Costs;
use self::manual::{Recipes, printed};
use self::record::Record;
use crate::guides::follow;
use crate::joint::{EAST, NORTH, SOUTH, WEST};
use crate::testbed::with_bare_testbed;

const ALICE: &str = "alice";
const BOB: &str = "bob";
/// The host to which south moves its replica.
const NEW: &str = "spare-0";
const FUNCTIONS: &str =
    concat!(include_str!("guides/prelude.sh"), include_str!("years/functions.sh"));
/// After this time, an event is taken not to come.
const PATIENCE: Duration = Duration::from_secs(180);

/// What a step adds to the log, and to the cases together.
const LOG_BYTES: u32 = 256 << 10;
const CASES_BYTES: u32 = 768 << 10;
/// The case that loses a file early, and is then held for good.
const FIRST_CASE: &str = "1-1";
const ERASURE_STEP: u32 = 2;
/// In this step, the log of the first one grows again.
const LATE_STEP: u32 = 3;
/// The costs of the last step are compared with those of this one.
const MEASURED_STEP: u32 = 10;

/// All times but the first are in steps.
#[derive(Clone, Copy)]
struct Plan {
    step_days: u32,
    steps: u32,
    /// What stands for `7y`.
    retained: u32,
    /// How long snapshots are kept.
    kept: u32,
    /// The last steps, in which the used room must be level.
    level: u32,
    /// How long the logger's reservation lasts.
    reserved: u32,
    cases_per_step: u32,
}

struct Site<'a> {
    testbed: &'a Testbed,
    plan: Plan,
    clock: Clock,
    recipes: Recipes,
    record: Record,
    replicas: [&'static str; 4],
    step: u32,
    /// The day on which each step began. The founding is step 0.
    days: Vec<String>,
    /// The names of the snapshot and the backup that each step made, from step 1 on.
    snapshots: Vec<String>,
    backups: Vec<String>,
    costs: Vec<Costs>,
    /// The used bytes, inodes and memory after each step.
    used: Vec<[u64; 3]>,
    renewals: u32,
}

#[test]
fn a_cluster_lives_eight_years_in_a_few_steps() {
    live(Plan {
        step_days: 163,
        steps: 18,
        retained: 7,
        kept: 4,
        level: 4,
        reserved: 10,
        cases_per_step: 1,
    });
}

mod long {
    use super::{Plan, churn, live};

    /// It closes more cases than there can be holds, or entries of `admin log`.
    #[test]
    fn a_cluster_lives_eight_years_week_by_week() {
        live(Plan {
            step_days: 7,
            steps: 418,
            retained: 366,
            kept: 5,
            level: 52,
            reserved: 52,
            cases_per_step: 3,
        });
    }

    #[test]
    fn memory_and_open_files_level_off() {
        churn::levels_off(1_050_000, 1050);
    }
}

fn live(plan: Plan) {
    with_bare_testbed(Link::default(), |testbed, dir| {
        let clock = Clock::install(testbed, dir)?;
        let mut site = Site {
            testbed,
            plan,
            days: vec![clock.day()],
            clock,
            recipes: Recipes::read(&period(plan.retained))?,
            record: Record::default(),
            replicas: [EAST, NORTH, SOUTH, WEST],
            step: 0,
            snapshots: Vec::new(),
            backups: Vec::new(),
            costs: Vec::new(),
            used: Vec::new(),
            renewals: 0,
        };
        let start = Instant::now();
        site.found().context("at the founding")?;
        for step in 1..=plan.steps {
            site.step = step;
            let used = site.take_step().with_context(|| format!("in step {step}"))?;
            let ([bytes, inodes, memory], day) = (used, site.clock.day());
            say(format_args!(
                "step {step} of {} ends on {day} after {} s: {bytes} bytes, {inodes} inodes, \
                 {memory} bytes of memory",
                plan.steps,
                start.elapsed().as_secs()
            ));
            site.used.push(used);
        }
        site.end()
    });
}

impl Site<'_> {
    /// Runs commands with the functions of the guides and of `functions.sh`. Returns their output.
    fn run(&self, host: &str, commands: &str) -> Result<String> {
        let mut bash = self.testbed.command(host, "bash")?;
        bash.env("SCRIPTS", concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts"));
        bash.args(["-ec", &format!("{FUNCTIONS}{commands}")]);
        let output = bash.stdin(Stdio::null()).output()?;
        let [out, said] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        ensure!(output.status.success(), "{host}$ {commands}\n{said}{out}");
        Ok(out.into_owned())
    }

    fn status(&self, host: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(host, "bftfs-node status --json")?)?)
    }

    /// The snapshot that has what was written in this step.
    fn snapshot(&self, step: u32) -> &str {
        &self.snapshots[step as usize - 1]
    }

    fn found(&self) -> Result<()> {
        self.testbed.deploy()?;
        for (host, name) in [(EAST, "east"), (NORTH, "north")] {
            self.run(host, &format!("become_signer {name}"))?;
        }
        self.set_up_backups()?;
        for user in [ALICE, BOB] {
            self.run(user, "umount /mnt/bftfs; mkdir /mnt/a /mnt/b")?;
        }
        self.mount(ALICE)?;
        self.run(ALICE, &self.recipes.retain)?;
        self.reserve()?;
        let keep = period(self.plan.kept);
        self.run(ALICE, &format!("admin snapshot schedule daily --every 1d --keep {keep}"))?;
        eventually(|| self.run(EAST, "admin snapshot list | grep daily-")).map(drop)
    }

    /// Alice writes on `/mnt/a`. Bob reads on `/mnt/b`, but only at the end: beside a second mount,
    /// a removed file keeps its room for 30 s, which is many steps.
    fn mount(&self, user: &str) -> Result<()> {
        let block = printed("recipes.md", "-o nosymfollow /mnt/a")?;
        let line = block.lines().nth(usize::from(user == BOB)).context("no such mount")?;
        self.run(user, &format!("{line} --log /var/log/bftfs-mount.log")).map(drop)
    }

    fn reserve(&self) -> Result<()> {
        let room =
            format!("--bytes {} --inodes 50000 --memory 100M", self.plan.reserved * LOG_BYTES);
        self.run(ALICE, &format!("admin reserve logs --client alice {room}")).map(drop)
    }

    /// A day's work, the step of the clocks, and the next night's jobs. Returns the used room.
    fn take_step(&mut self) -> Result<[u64; 3]> {
        self.log(self.step)?;
        self.store_cases()?;
        self.meet_events()?;
        self.look_at_status()?;

        self.clock.advance(self.plan.step_days)?;
        self.days.push(self.clock.day());
        let snapshot = eventually(|| {
            let history = &self.status(EAST)?["history"];
            let newest = history["newest"].as_str().filter(|it| it.contains(&self.clock.day()));
            newest.map(str::to_owned).with_context(|| format!("no new snapshot: {history}"))
        })?;
        self.snapshots.push(snapshot);
        self.run_timers()?;

        self.run(ALICE, &self.recipes.expire)?;
        self.record.expire(self.step, self.plan.retained);
        let names = self.run(ALICE, "cd /mnt/a; find logs cases -type f -o -type d -empty")?;
        self.record.has_names(self.step, &names)?;
        self.used_room()
    }

    /// In the steps that are judged, this waits until the removed files have given up their inodes.
    fn used_room(&self) -> Result<[u64; 3]> {
        let is_judged = self.step > self.plan.steps - self.plan.level;
        let names = if is_judged { Some(self.number(ALICE, "find /mnt/a | wc -l")?) } else { None };
        eventually(|| {
            let capacity = &self.status(EAST)?["capacity"];
            let used = |name: &str| capacity[name].as_u64().context("no capacity");
            let inodes = used("used_inodes")?;
            ensure!(names.is_none_or(|it| it == inodes), "{inodes} inodes for {names:?} names");
            Ok([used("used_bytes")?, inodes, used("used_memory_bytes")?])
        })
    }

    /// Appends to the log of the day on which a step began.
    fn log(&mut self, step: u32) -> Result<()> {
        let day = &self.days[step as usize - 1];
        let sums = self.run(ALICE, &format!("log {day} {LOG_BYTES}"))?;
        self.record.write(self.step, &sums)
    }

    fn store_cases(&mut self) -> Result<()> {
        for number in 1..=self.plan.cases_per_step {
            let case = format!("{}-{number}", self.step);
            let bytes = CASES_BYTES / self.plan.cases_per_step;
            let more = if case == FIRST_CASE { "passport report" } else { "" };
            let sums = self.run(ALICE, &format!("collect {case} {bytes} {more}"))?;
            self.record.write(self.step, &sums)?;
            let store = self.recipes.store(&case);
            self.run(ALICE, &format!("cd /mnt/cases\n{store}\n[[ ! -e {case} ]]"))?;
        }
        Ok(())
    }

    fn meet_events(&mut self) -> Result<()> {
        if self.step == ERASURE_STEP {
            let case = format!("cases/{FIRST_CASE}");
            self.run(ALICE, &format!("cp -a /mnt/a/{case} first-case"))?;
            self.run(ALICE, &format!("admin erase {case}/passport; admin hold {case}"))?;
            self.record.erase(self.step, &format!("{case}/passport"));
            self.record.hold(&case);
        }
        if self.step == LATE_STEP {
            self.log(1)?;
        }
        // The first step that begins after the certificates have ended.
        if self.step == 366 / self.plan.step_days + 2 {
            say(format_args!("restart all replicas and the mount"));
            for host in self.replicas {
                self.run(host, "systemctl restart bftfs-node")?;
                self.look_at_status()?;
            }
            self.run(ALICE, "umount /mnt/a")?;
            self.mount(ALICE)?;
        }
        if self.step == self.plan.steps * 2 / 3 {
            self.look_at_status()?;
            follow(self.testbed, "replacement")?;
            self.replicas[2] = NEW;
        }
        Ok(())
    }

    /// Renews the reservation if `status` says so. Every other warning has to pass by itself.
    fn look_at_status(&mut self) -> Result<()> {
        for host in self.replicas {
            eventually(|| {
                let said = self.run(host, "bftfs-node status --check || echo unhealthy")?;
                if said.contains("renew it with `bftfs-node admin reserve`") {
                    self.reserve()?;
                    self.renewals += 1;
                }
                ensure!(!said.ends_with("unhealthy\n"), "{host}: {said}");
                Ok(())
            })?;
        }
        Ok(())
    }
}

/// Tries until it succeeds. Otherwise returns the last error.
fn eventually<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(50)),
            outcome => return outcome.context("waited in vain"),
        }
    }
}

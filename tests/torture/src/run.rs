//! A run: the kill of a mount, rounds of work and faults, each judged when it ends, and a backup.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::{mem, thread};

use anyhow::{Result, anyhow, bail, ensure};
use fastrand::Rng;
use serde::Serialize;

use crate::agent::Agent;
use crate::check;
use crate::cluster::{CONFINED, Cluster};
use crate::history::{Action, Call, Episode, Kind, MOUNTS, Micros, Op, Outcome, SECOND};
use crate::nemesis::{self, Nemesis};
use crate::plan::{self, Fault, Lane, Means, Planner, Step, Temper};
use crate::report::Report;
use crate::workload::{GRACES, RETAINED, Round, SHARED};

/// The faults of a round take this long at most, unless it has to wait for a liar or a change.
const ROUND: Micros = 55 * SECOND;
/// After so many rounds, the session of a killed mount has ended, whatever outages there were.
const SESSION_ROUNDS: usize = 6;
/// In so many rounds, a program has removed a snapshot, whatever faults there were.
const REMOVAL_ROUNDS: usize = 3;
/// In so many rounds, a replica has used its bucket during a fault.
const DISTURBED_ROUNDS: usize = 3;

pub(crate) struct Run<'a> {
    cluster: &'a Cluster,
    report: &'a mut Report,
    planner: Planner,
    /// The kinds of faults that were due so far.
    planned: BTreeSet<&'static str>,
    /// An agent on each mount, for the work before and after the faults.
    auditors: Vec<Agent<'a>>,
    /// The calls of other agents that are not judged yet.
    calls: Vec<Call>,
    /// All faults so far, and how many of them are judged.
    episodes: Vec<Episode>,
    judged: usize,
    /// The rounds that are over, with the files that each left.
    past: Vec<(Round, Vec<String>)>,
    /// The description of a directory in the snapshot from the end of the last round, and the live
    /// files of that time.
    kept: Option<(Op, Vec<String>)>,
    /// The same files with their inode numbers, if a snapshot can be mounted.
    identified: Option<Vec<String>>,
}

impl<'a> Run<'a> {
    pub(crate) fn new(
        cluster: &'a Cluster,
        report: &'a mut Report,
        temper: Temper,
    ) -> Result<Self> {
        cluster.retain(RETAINED, &[])?;
        for (name, grace) in GRACES {
            cluster.retain(name, &["--append-only", "--grace", grace])?;
        }
        let auditors = (0..MOUNTS.len()).map(|mount| Agent::start(cluster, mount));
        let auditors = auditors.collect::<Result<_>>()?;
        let (planner, (planned, calls, episodes, past, kept)) =
            (Planner::new(temper, report.cold.is_some()), Default::default());
        Ok(Self {
            cluster,
            report,
            planner,
            planned,
            auditors,
            calls,
            episodes,
            judged: 0,
            past,
            kept,
            identified: None,
        })
    }

    /// Runs for about `length`, or until a round has a violation.
    pub(crate) fn torture(&mut self, length: Micros) -> Result<()> {
        let done = self.kill_a_mount();
        self.judge()?;
        done?;
        if !self.report.violations.is_empty() {
            return Ok(());
        }
        let mut random = Rng::with_seed(self.report.seed);
        let clock = self.cluster.clock;
        // The set-up does not count, or a slow machine would get fewer faults, or no round at all.
        let end = clock.now() + length;
        let left = || end.checked_sub(clock.now()).filter(|it| *it > ROUND / 4);
        while let Some(left) = left() {
            let done = self.round(random.fork(), ROUND.min(left));
            self.report.rounds += 1;
            self.judge()?;
            let (seconds, all) = (clock.now() / SECOND, end / SECOND);
            eprintln!("{seconds:>5} of {all} s: {}", self.report.progress());
            done?;
            if !self.report.violations.is_empty() {
                return Ok(());
            }
        }
        eprintln!("comparing all files, before a backup and after its restore");
        let done = self.back_up();
        self.judge()?;
        done?;
        let idle = self.report.idle();
        ensure!(idle.is_empty(), "changes or reads of {idle:?} never succeeded during the faults");
        let removes = self.report.removed_snapshots > 0 || self.report.rounds < REMOVAL_ROUNDS;
        ensure!(removes, "no snapshot was removed during the faults");
        ensure!(self.report.refused_attacks > 0, "no attack was refused during the faults");
        if self.report.rounds >= REMOVAL_ROUNDS {
            let cases = self.report.cases;
            ensure!(
                cases.held > 0 && cases.erased > 0,
                "no case was held or erased during the faults"
            );
        }
        if let Some(cold) = self.report.cold {
            ensure!(!cold.packs.contains(&0), "a replica never had a cold pack");
            // Each object is read back once.
            ensure!(cold.read_bytes > cold.written_bytes, "no cold pack was read");
            let is_short = self.report.rounds < DISTURBED_ROUNDS;
            ensure!(
                cold.disturbed_requests > 0 || is_short,
                "no fault of the bucket met a request"
            );
        }
        let missed = self.planned.iter().filter(|kind| !self.report.faults.contains_key(*kind));
        let missed = Vec::from_iter(missed);
        ensure!(missed.is_empty(), "these faults were planned, and never made: {missed:?}");
        Ok(())
    }

    /// Kills the first mount, which always promises that what has returned is safe. A plan may have
    /// no such kill for many rounds.
    fn kill_a_mount(&mut self) -> Result<()> {
        let round = Round::new(0, false);
        let nemesis = Nemesis::new(self.cluster, Micros::MAX, &[], &round);
        let kill = Step { pause_ms: 0, fault: Fault::Mount(0, Means::Kill), length_ms: 0 };
        let killed = nemesis.follow(&[kill]);
        self.calls.extend(round.last_calls());
        self.episodes.extend(nemesis.episodes.into_inner());
        killed?;
        self.auditors.iter_mut().try_for_each(|auditor| round.audit_last(auditor))
    }

    fn round(&mut self, mut random: Rng, length: Micros) -> Result<()> {
        let lanes = self.planner.draw(&mut random, ROUND / 1000);
        let is_hostile = self.planner.temper != Temper::Benign;
        if is_hostile {
            self.planned.extend(plan::kinds(&lanes, length / 1000));
        }
        self.append("plan.jsonl", &[&lanes])?;
        let round = Round::new(self.past.len() + 1, !plan::kills_a_mount(&lanes));
        round.prepare(&mut self.auditors)?;
        self.work(&round, &lanes, &mut random, self.cluster.clock.now() + length)?;
        self.cluster.ensure_alive()?;
        round.audit(&mut self.auditors)?;
        if let Some(cold) = &mut self.report.cold {
            self.cluster.note_bucket_use(cold);
        }
        self.judge()?;
        if self.report.violations.is_empty() {
            if is_hostile || self.report.cold.is_some() {
                self.cluster.ensure_followed()?;
            }
            // Not the confined mount, whose changes all wait.
            let mount = round.number % 2;
            if let Some((old, _)) = self.past.iter().rev().nth(SESSION_ROUNDS) {
                old.take_locks(&mut self.auditors[mount])?;
            }
            self.compare_snapshot(CONFINED, "a round later")?;
            self.renew_snapshot(&round, mount)?;
            round.remove_large_files(&mut self.auditors[mount])?;
            round.remove_trees(&mut self.auditors[mount])?;
            let files = describe(&mut self.auditors[1 - mount], &round)?;
            self.past.push((round, files));
        }
        Ok(())
    }

    /// Replaces all snapshots by one of the present files, which are synced.
    fn renew_snapshot(&mut self, round: &Round, mount: usize) -> Result<()> {
        let (name, op) = (round.top(), description(&round.place(SHARED)));
        self.identified = Some(files(&mut self.auditors[mount], &identification(&op.path))?);
        let files = files(&mut self.auditors[mount], &op)?;
        self.cluster.take_snapshot(&name)?;
        // Or the live files could pass for the snapshot.
        self.auditors[mount].call(Kind::Directory, &format!("{}/later", op.path), Action::Make)?;
        self.kept = Some((op.at(&name), files));
        self.cluster.keep_only(&name)
    }

    fn compare_snapshot(&mut self, mount: usize, when: &str) -> Result<()> {
        let Some((op, before)) = &self.kept else { return Ok(()) };
        let after = files(&mut self.auditors[mount], op)?;
        let when = format!("in its snapshot {when}");
        self.report.violations.extend(check::same_files(&op.path, before, &after, &when));
        Ok(())
    }

    /// Mounts that snapshot in place of the first mount, which is not mounted.
    fn compare_mounted_snapshot(&mut self, when: &str) -> Result<()> {
        let Some((Op { path, snapshot: Some(name), .. }, _)) = &self.kept else { return Ok(()) };
        let Some(before) = &self.identified else { return Ok(()) };
        self.cluster.mount_with(0, &["-o", &format!("snapshot={name}")])?;
        let after = files(&mut self.auditors[0], &identification(path))?;
        let when = format!("on a mount of its snapshot {when}");
        self.report.violations.extend(check::same_files(path, before, &after, &when));
        self.episodes.push(nemesis::unmount(self.cluster, 0)?);
        Ok(())
    }

    /// Runs all programs and all lanes of the nemesis at once.
    fn work(
        &mut self,
        round: &Round,
        lanes: &[Lane],
        random: &mut Rng,
        until: Micros,
    ) -> Result<()> {
        let cluster = self.cluster;
        let nemesis = &Nemesis::new(cluster, until, lanes, round);
        let mut workers = Vec::new();
        for mount in 0..MOUNTS.len() {
            for job in round.jobs(self.report.large) {
                workers.push((job, Agent::start(cluster, mount)?));
            }
        }
        let results: Vec<_> = thread::scope(|scope| {
            let mut threads = Vec::new();
            for (job, agent) in &mut workers {
                let random = random.fork();
                let goes_on_after = |pause| nemesis.goes_on_after(pause);
                threads.push(scope.spawn(move || round.work(job, agent, random, goes_on_after)));
            }
            threads.extend(lanes.iter().map(|lane| scope.spawn(|| nemesis.follow(lane))));
            threads.into_iter().map(thread::ScopedJoinHandle::join).collect()
        });
        for (_, mut agent) in workers {
            self.report.count_work(&agent.calls);
            self.calls.append(&mut agent.calls);
        }
        self.calls.extend(round.last_calls());
        let mut episodes = mem::take(&mut *nemesis.episodes.lock());
        episodes.sort_by_key(|episode| episode.span.start);
        for episode in &episodes {
            *self.report.faults.entry(episode.kind).or_default() += 1;
        }
        self.episodes.extend(episodes);
        // One may be the cause of the others.
        let ends = results.into_iter().map(|end| end.map_err(|_| anyhow!("a thread panicked"))?);
        let errors: BTreeSet<_> = ends.filter_map(Result::err).map(|e| format!("{e:#}")).collect();
        ensure!(errors.is_empty(), "{}", Vec::from_iter(errors).join("; "));
        Ok(())
    }

    /// Writes down and judges what has happened since the last time.
    fn judge(&mut self) -> Result<()> {
        let mut calls = mem::take(&mut self.calls);
        self.auditors.iter_mut().for_each(|auditor| calls.append(&mut auditor.calls));
        calls.sort_by_key(|call| call.span.start);
        let judged = mem::replace(&mut self.judged, self.episodes.len());
        let new = &self.episodes[judged..];
        self.append("history.jsonl", &calls)?;
        self.append("faults.jsonl", new)?;
        let mut verdict = check::round(&calls, &self.episodes, self.cluster.promises);
        verdict.violations.extend(new.iter().filter_map(|new| check::exit(new, &self.episodes)));
        self.report.add(&calls, verdict);
        Ok(())
    }

    fn back_up(&mut self) -> Result<()> {
        for mount in 0..MOUNTS.len() {
            self.episodes.push(nemesis::unmount(self.cluster, mount)?);
        }
        self.compare(false)?;
        self.cluster.back_up_and_restore()?;
        self.report.restored_files = self.compare(true)?;
        Ok(())
    }

    /// Compares the files with what their rounds left, through a new mount. Returns their number.
    fn compare(&mut self, is_restored: bool) -> Result<usize> {
        let when = if is_restored { "in the restored backup" } else { "at the end of the run" };
        self.compare_mounted_snapshot(when)?;
        self.cluster.mount(0)?;
        self.compare_snapshot(0, when)?;
        if let Some((first, _)) = self.past.first() {
            first.attack(&mut self.auditors[0])?;
            if is_restored {
                first.attack_restored_cases(&mut self.auditors[0])?;
            }
        }
        for (round, before) in &self.past {
            let after = describe(&mut self.auditors[0], round)?;
            self.report.violations.extend(check::same_files(&round.top(), before, &after, when));
        }
        self.episodes.push(nemesis::unmount(self.cluster, 0)?);
        Ok(self.past.iter().map(|(_, files)| files.len()).sum())
    }

    fn append(&self, name: &str, lines: &[impl Serialize]) -> Result<()> {
        let file = File::options().create(true).append(true).open(self.cluster.dir.join(name))?;
        let mut file = BufWriter::new(file);
        for line in lines {
            writeln!(file, "{}", serde_json::to_string(line)?)?;
        }
        Ok(file.flush()?)
    }
}

fn describe(agent: &mut Agent<'_>, round: &Round) -> Result<Vec<String>> {
    let mut all = files(agent, &description(&round.top()))?;
    for path in round.homes().into_iter().chain(round.kept_cases()) {
        all.extend(files(agent, &description(&path))?);
    }
    all.extend(files(agent, &description(&round.retained_log()))?);
    Ok(all)
}

fn description(path: &str) -> Op {
    Op::new(Kind::Directory, path, Action::Describe)
}

fn identification(path: &str) -> Op {
    Op::new(Kind::Directory, path, Action::Identify)
}

fn files(agent: &mut Agent<'_>, op: &Op) -> Result<Vec<String>> {
    match &agent.insist_on(op)?.outcome {
        Outcome::Files(files) => Ok(files.clone()),
        other => bail!("{} cannot be read: {other:?}", op.path),
    }
}

//! Locks of processes on two mounts of one cluster of four replicas.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{MountGuard, MountMode, wait_until};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::Signal;

use crate::lab::with_cluster;
use crate::locker::Locker;
use crate::timing::bound;

/// Time in which a replica or a mount does what a test waits for.
const PATIENCE: Duration = Duration::from_secs(30);

/// Long enough for a call that is not to be answered.
const BRIEFLY: Duration = Duration::from_millis(500);
/// A lock that is free is had so soon, and a process that waits is gone.
const SOON: Duration = Duration::from_secs(5);
/// How often each process counts.
const ROUNDS: u32 = 50;

const EINTR: &str = "error 4";
const EAGAIN: &str = "error 11";
const EDEADLK: &str = "error 35";

/// Has a process on `mount` wait for a lock, and returns when the replicas know that: the mount
/// polls only after they have told it to wait.
fn queue(locker: &mut Locker, mount: &MountGuard, order: &str) -> Result<()> {
    let ordered = || mount.counters().ok()?.other["operations"]["ordered"].as_u64();
    locker.begin(order);
    let before = ordered().context("a mount counts its operations")?;
    ensure!(wait_until(bound(PATIENCE), || ordered() >= Some(before + 3)), "{order} does not poll");
    Ok(())
}

#[test]
fn processes_on_two_mounts_lock_each_other_out() {
    with_cluster(4, |lab| {
        let here = lab.mount("here", MountMode::Strict)?;
        let there = lab.mount("there", MountMode::RoLookup)?;
        let (one, two) = (here.point().join("f"), there.point().join("f"));
        fs::write(&one, "0")?;
        for how in ["fcntl", "flock"] {
            fs::write(&one, "0")?;
            let mut lockers = [&one, &two, &two].map(|path| Locker::with(path));
            for locker in &mut lockers {
                locker.tell(&format!("count 3 {how} {ROUNDS}"));
            }
            for locker in &lockers {
                // For as long as the processes count, however slow the machine is.
                let mut counts = BTreeSet::new();
                let answer = loop {
                    let answer = locker.answer_within(bound(PATIENCE));
                    if answer.is_some() || !counts.insert(fs::read(&one)?) {
                        break answer;
                    }
                };
                ensure!(answer.as_deref() == Some("ok"), "{how}: {answer:?}");
            }
            let number: u32 = fs::read_to_string(&two)?.parse()?;
            ensure!(number == 3 * ROUNDS, "{how}: {number} of {} were counted", 3 * ROUNDS);
        }

        let (mut holder, mut other) = (Locker::with(&one), Locker::with(&two));
        ensure!(holder.ask("set 3 w 0 1") == "ok");
        ensure!(other.ask("set 3 w 0 1") == EAGAIN);
        let shown = Locker::with(&one).ask("get 3 w 0 0");
        ensure!(shown == format!("ok w 0 1 {}", holder.pid()), "{shown}");
        ensure!(other.ask("get 3 w 0 0") == "ok w 0 1 0");
        ensure!(other.ask("set 3 w 1 1") == "ok");
        queue(&mut holder, &here, "wait 3 w 1 1")?;
        ensure!(holder.answer_within(BRIEFLY).is_none(), "it waits");
        ensure!(other.ask("wait 3 w 0 1") == EDEADLK);
        ensure!(other.ask("set 3 u 0 0") == "ok");
        ensure!(holder.answer_within(bound(SOON)).as_deref() == Some("ok"), "its turn");

        other.begin("wait 3 w 0 0");
        ensure!(other.answer_within(BRIEFLY).is_none());
        other.send(Signal::USR1);
        let answer = other.answer_within(bound(SOON));
        ensure!(answer.as_deref() == Some(EINTR), "a signal ends the wait");
        Ok(())
    });
}

#[test]
fn whoever_waits_is_nudged_when_the_lock_is_his() {
    with_cluster(4, |lab| {
        let here = lab.mount("here", MountMode::RoLookup)?;
        let there = lab.mount("there", MountMode::RoLookup)?;
        let nudges = |mount: &MountGuard| -> Result<u64> {
            let counters = mount.counters()?;
            let count = counters.other["operations"]["nudges"].as_u64();
            count.context("a mount counts its nudges")
        };
        let (one, two) = (here.point().join("f"), there.point().join("f"));
        fs::write(&one, "0")?;
        let (mut holder, mut waiter) = (Locker::with(&one), Locker::with(&two));
        for round in 1..=3 {
            ensure!(holder.ask("set 3 w 0 0") == "ok");
            queue(&mut waiter, &there, "wait 3 w 0 0")?;
            ensure!(waiter.answer_within(BRIEFLY).is_none(), "it waits");
            ensure!(holder.ask("set 3 u 0 0") == "ok");
            ensure!(waiter.answer_within(bound(SOON)).as_deref() == Some("ok"), "its turn");
            let told = wait_until(bound(SOON), || nudges(&there).is_ok_and(|count| count >= round));
            ensure!(told, "{} nudges in {round} rounds", nudges(&there)?);
            ensure!(waiter.ask("set 3 u 0 0") == "ok");
        }
        ensure!(nudges(&here)? == 0, "they are for the session that waits");
        Ok(())
    });
}

#[test]
fn who_dies_lets_go_of_locks_and_waits() {
    with_cluster(4, |lab| {
        let here = lab.mount("here", MountMode::RoLookup)?;
        let there = lab.mount("there", MountMode::RoLookup)?;
        let (one, two) = (here.point().join("f"), there.point().join("f"));
        for [take, wait] in [["set 3 w 0 0", "wait 3 w 0 0"], ["flock 3 6", "flock 3 2"]] {
            let [mut holder, mut victim] = [&one, &two].map(|path| Locker::with(path));
            let mut next = Locker::with(&one);
            ensure!(holder.ask(take) == "ok");
            queue(&mut victim, &there, wait)?;
            ensure!(victim.answer_within(BRIEFLY).is_none());
            next.begin(wait);
            let start = Instant::now();
            victim.kill();
            ensure!(start.elapsed() < bound(SOON), "whoever waits can be killed");
            ensure!(next.answer_within(BRIEFLY).is_none());
            holder.kill();
            let answer = next.answer_within(bound(SOON));
            ensure!(answer.as_deref() == Some("ok"), "{wait}: the next has it");
        }

        // Nobody can tell a mount that died from one that is slow: its session goes on for a while.
        let (mut holder, mut other) = (Locker::with(&one), Locker::with(&two));
        ensure!(holder.ask("set 3 w 0 0") == "ok");
        // Not by `kill`, which forgets it: its mount is still to be cleared.
        here.process().signal(Signal::KILL)?;
        ensure!(here.process().ended_within(bound(SOON)), "it is killed");
        ensure!(other.ask("set 3 w 0 0") == EAGAIN);
        ensure!(other.ask("get 3 w 0 0") == "ok w 0 0 0");
        drop(holder);
        Ok(())
    });
}

/// Sessions age only by batches, and a mount without a lease looks like a dead one.
#[test]
fn time_passes_on_an_idle_cluster_while_a_mount_that_may_be_dead_has_a_lock() {
    with_cluster(4, |lab| {
        let mount = lab.mount("mnt", MountMode::Strict)?;
        let file = mount.point().join("f");
        fs::write(&file, "0")?;
        let mut holder = Locker::with(&file);
        ensure!(holder.ask("set 3 w 0 0") == "ok");
        mount.process().signal(Signal::KILL)?;
        let before = lab.executed().into_iter().flatten().max().context("a replica answers")?;
        let has_passed = || lab.executed().iter().all(|seq| *seq > Some(before + 5));
        ensure!(wait_until(bound(4 * SOON), has_passed), "{:?} after {before}", lab.executed());
        Ok(())
    });
}

#[test]
fn a_lock_of_an_open_file_refuses_others_until_the_last_close_and_no_longer() {
    with_cluster(4, |lab| {
        let mode = MountMode::default();
        let (here, there) = (lab.mount("here", mode)?, lab.mount("there", mode)?);
        fs::create_dir(here.point().join("d"))?;
        let paths = [&here, &there, &there].map(|mount| mount.point().join("d/f"));
        fs::write(&paths[0], "0")?;
        let lock = |file: &File| flock(file, FlockOperation::NonBlockingLockExclusive);
        for (round, path) in paths.iter().cycle().take(150).enumerate() {
            lock(&File::open(path)?).with_context(|| format!("round {round}"))?;
        }
        let holder = File::open(&paths[0])?;
        lock(&holder)?;
        drop(holder.try_clone()?);
        for path in &paths {
            ensure!(lock(&File::open(path)?) == Err(Errno::AGAIN), "a descriptor is left");
        }
        drop(holder);
        for (round, path) in paths.iter().cycle().take(30).enumerate() {
            let mut locker = Locker::with(path);
            ensure!(locker.ask("ofd-set 3 w 0 0") == "ok", "round {round}");
            ensure!(locker.ask("close 3") == "ok");
        }

        let holder = File::open(&paths[0])?;
        lock(&holder)?;
        drop(holder.try_clone()?);
        here.process().signal(Signal::KILL)?;
        ensure!(lock(&File::open(&paths[1])?) == Err(Errno::AGAIN), "its holder does not answer");
        Ok(())
    });
}

//! More replicas away than the cluster tolerates: calls wait until their deadline, if they have
//! one, and the mount recovers.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use bftfs_dev::{MountMode, MountRequest, find, wait_until};
use rustix::io::Errno;
use rustix::process::Signal;

use crate::crashes::backup;
use crate::lab::{Lab, MODES, short_timeout, with_cluster};
use crate::locker::Locker;
use crate::timing::{HUNG, bound};
use crate::tools::bash;

/// What a request may take with a short timeout: the kernel makes up to three of one call.
const CALL_PATIENCE: Duration = Duration::from_secs(12);
/// A process that was killed is gone so soon.
const KILL_PATIENCE: Duration = Duration::from_secs(5);
/// Time in which everything works again.
const RECOVERY_PATIENCE: Duration = Duration::from_secs(20);

/// A timeout would make the second program take the file for absent.
const PROGRAMS: &str = "
    echo two >>mnt/log & logger=$!
    test -e mnt/config || echo defaults >mnt/config
    wait $logger; echo three >>mnt/log
    [[ $(xargs <other/log) == 'one two three' && $(<other/config) == precious ]]
";

#[test]
fn calls_wait_for_a_quorum_and_the_status_says_so() {
    programs_outlast(Duration::ZERO);
}

/// The outage goes on for this time after the mount has noticed it.
fn programs_outlast(time: Duration) {
    with_cluster(4, |lab| {
        let mount = lab.mount_with("mnt", MountMode::default(), &[])?;
        let _other = lab.mount("other", MountMode::default())?;
        bash(lab, "echo one >mnt/log; echo precious >other/config")?;
        let two = two_backups(lab)?;
        let signal =
            |signal| two.iter().try_for_each(|id| lab.cluster.replica(*id)?.signal(signal));
        let waits = || mount.counters().is_ok_and(|it| it.other["quorum_wait_ms"].is_u64());
        signal(Signal::STOP)?;
        thread::scope(|scope| {
            let programs = scope.spawn(|| bash(lab, PROGRAMS));
            let is_told = wait_until(HUNG, waits);
            thread::sleep(time);
            signal(Signal::CONT)?;
            ensure!(is_told, "the status does not say that calls wait");
            programs.join().expect("no panic")
        })?;
        ensure!(wait_until(HUNG, || !waits()), "the status still says that calls wait");
        Ok(())
    });
}

/// The cluster file gets the id of a restored cluster, as from `bftfs-certs follow`.
const RESTORED: &str = r#"
    exec 3>>mnt/log
    kill -STOP $replica; trap 'kill -CONT $replica' EXIT
    cat mnt/absent 2>said & reader=$!
    sed 's/^id = "......../id = "00000000/' cluster.toml >other; mv other cluster.toml
    wait $reader || grep 'Input/output error' said
    if echo late >&3; then false; fi
    grep " $PWD/mnt " /proc/mounts
"#;

#[test]
fn programs_get_eio_once_the_cluster_file_is_that_of_a_restored_cluster() {
    with_cluster(1, |lab| {
        let own = lab.cluster.beside("cluster.toml");
        fs::copy(lab.cluster.cluster_file(), &own)?;
        fs::copy(lab.cluster.dir().join("ca.crt"), own.with_file_name("ca.crt"))?;
        let request = lab.cluster.mount_request("mnt", MountMode::Strict)?;
        let mount = lab.cluster.mount(&MountRequest { cluster_file: Some(own), ..request })?;
        bash(lab, &format!("replica={}{RESTORED}", lab.cluster.pids()[0]))?;
        mount.unmount()
    });
}

mod long {
    #[test]
    fn calls_wait_beyond_the_deadline_of_a_soft_mount() {
        super::programs_outlast(super::Duration::from_secs(35));
    }
}

#[test]
fn requests_end_while_two_replicas_are_stopped() {
    with_cluster(4, |lab| {
        for mode in MODES {
            let mount = lab.mount_with(mode.name(), mode, &["--timeout", &short_timeout()])?;
            let two = two_backups(lab)?;
            works(mount.point())?;
            for id in two {
                lab.cluster.replica(id)?.signal(Signal::STOP)?;
            }
            let ended = fails_in_time(mount.point());
            for id in two {
                lab.cluster.replica(id)?.signal(Signal::CONT)?;
            }
            ended?;
            recovers(mount.point())?;
            mount.unmount()?;
        }
        Ok(())
    });
}

#[test]
fn requests_end_while_two_replicas_are_dead() {
    with_cluster(4, |lab| {
        let mount = lab.mount_with("mnt", MountMode::Strict, &["--timeout", &short_timeout()])?;
        works(mount.point())?;
        let two = two_backups(lab)?;
        for id in two {
            lab.cluster.kill(id)?;
        }
        fails_in_time(mount.point())?;
        for id in two {
            lab.cluster.restart(id)?;
        }
        recovers(mount.point())
    });
}

#[test]
fn a_check_tells_why_a_mount_is_stuck() {
    with_cluster(4, |lab| {
        let mount = lab.mount("mnt", MountMode::Relatime)?;
        let check = |out: Stdio| -> Result<(Option<i32>, String)> {
            let keys = lab.cluster.dir().join("client-dev");
            let mut check = Command::new(find("bftfs-mount")?);
            check.arg("--check").arg("--cluster").arg(lab.cluster.cluster_file());
            check.arg("--cert").arg(keys.join("client.crt")).stdout(out);
            let output =
                check.arg("--key").arg(keys.join("client.key")).arg(mount.point()).output()?;
            Ok((output.status.code(), String::from_utf8(output.stdout)?))
        };
        let (_, unread) = io::pipe()?;
        ensure!(check(unread.into())?.0 == Some(0), "it fails when its reader has left");
        let (status, said) = check(Stdio::piped())?;
        ensure!(status == Some(0) && said.matches(": answers").count() == 4, "{status:?}: {said}");
        ensure!(said.contains("agrees on a call") && said.contains("mnt answers in"), "{said}");
        let mut all = Command::new(find("bftfs-mount")?);
        all.args(["--check", "--all-replicas"]).arg(mount.point());
        let bare = all.env("BFTFS_DIR", lab.directory("no-keys")?).output()?;
        ensure!(bare.status.success(), "it does not take the files of the mount: {bare:?}");
        let two = two_backups(lab)?;
        lab.cluster.kill(two[0])?;
        ensure!(check(Stdio::piped())?.0 == Some(0), "three replicas suffice for a mount");
        ensure!(all.output()?.status.code() == Some(32), "it overlooks a missing replica");
        lab.cluster.kill(two[1])?;
        let (status, said) = check(Stdio::piped())?;
        ensure!(status == Some(32), "{status:?}: {said}");
        ensure!(
            said.matches(": answers").count() == 2 && said.contains("does not answer"),
            "{said}"
        );
        for id in two {
            lab.cluster.restart(id)?;
        }
        recovers_reading(mount.point())
    });
}

#[test]
fn a_mount_can_be_unmounted_when_the_whole_cluster_is_gone() {
    with_cluster(4, |lab| {
        let mount = lab.mount_with("mnt", MountMode::RoLookup, &["--timeout", &short_timeout()])?;
        works(mount.point())?;
        for id in 0..4 {
            lab.cluster.kill(id)?;
        }
        fails_in_time(mount.point())?;
        let point = mount.point().to_owned();
        let start = Instant::now();
        // The guard would end a mount by force that does not end by itself.
        mount.process().signal(Signal::TERM)?;
        ensure!(mount.process().ended_within(bound(CALL_PATIENCE)), "it does not end");
        mount.unmount()?;
        ensure!(start.elapsed() < bound(CALL_PATIENCE), "it takes {:?}", start.elapsed());
        ensure!(!bftfs_dev::is_mounted(&point), "it is unmounted");
        Ok(())
    });
}

#[test]
fn killed_processes_go_while_two_replicas_are_stopped() {
    with_cluster(4, |lab| {
        let mount = lab.mount_with("mnt", MountMode::Relatime, &[])?;
        works(mount.point())?;
        let two = two_backups(lab)?;
        for id in two {
            lab.cluster.replica(id)?.signal(Signal::STOP)?;
        }
        let ended = go_when_killed(mount.point());
        for id in two {
            lab.cluster.replica(id)?.signal(Signal::CONT)?;
        }
        ended?;
        recovers(mount.point())
    });
}

#[test]
fn a_write_that_an_outage_ends_takes_nothing_that_others_appended() {
    with_cluster(4, |lab| {
        let here = lab.mount_with("here", MountMode::Relatime, &["--timeout", &short_timeout()])?;
        let there = lab.mount("there", MountMode::Relatime)?;
        let mut program = Locker::with(&here.point().join("f"));
        let mut log = OpenOptions::new().append(true).open(there.point().join("f"))?;
        log.write_all(b"synced")?;
        log.sync_all()?;
        let two = two_backups(lab)?;
        for id in two {
            lab.cluster.replica(id)?.signal(Signal::STOP)?;
        }
        // After such a write Linux cuts the file to the size that it last saw here: none.
        program.tell("aio-write 3 4096 100");
        let answer = program.answer_within(bound(CALL_PATIENCE));
        for id in two {
            lab.cluster.replica(id)?.signal(Signal::CONT)?;
        }
        let timed_out = format!("error {}", Errno::TIMEDOUT.raw_os_error());
        ensure!(answer.as_ref() == Some(&timed_out), "the write ends with {answer:?}");
        recovers_reading(there.point())?;
        drop(program);
        here.unmount()?;
        ensure!(fs::read(there.point().join("f"))?.starts_with(b"synced"), "it was cut");
        there.unmount()
    });
}

/// Waits until calls are answered again.
fn recovers_reading(point: &Path) -> Result<()> {
    let answers = || fs::write(point.join("after"), "after").is_ok();
    ensure!(wait_until(bound(RECOVERY_PATIENCE), answers), "it does not recover");
    Ok(())
}

/// Programs that wait for an answer are gone soon after they are killed.
fn go_when_killed(point: &Path) -> Result<()> {
    for (program, name) in [("cat", "before"), ("ls", ""), ("mkdir", "during")] {
        let mut child =
            Command::new(program).arg(point.join(name)).stdout(Stdio::null()).spawn()?;
        thread::sleep(Duration::from_millis(500));
        ensure!(child.try_wait()?.is_none(), "{program} ended without a quorum");
        child.kill()?;
        let gone = wait_until(bound(KILL_PATIENCE), || !matches!(child.try_wait(), Ok(None)));
        ensure!(gone, "{program} was killed and does not go");
    }
    Ok(())
}

/// Two replicas of four that are not the primary.
fn two_backups(lab: &Lab) -> Result<[u32; 2]> {
    let first = backup(lab)?;
    Ok([first, (first + 1) % 4])
}

fn works(point: &Path) -> Result<()> {
    fs::write(point.join("before"), "before").context("the mount works")?;
    Ok(())
}

type Call = fn(&Path) -> io::Result<()>;

/// Reads and writes must fail, and neither at once nor late.
fn fails_in_time(point: &Path) -> Result<()> {
    let calls: [(&str, Call); 3] = [
        ("mkdir", |point| fs::create_dir(point.join("during"))),
        ("read", |point| fs::read(point.join("before")).map(|_| ())),
        ("readdir", |point| fs::read_dir(point)?.try_for_each(|entry| entry.map(|_| ()))),
    ];
    for (what, call) in calls {
        let (point, start) = (point.to_owned(), Instant::now());
        let caller = thread::spawn(move || call(&point));
        while !caller.is_finished() {
            ensure!(start.elapsed() < bound(CALL_PATIENCE), "{what} does not end");
            thread::sleep(Duration::from_millis(10));
        }
        let Err(error) = caller.join().expect("no panic") else {
            bail!("{what} succeeds without a quorum")
        };
        let errno = error.raw_os_error().map(Errno::from_raw_os_error);
        ensure!(
            matches!(errno, Some(Errno::TIMEDOUT | Errno::IO)),
            "{what} ends with {error}, not with ETIMEDOUT or EIO"
        );
    }
    Ok(())
}

fn recovers(point: &Path) -> Result<()> {
    let start = Instant::now();
    while let Err(error) = fs::write(point.join("after"), "after") {
        ensure!(start.elapsed() < bound(RECOVERY_PATIENCE), "it does not recover: {error}");
        thread::sleep(Duration::from_millis(100));
    }
    ensure!(fs::read(point.join("before"))? == b"before", "what was there is there");
    ensure!(fs::read(point.join("after"))? == b"after", "what is written is read");
    Ok(())
}

//! Changes that a mount executes itself, in delegated directories.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{MountGuard, MountMode, MountRequest, UpOptions, wait_until};
use fastrand::Rng;
use rustix::process::Signal;

use crate::effort::rounds;
use crate::lab::{Lab, with_cluster, with_options};
use crate::mirror::{Call, compare};
use crate::timing::bound;

const WRITE_BEHIND: &str = "-owrite_behind";
/// Mounts that are killed at once.
const KILLED: u64 = 10;
/// How many mounts are killed in all, unless the environment variable `BFTFS_KILLS` says so.
const KILLS: u64 = 20;
/// The longest wait for the first fsync of a mount.
const FIRST_SYNC: Duration = Duration::from_secs(60);
/// The longest call that waits until the replicas take back what another mount had.
const TAKEN_BACK: Duration = Duration::from_secs(20);

fn mount_witness(lab: &Lab) -> Result<MountGuard> {
    let seconds = bound(TAKEN_BACK).as_secs().to_string();
    lab.mount_with("witness", MountMode::Relatime, &["--timeout", &seconds])
}

/// Clients. One may have 16 mounts, and those that were killed count for two minutes.
fn clients() -> Vec<String> {
    let kills = std::env::var("BFTFS_KILLS").ok().and_then(|kills| kills.parse().ok());
    (0..kills.unwrap_or(KILLS).div_ceil(KILLED)).map(|number| format!("client{number}")).collect()
}

#[test]
fn a_killed_mount_that_writes_behind_leaves_its_work_up_to_a_moment_after_its_last_fsync() {
    let choose = |options: &mut UpOptions| options.clients.extend(clients());
    with_options(choose, |lab| {
        let witness = mount_witness(lab)?;
        for (round, client) in (0..).zip(clients()) {
            let mount = |id| {
                let point = lab.directory(&format!("{client}-{id}"))?;
                let request = MountRequest::new(&point, MountMode::Relatime);
                let (client, extra) = (Some(client.clone()), vec![WRITE_BEHIND.to_owned()]);
                lab.cluster.mount(&MountRequest { client, extra, ..request })
            };
            let mounts = (0..KILLED).map(mount).collect::<Result<Vec<_>>>()?;
            let synced: Vec<AtomicU32> = (0..KILLED).map(|_| AtomicU32::new(0)).collect();
            thread::scope(|scope| {
                for (id, (mount, synced)) in (0..).zip(mounts.iter().zip(&synced)) {
                    let dir = mount.point().join(format!("{client}-{id}"));
                    scope.spawn(move || write_until_it_fails(&dir, synced, round * KILLED + id));
                    scope.spawn(move || {
                        // However slow the machine is, every other one has synced something.
                        wait_until(FIRST_SYNC, || id % 2 == 0 || synced.load(Ordering::SeqCst) > 0);
                        thread::sleep(Duration::from_millis(300 + 170 * id));
                        mount.process().signal(Signal::KILL).expect("it runs");
                    });
                }
            });
            // All at once, because each waits until the replicas take back what a mount had.
            let kept: Result<Vec<u32>> = thread::scope(|scope| {
                let checks = (0..).zip(&synced).map(|(id, synced): (u64, _)| {
                    let dir = witness.point().join(format!("{client}-{id}"));
                    scope.spawn(move || is_a_prefix(&dir, synced.load(Ordering::SeqCst)))
                });
                let checks: Vec<_> = checks.collect();
                checks.into_iter().map(|check| check.join().expect("no panic")).collect()
            });
            ensure!(kept?.iter().any(|files| *files > 0), "all mounts were killed too early");
        }
        witness.unmount()
    });
}

/// Makes numbered files and records each in a log, until the mount is killed. `synced` is the
/// number of files before the last fsync that returned.
fn write_until_it_fails(dir: &Path, synced: &AtomicU32, seed: u64) {
    let mut numbers = Rng::with_seed(seed);
    let mut work = || -> io::Result<()> {
        fs::create_dir(dir)?;
        let mut log = File::create(dir.join("log"))?;
        for number in 0.. {
            fs::write(dir.join(number.to_string()), number.to_string())?;
            log.write_all(format!("{number}\n").as_bytes())?;
            if numbers.u64(..40) == 0 {
                log.sync_all()?;
                synced.store(number + 1, Ordering::SeqCst);
            }
        }
        Ok(())
    };
    let _killed = work();
}

/// Checks that a directory is as it was at some moment, with the files before the last fsync.
/// Returns how many files there are.
fn is_a_prefix(dir: &Path, synced: u32) -> Result<u32> {
    let Ok(entries) = fs::read_dir(dir) else {
        ensure!(synced == 0, "the directory is lost, with {synced} files that were synced");
        return Ok(0);
    };
    let files = u32::try_from(entries.count())?.saturating_sub(1);
    let recorded = match fs::read_to_string(dir.join("log")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        found => found.context("the log cannot be read")?,
    };
    let recorded: Vec<&str> = recorded.lines().collect();
    let expected: Vec<String> = (0..recorded.len()).map(|number| number.to_string()).collect();
    ensure!(recorded == expected, "the log has lines {recorded:?}");
    let complete = u32::try_from(recorded.len())?;
    ensure!(
        complete >= synced,
        "{complete} of {files} files are recorded, but {synced} were synced"
    );
    ensure!(files == complete || files == complete + 1, "{files} files, {complete} recorded");
    for number in 0..files {
        let contents = fs::read_to_string(dir.join(number.to_string()))?;
        let may_be_empty = number == complete && contents.is_empty();
        ensure!(may_be_empty || contents == number.to_string(), "file {number}: {contents:?}");
    }
    Ok(files)
}

#[test]
fn a_default_mount_and_a_visitor_do_what_one_local_directory_does() {
    agrees_with_a_local_directory(&[]);
}

#[test]
fn a_mount_that_writes_behind_and_a_visitor_do_what_one_local_directory_does() {
    agrees_with_a_local_directory(&[WRITE_BEHIND]);
}

fn agrees_with_a_local_directory(options: &[&str]) {
    with_cluster(4, |lab| {
        let local = lab.directory("local")?;
        let mount = lab.mount_with("mount", MountMode::Relatime, options)?;
        let visitor = lab.mount("visitor", MountMode::Relatime)?;
        for seed in 0..u64::from(rounds(20)) {
            let place = format!("seed-{seed}");
            fs::create_dir(local.join(&place))?;
            fs::create_dir(mount.point().join(&place))?;
            let mut numbers = Rng::with_seed(1000 + seed);
            for number in 0..150 {
                let call = Call::any(&mut numbers);
                let by = if numbers.u64(..50) == 0 { &visitor } else { &mount };
                let here = call.perform(&local.join(&place));
                let there = call.perform(&by.point().join(&place));
                ensure!(
                    here == there,
                    "{place}, call {number}: {call:?} answers {here:?} locally and {there:?}"
                );
            }
            let first = if seed % 2 == 0 { &visitor } else { &mount };
            for by in [first, &mount, &visitor] {
                compare(&local.join(&place), &by.point().join(&place)).context(place.clone())?;
            }
        }
        [mount, visitor].into_iter().try_for_each(MountGuard::unmount)
    });
}

/// After some changes, the second mount works alone in the directories of the first.
#[test]
fn work_goes_on_in_directories_that_another_mount_has_made() {
    with_cluster(4, |lab| {
        let local = lab.directory("local")?;
        for (round, name) in ["first", "second", "third"].into_iter().enumerate() {
            let mount = lab.mount(name, MountMode::Relatime)?;
            for seed in 0..8 {
                let place = format!("seed-{seed}");
                if round == 0 {
                    fs::create_dir(local.join(&place))?;
                    fs::create_dir(mount.point().join(&place))?;
                }
                let mut numbers = Rng::with_seed(seed * 10 + round as u64);
                for number in 0..150 {
                    let call = Call::any(&mut numbers);
                    let here = call.perform(&local.join(&place));
                    let there = call.perform(&mount.point().join(&place));
                    ensure!(
                        here == there,
                        "{name}, {place}, call {number}: {call:?} answers {here:?} locally and \
                         {there:?}"
                    );
                }
                compare(&local.join(&place), &mount.point().join(&place)).context(place)?;
            }
            mount.unmount()?;
        }
        Ok(())
    });
}

#[test]
fn a_mount_that_was_stopped_shows_what_others_wrote_meanwhile() {
    with_cluster(4, |lab| {
        let (mount, other) = (lab.mount("mount", MountMode::Relatime)?, mount_witness(lab)?);
        let [here, there] = [&mount, &other].map(|mount| mount.point().join("dir/file"));
        fs::create_dir(mount.point().join("dir"))?;
        fs::write(&here, "old")?;
        File::open(&here)?.sync_all()?;
        mount.process().signal(Signal::STOP)?;
        let written = fs::write(&there, "new");
        mount.process().signal(Signal::CONT)?;
        written.context("the replicas take back what a stopped mount holds")?;
        ensure!(fs::read_to_string(&here)? == "new", "the mount shows old contents");
        [mount, other].into_iter().try_for_each(MountGuard::unmount)
    });
}

/// Inserts numbered rows, one transaction each, and prints those that are committed.
const INSERT_ROWS: &str = r#"
    sqlite3 db "PRAGMA journal_mode=$1; CREATE TABLE t(n INTEGER);" >/dev/null
    for n in $(seq 100000); do
        sqlite3 db "INSERT INTO t VALUES($n);" && echo "$n" || exit
    done
"#;
const CHECK_ROWS: &str = r#"sqlite3 db "PRAGMA integrity_check; SELECT count(*), max(n) FROM t;""#;

/// Commits numbered files. Git writes an object before the names that lead to it.
const COMMIT_FILES: &str = r#"
    export HOME=/nonexistent GIT_CONFIG_NOSYSTEM=1
    git init --quiet . && git config user.name n && git config user.email e
    for n in $(seq 100000); do
        echo "$n" >"file$((n % 10))" && git add . && git commit --quiet -m "$n" && echo "$n" || exit
    done
"#;
const CHECK_FILES: &str = r#"
    export HOME=/nonexistent GIT_CONFIG_NOSYSTEM=1
    git -c safe.directory='*' fsck --full --strict && git -c safe.directory='*' log --format=%s -1
"#;

fn shell(dir: &Path, script: &str, argument: &str) -> Command {
    let mut shell = Command::new("bash");
    shell.args(["-c", script, "bash", argument]).current_dir(dir).stderr(Stdio::null());
    shell
}

#[test]
fn databases_and_repositories_are_sound_after_their_mount_was_killed() {
    with_cluster(4, |lab| {
        let witness = mount_witness(lab)?;
        let jobs = [
            ("journal", INSERT_ROWS, "DELETE", CHECK_ROWS),
            ("wal", INSERT_ROWS, "WAL", CHECK_ROWS),
            ("git", COMMIT_FILES, "", CHECK_FILES),
            ("behind", COMMIT_FILES, "", CHECK_FILES),
        ];
        let mut copies = Vec::new();
        for (name, work, argument, check) in jobs {
            let option = (name == "behind").then_some(WRITE_BEHIND);
            let mount = lab.mount_with(name, MountMode::Relatime, option.as_slice())?;
            let dir = mount.point().join(name);
            fs::create_dir(&dir)?;
            let mut worker = shell(&dir, work, argument).stdout(Stdio::piped()).spawn()?;
            // The kill comes at any moment after the first step, however long that takes.
            let mut first = [0];
            let steps = worker.stdout.as_mut().context("its output is a pipe")?;
            io::Read::read_exact(steps, &mut first).context("the first step fails")?;
            // Git does not sync, and a busy machine may not send its first commit before the kill.
            if name == "behind" {
                File::open(&dir)?.sync_all()?;
            }
            thread::sleep(Duration::from_secs(2));
            mount.process().signal(Signal::KILL)?;
            let done =
                String::from_utf8([&first[..], &worker.wait_with_output()?.stdout].concat())?;
            let done = done.lines().last().unwrap_or("0").parse::<u32>()?;
            // The locks of the mount last until its session expires, but not in a copy.
            let copy = lab.directory(&format!("copy-{name}"))?;
            let from = witness.point().join(name).join(".");
            // It waits until the replicas take the directory back. The next job runs meanwhile.
            let copying = Command::new("cp").arg("-a").arg(from).arg(&copy).spawn()?;
            copies.push((name, check, done, copy, copying));
        }
        for (name, check, done, copy, mut copying) in copies {
            ensure!(copying.wait()?.success(), "{name} cannot be copied");
            let found = shell(&copy, check, "").output()?;
            let said = String::from_utf8_lossy(&found.stdout).into_owned();
            ensure!(found.status.success(), "{name} is damaged: {said}");
            let last = said.lines().last().and_then(|line| line.rsplit('|').next());
            let last = last.context("the check prints the last number")?.parse::<u32>()?;
            let least = if name == "behind" { 1 } else { done };
            ensure!(
                last >= least && last <= done + 1,
                "{name}: {done} were done, {last} are there"
            );
            ensure!(check == CHECK_FILES || said.starts_with("ok\n"), "{name} is damaged: {said}");
        }
        witness.unmount()
    });
}

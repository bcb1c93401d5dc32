//! Processes that are killed while the replicas do not answer.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, symlink};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use bftfs_mount::session::Mode;
use rustix::process::{Pid, Signal, kill_process};

use crate::double::Double;
use crate::kernel::eventually;
use crate::locker::Locker;
use crate::mounted::{Mounted, need_fuse};
use crate::setting::{Setting, in_every_setting};
use crate::timing::bound;

in_every_setting! {
    killed_processes_end_without_answers_and_others_keep_waiting,
    a_killed_process_with_locks_ends_without_answers,
}

/// The longest time until a killed process has ended.
const SOON: Duration = Duration::from_secs(4);

/// Runs a script in the mount. `sh` is started outside, so that the start does not wait for
/// answers.
fn shell(mount: &Mounted, script: &str) -> Child {
    let script = format!("cd {} && {script}", mount.path().display());
    Command::new("sh").args(["-c", &script]).stdout(Stdio::piped()).spawn().expect("sh runs")
}

/// A time without answers. It ends with the test even if the test fails: the mount could not be
/// unmounted otherwise.
struct Silence(Double);

impl Silence {
    fn of(double: &Double) -> Self {
        double.set_silent(true);
        Self(double.clone())
    }
}

impl Drop for Silence {
    fn drop(&mut self) {
        self.0.set_silent(false);
    }
}

fn send(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).expect("it is running");
}

fn gone(child: &mut Child) -> bool {
    let start = Instant::now();
    while start.elapsed() < bound(SOON) {
        if child.try_wait().expect("it is ours").is_some() {
            return true;
        }
        thread::sleep(Duration::from_millis(10));
    }
    false
}

fn killed_processes_end_without_answers_and_others_keep_waiting(setting: Setting) {
    for (mode, ()) in setting.variants(&[(Mode::Strict, ()), (Mode::RoLookup, ())]) {
        let double = setting.double();
        let mount = Mounted::new(&double, mode);
        fs::write(mount.at("f"), b"text").expect("write");
        fs::create_dir(mount.at("d")).expect("mkdir");
        let mut open = File::open(mount.at("f")).expect("open");
        fs::write(mount.at("w"), b"").expect("write");
        let writer = shell(&mount, "while :; do echo more; done >>w");
        let grows = || fs::metadata(mount.at("w")).expect("stat").len() > 0;
        eventually("the writer writes", grows);
        let silence = Silence::of(&double);
        let mut survivor = shell(&mount, "exec cat f");
        let scripts = ["exec cat f", "exec stat f", "exec ls d", "exec mkdir e", "exec touch g"];
        // Each uses a directory or file of its own: in the same one the kernel runs one call at a
        // time.
        let mut killed: Vec<Child> = scripts.iter().map(|script| shell(&mount, script)).collect();
        killed.push(writer);
        let reader = thread::spawn(move || {
            let mut text = String::new();
            open.read_to_string(&mut text).map(|_| text)
        });
        thread::sleep(Duration::from_millis(300));
        for (at, child) in killed.iter().enumerate() {
            send(child, if at % 2 == 0 { Signal::KILL } else { Signal::TERM });
        }
        for (child, script) in killed.iter_mut().zip(scripts.into_iter().chain(["the writer"])) {
            assert!(gone(child), "{mode}: {script}");
        }
        assert!(survivor.try_wait().expect("it is ours").is_none(), "it was not killed");
        assert!(!reader.is_finished());
        drop(silence);
        let mut seen = String::new();
        survivor.stdout.take().expect("a pipe").read_to_string(&mut seen).expect("text");
        assert!(seen.starts_with("text"), "{seen}");
        assert!(survivor.wait().expect("it is ours").success());
        let text = reader.join().expect("no panic").expect("read");
        assert!(text.starts_with("text"), "{text}");
        eventually("files that were opened for killed processes are closed", || {
            mount.volume.session().open_files() == 0
        });
    }
}

#[test]
fn calls_do_not_wait_for_many_writes_of_others() {
    need_fuse!();
    let double = Double::default();
    let mount = Mounted::new(&double, Mode::RoLookup);
    fs::write(mount.at("f"), b"text").expect("write");
    let bystander = File::open(mount.at("f")).expect("open");
    let open = |i| File::create(mount.at(&format!("w{i}"))).expect("create");
    let files: Vec<File> = (0..150).map(open).collect();
    let silence = Silence::of(&double);
    let write = |file: File| thread::spawn(move || file.write_all_at(&vec![1; 1 << 20], 0));
    let writers: Vec<_> = files.into_iter().map(write).collect();
    thread::sleep(Duration::from_millis(500));
    let (closed, told) = mpsc::channel();
    thread::spawn(move || {
        drop(bystander);
        closed.send(()).expect("the test listens");
    });
    let closes = told.recv_timeout(bound(SOON)).is_ok();
    let mut victim = shell(&mount, "exec cat f");
    thread::sleep(Duration::from_millis(100));
    send(&victim, Signal::KILL);
    let goes = gone(&mut victim);
    drop(silence);
    assert!(closes, "closing a file needs no answer");
    assert!(goes, "a killed process ends");
    writers.into_iter().for_each(|writer| writer.join().expect("no panic").expect("write"));
}

fn a_killed_process_with_locks_ends_without_answers(setting: Setting) {
    let double = setting.double();
    let mount = Mounted::new(&double, Mode::RoLookup);
    fs::write(mount.at("f"), b"text").expect("write");
    let [mut holder, mut other] = [(); 2].map(|()| Locker::with(&mount.at("f")));
    assert_eq!(holder.ask("set 3 w 0 0"), "ok");
    let silence = Silence::of(&double);
    let start = Instant::now();
    holder.kill();
    assert!(start.elapsed() < bound(SOON), "{:?}", start.elapsed());
    drop(silence);
    assert_eq!(other.ask("wait 3 w 0 0"), "ok", "its locks were released");
}

#[test]
fn a_process_that_exits_waits_for_its_writes_and_one_that_is_killed_does_not() {
    need_fuse!();
    let double = Double::default();
    let (mount, behind) = Mounted::by_default(&double);
    let [mut exits, mut killed] = ["a", "b"].map(|name| {
        // Unlike cat(1), it does not close its output before it exits.
        let mut sh = Command::new("sh");
        sh.args(["-c", "read line; printf $line; read line; exit 0"]).stdin(Stdio::piped());
        let file = File::create(mount.at(&format!("new/{name}"))).expect("create");
        sh.stdout(file).spawn().expect("sh runs")
    });
    for child in [&exits, &killed] {
        child.stdin.as_ref().expect("a pipe").write_all(b"text\n").expect("it reads");
    }
    eventually("both have written", || behind.status().unsent == 2);
    let silence = Silence::of(&double);
    drop(exits.stdin.take());
    eventually("it sends its write", || double.has_held());
    // Its close is the later one, so the mount has looked at both when this ends.
    send(&killed, Signal::KILL);
    assert!(gone(&mut killed));
    assert!(exits.try_wait().expect("it is ours").is_none(), "the replicas lack its write");
    drop(silence);
    assert!(exits.wait().expect("it is ours").success());
    let there = Mounted::new(&double, Mode::Relatime);
    assert_eq!(["new/a", "new/b"].map(|it| fs::read(there.at(it)).expect("read")), [b"text"; 2]);
}

#[test]
fn without_a_quorum_only_the_calls_of_umount_fail() {
    need_fuse!();
    let double = Double::default();
    let mount = Mounted::new(&double, Mode::Relatime);
    let directory = tempfile::tempdir().expect("a directory");
    let umount = directory.path().join("umount");
    symlink("/usr/bin/stat", &umount).expect("symlink");
    mount.behind.watch_quorum();
    let silence = Silence::of(&double);
    let statfs = |program: &Path| {
        let mut command = Command::new(program);
        command.arg("-f").arg(mount.path()).env("LC_ALL", "C").stdout(Stdio::null());
        command.stderr(Stdio::piped()).spawn().expect("stat runs")
    };
    let mut other = statfs("stat".as_ref());
    let said = statfs(&umount).wait_with_output().expect("it is ours").stderr;
    assert!(String::from_utf8_lossy(&said).contains("timed out"), "{said:?}");
    assert!(mount.behind.quorum_wait().is_some());
    assert!(other.try_wait().expect("it is ours").is_none());
    drop(silence);
    assert!(other.wait().expect("it is ours").success());
    eventually("a quorum answers", || mount.behind.quorum_wait().is_none());
}

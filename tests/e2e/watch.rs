//! `bftfs-dev watch` shows the agreement of a running cluster, and draws it.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{Lie, MountMode, find, wait_until};
use bftfs_ops::OperatorCommand;
use bftfs_ops::trace::TraceEvents;
use rustix::process::{Pid, Signal, kill_process};

use crate::lab::{Lab, with_cluster, with_options};
use crate::timing::bound;

/// Time in which a line appears.
const PATIENCE: Duration = Duration::from_secs(60);
const UNCACHED: [&str; 2] = ["-o", "cache=none"];
const PHASES: [&str; 3] = [" pre-prepare ", " prepare ", " commit "];

fn watch(lab: &Lab) -> Result<Command> {
    let mut watch = Command::new(find("bftfs-dev")?);
    watch.arg("watch").arg("--dir").arg(lab.cluster.dir());
    Ok(watch)
}

/// A watch that runs, and what it has printed.
struct Watcher {
    child: Child,
    lines: Receiver<String>,
    seen: Vec<String>,
}

impl Watcher {
    fn start(lab: &Lab, svg: &Path) -> Result<Self> {
        let mut child = watch(lab)?.arg("--svg").arg(svg).stdout(Stdio::piped()).spawn()?;
        let (output, (sender, lines)) = (child.stdout.take().context("a pipe")?, mpsc::channel());
        let mut output = BufReader::new(output).lines().map_while(Result::ok);
        thread::spawn(move || output.try_for_each(|line| sender.send(line)));
        let mut watcher = Self { child, lines, seen: Vec::new() };
        watcher.sees(&["message", "from"])?;
        Ok(watcher)
    }

    /// Waits for a line with all these parts, unless there was one. Returns its number.
    fn sees(&mut self, parts: &[&str]) -> Result<usize> {
        let deadline = Instant::now() + bound(PATIENCE);
        loop {
            let has_all = |line: &String| parts.iter().all(|part| line.contains(part));
            if let Some(number) = self.seen.iter().position(has_all) {
                return Ok(number);
            }
            let line = self.lines.recv_timeout(deadline.saturating_duration_since(Instant::now()));
            let missing = || format!("no line has {parts:?}:\n{}", self.seen.join("\n"));
            self.seen.push(line.with_context(missing)?);
        }
    }

    /// Presses Ctrl-C. Returns all output.
    fn interrupt(mut self) -> Result<String> {
        kill_process(Pid::from_child(&self.child), Signal::INT)?;
        ensure!(self.child.wait()?.success(), "the watch has failed");
        self.seen.extend(self.lines.iter());
        Ok(self.seen.join("\n"))
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let _ended = self.child.kill().and_then(|()| self.child.wait());
    }
}

#[test]
fn a_lookup_has_three_phases_in_strict_and_none_if_it_is_read_only() {
    with_cluster(4, |lab| {
        let strict = lab.mount_with("strict", MountMode::Strict, &UNCACHED)?;
        let svg = lab.cluster.beside("lookup.svg");
        let mut watcher = Watcher::start(lab, &svg)?;
        ensure!(!strict.point().join("secret").exists());
        watcher.sees(&[" request ", "client", "lookup"])?;
        watcher.sees(&[" reply ", "client", "lookup (", "after"])?;
        for phase in PHASES {
            watcher.sees(&[phase])?;
        }
        fs::write(strict.point().join("secret"), "secret")?;
        watcher.sees(&[" reply ", "write ("])?;
        let recorded = bftfs_ops::ask(&lab.cluster.socket(0), OperatorCommand::Trace { after: 0 })?;
        let (text, svg) = (watcher.interrupt()?, fs::read_to_string(svg)?);
        for shown in [&text, &svg, &recorded] {
            ensure!(shown.contains("write") && !shown.contains("secret"), "{shown}");
        }
        for label in [">client ", ">replica 0<", ">replica 3<", ">pre-prepare<", ">commit<"] {
            ensure!(svg.contains(label), "{label} is not in {svg}");
        }
        drop(strict);

        let fast = lab.mount_with("fast", MountMode::RoLookup, &UNCACHED)?;
        let mut text = String::new();
        // Replicas have their own reports ordered at times.
        for _ in 0..5 {
            let mut stat = watch(lab)?;
            let output = stat.args(["--", "stat"]).arg(fast.point().join("secret")).output()?;
            text = String::from_utf8(output.stdout)?;
            ensure!(output.status.success(), "{text}");
            if !PHASES.iter().any(|phase| text.contains(phase)) {
                ensure!(text.contains(" read-only ") && text.contains("lookup (not ordered)"));
                return Ok(());
            }
        }
        anyhow::bail!("the lookup is ordered:\n{text}")
    });
}

#[test]
fn checkpoints_show_their_signers_and_a_view_change_what_it_carries() {
    with_cluster(4, |lab| {
        let mount = lab.mount_with("mnt", MountMode::Strict, &UNCACHED)?;
        let mut watcher = Watcher::start(lab, &lab.cluster.beside("views.svg"))?;
        let mut names = (0..).map(|name: u32| mount.point().join(name.to_string()));
        while lab.cluster.latest()?.last_executed < 130 {
            fs::create_dir(names.next().context("a name")?)?;
        }
        watcher.sees(&[" checkpoint ", "after batch 128"])?;
        let line = watcher.sees(&[" stable ", "after batch 128, signed by "])?;
        let signers = watcher.seen[line].rsplit("by ").next().map(|it| it.split(' ').count());
        ensure!(signers >= Some(3), "{}", watcher.seen[line]);

        let view = lab.cluster.latest()?;
        lab.cluster.kill(view.primary)?;
        fs::create_dir(mount.point().join("after"))?;
        watcher.sees(&[&format!(" silent       {} ", view.primary)])?;
        watcher.sees(&[" suspect ", &format!("of view {}", view.view)])?;
        watcher.sees(&[" view-change ", "checkpoint 128, prepared batches 129-"])?;
        watcher.sees(&[" new-view ", "checkpoint 128, carries batches 129-"])?;
        lab.cluster.restart(view.primary)?;
        watcher.sees(&[&format!(" gap          {} ", view.primary)]).map(drop)
    });
}

#[test]
fn a_primary_that_equivocates_is_named_and_the_write_succeeds() {
    let lie = Lie { role: "equivocate".into(), on_signal: false };
    with_options(
        |options| options.byzantine = [(0, lie)].into(),
        |lab| {
            let mut watcher = Watcher::start(lab, &lab.cluster.beside("liar.svg"))?;
            let mount = lab.mount("mnt", MountMode::Relatime)?;
            fs::write(mount.point().join("hello"), "hello")?;
            ensure!(fs::read(mount.point().join("hello"))? == b"hello");
            watcher.sees(&[" EQUIVOCATION 0 "])?;
            let text = watcher.interrupt()?;
            let accused = text.lines().filter_map(|line| line.split_once(" EQUIVOCATION "));
            ensure!(accused.into_iter().all(|(_, who)| who.starts_with("0 ")), "{text}");
            Ok(())
        },
    );
}

#[test]
fn a_replica_records_only_while_it_is_watched_and_a_watch_says_what_has_failed() {
    with_cluster(1, |lab| {
        let fetch = || -> Result<TraceEvents> {
            let asked = OperatorCommand::Trace { after: 0 };
            Ok(serde_json::from_str(&bftfs_ops::ask(&lab.cluster.socket(0), asked)?)?)
        };
        let mount = lab.mount("mnt", MountMode::Strict)?;
        let first = fetch()?;
        fs::write(mount.point().join("file"), "text")?;
        ensure!(first.events.is_empty() && !fetch()?.events.is_empty());
        let has_ended = || {
            thread::sleep(Duration::from_secs(7));
            fetch().is_ok_and(|it| it.events.is_empty() && it.complete_after > first.complete_after)
        };
        ensure!(wait_until(bound(PATIENCE), has_ended), "it goes on recording");

        let fails = |arguments: &[&str], why: &str| {
            let output = watch(lab)?.args(arguments).output()?;
            let said = String::from_utf8(output.stderr)?;
            ensure!(!output.status.success() && said.contains(why), "{arguments:?}: {said}");
            Ok(())
        };
        fails(&["--", "false"], "false failed")?;
        fails(&["--", "/nowhere"], "cannot run /nowhere")?;
        fails(&["--svg", "/nowhere/a.svg"], "cannot write /nowhere/a.svg")?;
        lab.cluster.down()?;
        fails(&[], "can be watched")
    });
}

#[test]
fn up_prints_the_status_pages_and_they_outlast_a_restart() {
    with_cluster(1, |lab| {
        lab.cluster.down()?;
        let dev = |arguments: &[&str]| {
            let mut dev = Command::new(find("bftfs-dev")?);
            let output = dev.arg("--dir").arg(lab.cluster.dir()).args(arguments).output()?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            Ok(String::from_utf8(output.stdout)?)
        };
        let said = dev(&["up", "--replicas", "1"])?;
        let port = said.split_once("http://127.0.0.1:").context("no address")?.1;
        dev(&["restart", "0"])?;
        let mut page =
            TcpStream::connect(("127.0.0.1", port.trim_end_matches(['/', '\n']).parse()?))?;
        let mut text = String::new();
        page.write_all(b"GET / HTTP/1.0\r\n\r\n").and_then(|()| page.read_to_string(&mut text))?;
        ensure!(text.contains("<title>bftfs"), "{text}");
        Ok(())
    });
}

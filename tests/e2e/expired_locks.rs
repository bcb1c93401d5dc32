//! Jobs under flock(1) on mounts that sleep until their sessions have expired.

use std::fs;
use std::io::Read as _;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{MountGuard, MountMode};
use rustix::process::Signal;

use crate::lab::with_cluster;
use crate::timing::HUNG;
use crate::tools::bash;

/// Reads a counter under a lock of another file, and adds 1 when its input ends.
fn job(mount: &MountGuard, name: &str) -> Result<Child> {
    let path = mount.point().join(name);
    fs::write(&path, "0")?;
    let mut job = Command::new("flock")
        .arg(path.with_extension("lock"))
        .args(["sh", "-c", r#"n=$(cat "$0"); echo; cat; echo $((n + 1)) >"$0""#])
        .arg(path)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    job.stdout.as_mut().context("it is piped")?.read_exact(&mut [0])?;
    Ok(job)
}

#[test]
fn a_job_goes_on_after_a_long_sleep_unless_another_has_had_its_lock() {
    with_cluster(4, |lab| {
        let mount = |name| lab.mount_with(name, MountMode::default(), &[]);
        let (alone, overtaken, _other) = (mount("a")?, mount("b")?, mount("c")?);
        // The session of the first expires no later than that of the second.
        let mut kept = job(&alone, "kept")?;
        let mut lost = job(&overtaken, "lost")?;
        alone.process().signal(Signal::STOP)?;
        fs::create_dir(overtaken.point().join("later"))?;
        overtaken.process().signal(Signal::STOP)?;
        let second = bash(lab, "flock c/lost.lock sh -c 'echo 10 >c/lost'");
        [&alone, &overtaken].iter().try_for_each(|it| it.process().signal(Signal::CONT))?;
        second?;

        bash(lab, "touch a/back; if flock -n c/kept.lock true; then exit 1; fi")?;
        // The mount looks for the processes in the background, so they must not end before.
        bash(lab, "touch b/back || true")?;
        let start = Instant::now();
        while !fs::read_to_string(overtaken.process().log())?.contains("these processes have") {
            ensure!(start.elapsed() < HUNG, "the log names no processes");
            sleep(Duration::from_millis(50));
        }
        let ends = [kept.wait()?.success(), lost.wait()?.success()];
        ensure!(ends == [true, false], "the jobs' successes: {ends:?}");
        let log = fs::read_to_string(overtaken.process().log())?;
        let named = format!("process {} has lost its exclusive lock", lost.id());
        ensure!(log.contains(&named), "the log does not say: {named}");
        let open = log.lines().find(|line| line.contains("these processes have inode"));
        let is_named = |line: &str| line.split(' ').any(|word| word == lost.id().to_string());
        ensure!(open.is_some_and(is_named), "the log does not say who has the file open");
        bash(lab, "[[ $(<c/kept) == 1 && $(<c/lost) == 10 ]]; touch b/again")
    });
}

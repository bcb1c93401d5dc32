//! What has returned on a default mount is safe, and unsent writes are sent again.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Stdio};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::testbed::{Link, Testbed};
use bftfs_dev::{MountMode, wait_until};
use nix::errno::Errno;
use nix::unistd::close;
use rustix::process::Signal;

use crate::custody::ordered;
use crate::lab::with_cluster;
use crate::testbed::with_testbed;
use crate::timing::HUNG;
use crate::tools::bash;

/// Commands, and what holds after each.
const CHANGES: [(&str, &str); 8] = [
    ("mv ../../evidence .", "$(<evidence) == only"),
    ("mv old new", "-e new && ! -e old"),
    ("rm gone", "! -e gone"),
    ("echo 2 >>log", "$(xargs <log) == '1 2'"),
    ("chmod 600 mode", "$(stat -c %a mode) == 600"),
    ("truncate -s 1 size", "$(stat -c %s size) == 1"),
    ("mkdir sub", "-d sub"),
    ("perl -MPOSIX -e 'open F, q(>exit); syswrite F, 7; POSIX::_exit 0'", "$(<exit) == 7"),
];

#[test]
fn a_killed_mount_has_sent_all_that_has_returned() {
    with_cluster(4, |lab| {
        let a = lab.mount_with("a", MountMode::default(), &[])?;
        let _b = lab.mount_with("b", MountMode::default(), &[])?;
        bash(lab, "echo only >evidence; mkdir a/d; cd a/d; tee old gone log mode size <<<1")?;
        for (change, _) in CHANGES {
            bash(lab, &format!("cd a/d; {change}"))?;
            // Otherwise the wait of a later command would send this change too.
            let behind = &a.counters()?.other["behind"];
            ensure!(behind["delegations"] == 1 && behind["unsent"] == 0, "{change}: {behind}");
        }
        a.process().signal(Signal::KILL)?;
        CHANGES.iter().try_for_each(|(_, holds)| bash(lab, &format!("cd b/d; [[ {holds} ]]")))
    });
}

/// Starts a shell of alice in the directory `d`, and returns when it waits in `pause`.
fn start(testbed: &Testbed, commands: &str) -> Result<Child> {
    let script = format!("pause() {{ echo >&2; read -r _ || true; }}; cd /mnt/bftfs/d; {commands}");
    let mut shell = testbed.command("alice", "bash")?;
    shell.args(["-ec", &script]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut shell = shell.spawn()?;
    let mut said = String::new();
    BufReader::new(shell.stderr.as_mut().context("it is piped")?).read_line(&mut said)?;
    ensure!(said == "\n", "{commands}: {said}");
    Ok(shell)
}

#[test]
fn programs_wait_and_get_true_results_while_another_mount_takes_their_directory() {
    with_testbed(Link::default(), |testbed| {
        // Linux locks a directory during a change of names, so each program has its own.
        testbed.shell("alice", "cd /mnt/bftfs; mkdir d d/move d/lock; echo one >d/log")?;
        let programs = [
            ("echo only >/mnt/evidence; pause; mv /mnt/evidence move", true),
            // A shell ignores the result of a close.
            ("(pause; echo result) >out", true),
            ("exec 3>>log; pause; echo alice >&3", true),
            ("pause; set -o noclobber; exec 3>lock/f", false),
        ];
        let shells = programs.iter().map(|(commands, _)| start(testbed, commands));
        let mut shells = shells.collect::<Result<Vec<_>>>()?;
        testbed.change_link("alice", |link| link.cut = true)?;
        shells.iter_mut().for_each(|shell| drop(shell.stdin.take()));
        testbed.shell("bob", "cd /mnt/bftfs/d; echo bob >>log; set -C; echo bob >lock/f")?;
        for (shell, (commands, _)) in shells.iter_mut().zip(programs) {
            ensure!(shell.try_wait()?.is_none(), "it has ended without a quorum: {commands}");
        }
        testbed.change_link("alice", |link| link.cut = false)?;
        for (shell, (commands, succeeds)) in shells.into_iter().zip(programs) {
            let output = shell.wait_with_output()?;
            let is_refused = String::from_utf8_lossy(&output.stderr).contains("exist");
            let is_right = if succeeds { output.status.success() } else { is_refused };
            ensure!(is_right, "{commands}: {output:?}");
        }
        let found = testbed.shell("bob", "cd /mnt/bftfs/d; cat move/evidence out log lock/f")?;
        ensure!(found == "only\nresult\none\nbob\nalice\nbob\n", "bob reads {found:?}");
        Ok(())
    });
}

#[test]
fn unsent_writes_are_sent_again_but_never_over_those_of_another_mount() {
    with_cluster(4, |lab| {
        let saved = format!("--rescue-dir={}", lab.cluster.beside("saved").display());
        // So the writes are still unsent when it is stopped.
        let a = lab.mount_with("a", MountMode::default(), &["-ocommit=3600", &saved])?;
        let b = lab.mount_with("b", MountMode::default(), &[])?;
        let (here, there) = (a.point().join("d"), b.point().join("d"));
        fs::create_dir(&here)?;
        let (mut alone, mut shared) =
            (File::create(here.join("alone"))?, File::create(here.join("shared"))?);
        alone.write_all(b"sent again")?;
        shared.write_all(b"overtaken")?;
        a.process().signal(Signal::STOP)?;
        let seen = fs::read(there.join("alone"));
        let written = fs::write(there.join("shared"), "newer");
        a.process().signal(Signal::CONT)?;
        ensure!(seen?.is_empty() && written.is_ok(), "it was sent before the stop: {written:?}");

        let closed = [close(alone), close(shared)];
        ensure!(closed == [Ok(()), Err(Errno::EIO)], "{closed:?}");
        for dir in [&there, &here] {
            ensure!(fs::read(dir.join("alone"))? == b"sent again");
            ensure!(fs::read(dir.join("shared"))? == b"newer");
        }
        let is_saved = || bash(lab, "grep -rx overtaken saved").is_ok();
        ensure!(wait_until(HUNG, is_saved), "no copy is saved");
        bash(lab, "fails '' grep -r 'sent again$' saved --exclude changes.txt")
    });
}

const FILES: u64 = 100;
/// Commands, and the most ordered operations that each may take for [`FILES`] files.
const COSTS: [(&str, u64); 4] = [
    ("cp -a ../../tree cp", 230),
    ("tar -xf ../../tree.tar", 230),
    // After the close, it sets the times and the mode, and renames.
    ("rsync -a ../../tree/ rsync", 530),
    ("rm -r cp", 110),
];

#[test]
fn a_copied_file_takes_two_operations_and_hardly_any_with_write_behind() {
    with_cluster(1, |lab| {
        bash(lab, &format!("mkdir tree; seq {FILES} | split -l1 - tree/; tar -cf tree.tar tree"))?;
        for (name, option) in [("default", None), ("behind", Some("-owrite_behind"))] {
            let mount = lab.mount_with(name, MountMode::default(), option.as_slice())?;
            fs::create_dir(mount.point().join(name))?;
            for (command, most) in COSTS {
                let before = ordered(&mount)?;
                bash(lab, &format!("cd {name}/{name}; {command}; sync ."))?;
                let (taken, most) = (ordered(&mount)? - before, option.map_or(most, |_| FILES / 2));
                println!("{name}: {command} takes {taken} operations");
                ensure!(taken <= most, "{name}: {command} takes {taken} operations, not {most}");
            }
            bash(lab, &format!("same tree {name}/{name}/tree; same tree {name}/{name}/rsync"))?;
        }
        Ok(())
    });
}

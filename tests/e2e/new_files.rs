//! New files in the root and in retained directories, on default mounts.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;

use anyhow::ensure;
use bftfs_dev::{MountMode, wait_until};
use nix::unistd::close;
use rustix::process::Signal;

use crate::admin::admin;
use crate::custody::ordered;
use crate::lab::with_cluster;
use crate::mappings::delegations;
use crate::timing::HUNG;
use crate::tools::bash;

const FILES: u64 = 100;

#[test]
fn a_copied_file_takes_two_operations_in_the_root_and_in_a_retained_directory() {
    with_cluster(1, |lab| {
        admin(lab, &["retain", "audit", "--for", "1h"])?;
        let a = lab.mount_with("a", MountMode::default(), &[])?;
        let _b = lab.mount_with("b", MountMode::default(), &[])?;
        let trees = format!(
            "mkdir cp tar; seq {FILES} | split -l1 - cp/c; seq {FILES} | split -l1 - tar/t
             (cd tar; tar -cf ../tree.tar *); seq 1000000 >large; tar -cf large.tar large"
        );
        bash(lab, &trees)?;
        for place in ["a", "a/audit"] {
            // Each write of tar would take one for the last.
            for (command, most) in [
                (format!("cp -a cp/* {place}"), 230),
                (format!("tar -xf tree.tar -C {place}"), 230),
                (format!("tar -xf large.tar -C {place}"), 200),
            ] {
                let before = ordered(&a)?;
                bash(lab, &command)?;
                let taken = ordered(&a)? - before;
                println!("{command} takes {taken} operations");
                ensure!(taken <= most, "{command} takes {taken} operations, not {most}");
            }
        }
        // All is closed, so nothing is left to lose or to wait for.
        ensure!(wait_until(HUNG, || delegations(&a).is_ok_and(|count| count == 0)));
        a.process().signal(Signal::KILL)?;
        let check = r#"for place in b b/audit; do
            cmp large $place/large; diff <(cat cp/* tar/*) <(cat $place/c* $place/t*)
            diff <(stat -c %a,%Y cp/* tar/*) <(stat -c %a,%Y $place/c* $place/t*)
        done"#;
        bash(lab, check)
    });
}

#[test]
fn another_mount_and_a_snapshot_see_what_was_written_to_an_open_file() {
    with_cluster(4, |lab| {
        let _a = lab.mount_with("a", MountMode::default(), &["-ocommit=3600"])?;
        let _b = lab.mount_with("b", MountMode::default(), &[])?;
        let mut files = Vec::new();
        for name in ["a/read", "a/kept"] {
            files.push_mut(File::create(lab.cluster.beside(name))?).write_all(b"open")?;
        }
        ensure!(fs::read(lab.cluster.beside("b/read"))? == b"open");
        admin(lab, &["snapshot", "take", "now"])?;
        bash(lab, "[[ $(<b/.snapshots/now/kept) == open ]]")
    });
}

#[test]
fn a_retained_log_is_safe_line_by_line_once_it_has_paused_or_appended() {
    with_cluster(1, |lab| {
        admin(lab, &["retain", "audit", "--for", "1h"])?;
        let a = lab.mount_with("a", MountMode::default(), &["-ocommit=3600"])?;
        let _b = lab.mount_with("b", MountMode::default(), &[])?;
        let mut paused = File::create(a.point().join("audit/paused"))?;
        paused.write_all(b"1")?;
        ensure!(wait_until(HUNG, || delegations(&a).is_ok_and(|count| count == 0)));
        paused.write_all(b"2")?;
        let path = a.point().join("audit/appended");
        let mut appended = File::options().create(true).append(true).open(path)?;
        appended.write_all(b"1")?;
        a.process().signal(Signal::KILL)?;
        bash(lab, "[[ $(<b/audit/paused) == 12 && $(<b/audit/appended) == 1 ]]")
    });
}

#[test]
fn a_mount_that_was_stopped_completes_its_read_only_file() {
    with_cluster(4, |lab| {
        admin(lab, &["retain", "audit", "--for", "1h"])?;
        let a = lab.mount_with("a", MountMode::default(), &["-ocommit=3600"])?;
        let b = lab.mount_with("b", MountMode::default(), &[])?;
        let path = a.point().join("audit/f");
        let mut file =
            File::options().create(true).truncate(true).write(true).mode(0o444).open(path)?;
        file.write_all(b"evidence")?;
        a.process().signal(Signal::STOP)?;
        let seen = fs::read(b.point().join("audit/f"));
        a.process().signal(Signal::CONT)?;
        ensure!(b"evidence".starts_with(&seen?));
        close(file)?;
        ensure!(fs::read(b.point().join("audit/f"))? == b"evidence");
        Ok(())
    });
}

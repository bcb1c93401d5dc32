//! Retained directories as programs see them.

use std::time::Duration;

use anyhow::ensure;
use bftfs_dev::{MountMode, wait_until};
use rustix::fs::getxattr;
use rustix::io::Errno;

use crate::admin::admin;
use crate::lab::{Lab, with_cluster};
use crate::locker::Locker;
use crate::tools::bash;

const FILL: &str = r#"
    sample local
    cp -a local a/audit/copied; same local b/audit/copied
    tar -cS local | tar -C a/audit -x; same local b/audit/local
    cp -a local a/moved
    fails 'cross-device' ln a/moved/text a/audit/link
    mv a/moved a/audit; same local b/audit/moved; [[ ! -e b/moved ]]
    rsync -aH --inplace --ignore-existing local/ a/audit/synced; same local b/audit/synced
    cat local/text{,} >text; rsync -a --append text a/audit/synced; cmp text b/audit/synced/text
    dd if=local/large of=a/audit/large bs=4M; cmp local/large b/audit/large
    log() { for line in {1..20}; do echo "$1 $line"; done; }
    log a >>a/audit/log & log b >>b/audit/log; wait $!
    for mount in a b; do diff <(log $mount) <(grep $mount a/audit/log); done
"#;

const REFUSALS: &str = r#"
    cd a; echo forged >forged; text=audit/copied/text
    for change in "rm $text" "tee $text" "truncate -s 1 $text" "mv forged $text" \
        "dd if=forged of=$text conv=notrunc" "mv $text audit" "mv $text ." "mv $text other" \
        "mv audit other" "ln $text link" "fallocate -p -l 1 $text"; do
        fails 'not permitted' $change
    done
    chmod a-w audit/log
    fails 'not permitted' dd if=forged of=audit/log conv=notrunc oflag=append
    same ../local ../b/audit/copied; [[ -z $(ls other) && -e forged && ! -e text ]]
"#;

#[test]
fn tools_fill_a_retained_directory_and_cannot_change_what_is_there() {
    with_cluster(4, |lab| {
        let _mounts = [lab.mount("a", MountMode::Relatime)?, lab.mount("b", MountMode::Relatime)?];
        for name in ["audit", "other"] {
            admin(lab, &["retain", name, "--for", "7y"])?;
        }
        bash(lab, FILL)?;
        bash(lab, REFUSALS)
    });
}

const OPTIONS: &str = r#"
    sample local
    rsync -aH local/ a/cases/17; same local b/cases/17
    sed -i s/1/one/ a/cases/17/large; echo wrong >a/cases/bad
    fails 'not permitted' rm b/cases/bad
    cp local/sub/closed/fixed a/logs; echo line >>a/logs/log; echo line >>b/logs/log
    for mount in b a; do
        fails 'not permitted' tee -a $mount/logs/fixed
        fails 'not permitted' bash -c ": <>$mount/logs/log"
        fails 'not permitted' truncate -s 2G $mount/logs/log
    done
    cp -r local a/recent
"#;

const HELD: &str = r#"
    diff -r local b/.snapshots/before/recent
    fails 'not permitted' rm a/cases/17/text
    [[ ! -e a/cases/bad && ! -e b/cases/bad ]]
    cp -a a/cases/17 a/copy
"#;

#[test]
fn a_mapping_shows_the_stored_bytes_again_after_a_hold_has_refused_its_change() {
    with_cluster(1, |lab| {
        let mount = lab.mount_with("a", MountMode::Relatime, &["-opage_cache"])?;
        admin(lab, &["retain", "cases", "--for", "1h", "--grace", "1h"])?;
        let path = mount.point().join("cases/f");
        std::fs::write(&path, "....")?;
        let mut program = Locker::with(&path);
        ensure!(program.ask("map 3 4") == "ok");
        admin(lab, &["hold", "cases/f"])?;
        ensure!(["poke 0 X", "msync"].map(|order| program.ask(order)) == ["ok", "error 1"]);
        ensure!(wait_until(Duration::from_secs(60), || program.ask("peek 0") == "ok ."));
        Ok(())
    });
}

fn retention(lab: &Lab, path: &str) -> Result<String, Errno> {
    let mut value = [0; 256];
    let len = getxattr(lab.cluster.beside(path), "system.bftfs.retention", &mut value)?;
    Ok(value[..len].escape_ascii().to_string())
}

#[test]
fn a_case_arrives_within_its_grace_and_is_held_and_a_wrong_file_is_erased() {
    with_cluster(4, |lab| {
        let mut other = lab.cluster.mount_request("b", MountMode::Relatime)?;
        other.client = Some("admin".into());
        let _mounts = [lab.mount("a", MountMode::Relatime)?, lab.cluster.mount(&other)?];
        let says = |line: &str, status: i32, text: &str| {
            let output = lab.cluster.admin_as("admin")?.args(line.split(' ')).output()?;
            let said = String::from_utf8([output.stdout, output.stderr].concat())?;
            ensure!(output.status.code() == Some(status) && said.contains(text), "{line}: {said}");
            Ok(())
        };
        says("retain cases --for 7y --append-only --grace 1h", 0, "append-only; for 1h")?;
        says("retain logs --for 7y", 0, "append-only")?;
        bash(lab, OPTIONS)?;
        says("snapshot take before", 0, "done")?;
        says("hold /cases/17/", 0, "put \"/cases/17\" on hold")?;
        says("erase cases/bad", 0, "also in the snapshots before")?;
        bash(lab, HELD)?;
        let answer = retention(lab, "b/cases/17/sub/closed/fixed")?;
        ensure!(answer.ends_with("Z append-only frozen held"), "{answer}");
        ensure!(retention(lab, "a/copy/text") == Err(Errno::NODATA));
        for (line, status, text) in [
            ("retain cases --for 8y", 0, "extend"),
            ("retained", 0, "for 8y, append-only, grace 1h\n    \"/cases/17\" on hold since"),
            ("retained --json", 0, r#""path":"/cases/17""#),
            ("erase cases/17/text", 1, "a hold covers"),
            ("erase cases/never", 1, "there is no"),
            ("hold /mnt/cases", 1, "in no retained directory"),
            ("hold cases/../logs", 2, "without `..`"),
            ("retain cases --for 8y --grace forever", 2, "the longest grace is 30d"),
            ("release cases/17", 0, "RELEASE"),
            ("erase cases/17/text", 1, "it has another name"),
            ("log", 0, "ERASE \"/cases/bad\""),
        ] {
            says(line, status, text)?;
        }
        Ok(())
    });
}

//! Retained directories as programs see them.

use bftfs_dev::MountMode;

use crate::admin::admin;
use crate::lab::with_cluster;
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

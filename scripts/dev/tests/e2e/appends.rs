//! Mounts with `-o async_append`.

use bftfs_dev::MountMode;

use crate::admin::admin;
use crate::lab::with_cluster;
use crate::tools::bash;

const LOGGERS: &str = r#"
    log() { set +x; for n in {1..500}; do echo "$1 $n"; done; }
    log a >>a/audit/log & (log b >>b/audit/log); wait $!
    for it in a b; do diff <(grep $it b/audit/log) <(log $it); done
    seq 300000 >local; dd if=local of=a/audit/large bs=10k; cmp local b/audit/large
"#;

/// The other mount makes the file longer, so that a write at its former end is an overwrite.
const REFUSAL: &str = r"
    exec 3>a/audit/f; echo first >>b/audit/f
    fails 'Input/output error' bash -c 'dd conv=fsync <<<refused >&3'
    [[ $(<a/audit/f) == first ]]
    timeout 60 bash -c 'until grep -qs inodes/ saved/*/changes.txt; do sleep 0.1; done'
    [[ $(cat saved/*/inodes/*) == refused ]]
    grep Lost.appends.to.inode.$(stat -c %i a/audit/f) saved/*/changes.txt
";

#[test]
fn loggers_share_a_retained_file_and_a_refused_append_is_saved() {
    with_cluster(4, |lab| {
        let saved = format!("--rescue-dir={}", lab.cluster.beside("saved").display());
        let _a = lab.mount_with("a", MountMode::Relatime, &["-oasync_append", &saved])?;
        let _b = lab.mount_with("b", MountMode::Strict, &["-oasync_append"])?;
        admin(lab, &["retain", "audit", "--for", "1h"])?;
        bash(lab, LOGGERS)?;
        bash(lab, REFUSAL)
    });
}

//! Mounts with `-o async_append` or `-o async_write`.

use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;

use anyhow::Context as _;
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

/// Both end with their files open while the replica is stopped. The mount looks at late calls in
/// order, so it has passed over the first when the second is gone.
const EXITS: &str = r#"
    mkfifo opened go; exec 4<>opened 5<>go
    script='open LOG, ">>", shift; print "\n"; close STDOUT; sysread STDIN, $_, 1;
        syswrite LOG, "last"; kill shift, $$; POSIX::_exit 0'
    perl -MPOSIX -e "$script" a/exits 0 >&4 <&5 & exits=$!
    mkfifo next; exec 6<>next
    perl -MPOSIX -e "$script" a/dies TERM >&4 <&6 & dies=$!
    read -r <&4; read -r <&4
    trap 'kill -CONT $replica' EXIT; kill -STOP $replica
    echo >&5; while [[ -e /proc/$exits/exe ]]; do sleep 0.1; done; sleep 0.5
    echo >&6; wait $dies || [[ $? == 143 ]]
    grep '^State:.[SD]' /proc/$exits/status
    kill -CONT $replica; wait $exits
    [[ $(<b/exits) == last && $(<a/dies) == last ]]
"#;

/// `p` writes and `g` reads through a descriptor that stays open.
const NEW_FILE: &str = r#"
    perl -e 'use strict; use Fcntl;
        sub p { sysseek $_[0], $_[1], 0; syswrite $_[0], $_[2] or die "write: $!" }
        sub is { $_[0] =~ tr/\0/./r eq $_[1] or die "$_[0] is not $_[1]" }
        sub g { sysseek $_[0], 0, 0; sysread $_[0], my $data, 99; is $data, $_[1] }
        sysopen my $mine, "a/new", O_RDWR | O_CREAT or die;
        p $mine, 6, "gh"; p $mine, 0, "ab"; p $mine, 1, "B"; p $mine, 4, "e";
        g $mine, "aB..e.gh";
        sysopen my $other, "b/new", O_RDWR or die;
        g $other, "aB..e.gh"; p $other, 2, "X";
        close $mine or die "close: $!";
        g $other, "aBX.e.gh"'
    [[ $(stat -c %s,%y a/new) == $(stat -c %s,%y b/new) ]]
    [[ $(tr '\0' . <a/new) == aBX.e.gh ]]
    echo one >a/small; [[ $(<a/small) == one ]]; echo two >b/small; [[ $(<a/small) == two ]]
    seq 500000 >local; dd if=local of=a/large bs=10k; cmp local b/large
    perl -e 'sysopen F, "a/audit/f", 66 or die; syswrite F, "first" or die; sysseek F, 0, 0;
        syswrite F, "again" and die; $!{EPERM} or die $!'
"#;

#[test]
fn a_strict_mount_holds_its_new_file_until_another_opens_it() {
    with_cluster(4, |lab| {
        let mut request = lab.cluster.mount_request("a", MountMode::Strict)?;
        request.extra.push("-oasync_write,actimeo=600,commit=30s".into());
        let _a = lab.cluster.mount(&request)?;
        let _b = lab.mount("b", MountMode::Strict)?;
        admin(lab, &["retain", "audit", "--for", "1h", "--append-only=false"])?;
        let synchronous = lab.mount_with("c", MountMode::Relatime, &["-oasync_write,sync"]);
        let refusal = format!("{:#}", synchronous.err().context("it is mounted with -o sync")?);
        anyhow::ensure!(refusal.contains("-o async_write contradicts -o sync"), "{refusal}");
        bash(lab, NEW_FILE)
    });
}

#[test]
fn an_exit_waits_for_appends_unless_a_signal_causes_it() {
    with_cluster(1, |lab| {
        let _a = lab.mount_with("a", MountMode::Relatime, &["-oasync_append"])?;
        let _b = lab.mount("b", MountMode::Strict)?;
        bash(lab, &format!("replica={}{EXITS}", lab.cluster.pids()[0]))
    });
}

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

#[test]
fn a_write_through_pages_waits_for_its_refusal() {
    with_cluster(1, |lab| {
        let saved = format!("--rescue-dir={}", lab.cluster.beside("saved").display());
        let _a =
            lab.mount_with("a", MountMode::Relatime, &["-oasync_append,page_cache", &saved])?;
        admin(lab, &["retain", "audit", "--for", "1h"])?;
        bash(lab, ": >a/audit/f")?;
        let file = std::fs::File::options().write(true).open(lab.cluster.beside("a/audit/f"))?;
        let _b = lab.mount("b", MountMode::Strict)?;
        bash(lab, "echo first >>b/audit/f")?;
        let refused = file.write_at(b"refused", 0).map_err(|error| error.kind());
        anyhow::ensure!(refused == Err(ErrorKind::PermissionDenied), "{refused:?}");
        Ok(())
    });
}

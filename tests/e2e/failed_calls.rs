//! `-o log_errors`.

use bftfs_dev::MountMode;

use crate::admin::admin;
use crate::lab::with_cluster;
use crate::tools::bash;

/// `logs LINE COMMAND...`: the command fails, and the log gets that line.
const FUNCTIONS: &str = r#"
    as() { setpriv --reuid $1 --regid $1 --clear-groups "${@:2}"; }
    logs() {
        fails '' "${@:2}"
        for _ in {1..600}; do
            sed -E 's/^\S+ +INFO //; s/ gid [0-9]+ pid [0-9]+//' ../errors >../lines
            grep -x -- "$1" ../lines && return
            sleep 0.1
        done
        cat ../errors; return 1
    }
    cd mnt
"#;

const REFUSALS: &str = r#"
    echo line >audit/log; chmod 755 audit
    retained='by uid 0 failed with EPERM: retention forbids it'
    logs "unlink \"/audit/log\" $retained" unlink audit/log
    logs "write \"/audit/log\" $retained" dd if=/dev/zero of=audit/log count=1 conv=notrunc
    logs 'rename "/audit" "/b" .*: retention forbids it.*' mv audit b
    logs 'setattr "/audit/log" by uid 7 .*, or only the owner .*' as 7 chmod 0 audit/log
    logs '.* by uid 2000 failed with EPERM: .* does not let it act as 2000:2000' as 2000 ls
    logs 'mkdir "/.snapshots/s/d" .* EROFS: snapshots are read-only' mkdir .snapshots/s/d
    logs 'fallocate "/big" .* ENOSPC: no room in the quota, .*(df .*' fallocate -l 2T big
    mkdir d; touch d/$'a\n"\e\xff'; mv d e
    logs 'setattr "/e/a\\x0a\\x22\\x1b\\xff" by uid 7 failed with EPERM' as 7 chmod 0 e/a*
    fails '' grep ENOENT ../errors
"#;

#[test]
fn a_failed_call_is_logged_with_the_cause_that_the_mount_can_know() {
    with_cluster(1, |lab| {
        let run = |script| bash(lab, &format!("{FUNCTIONS}{script}"));
        admin(lab, &["retain", "audit", "--for", "1d"])?;
        admin(lab, &["set", "dev", "--uids", "0-1000"])?;
        admin(lab, &["snapshot", "take", "s"])?;
        let log = lab.cluster.beside("errors").display().to_string();
        // Otherwise the kernel refuses chmod by itself.
        let options = ["-o", "log_errors,nodefault_permissions", "--log", &log];
        let _mount = lab.mount_with("mnt", MountMode::Relatime, &options)?;
        run(REFUSALS)?;
        admin(lab, &["set", "dev", "--read-only"])?;
        run("logs 'create .* EROFS: the client.s rule is read-only' touch new")
    });
}

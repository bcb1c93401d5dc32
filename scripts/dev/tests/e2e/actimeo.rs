//! SQLite on mounts with `-o actimeo`.

use std::time::Duration;

use anyhow::Result;
use bftfs_dev::{MountGuard, MountMode};

use crate::lab::{Lab, with_cluster};
use crate::timing::bound;
use crate::tools::bash;

/// `count DATABASE SETUP` adds ten rows, each of which depends on all earlier ones.
const FUNCTIONS: &str = r#"
    sql() { sqlite3 -bail -cmd '.timeout 600000' "$@"; }
    count() {
        for _ in {1..10}; do
            echo 'begin immediate; insert into t select count(*), randomblob(3000) from t; commit;'
        done | sql -cmd "$2" "$1"
    }
    both() { count "$1" "$3" & count "$2" "$3"; wait $!; }
    has() { [[ $(sql "$1" 'pragma integrity_check' 'select count(distinct n) from t') == ok?$2 ]]; }
"#;

/// The writer is killed when it has spilled a part of its transaction into the database.
const SHARED: &str = r#"
    mkdir a/d; sql a/d/db 'create table t(n, filler)'
    rows=0
    for setup in 'pragma journal_mode=delete' 'pragma journal_mode=truncate; pragma mmap_size=65536'
    do
        both a/d/db b/d/db "$setup"
        rows=$((rows + 20)); has a/d/db $rows; has b/d/db $rows
        fails '' sql a/d/db "$setup" 'pragma cache_size=2' 'begin; update t set n = 0' \
            '.system kill -9 $PPID'
        test -s a/d/db-journal
        has b/d/db $rows; has a/d/db $rows
    done
    sql a/d/wal 'pragma journal_mode=wal; create table t(n, filler)'
    both a/d/wal a/d/wal 'pragma wal_autocheckpoint=8'; has b/d/wal 20

    # The kernel may evict a name at any time, but not that of an open file.
    echo old >a/f; exec 3<b/f; [[ $(stat -c %s b/f) == 4 ]]
    echo newer >a/f; [[ $(stat -c %s b/f) == 4 && $(<b/f) == newer ]]
"#;

fn mount(lab: &Lab, name: &str, (mode, cache): (MountMode, &str)) -> Result<MountGuard> {
    let mut request = lab.cluster.mount_request(name, mode)?;
    let seconds = bound(Duration::from_secs(30)).as_secs();
    request.extra = vec![format!("-ocache={cache},actimeo=86400"), format!("--timeout={seconds}")];
    lab.cluster.mount(&request)
}

fn share_a_database(a: (MountMode, &str), b: (MountMode, &str)) {
    with_cluster(4, |lab| {
        let _mounts = [mount(lab, "a", a)?, mount(lab, "b", b)?];
        bash(lab, &[FUNCTIONS, SHARED].concat())
    });
}

#[test]
fn mounts_with_caches_share_a_database_and_roll_back_for_each_other() {
    share_a_database((MountMode::Relatime, "all"), (MountMode::Relatime, "read"));
}

#[test]
fn mounts_without_caches_share_a_database_and_roll_back_for_each_other() {
    share_a_database((MountMode::Strict, "none"), (MountMode::RoLookup, "none"));
}

//! SQLite on mounts whose kernel keeps attributes (`-o actimeo`) or pages.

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

/// A connection has the first page in its mapping when the other mount commits.
#[test]
fn a_mapped_database_loses_no_commit_of_another_mount() {
    const TURNS: &str = r#"
        sql a/db 'create table t(n)'
        add='insert into t select count(*) from t'
        turn=('select count(*) from t' ".system sqlite3 b/db '$add'" "$add")
        sql a/db 'pragma mmap_size=65536' "${turn[@]}" "${turn[@]}" "${turn[@]}"
        has b/db 6; rm a/db
    "#;
    with_cluster(4, |lab| {
        let _other = mount(lab, "b", (MountMode::Relatime, "all"))?;
        for option in ["-ocache=all", "-ocache=none,actimeo=86400", "-opage_cache"] {
            let mut request = lab.cluster.mount_request("a", MountMode::Relatime)?;
            request.extra.push(option.into());
            let _mount = lab.cluster.mount(&request)?;
            bash(lab, &[FUNCTIONS, TURNS].concat())?;
        }
        Ok(())
    });
}

mod long {
    use super::*;

    #[test]
    fn mounts_with_caches_share_a_database_and_roll_back_for_each_other() {
        share_a_database((MountMode::Relatime, "all"), (MountMode::Relatime, "read"));
    }

    #[test]
    fn mounts_without_caches_share_a_database_and_roll_back_for_each_other() {
        share_a_database((MountMode::Strict, "none"), (MountMode::RoLookup, "none"));
    }
}

/// The first connection stays open while two others try.
const WAL: &str = r#"
    mkdir a/d; sql a/d/db 'pragma journal_mode=wal; create table t(n, filler)'
    echo "sqlite3 a/d/db 'insert into t values (1, 1)'
          sqlite3 b/d/db 'insert into t values (-1, 1)' 2>said" >others
    sql a/d/db 'insert into t values (0, 0)' '.system sh others' 'insert into t values (2, 2)'
    grep -E 'locking protocol|database is locked' said
    for turn in b a b; do count $turn/d/db 'pragma wal_autocheckpoint=8'; done
    has a/d/db 33
"#;

#[test]
fn a_second_mount_is_refused_a_database_in_wal_mode_until_its_turn() {
    with_cluster(1, |lab| {
        let _mounts = (lab.mount("a", MountMode::Relatime)?, lab.mount("b", MountMode::Relatime)?);
        bash(lab, &format!("{FUNCTIONS}{WAL}"))
    });
}

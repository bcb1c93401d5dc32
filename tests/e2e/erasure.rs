//! `admin erase` and `purge`, and what the other commands say of erased files.

use std::fs;

use bftfs_dev::MountMode;

use crate::lab::with_cluster;
use crate::receipts::{on_a_mount, prelude};
use crate::tools::bash;

#[test]
fn no_file_of_a_replica_and_no_cold_object_has_an_erased_tree_after_the_purge() {
    with_cluster(4, |lab| {
        for id in 0..4 {
            let place = lab.cluster.beside(&format!("cold-{id}"));
            fs::create_dir(&place)?;
            let cold = format!("--cold={}", place.display());
            lab.cluster.set_options(id, &[&cold, "--pack-size=1"])?;
            lab.cluster.restart(id)?;
        }
        let _mounts = [lab.mount("m", MountMode::Relatime)?, lab.mount("n", MountMode::Relatime)?];
        let script = r#"
        purge() { bftfs-node purge --socket $cluster/replica-$1/data/status.sock "${@:2}"; }
        holders() { grep -rlaFs 'to be erased' "$@" || true; }
        admin retain data --for 10y --grace 1h; mkdir -p m/data/{7/old,8}
        seq -f 'to be erased %g' 90000 >m/data/7/scan; seq 90000 | tee other >m/data/8/scan
        echo 'to be erased' | tee m/data/7/{open,old/removed} >m/data/7/replaced
        ln -s 'to be erased' m/data/7/link; setfattr -n user.a -v 'to be erased' m/data/7/open
        admin snapshot take monday
        rm -r m/data/7/old; echo 'to be erased too' >m/data/7/new; mv m/data/7/{new,replaced}
        admin snapshot take tuesday
        for id in 0 1 2 3; do
            until [[ $(holders cold-$id) ]]; do purge $id >/dev/null || true; done
        done
        grep -r 'to be erased 9' n/.snapshots/monday/data/7 >/dev/null; exec 3<n/data/7/open

        fails 'add --recursive' admin erase data/7
        [[ $(admin erase data/7 --recursive) == *'also in the snapshots monday tuesday' ]]
        for it in {m,n}/.snapshots/monday/data/7/{scan,open,replaced,old/removed}; do
            fails 'Input/output error' cat $it
            getfattr -n system.bftfs.retention $it | grep 'erased at=20'
        done
        fails 'Input/output error' readlink -v n/.snapshots/monday/data/7/link
        [[ $(ls n/data) == 8 ]]; fails 'Stale file handle' cat <&3
        exec 3<&-; umount n
        for id in 0 1 2 3; do purge $id & purges+=($!); done
        for it in "${purges[@]}"; do wait $it; done
        [[ -z $(holders cold-? $cluster/replica-?/data) ]]
        cmp other m/.snapshots/monday/data/8/scan
        "#;
        bash(lab, &(prelude(lab)? + script))
    });
}

#[test]
fn purge_names_the_snapshots_and_former_data_that_it_cannot_remove() {
    on_a_mount(
        r#"
        data=$cluster/replica-0/data; purge() { bftfs-node purge --socket $data/status.sock; }
        echo private | tee m/kept >m/removed; sync m; admin snapshot take monday; rm m/removed
        sync m; admin snapshot take tuesday; mkdir -p $data/old/2026; touch $data/old/2026/identity
        fails $'retained (1)\n    monday\n' purge
        [[ $said == *$'remove them (1)\n'*/old/2026$'\n'* ]]
        admin snapshot remove monday; rm -r $data/old; purge
        "#,
    );
}

#[test]
fn all_who_erase_a_file_learn_what_keeps_it() {
    on_a_mount(
        r#"
        admin retain cases --for 7y --grace 1h; mkdir m/cases/sub
        admin snapshot take empty; echo private >m/cases/scan; admin snapshot take monday
        echo private >m/cases/new; mv m/cases/{new,scan}; ln m/cases/{scan,sub/twin}
        admin snapshot take tuesday; admin set dev --admin; admin approvals 2
        fails recorded admin erase cases/scan
        who=dev; number=$(admin approvals | sed -n 's/.*admin approve //p')
        for command in approvals 'approvals --json' 'erase cases/scan --dry-run'; do
            said=$(admin $command 2>&1)
            [[ $said == *'names too'*/cases/sub/twin*'snapshots: monday'* && $said != *empty* ]]
        done
        fails 'kept: "/cases/scan": it has another name' admin approve $number
        [[ $said == *'that too: "/cases/sub/twin"'* ]]
        fails error cat m/.snapshots/monday/cases/scan; grep private m/.snapshots/tuesday/cases/scan

        # The other administrator joins this request, which does not cover the new file.
        fails recorded admin erase cases/sub --recursive; echo right >m/cases/sub/later
        who=admin fails '"reason":"later"' admin erase cases/sub -r --json
        fails error cat m/.snapshots/tuesday/cases/scan; [[ $(ls m/cases/sub) == later ]]
        [[ $(admin erase cases/scan) == done* ]]
        "#,
    );
}

#[test]
fn a_link_to_the_expired_file_of_another_does_not_erase_its_past() {
    on_a_mount(
        r#"
        admin retain cases --for 0; mkdir m/cases/{17,18}; echo evidence >m/cases/17/scan
        admin snapshot take monday; ln m/cases/{17/scan,18/junk}
        ln m/cases/{17/scan,twin}; rm m/cases/17/scan
        # An erasure of the other name could run beside this one.
        fails 'erase --force' admin erase cases/twin; rm m/cases/twin
        fails 'under these paths: "/cases/17/scan"' admin erase cases/18 --recursive
        grep evidence m/.snapshots/monday/cases/17/scan
        admin erase cases/18 --recursive --force
        fails error cat m/.snapshots/monday/cases/17/scan
        "#,
    );
}

#[test]
fn force_spares_a_file_that_the_first_administrator_saw_with_another_name() {
    on_a_mount(
        r#"
        admin retain cases --for 0; mkdir m/cases/{17,18}; echo evidence >m/cases/17/scan
        admin snapshot take monday; ln m/cases/{17/scan,18/junk}
        admin set dev --admin; admin approvals 2
        fails 'names too: "/cases/17/scan"' admin erase cases/18 --recursive --force
        rm m/cases/17/scan
        who=dev fails '"reason":"later"' admin erase cases/18 --recursive --force --json
        grep evidence m/.snapshots/monday/cases/17/scan
        "#,
    );
}

#[test]
fn it_fails_if_it_cannot_check_what_is_left() {
    on_a_mount(
        r#"
        admin retain cases --for 7y; mkdir -m 700 m/cases/17; echo private >m/cases/17/scan
        admin snapshot take monday; admin set dev --admin --uids 7 --gids 7 --squash 7:7
        who=dev fails 'cannot check for former directories' admin erase cases/17/scan
        [[ $said != *done:* && $(admin erase cases/17/scan) == done:* ]]
        "#,
    );
}

#[test]
fn it_goes_on_after_a_crash_of_all_replicas_and_needs_no_new_approval() {
    with_cluster(1, |lab| {
        let mount = lab.mount("m", MountMode::Relatime)?;
        let begin = r#"
        admin retain cases --for 7y; mkdir m/cases/17
        python3 -c '
import os
for name in "abcdefghijklmnopqrstuvwx":
    file = os.open("m/cases/17/" + name, os.O_CREAT | os.O_WRONLY)
    for block in range(100): os.pwrite(file, b"to be erased", block << 15)'
        admin snapshot take monday; admin set dev --admin; admin approvals 2
        fails recorded admin erase cases/17 -r
        who=dev; bftfs-node admin $(keys) erase cases/17 -r &
        while [[ -e m/cases/17/a ]]; do sleep 0.05; done
        kill $! || true
        "#;
        bash(lab, &(prelude(lab)? + begin))?;
        drop(mount);
        lab.cluster.kill(0)?;
        lab.cluster.restart(0)?;
        let end = r#"
        [[ $(admin erase cases/17 -r) == done:* ]]
        bftfs-node purge --socket $cluster/replica-0/data/status.sock
        fails '' grep -rlaFs 'to be erased' $cluster/replica-0/data; [[ -z $said ]]
        "#;
        bash(lab, &(prelude(lab)? + end))
    });
}

#[test]
fn earlier_files_are_found_in_a_renamed_directory_and_named_in_a_former_one() {
    on_a_mount(
        r#"
        admin retain cases --for 7y --grace 1h; mkdir m/cases/in; echo private >m/cases/in/scan
        admin snapshot take monday; echo private >m/cases/in/new; mv m/cases/in/{new,scan}
        mv m/cases/{in,filed}; mkdir m/cases/in; echo private >m/cases/in/scan
        fails 'in a former directory' admin erase cases/in/scan
        admin erase cases/filed/scan; fails error cat m/.snapshots/monday/cases/in/scan
        admin hold cases/filed; fails 'a hold covers "/cases/filed"' admin erase cases/filed
        "#,
    );
}

#[test]
fn the_list_of_approvals_searches_no_large_tree() {
    on_a_mount(
        r#"
        admin retain cases --for 7y; mkdir -p m/cases/many/{1..40}
        admin set dev --admin; admin approvals 2; fails recorded admin erase cases/many -r
        [[ $(admin approvals) == *'--dry-run'*'too many names'* ]]
        "#,
    );
}

#[test]
fn receipts_diff_and_extract_say_erased_and_the_daily_job_goes_on() {
    on_a_mount(
        r#"
        admin retain cases --for 7y; mkdir m/cases/{17,18}
        echo private | tee m/cases/{17,18}/report >m/cases/17/passport
        day() {
            admin snapshot schedule day --every $2 --keep $3
            until day=$(admin snapshot list | grep -o 'day-[^ ]*Z' | sed -n $1p | grep .); do
                sleep 0.2
            done
        }
        daily() { admin receipt day cases --each --latest 1 --out daily; }
        day 1 1y 3y; first=$day; admin snapshot take s
        ssh-keygen -q -t ed25519 -N '' -f key; echo "east $(<key.pub)" >signers
        admin receipt s cases/17 --out early --sign key --signer east
        admin erase cases/17/passport; cp -r m/cases/17 copy
        fails '1 missing; only 1 of 2' bftfs-check-receipt --present signers 1 $id early copy
        fails 'only a later snapshot can give this receipt: ./passport: it was erased at 20' \
            admin receipt s cases/17 --out late
        [[ $(admin snapshot diff $first s cases/17 --contents) == 'E ./passport' ]]

        bftfs-node backup --cluster $cluster/cluster.toml --data $cluster/replica-0/data \
            --to backups
        extract() { bftfs-node backup extract backups --signed-by $cluster/cluster.toml "$@"; }
        fails 'passport: NOT EXTRACTED: it was erased at 20' extract cases --snapshot s --to out
        [[ $said != *lost* ]]; cmp out/cases/17/report copy/report

        [[ $(daily 2>&1) == *'was erased'* && $(ls daily/$first) == 18 ]]; daily
        admin receipt day cases/17 --latest 9 --out whole
        day 2 1min 1h; daily; [[ $(ls daily/$day) == 17 ]]
        "#,
    );
}

//! Receipts and their checker, and `admin snapshot diff`.

use std::process::Command;

use anyhow::Result;
use bftfs_dev::{MountMode, find};

use crate::lab::{Lab, alone, with_cluster};
use crate::tools::{bash, run_script};

const PACKAGE: &str = env!("CARGO_MANIFEST_DIR");

/// Defines `admin`, which acts as the client `$who`, and the `$id` of the cluster.
pub(crate) fn prelude(lab: &Lab) -> Result<String> {
    let node = find("bftfs-node")?;
    Ok(format!(
        r#"PATH="$(dirname {node:?}):$PATH:{PACKAGE}/../../scripts" cluster={:?} who=admin
        keys() {{
            echo --cluster $cluster/cluster.toml --cert $cluster/client-$who/client.crt \
                --key $cluster/client-$who/client.key
        }}
        admin() {{ bftfs-node admin $(keys) "$@"; }}
        id=$(sed -n 's/^id = "\(.*\)"/\1/p' $cluster/cluster.toml)
        fixture() {{ tar xf {PACKAGE:?}/receipt-1.tar.gz; }}
        "#,
        lab.cluster.dir()
    ))
}

pub(crate) fn on_a_mount(script: &str) {
    with_cluster(1, |lab| {
        let _mount = lab.mount("m", MountMode::Relatime)?;
        bash(lab, &(prelude(lab)? + script))
    });
}

/// The fixture is never made again: receipts outlive releases.
#[test]
fn the_kept_receipt_is_accepted_and_no_change_of_it() -> Result<()> {
    let (_alone, dir) = alone();
    let script = r#". "$PACKAGE"/checker.sh"#;
    run_script(Command::new("bash").current_dir(dir.path()).env("PACKAGE", PACKAGE), script)
}

#[test]
fn a_receipt_has_the_bytes_of_the_kept_one_and_is_whole_or_absent() {
    on_a_mount(
        r#"
        admin set dev --certificate $cluster/client-dev/client.crt
        fixture; admin retain audit --for 1d; cp -r copy 'm/audit/case 17'
        mkdir m/other; truncate -s 4E m/other/huge; seq 400000 >m/long; ln -s audit m/link
        admin snapshot take s; echo later >>'m/audit/case 17/log'
        (umask 0; admin receipt s '/audit//case 17/' --out r); [[ $(stat -c %a r) == 750 ]]
        cmp {r,receipt}/entries; cmp {r,receipt}/SHA256SUMS
        shape() { sed 2,3y/123456789abcdef/000000000000000/\;7d $1/statement; }
        cmp <(shape r) <(shape receipt)
        runs() { sed -E 's/ [0-9a-f]{64} 0 [-0-9]{10}T[:0-9]{8}\.[0-9]{9}Z$//' $1/authors; }
        cmp <(runs r) <(runs receipt); runs r | grep -x './log 0 6 wrote 1'

        ssh-keygen -q -t ed25519 -N '' -f key; echo "east $(<key.pub)" >signers
        admin receipt s long --out one --sign key --signer east --json | grep '"bytes":2688895'
        mkdir just; cp m/long just; bftfs-check-receipt signers 1 $id one just | grep '^file /long'

        mkdir none
        fails 'no snapshot "t"' admin receipt t long --out none/r
        fails 'no /a\x0ab in' admin receipt s $'a\nb' --out none/r
        fails 'symbolic link' admin receipt s link --out none/r
        fails 'symbolic link' admin receipt s 'link/case 17' --out none/r
        fails 'from the root' admin receipt s '' --out none/r
        fails './huge' admin receipt s other --out none/r
        fails 'cannot sign' admin receipt s long --out none/r --sign signers --signer east
        fails exists admin receipt s long --out none
        fails 'no snapshot is of' admin receipt s long --latest 1 --out none/r
        who=dev fails 'not an administrator' admin receipt s long --out none/r
        rmdir none

        for name in day day-2; do admin snapshot schedule $name --every 1y --keep 1y; done
        until admin snapshot list | grep day-2-; do sleep 0.1; done
        admin receipt day long --latest 7 --out all/long
        [[ -z $(admin receipt day long --latest 7 --out all/long) ]]
        cmp all/long/*/SHA256SUMS one/SHA256SUMS
        again() { admin receipt day "$@" --latest 7 --out all/long; }
        fails 'not signed by east' again long --sign key --signer east
        fails 'no receipt of /audit' again audit
        rm -r all; again long --sign key --signer east; again long --sign key --signer east
        "#,
    );
}

#[test]
fn a_receipt_in_a_retained_directory_is_whole_or_leaves_nothing() {
    on_a_mount(
        r#"
        admin retain kept --for 7y --append-only; mkdir m/tree; seq 9 >m/tree/file
        sync m/tree; admin snapshot take s
        ssh-keygen -q -t ed25519 -N '' -f key; echo "east $(<key.pub)" >signers
        sign() { admin receipt s tree --out m/kept/r --signer east --sign $1; }
        fails 'cannot sign' sign signers
        admin reserve kept --bytes 300B; fails 'No space' sign key
        [[ -z $(ls -A m/kept) ]]
        admin reserve kept --remove; sign key
        [[ $(ls -A m/kept) == r ]]
        bftfs-check-receipt signers 1 $id m/kept/r m/tree
        "#,
    );
}

#[test]
fn a_receipt_that_ran_out_of_room_for_its_names_is_finished_later() {
    on_a_mount(
        r#"
        admin retain kept --for 7y --append-only; mkdir m/tree m/kept/other; seq 9 >m/tree/file
        touch m/kept/other/notes; sync m/tree; admin snapshot take s
        ssh-keygen -q -t ed25519 -N '' -f key; echo "east $(<key.pub)" >signers
        sign() { admin receipt s $1 --out m/kept/$2 --signer east --sign key; }
        admin reserve kept --bytes 1M --memory 2500B; fails 'No space' sign tree r
        [[ -n $(ls m/kept/r) && ! -e m/kept/r/statement ]]; first=$said
        admin reserve kept --remove; before=$(ls m/kept/*)
        fails 'give --out a new' sign / r; fails 'give --out a new' sign tree other
        [[ $(ls m/kept/*) == "$before" ]]
        sign tree r; bftfs-check-receipt signers 1 $id m/kept/r m/tree
        [[ $first == *'repeat this'* ]]; fails exists sign tree r
        # Another receipt takes the name while this one is signed.
        mkdir bin; printf '%s\n' \#!/bin/sh "cp -r $PWD/m/kept/r $PWD/m/kept/late" >bin/ssh-keygen
        echo "exec $(command -v ssh-keygen) \"\$@\"" >>bin/ssh-keygen; chmod +x bin/ssh-keygen
        PATH=$PWD/bin:$PATH; fails exists sign / late; diff -r m/kept/r m/kept/late
        "#,
    );
}

#[test]
fn each_name_gets_a_receipt_whatever_the_others_are() {
    on_a_mount(
        r#"
        umask 022; admin retain kept --for 7y --append-only
        ssh-keygen -q -t ed25519 -N '' -f key; echo "east $(<key.pub)" >signers
        odd=($'a\n\xff"' $(printf %0255d 0) statement names done .changed .unfinished-receipt-a)
        for name in "${odd[@]}"; do mkdir -p "m/t/$name"; echo 1 >"m/t/$name/statement"; done
        echo 2 >m/t/file; ln -s /etc m/t/link; truncate -s 4E m/t/huge
        sync m/t; admin snapshot schedule day --every 1y --keep 2y
        until day=$(admin snapshot list | grep -o 'day-[^ ]*Z'); do sleep 0.1; done
        each() { admin receipt day "$@" --each --sign key --signer east --metrics m.prom; }
        time_of() { grep -F "{path=\"$1\",signer=\"east\"} " m.prom | cut -d' ' -f2; }
        for out in r m/kept/r; do
            fails ./huge each t --latest 2 --out $out
            diff -r {r,$out}/$day
            [[ $(ls -A $out | xargs) == ".changed .signer $day" && ! -e $out/$day/huge ]]
            fails 'another path' each kept --latest 2 --out $out
            # It is tried for as long as it has no receipt.
            for _ in 1 2; do
                fails ./huge each t --latest 1 --out $out; [[ $said != *'signed by'* ]]
            done
            [[ $(time_of /t) == 0 && -z $(find $out -type d -perm /o=rwx) ]]
        done
        for name in "${odd[@]}"; do grep -F ./statement "m/kept/r/$day/$name/entries"; done
        bftfs-check-receipt signers 1 $id "r/$day/$odd" "m/t/$odd"
        mkdir copy; cp -a m/t/link copy; bftfs-check-receipt signers 1 $id r/$day/link copy
        rm m/t/huge; sync m/t; admin snapshot schedule now --every 1y --keep 2y
        until admin snapshot list | grep now-; do sleep 0.1; done
        admin receipt now t --latest 1 --each --sign key --signer east --metrics m.prom --out now
        last=$(time_of /t); ((last > 0)); [[ $(time_of /kept) == 0 ]]
        fails 'needs a directory' each t/file --latest 1 --out file

        # Any other failure is tried again, and a failure keeps the time of the last success.
        mkdir -p again/$day/file; fails exists each t --latest 1 --out again; rmdir again/$day/file
        [[ $(time_of /t) == "$last" ]]
        fails ./huge each t --latest 1 --out again; diff -r {r,again}/$day

        # An archive gets its first receipts from a named snapshot.
        admin snapshot take first
        admin receipt first t --each --sign key --signer east --out old
        cmp old/first/file/entries r/$day/file/entries
        fails ./huge each t --latest 1 --out old; [[ -z $(ls -A old/$day) ]]
        admin receipt day t/names --latest 1 --out whole --sign key --signer east
        [[ -z $(each t/names --latest 1 --out whole) ]]
        "#,
    );
}

#[test]
fn no_name_is_taken_to_have_a_receipt_that_it_lacks() {
    on_a_mount(
        r#"
        mkdir -p m/other m/t/{big,deep,gone,late,quiet}; for it in m/t/*; do echo 1 >$it/a; done
        truncate -s 4E m/t/{big,gone}/huge; long=$(printf %0255d 0)
        (cd m/t/deep; mkdir -p $(for _ in {1..17}; do echo -n $long/; done))
        sync m/t; admin snapshot take first
        first() { admin receipt first t --each --out $1; }
        for out in erased reused; do fails ./huge first $out; done
        fails ./huge first erased
        mkdir -p cut/first/quiet; fails exists first cut
        echo 2 >>m/t/late/a; rm -r m/t/{big/huge,deep/$long,gone}; sync m/t
        admin snapshot schedule day --every 1y --keep 1y
        until day=$(admin snapshot list | grep -o 'day-[^ ]*Z'); do sleep 0.1; done
        gets() {
            admin receipt day t --each --latest 1 --out $1; [[ $(ls $1/$day | xargs) == "$2" ]]
        }
        gets erased 'big deep late'
        gets cut 'big deep late quiet'
        fails 'another path' admin receipt day other --each --latest 1 --out cut
        admin snapshot remove first; admin snapshot take first
        fails 'a new name' first reused
        gets reused 'big deep late quiet'
        mkdir -p lapsed/$day/quiet; fails exists admin receipt day t --each --latest 1 --out lapsed
        admin receipt day t --each --latest 1 --out unsigned; rmdir unsigned/.changed/$day/done
        ssh-keygen -q -t ed25519 -N '' -f key
        signed() { admin receipt $1 t --each --latest 1 --out unsigned --sign key --signer east; }
        fails 'or by none' signed day
        # Release 0.5.0 has left no mark of the signer.
        forget() { rm -r unsigned/.signer; }
        forget; fails 'not signed by east' signed day; forget
        admin snapshot schedule next --every 1y --keep 1y
        until later=$(admin snapshot list | grep -o 'next-[^ ]*Z'); do sleep 0.1; done
        for out in lapsed unsigned; do admin receipt first t --each --out $out; done
        admin snapshot remove $day
        admin receipt next t --each --latest 1 --out lapsed; [[ $(ls lapsed/$later) == quiet ]]
        forget; signed next; ls unsigned/$later/quiet/east.sig
        "#,
    );
}

#[test]
fn the_job_fails_until_a_refused_name_has_its_receipt() {
    on_a_mount(
        r#"
        mkdir -p m/t/{big,quiet}; truncate -s 1M m/t/big/file; sync m/t
        admin snapshot schedule day --every 1y --keep 2y
        until day=$(admin snapshot list | grep -o 'day-[^ ]*Z'); do sleep 0.1; done
        each() { admin receipt day t --each --latest 1 --out $1 --max-bytes $2; }
        for _ in 1 2; do fails 'raise --max-bytes' each r 1K; done
        each r 1M; ls r/$day/big/statement
        # It has not changed since a snapshot whose receipts are done.
        admin snapshot take first
        fails 'raise --max-bytes' admin receipt first t --each --out old --max-bytes 1K
        fails $day/big each old 1K; [[ -z $(ls old/$day) ]]
        # Receipts that nobody has signed, and a schedule that takes no more snapshots.
        ssh-keygen -q -t ed25519 -N '' -f key
        fails 'or by none' each r '1M --sign key --signer east'
        admin snapshot unschedule day; fails 'has ended' each r 1M
        fails 'no path leads through' admin receipt first t/.snapshots/day --out fake
        "#,
    );
}

#[test]
fn a_diff_lists_what_was_added_removed_and_changed() {
    on_a_mount(
        r#"
        mkdir -p m/t/{a,many}; cd m/t; (cd many; set +x; printf '%0250d\n' {1..1400} | xargs touch)
        for name in a/x a.b hidden kind same; do echo 100 >$name; done
        truncate -s 4E huge; setfacl -m u:5:r same; touch -d 2020-01-01 hidden
        sync .; admin snapshot take one
        rm a/x kind; mkdir kind; touch kind/$'\n'; cat same
        echo 999 >hidden; touch -d 2020-01-01 hidden
        sync .; admin snapshot take two
        for more in '' --contents; do
            admin snapshot diff one two t $more |
                cmp - <(printf '%s\n' 'M .' 'M ./a' '- ./a/x' 'M ./'{hidden,kind} '+ ./kind/\x0a')
        done
        json() { admin snapshot diff "$@" --json; }
        [[ $(json two one t/a/x) == '{"changes":[{"change":"added","path":"./x"}]}' ]]
        [[ $(json one two t/same) == '{"changes":[]}' ]]
        fails 'no /u in either' json one two u
        fails 'no snapshot "three"' json one three
        "#,
    );
}

mod long {
    #[test]
    fn a_snapshot_without_a_list_loses_no_change_and_a_refused_name_stays_owed() {
        super::on_a_mount(
            r#"
            mkdir -p m/{gap,big}/x; echo 1 >m/gap/x/f; truncate -s 4E m/big/x/huge; sync m
            admin snapshot schedule day --every 1min --keep 2min; days=()
            next_day() {
                until day=$(admin snapshot list | grep -o 'day-[^ ]*Z' | tail -1) &&
                    [[ ${days[*]} != *$day ]]; do sleep 1; done
                days+=($day)
            }
            each() { admin receipt day $1 --each --latest 3 --out $1; }
            next_day; each gap; fails ./huge each big
            bounded() { admin receipt day gap --each --latest 1 --out bounded --max-bytes $1; }
            fails 'raise --max-bytes' bounded 1; bounded 1K; ls bounded/$day/x/statement
            echo 2 >>m/gap/x/f; sync m
            next_day; mkdir -p gap/.changed/$day/in-the-way; fails $day each gap
            for _ in 1 2; do fails $day/x each big; done
            rm m/big/x/huge; sync m
            next_day; fails ${days[1]} each gap; ls gap/$day/x/statement
            each big; ls big/$day/x/statement
            "#,
        );
    }

    /// A day takes a minute, since the names of snapshots tell no more.
    #[test]
    fn daily_receipts_follow_what_the_day_added() {
        super::on_a_mount(
            r#"
            admin retain t --for 0 --grace 1h; days=()
            next_day() {
                sync m/t
                while [[ ${days[*]} == *$(date -ud '-2 seconds' +%FT%H%MZ) ]]; do sleep 1; done
                admin snapshot schedule day --every 1y --keep $((${#days[@]} + 367))d
                until day=$(admin snapshot list | grep -o 'day-[^ ]*Z' | tail -1) &&
                    [[ ${days[*]} != *$day ]]; do sleep 0.1; done
                days+=($day)
            }
            each() { admin receipt day t --each --latest 1 --out "$@"; }
            has() { [[ $(ls $1/$day | xargs) == "$2" ]]; }
            mkdir m/t/{gone,late,linked,quiet,shrinks,sly}
            for name in m/t/*; do echo 100 | tee $name/{a,b}; done
            ln m/t/linked/a m/t/gone/link; ln m/t/sly/a m/t/gone/sly
            touch -d 2020-01-01 m/t/{late,sly}/a
            next_day; each east; has east 'gone late linked quiet shrinks sly'
            for out in north west; do each $out; done

            for name in late sly; do echo 999 1<>m/t/$name/a; touch -d 2020-01-01 m/t/$name/a; done
            rm -r m/t/gone m/t/shrinks/a; mkdir m/t/new; echo 1 >m/t/new/a
            next_day; each east; has east 'late new sly'
            mkdir -p west/$day/new; fails exists each west; rmdir west/$day/new

            echo 2 >>m/t/new/a; next_day; each east; has east new
            [[ -z $(each east) ]]
            each north; diff -r east north
            # It would read all whenever it finds the snapshot that it missed the day before.
            mkdir -p brief/.changed; fails 'keep its snapshots for longer' each brief
            # The missing receipt needs no comparison.
            admin snapshot remove ${days[0]}; each west; diff -r east west

            admin snapshot remove ${days[1]}; rm -r north/{,.changed/}$day
            fails 'keep its snapshots for longer' each north
            each south; has south 'late linked new quiet shrinks sly'
            "#,
        );
    }
}

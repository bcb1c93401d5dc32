//! The recipes for a restore in `docs/restore.md`, by root for a replica of another user.

use std::process::Command;

use anyhow::Result;
use bftfs_dev::{find, free_ports};

use crate::lab::alone;
use crate::tools::run_script;

/// Each directory stands for the `/etc/bftfs` of a machine. The service's user is 900.
const FUNCTIONS: &str = r#"
    umask 022; chmod 755 .; mkdir mnt; cp "$NODE" node; pids=()
    everything='--subtree / --uids any --gids any'
    of() { echo --cluster $1/cluster.toml --cert $1/$2.crt --key $1/$2.key; }
    certs() { "$CERTS" "${@:2}" --dir $1; }
    node() { ./node "${@:2}" $(of $1 replica) --data $1/data; }
    admin() { ./node admin --timeout 60 $(of $1 client) "${@:2}"; }
    agree() { admin $1 "${@:3}" || [[ $? == 3 ]]; admin "${@:2}"; }
    mount() {
        flock -s alive "$MOUNT" --daemon --connect-timeout 60 --log log $(of $1 client) "${@:2}" mnt
    }
    unmount() { umount mnt; flock alive true; }
    back_up() { ./node backup --to backups --cluster $1/cluster.toml --data $1/data; }
    new_disk() {
        rm -rf $1/data; install -d -m700 -o900 -g900 $1/data; mkdir -m700 $1/data/lost+found
    }
    start() {
        chown 900 $1 $1/replica.key
        setpriv --reuid 900 --regid 900 --clear-groups ./node run $(of $1 replica) --data $1/data \
            &>>log &
        pids+=($!)
    }
    again() {
        mv ca ca.old; certs ca init --like ca.old/cluster.toml "$@"; new_disk ca/replica-0
    }
    stop() { kill -KILL "${pids[@]}" || :; wait; pids=(); }
    trap 'set +x; umount -li mnt 2>/dev/null || :; stop 2>/dev/null' EXIT
"#;

const LINKS: &str = r#"
    link() { ln -sf $PWD/$1 $2; chown -h 900 $2; }
    mkdir -m775 roots; echo mine >roots/file
    for it in 1 2 3 4; do certs m$it member m$it --address 127.0.0.1:$((PORT + it - 1)); done
    certs m1 found --name test */*.member; chown 900 m1
    for name in data/journal data/store data; do
        new_disk m1; rm -rf m1/$name; link roots m1/$name
        fails 'as user 900' node m1 recover
    done
    new_disk m1; link roots/file m1/data.ids; node m1 format
    link roots/file archive.new
    ./node export --out archive --cluster m1/cluster.toml --data m1/data
    [[ $(ls roots) == file && $(<roots/file) == mine && $(stat -c %a roots) == 775 ]]

    rm m1/client.*; certs m1 request again; certs m1 replica 0
    [[ $(stat -c %u m1/{client,replica}.key | xargs) == '0 900' ]]
    link m1/client.key m1/replica.key
    fails 'root does not follow' certs m1 replica 0
"#;

fn run(script: &str) -> Result<()> {
    let (_alone, dir) = alone();
    let mut bash = Command::new("bash");
    for name in ["node", "certs", "mount"] {
        bash.env(name.to_uppercase(), find(&format!("bftfs-{name}"))?);
    }
    bash.env("PORT", free_ports(7)?.to_string()).current_dir(dir.path());
    run_script(&mut bash, &format!("{FUNCTIONS}{script}"))
}

/// Founders with the names in `all` have admitted carol and dave, and made an encrypted backup.
const BACKED_UP: &str = r#"
    members() {
        port=$PORT
        for it in $all; do
            [[ $it == "${1-}" ]] || certs $it member $it --address 127.0.0.1:$port
            port=$((port + 1))
        done
    }
    members
    for it in $all; do certs $it found --name test */*.member; new_disk $it; node $it format; done
    for it in $all; do start $it; done
    by_enough() {
        for it in $all; do admin $it "$@" && return || [[ $? == 3 ]]; done; false
    }
    for user in carol dave; do
        certs $user request $user; by_enough add $user --certificate $user/client.crt $everything
        admin east set $user --out $user/cluster.toml
    done
    mount carol; echo kept >mnt/file; unmount
    install -m600 /dev/null b.toml; echo "directory = '$PWD/backups'" >b.toml
    ./node backup new-key >>b.toml
    back_up() { ./node backup --to $1 --cluster east/cluster.toml --data east/data; }
    back_up b.toml
    found_again() {
        rm -rf old; mkdir old; cp east/cluster.toml copy.toml
        for it in $all; do [[ ! -e $it ]] || mv $it old; done
        members "$@"; present=${all/${1-}}
        for it in $present; do
            certs $it found --like copy.toml */*.member ${1:+--absent $1}; new_disk $it
        done
        print=$(certs east show | sed -n 's/^fingerprint //p' | tr ' ' -)
    }
    begin() {
        for it in $present; do node $it "$@" >$it.said; done
        for it in $present; do cmp {east,$it}.said; start $it; done
    }
    follow() { certs $1 follow east/cluster.toml --fingerprint $print; }
"#;

const FOUR: &str = "all='east north south west'";

fn run_joint(founders: &str, script: &str) -> Result<()> {
    run(&format!("{founders}{BACKED_UP}{script}"))
}

#[test]
fn three_of_four_restore_and_no_key_returns_that_was_revoked_since() -> Result<()> {
    let script = r#"
        admin east revoke dave; stop; found_again west
        fails 'founded for a restore' node east format
        sleep 1; before=$(date -u +%FT%TZ); begin restore --from b.toml
        [[ $(find east/data ! -user 900 ! -type l) == east/data/lost+found ]]
        grep 'closed     2 users' east.said; follow carol; follow dave
        admin east list | grep '"west": revoked'
        fails revoked mount carol
        fails 'there is no client' admin east readmit --all --except daev
        admin east readmit --all --except dave || [[ $? == 3 ]]
        admin north readmit --all
        admin east log | grep 'readmit client 5 "carol"$'
        fails revoked mount dave
        mount carol; grep kept mnt/file; echo more >>mnt/file; unmount
        admin east revoke carol; admin east readmit --all | grep 'no client is left'
        agree east south set dave --as-before; mount dave; grep more mnt/file; unmount
        began=$(admin east log | grep 'the restored cluster begins to run' | cut -d' ' -f2)
        [[ $began && ! $began < $before ]]

        mkdir west; cp east/cluster.toml west; certs west replica 3
        cp -a west installed; new_disk west; node west format; start west
        agree east north replica set 3 --certificate west/replica.crt | grep 'It votes'
        [[ $(<log) != *'may have voted'* ]]
        kill -KILL ${pids[3]}; wait ${pids[3]} || :; unset 'pids[3]'
        new_disk installed; node installed format; start installed
        until grep 'may have voted' log; do sleep 0.1; done
    "#;
    run_joint(FOUR, script)
}

#[test]
fn an_import_brings_back_no_administrator_and_gets_no_snapshot_signed() -> Result<()> {
    let script = r#"
        admin east snapshot take old --keep 1h; certs centre request centre
        agree east north revoke west
        agree east north add centre --certificate centre/client.crt $everything --admin --read-only
        agree east north approvals 3; back_up last; stop
        ./node export --out archive --cluster east/cluster.toml --data east/data
        mkdir -p slip/west; cp west/west.member slip/west; cd slip; ln ../node; members west
        certs east found --name test */*.member; new_disk east
        fails 'the id of a revoked client' node east format --import ../archive; cd ..
        mkdir expelled; mv west expelled; all='centre east north south'; found_again
        begin format --import archive; grep 'approvals  3' east.said
        admin centre list | grep '"west": revoked'
        admin centre log | grep IMPORT
        fails 'any key' admin east readmit --all
        admin east readmit | grep "key $(certs carol show | grep -oP '"carol".*key \K\w+')"
        by_enough readmit carol; follow carol; mount carol; grep kept mnt/file; unmount
        admin east list | grep '"dave": revoked'

        ssh-keygen -q -t ed25519 -N '' -f key
        sign() { admin east receipt $1 /file --out $1.receipt --sign key --signer east; }
        fails 'comes from an archive' sign old
        admin east snapshot take new --keep 1h; sign new
    "#;
    run_joint(FOUR, script)
}

/// One replica of one owner, whose backup has a second administrator, carol, and two approvals.
const OWNED: &str = r#"
    certs ca init --replicas 1 --port $PORT
    r=ca/replica-0 a=ca/client-admin c=ca/client-carol
    new_disk $r; node $r format; start $r
    certs ca client --unlisted carol
    admin $a add carol --certificate $c/client.crt $everything --out $c/cluster.toml --admin
    admin $a approvals 2
    mount $c; head -c 3M /dev/urandom >mnt/file; unmount
    back_up $r; stop
    restore='restore --from backups'
"#;

#[test]
fn an_owner_keeps_its_approvals_and_dismisses_the_former_administrators() -> Result<()> {
    let script = r#"
        ./node export --out archive --cluster ca/cluster.toml --data $r/data
        fails 'not founded for a restore' node $r $restore
        for command in "$restore" 'format --import archive'; do
            again; fails --admin node $r $command; rm -r ca; mv ca.old ca
            again --admin second; node $r $command | grep 'approvals  2'
            start $r; admin $a list | grep '"carol": revoked'
            agree $a ca/client-second readmit alice
            mount ca/client-alice; test -s mnt/file; unmount; stop
            rm -r ca; mv ca.old ca
        done
    "#;
    run(&format!("{OWNED}{script}"))
}

#[test]
fn a_restore_that_is_killed_at_its_end_is_repeated() -> Result<()> {
    let script = r#"
        again --admin second; node $r $restore >first; node $r $restore | cmp - first
        for point in data/identity.new:rename,renameat,renameat2 data.ids:write data.ids:fsync; do
            new_disk $r; rm $r/data.ids; calls=${point#*:}
            strace -f -qq -o /dev/null -P $PWD/$r/${point%:*} -e trace=$calls \
                -e inject=$calls:signal=KILL \
                ./node $restore $(of $r replica) --data $PWD/$r/data && exit 1
            node $r $restore | cmp - first; [[ $(wc -l <$r/data.ids) == 1 ]]
        done
        new_disk $r; fails 'already started' node $r $restore
    "#;
    run(&format!("{OWNED}{script}"))
}

/// Its `prepare-restore` left `restoring.toml` and a file with a new id and the former keys. Its
/// `restore` then moved the data to `before-restore-ID`, one name after the other.
#[test]
fn each_half_finished_restore_of_0_5_0_is_refused_and_can_begin_again() -> Result<()> {
    let script = r#"
        ./node export --out archive --cluster ca/cluster.toml --data $r/data
        { echo '# Replaced for a restore'; cat ca/cluster.toml; } | tee $r/restoring.toml >mark
        refused() {
            for command in "$restore" 'format --import archive'; do
                fails 'release 0.5.0 has begun' node $r $command
            done
        }
        refused; start $r; admin $a list; stop
        sed -Ei '/^id = "/s/"......../"00000000/' $r/cluster.toml; refused
        aside=$r/data/before-restore-0; mkdir $aside; mv $r/data/journal $aside; refused
        mv $r/data/{store,kept,identity} $aside; refused; fails 'has begun' node $r format
        ./node export --out aside.archive --cluster mark --data $aside

        rm $r/restoring.toml; fails 'keys of the former cluster' node $r $restore --signed-by mark
        mv ca ca.old; mv mark ca.old/restoring.toml
        certs ca init --like ca.old/restoring.toml --admin second
        cp -a ca.old/replica-0/data/before-restore-0 $r/data; chown -R 900 $r/data
        fails 'has former data' node $r $restore
        mkdir $r/data/.old; mv $r/data/* $r/data/.old; chown --reference=$r/data $r/data/.old
        node $r $restore
        start $r; admin $a readmit | grep alice
    "#;
    run(&format!("{OWNED}{script}"))
}

/// Docker withholds this capability, and it means nothing to NFS or FUSE.
#[test]
fn root_reads_its_backups_as_itself() -> Result<()> {
    let script = r"
        again --admin second; chmod -R go= backups
        setpriv --bounding-set -dac_read_search --inh-caps -dac_read_search \
            ./node $restore $(of $r replica) --data $r/data
    ";
    run(&format!("{OWNED}{script}"))
}

#[test]
fn a_key_that_an_acl_lets_another_user_read_is_refused() -> Result<()> {
    run(r"
        certs ca init --replicas 1; r=ca/replica-0
        chmod 640 $r/replica.key; node $r format; rm -r $r/data*
        setfacl -m u:902:r $r/replica.key
        fails 'others have access to the private key' node $r format
    ")
}

#[test]
fn an_entry_from_a_cluster_of_one_owner_adds_no_founder() -> Result<()> {
    let script = r"
        agree east north revoke west; agree east north set carol --admin; admin carol list
        cp east/cluster.toml carol; echo 'admin = true' >>carol/client.entry
        mkdir out; admin carol set carol --out out/cluster.toml
        diff <(certs out show | grep ^fingerprint) <(certs east show | grep ^fingerprint)
    ";
    run_joint(FOUR, script)
}

#[test]
fn root_writes_nothing_through_the_links_of_a_replicas_user() -> Result<()> {
    run(LINKS)
}

#[test]
fn root_reads_a_users_file_through_that_users_link() -> Result<()> {
    run(r"
        certs ca init --replicas 1 --port $PORT
        mv ca/ca.key safe; ln -s ../safe ca/ca.key; chown -h 900 ca/ca.key
        fails 'root does not follow' certs ca client --unlisted bob
        chown 900 safe; certs ca client --unlisted bob
    ")
}

#[test]
fn a_user_does_not_follow_the_file_of_an_unrelated_cluster() -> Result<()> {
    run(r"
        for it in one two; do certs $it init --name $it --replicas 1 --port $PORT; done
        fails 'another name' certs one/client-alice follow two/cluster.toml
        cmp one/cluster.toml one/client-alice/cluster.toml
    ")
}

#[test]
fn roots_backups_belong_to_the_replicas_user_only_in_that_users_directory() -> Result<()> {
    run(r#"
        certs ca init --replicas 1 --port $PORT
        r=ca/replica-0; new_disk $r; node $r format; start $r
        install -d -o900 backups
        for size in 1G 2G; do admin ca/client-admin capacity --bytes $size; back_up $r; done
        rm backups/lock; ./node backup prune backups --keep 1 --compact
        [[ -z $(find backups $r/data ! -user 900 ! -name lost+found) ]]

        take="./node backup --cluster $r/cluster.toml --data $r/data --to"
        $take backups/new --metrics metrics
        setpriv --bounding-set -setuid --inh-caps -setuid $take backups/confined
        install -d -o901 other; $take other
        [[ $(stat -c %u {backups/new,backups/confined,other}/packs | xargs) == '900 0 0' ]]

        chown -R 0 backups/*; back_up $r 2>said; grep 'chown -R 900' said
        ./node backup prune backups --keep 1 --compact
        ./node backup verify backups --signed-by ca/cluster.toml
    "#)
}

#[test]
fn a_service_is_restarted_only_once_it_has_the_new_file() -> Result<()> {
    run(r#"
        certs ca init --replicas 1 --port $PORT; certs other init --name other --replicas 1
        cp -r ca/client-alice own; again; mkdir bin
        follow() { PATH=$PWD/bin certs own follow $1/cluster.toml --restart a --restart b; }
        printf '#!/bin/sh\necho "$@" >asked; /bin/cp own/cluster.toml seen' >bin/systemctl
        chmod +x bin/systemctl
        fails 'another name' follow other; [[ ! -e asked ]]
        follow ca; [[ $(<asked) == 'restart -- a b' ]]
        grep -F "$(grep -m1 '^id = ' ca/cluster.toml)" seen
        echo '; exit 1' >>bin/systemctl; fails 'restarting a b failed' follow ca
    "#)
}

#[test]
fn daily_receipts_are_refused_where_a_change_can_keep_its_ctime() -> Result<()> {
    let older = find("bftfs-node-byzantine")?;
    run(&format!(
        r#"
        certs ca init --replicas 1 --port $PORT
        sed -Ei '/^id = /s/."$/3"/; s/^level = .*/level = 3/' ca/cluster.toml ca/*/cluster.toml
        r=ca/replica-0 a=ca/client-admin; node $r format
        {older:?} run --level 3 $(of $r replica) --data $r/data &>>log & pids+=($!)
        admin $a snapshot schedule day --every 1y --keep 1y
        until admin $a snapshot list | grep day-; do sleep 0.1; done
        fails 'level is too low' admin $a receipt day / --each --latest 1 --out r
        "#
    ))
}

mod long {
    #[test]
    fn seven_replicas_are_restored_without_one_of_them() -> anyhow::Result<()> {
        let script = r#"
            stop; found_again west; begin restore --from b.toml; grep 'approvals  3' east.said
            by_enough readmit --all; follow carol; mount carol; grep kept mnt/file; unmount
        "#;
        super::run_joint("all='east north one south three two west'", script)
    }

    /// It waits for a snapshot with another minute in its name.
    #[test]
    fn all_names_get_receipts_after_a_restore() -> anyhow::Result<()> {
        super::run(
            r#"
            certs ca init --replicas 1 --port $PORT
            r=ca/replica-0 a=ca/client-admin; new_disk $r; node $r format; start $r
            mount $a; mkdir -p mnt/t/old; unmount
            has() { [[ $(admin $a snapshot list | grep -c day-) == $1 ]]; }
            each() { admin $a receipt day t --each --latest 1 --out r; }
            admin $a snapshot schedule day --every 1y --keep 1y; until has 1; do sleep 1; done
            each; back_up $r; stop; again; node $r restore --from backups
            start $r
            while [[ -e r/day-$(date -ud '-2 seconds' +%FT%H%MZ) ]]; do sleep 1; done
            admin $a snapshot schedule day --every 1y --keep 2y; until has 2; do sleep 1; done
            each; [[ $(grep -h ^cluster r/day-*/old/statement | uniq | wc -l) == 2 ]]
            "#,
        )
    }
}

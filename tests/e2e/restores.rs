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
    stop() { kill -KILL "${pids[@]}" || :; wait; pids=(); }
    trap 'set +x; umount -li mnt 2>/dev/null || :; stop 2>/dev/null' EXIT
"#;

const OWNER: &str = r#"
    certs ca init --replicas 1 --port $PORT
    r=ca/replica-0 a=ca/client-admin c=ca/client-carol
    new_disk $r; node $r format; start $r
    certs ca client --unlisted carol
    admin $a add carol --certificate $c/client.crt $everything --out $c/cluster.toml
    admin $a set admin --certificate $a/client.crt
    admin $a set alice --admin; admin $a approvals 2
    mount $c; echo kept >mnt/file; unmount
    back_up $r; stop; cp ca/cluster.toml former.toml
    ./node export --out archive --cluster former.toml --data $r/data

    rm -r $a; certs ca new-key admin
    restore='restore --from backups --signed-by former.toml'
    certs ca new-id; new_disk $r; node $r $restore 2>said
    grep 'the key of "admin" in the cluster file cannot administer' said
    for command in "$restore" 'format --import archive'; do
        certs ca new-id; new_disk $r; node $r $command --new-administrators
        ./node verify --cluster ca/cluster.toml --data $r/data
        [[ $(find $r/data ! -user 900) == $r/data/lost+found ]]
        start $r
        admin $a list | grep '"alice": revoked'
        admin $a set carol --admin
        mount $c -o restored=ca/cluster.toml; grep kept mnt/file; unmount; stop
        fails 'has left' certs $c follow former.toml
    done
"#;

const JOINT: &str = r#"
    all='east north south west'
    found() {
        port=$PORT
        for it in $all; do rm -rf $it; certs $it member $it --address 127.0.0.1:$((port++)); done
        for it in $all; do certs $it found --name test */*.member; done
    }
    restore() {
        for it in $all; do
            new_disk $it; node $it restore --from backups --signed-by former.toml "$@" 2>>said
            start $it
        done >printed
        grep ^state printed | uniq >>states; grep ^digest printed >>digests
        print=$(certs north show | sed -n 's/^fingerprint //p' | tr ' ' -)
        fails 'give its fingerprint' mount carol -o restored=east/cluster.toml
        sed 's/127.0.0.1/127.0.0.2/' east/cluster.toml >other.toml
        fails 'another fingerprint' mount carol -o restored=other.toml,fingerprint=$print
        mount carol -o restored=east/cluster.toml,fingerprint=$print
        grep kept mnt/file; unmount
        certs carol follow east/cluster.toml --fingerprint $print | grep already
    }
    found
    for it in $all; do new_disk $it; node $it format; start $it; done
    certs carol request carol; certs centre request centre
    agree east north add carol --certificate carol/client.crt $everything
    admin east set carol --out carol/cluster.toml
    agree east north revoke west
    agree east north add centre --certificate centre/client.crt $everything --admin --read-only
    mount carol; echo kept >mnt/file; unmount
    back_up east; stop; cp east/cluster.toml former.toml

    ./node export --out archive --cluster former.toml --data east/data
    mkdir trial; cp east/{cluster.toml,replica.*} trial; certs trial new-id; new_disk trial
    node trial format --import archive 2>warned
    [[ $(grep -o '"[a-z]*" administers again' warned) == '"west" administers again' ]]

    for it in $all; do certs $it new-id; done
    restore
    admin east list | grep '"west": revoked'
    stop; found; restore --new-administrators
    admin west list | grep '"centre": revoked'
    [[ $(admin west log | grep -c 'by the operators') == 6 ]]
    admin west capacity --bytes 5G && exit 1
    admin south capacity --bytes 5G
    [[ $(<said) != *WARN* ]]
    [[ $(wc -l <states) == 2 && $(uniq states | wc -l) == 2 && $(uniq digests | wc -l) == 1 ]]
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

/// A backup in which alice has revoked the first administrator, and carol administers too.
const SUCCEEDED: &str = r#"
    certs ca init --replicas 1 --port $PORT
    r=ca/replica-0 a=ca/client-admin c=ca/client-carol
    new_disk $r; node $r format; start $r
    certs ca client --unlisted carol
    admin $a add carol --certificate $c/client.crt $everything --out $c/cluster.toml --admin
    admin $a set alice --admin; admin ca/client-alice revoke admin
    back_up $r; stop; cp ca/cluster.toml former.toml
    certs ca new-id; new_disk $r
    restore='restore --from backups --signed-by former.toml'
"#;

fn run(script: &str) -> Result<()> {
    let (_alone, dir) = alone();
    let mut bash = Command::new("bash");
    for name in ["node", "certs", "mount"] {
        bash.env(name.to_uppercase(), find(&format!("bftfs-{name}"))?);
    }
    bash.env("PORT", free_ports(4)?.to_string()).current_dir(dir.path());
    run_script(&mut bash, &format!("{FUNCTIONS}{script}"))
}

#[test]
fn an_owner_without_the_keys_of_its_administrators_gets_a_new_one() -> Result<()> {
    run(OWNER)
}

#[test]
fn a_user_follows_a_joint_cluster_through_restores_with_and_without_its_keys() -> Result<()> {
    run(JOINT)
}

/// Four founders have made an encrypted backup, and have stopped.
const BACKED_UP: &str = r#"
    all='east north south west'; port=$PORT
    for it in $all; do certs $it member $it --address 127.0.0.1:$((port++)); done
    for it in $all; do
        certs $it found --name test --capacity 7G */*.member; new_disk $it; node $it format
        start $it
    done
    admin east list
    install -m600 /dev/null b.toml; echo "directory = '$PWD/backups'" >b.toml
    ./node backup new-key >>b.toml
    back_up() { ./node backup --to $1 --cluster east/cluster.toml --data east/data; }
    back_up b.toml
    sums() { sha256sum $1/cluster.toml $1/*.key; }
"#;

#[test]
fn each_step_of_a_restore_can_be_repeated_until_the_replica_has_run() -> Result<()> {
    let script = r#"
        restore() { node $1 restore --from b.toml; }
        fails 'run `bftfs-certs prepare-restore`' restore east
        first=$(grep -m1 -oP '^id = "\K.{12}' east/cluster.toml)
        certs east prepare-restore; sums east >before
        fails 'stop the replica' restore east; stop
        fails 'name a file with the settings' node east restore --from backups
        # A service that is restarted too early ends nothing.
        fails 'belongs to' node east run
        certs east prepare-restore | grep 'nothing has changed'; sha256sum -c before

        # An earlier attempt was killed while it moved the data.
        old=east/data/before-restore-$first; cp -a east/data kept; rmdir kept/lost+found
        install -d -o900 $old; mv east/data/journal $old
        cp -a north spare; certs spare new-id
        for it in $all; do certs $it prepare-restore; restore $it >$it.said; done
        for it in $all; do cmp {east,$it}.said; done
        cmp {spare,north}/cluster.toml; diff -r --no-dereference -x '*.sock' kept $old
        [[ $(find east/data ! -user 900 ! -type l) == east/data/lost+found ]]
        grep 'revocations and changes of keys are undone' east.said
        grep -F "key $(certs west show | grep -oP '"west", founder, key \K.*')" east.said
        grep -F "$(certs west show | grep ^fingerprint)" east.said
        fails "$(grep ^state east.said)" restore east
        certs east prepare-restore; sha256sum -c before

        for it in $all; do start $it; done; admin east list; back_up later
        ln -s east/data/status.sock .; purge() { ./node purge --socket status.sock; }
        fails 'left: before-restore' purge; ln east/data/status.sock alone.sock
        unshare -m sh -c 'mount -t tmpfs none east/data; ./node purge --socket alone.sock' 2>said
        grep 'not checked: before-restore' said
        mv $old former; purge 2>said; [[ $(<said) != *before-restore* ]]; stop
        fails 'no restore is prepared' restore east; fails 'all is done' restore east
        fails 'already started' node east restore --from b.toml --signed-by east/cluster-$first.toml

        # The next restore has another id, and the backup does not choose its file.
        certs east prepare-restore; fails FAILED sha256sum -c before
        fails 'not of the id that was just replaced' restore east
        cp -a east other; node other restore --from later
        node east restore --from b.toml --signed-by east/cluster-$first.toml
    "#;
    run(&format!("{BACKED_UP}{script}"))
}

#[test]
fn whoever_is_out_of_step_with_a_restore_is_told_the_way_back() -> Result<()> {
    let script = r#"
        print=$(certs east show | sed -n 's/^fingerprint //p' | tr ' ' -); stop; cp -a west late
        certs north prepare-restore >said
        kept=$(grep -oP 'a mistake, rename \K\S+' said)
        fails "rename $kept" node north run
        cp -a north lost; new_disk lost; node lost recover 2>&1 | grep 'a mistake, rename'
        rm lost/restoring.toml
        fails 'Give up a restore' certs lost follow east/cluster.toml --fingerprint $print
        fails "rename $kept" certs north follow east/cluster.toml --fingerprint $print
        mv $kept "$(grep -oP 'rename \S+ to \K[^,]+' said)"
        rm "$(grep -oP 'and remove \K\S+toml' said)"
        for it in east north south; do start $it; done; admin north list; stop

        for it in east north south; do
            certs $it prepare-restore; node $it restore --from b.toml; start $it
        done
        start west; admin east list
        fails "A replica's machine runs" ./node admin $(of late client) list
        certs late prepare-restore; new_disk late; node late format 2>said
        grep 'bftfs-node recover.*quorum' said
        # The id that is replaced now has never run.
        certs late new-id; new_disk late; node late recover 2>&1 | grep 'a mistake, see'
    "#;
    run(&format!("{BACKED_UP}{script}"))
}

#[test]
fn a_replica_whose_restore_is_given_up_names_the_data_to_move_back() -> Result<()> {
    let script = r#"
        back_up whole; agree east north revoke west; stop; cp east/cluster.toml former.toml
        old=before-restore-$(grep -m1 -oP '^id = "\K.{12}' former.toml)
        for it in $all; do certs $it prepare-restore; done
        node east restore --from whole; node west restore --from whole
        (ulimit -c 0 -f 1; node north restore --from whole &>/dev/null) && exit 1
        cp -a east mixed; cp former.toml mixed/cluster.toml; rm -r mixed/data/$old/store
        fails 'store identity out of' node mixed recover
        # This one was killed while it moved the data.
        install -d -o900 south/data/$old; mv south/data/journal south/data/$old

        for it in $all; do
            cp former.toml $it/cluster.toml; rm $it/restoring.toml
            timeout 60 ./node run $(of $it replica) --data $it/data 2>said && exit 1
            grep "move back all that is in $it/data/$old" said
            fails "$it/data/$old" node $it recover
            mkdir $it/away
            for name in $(grep -oP 'up, move \K.*(?= out of)' said); do
                mv $it/data/$name $it/away
            done
        done
        [[ -f east/away/identity && -n $(ls north/away) && -z $(ls south/away) ]]
        mv east/data/$old/{journal,store} east/data
        fails 'To give the restore up, move back all' node east recover
        for it in east north south; do mv $it/data/$old/* $it/data; done
        cp -a west/data/$old/* west/data; rm -r west/data/$old/store
        fails 'If you have copied it back' node west recover; mv west/data/$old west/away
        for third in west south; do
            for it in east north $third; do start $it; done
            admin east list | grep '"west": revoked'; stop
        done
    "#;
    run(&format!("{BACKED_UP}{script}"))
}

#[test]
fn only_the_owners_directory_gives_one_owners_cluster_its_new_id() -> Result<()> {
    run(r#"
        certs ca init; cp -r ca/replica-3 late; cp -r ca/client-alice alice; cp ca/cluster.toml .
        for it in late alice; do
            fails "not the owner's directory" certs $it prepare-restore; cmp {$it/,}cluster.toml
        done
        fails 'bftfs-node recover' certs late prepare-restore
        mkdir bare; cp late/{cluster.toml,ca.crt} bare; certs bare prepare-restore
        cp bare/{cluster,restoring}.toml late
        certs late prepare-restore | grep 'nothing has changed'
        new_disk late; node late recover 2>&1 | grep 'only recover from.*Give up a restore'
    "#)
}

#[test]
fn a_joint_cluster_gets_new_keys_once_however_often_it_asks() -> Result<()> {
    let script = r#"
        stop; ./node export --out archive --cluster east/cluster.toml --data east/data
        fails 'Found the cluster again' ./node format $(of east replica) --data new --import archive

        cp east/cluster.toml copy.toml; sha256sum <west/client.key >west.sum
        mv south/south.member stale; rm -r east north south
        fails 'your own copy' certs east prepare-restore
        new() { certs $1 prepare-restore --new-keys --cluster copy.toml "${@:2}"; }
        fails 'gives --new-keys --founder' new east; fails '"north", "south"' new east
        fails prepare-restore node east run
        mkdir bare; cp copy.toml bare/cluster.toml; [[ $(certs bare prepare-restore) == *WARNING* ]]
        fails 'has no founder' new east --founder centre --address 127.0.0.1
        keys() {
            port=$PORT
            for it in $all; do new $it --founder $it --address 127.0.0.1:$((port++)); done
        }
        keys >said; grep 'west/former-keys-N' said; sha256sum */*.{key,member} >before
        sha256sum -c west.sum <west/former-keys-1/client.key
        fails 'name the new member files' certs east prepare-restore
        for words in 'new member files of all' east/replica.crt; do
            fails "$words" node east restore --from b.toml
        done
        fails 'has a former key' certs east prepare-restore stale {east,north,west}/*.member
        # West is given a wrong file at first.
        certs other member east --address 127.0.0.9
        certs west prepare-restore {other,north,south,west}/*.member; rm -r other
        for _ in 1 2; do
            keys; for it in $all; do certs $it prepare-restore */*.member >said; done
            sha256sum -c before; cmp {east,west}/cluster.toml
        done
        [[ $(<said) == *'bftfs-node restore'* && $(<said) != *format* ]]
        certs east show | grep "$((7 << 30)) bytes"
        for it in east north south; do new_disk $it; done
        fails 'run `bftfs-node restore`' node east format
        for it in $all; do node $it restore --from b.toml 2>>warned >$it.said; start $it; done
        cmp {east,west}.said; [[ $(<warned) != *WARN* ]]
        agree east west capacity --bytes 5G
        fails 'all is done' certs east prepare-restore */*.member
    "#;
    run(&format!("{BACKED_UP}{script}"))
}

#[test]
fn an_owner_prepares_each_restore_once_with_or_without_keys() -> Result<()> {
    run(r#"
        certs ca init --replicas 1 --port $PORT --client zoe alice
        r=replica; cp -r ca/replica-0 $r; new_disk $r; node $r format; start $r
        owner() { ./node admin --timeout 60 --dir ca "$@"; }
        owner set zoe --read-only
        for options in '' --new-administrators --new-keys; do
            rm -rf backups; owner capacity --bytes 1G; back_up $r; stop
            [[ -z $options ]] || rm ca/client-admin/client.key
            [[ $options != --new-keys ]] || rm ca/ca.key $r/replica.key
            certs ca prepare-restore $options >said; fails differ cmp {ca,$r}/cluster.toml
            grep 'Give up a restore' said; [[ $options != --new-keys ]] || grep 'cp --backup' said
            sha256sum ca/{cluster.toml,ca.key,{client,replica}-*/*.key} >before
            certs ca prepare-restore $options; certs ca prepare-restore; sha256sum -c before
            cp --backup=numbered ca/replica-0/* ca/restoring.toml $r
            node $r restore --from backups 2>said; [[ $(<said) != *WARN* ]]
            start $r; owner list | grep '"zoe": read-only'
        done
    "#)
}

#[test]
fn a_restore_that_was_given_up_lends_no_keys_to_the_next_one() -> Result<()> {
    run(r"
        for it in 1 2 3 4; do certs m$it member m$it --address 127.0.0.1:$((PORT + it - 1)); done
        certs m1 found --name test */*.member; new_disk m1; node m1 format
        keys() { certs m1 prepare-restore --new-keys --founder m1 --address 127.0.0.1:$PORT; }
        echo bucket | tee m1/ca.{crt,pem} >m1/replica.env; keys; ls m1/ca.{crt,pem} m1/replica.env
        # A service that is restarted meanwhile ends nothing.
        node m1 run && exit 1
        [[ $(keys) == *'Only if all organisations'*'remove m1/restoring.toml'* ]]

        mv m1/former-keys-1/* m1; cp m1/replica.key stolen; start m1
        until [[ -S m1/data/status.sock ]]; do kill -0 $!; sleep 0.1; done; stop
        keys; fails differ cmp stolen m1/replica.key
    ")
}

#[test]
fn new_keys_spare_a_users_key_and_give_one_id_whatever_the_age_of_the_copy() -> Result<()> {
    run(r"
        for it in 1 2 3 4; do certs m$it member m$it --address 127.0.0.$it; done
        for it in 1 2 3 4; do certs m$it found --name test */*.member; done
        certs m2 new-id; rm m2/restoring.toml
        certs laptop request m1; cp m1/client.key user.key; own='--administrator laptop/client.crt'
        for it in 1 2 3 4; do
            certs m$it prepare-restore --new-keys --founder m$it --address 127.0.0.$it $own; own=
        done
        for it in 1 2; do certs m$it prepare-restore */*.member; done
        cmp user.key m1/client.key; cmp m{1,2}/cluster.toml
    ")
}

#[test]
fn a_restore_leaves_the_operators_files_in_the_data_directory() -> Result<()> {
    run(r"
        certs ca init --replicas 1 --port $PORT
        r=ca/replica-0; new_disk $r; node $r format; start $r
        admin ca/client-admin list; back_up $r; stop
        mv backups $r/data; install -d $r/data/cold; chown -R 900 $r/data/{backups,cold}
        own=($r/data/{backup-key-2027.toml,store.toml,identity.age})
        touch ${own[@]}; chown 900 ${own[@]}
        certs ca prepare-restore; cp ca/restoring.toml $r
        node $r restore --from $r/data/backups --cold $PWD/$r/data/cold
        ls $r/data/{backups/packs,cold,before-restore-*/identity} ${own[@]}
    ")
}

#[test]
fn new_keys_keep_a_newer_cluster_file_and_are_not_taken_back() -> Result<()> {
    run(r"
        certs ca init --replicas 1; cp ca/cluster.toml copy.toml; certs ca client --yes later
        certs ca prepare-restore --new-keys --cluster copy.toml; cp ca/cluster.toml prepared.toml
        grep later ca/former-keys-1/cluster.toml
        certs ca prepare-restore --new-administrators; cmp prepared.toml ca/cluster.toml
    ")
}

#[test]
fn new_id_names_the_former_file_as_its_releases_did() -> Result<()> {
    run(r#"
        certs ca init --replicas 1; certs ca new-id >said
        for words in 'its former cluster file is kept as' '.*--from BACKUPS --signed-by'; do
            [[ -f $(sed -n "s/^$words //p" said) ]]
        done
    "#)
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
        certs carol request carol; agree east north revoke west
        agree east north add carol --certificate carol/client.crt $everything --admin
        admin east set carol --out carol/cluster.toml; admin carol list
        cp east/cluster.toml carol; echo 'admin = true' >>carol/client.entry
        mkdir out; admin carol set carol --out out/cluster.toml
        diff <(certs out show | grep ^fingerprint) <(certs east show | grep ^fingerprint)
    ";
    run(&format!("{BACKED_UP}{script}"))
}

#[test]
fn root_writes_nothing_through_the_links_of_a_replicas_user() -> Result<()> {
    run(LINKS)
}

#[test]
fn a_new_administrator_cannot_have_the_key_of_another_client() -> Result<()> {
    let script = r#"
        key() { grep -A2 "^name = .$1" $c/cluster.toml | grep -o '[0-9a-f]\{64\}'; }
        sed -i "s/$(key admin)/$(key carol)/" $r/cluster.toml
        fails 'the key of "carol"' node $r $restore --new-administrators
    "#;
    run(&format!("{SUCCEEDED}{script}"))
}

#[test]
fn a_dismissed_key_that_administers_again_is_named() -> Result<()> {
    let script = r#"
        node $r $restore --new-administrators 2>said
        grep '"admin" administers again' said
        certs ca new-id; new_disk $r; node $r format --import archive --new-administrators 2>said
        grep '"admin" administers again' said
        certs ca new-key admin; certs ca new-id; new_disk $r
        node $r $restore --new-administrators 2>said
        [[ $(<said) != *WARN* ]]
    "#;
    let export = "stop; ./node export --out archive --cluster ca/cluster.toml --data $r/data;";
    run(&(SUCCEEDED.replace("stop;", export) + script))
}

#[test]
fn a_dismissed_key_is_named_although_the_former_file_is_older() -> Result<()> {
    run(r#"
        certs ca init --replicas 1 --port $PORT; cp ca/cluster.toml former.toml
        r=ca/replica-0 a=ca/client-admin
        new_disk $r; node $r format; start $r
        admin $a set alice --admin; certs ca new-key admin
        admin ca/client-alice set admin --certificate $a/client.crt
        admin ca/client-alice revoke admin
        back_up $r; stop; certs ca new-id; new_disk $r
        node $r restore --from backups --signed-by former.toml --new-administrators 2>said
        grep '"admin" administers again' said
    "#)
}

/// Docker withholds this capability, and it means nothing to NFS or FUSE.
#[test]
fn root_reads_its_backups_as_itself() -> Result<()> {
    let script = r"
        chmod -R go= backups
        setpriv --bounding-set -dac_read_search --inh-caps -dac_read_search \
            ./node $restore $(of $r replica) --data $r/data
    ";
    let large = "mount $c; head -c 3M /dev/urandom >mnt/file; unmount; back_up";
    run(&(SUCCEEDED.replace("back_up", large) + script))
}

#[test]
fn root_reads_a_users_file_through_that_users_link() -> Result<()> {
    run(r"
        certs ca init --replicas 1 --port $PORT
        mv ca/ca.key safe; ln -s ../safe ca/ca.key; chown -h 900 ca/ca.key
        fails 'root does not follow' certs ca client --yes bob
        chown 900 safe; certs ca client --yes bob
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
        cp -r ca/client-alice own; certs ca new-id; mkdir bin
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
fn a_replaced_key_is_named_although_the_former_file_is_older() -> Result<()> {
    run(r#"
        certs ca init --replicas 1 --port $PORT; cp ca/cluster.toml former.toml
        r=ca/replica-0 a=ca/client-admin
        new_disk $r; node $r format; start $r
        admin $a set alice --admin; certs ca new-key admin
        admin ca/client-alice set admin --certificate $a/client.crt
        certs third request admin
        admin ca/client-alice set admin --certificate third/client.crt
        back_up $r; stop; certs ca new-id; new_disk $r
        node $r restore --from backups --signed-by former.toml --new-administrators 2>said
        grep '"admin" administers again' said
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
            each; back_up $r; stop; cp ca/cluster.toml former.toml
            certs ca new-id; new_disk $r; node $r restore --from backups --signed-by former.toml
            start $r
            while [[ -e r/day-$(date -ud '-2 seconds' +%FT%H%MZ) ]]; do sleep 1; done
            admin $a snapshot schedule day --every 1y --keep 2y; until has 2; do sleep 1; done
            each; [[ $(grep -h ^cluster r/day-*/old/statement | uniq | wc -l) == 2 ]]
            "#,
        )
    }
}

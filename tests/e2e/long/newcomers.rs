//! New data directories beside replicas of the last release, which answer no introduction.

use std::process::Command;

use anyhow::Result;
use bftfs_dev::{find, free_ports};

use super::released;
use crate::lab::alone;
use crate::tools::run_script;

/// `$OLD` and `$NEW` are the directories of the programs. `work` needs the votes of a quorum, so a
/// test stops other replicas to see that a newcomer serves.
const FUNCTIONS: &str = r#"
    declare -A pids; size=1
    trap 'set +x; kill -KILL "${pids[@]}" 2>/dev/null || :; wait' EXIT
    found() { $OLD/bftfs-certs init --dir ca --replicas $1 --port $PORT; }
    admin() { $OLD/bftfs-node admin --timeout 600s --dir ca/client-admin "$@"; }
    work() { admin capacity --bytes $((++size))G; }
    start() {
        for id in "${@:2}"; do
            $1/bftfs-node run --dir ca/replica-$id --data data-$id &>>log-$id &
            pids[$id]=$!
        done
    }
    begin() {
        for id in "${@:2}"; do $1/bftfs-node format --dir ca/replica-$id --data data-$id; done
        start "$@"
    }
    stop() { for id; do kill -KILL ${pids[$id]}; wait ${pids[$id]} || :; unset "pids[$id]"; done; }
    lose() { stop $1; rm -r data-$1* log-$1; }
    status() { $NEW/bftfs-node status --socket data-$1/status.sock "${@:2}"; }
    shows() {
        for _ in {1..600}; do
            [[ $(status $1 --json | jq "$2") != true ]] || return 0
            sleep 1
        done
        status $1 >&2; cat log-$1 >&2; false
    }
    votes() { for id; do shows $id '.is_new == false and .unready == null'; done; }
    recovers() { votes $1; grep 'may have voted' log-$1; }
    new_key() {
        address=127.0.0.1:$((PORT + $2))
        rm -rf ca/replica-$1; $NEW/bftfs-certs replica --dir ca --address $address $1
        begin $NEW $1; shows $1 ".id == $1"
        admin replica "${@:3}" --certificate ca/replica-$1/replica.crt --address $address
        votes $1; cp ca/replica-$1/cluster.toml ca
    }
"#;

fn run(script: &str) -> Result<()> {
    let (old, node) = (released()?, find("bftfs-node")?);
    let (_alone, dir) = alone();
    let mut bash = Command::new("bash");
    bash.env("OLD", old).env("NEW", node.with_file_name(""));
    bash.env("PORT", free_ports(6)?.to_string()).current_dir(dir.path());
    run_script(&mut bash, &format!("{FUNCTIONS}{script}"))
}

#[test]
fn a_late_founder_among_two_serves() -> Result<()> {
    run("found 2; begin $OLD 0; shows 0 '.id == 0'; begin $NEW 1; votes 1; work")
}

#[test]
fn a_late_founder_among_three_serves() -> Result<()> {
    run("found 3; begin $OLD 0 1; work; begin $NEW 2; votes 2; stop 1; work")
}

#[test]
fn a_late_first_primary_among_four_serves() -> Result<()> {
    run("found 4; begin $OLD 1 2 3; work; begin $NEW 0; votes 0; stop 1; work")
}

#[test]
fn a_late_founder_among_six_serves_while_another_is_absent() -> Result<()> {
    run("found 6; begin $OLD 0 1 2 3; work; begin $NEW 4; votes 4; stop 1; work")
}

#[test]
fn a_mixed_founding_serves_under_a_released_primary() -> Result<()> {
    run("found 4; begin $OLD 0 1; begin $NEW 2 3; work; votes 2 3; stop 1; work")
}

#[test]
fn a_mixed_founding_serves_under_a_primary_of_today() -> Result<()> {
    run("found 4; begin $NEW 0 1; begin $OLD 2 3; work; votes 0 1; stop 3; work")
}

/// Only the first primary has shown a vote, and it loses its disk.
#[test]
fn a_founding_that_is_upgraded_before_it_has_a_quorum_serves() -> Result<()> {
    run(r"
        found 5
        # They may leave their view before a proposal has reached both backups.
        for try in {1..10}; do
            begin $OLD 1 2 0; $OLD/bftfs-node admin --timeout 5s --dir ca/client-admin list || :
            status 1 --json | jq -e '.counters.sent.prepare' &&
                status 2 --json | jq -e '.counters.sent.prepare' && break
            ((try < 10)); for it in 0 1 2; do lose $it; done
        done
        lose 0; stop 1 2; start $NEW 1 2; begin $NEW 0 3 4; work; recovers 0; stop 1; work
    ")
}

#[test]
fn a_new_key_takes_the_place_of_a_backup_and_another_is_added() -> Result<()> {
    run(r"
        found 4; begin $OLD 0 1 2 3; work
        lose 3; new_key 3 5 set 3; new_key 4 4 add; stop 2; work
    ")
}

#[test]
fn a_new_key_takes_the_place_of_the_primary() -> Result<()> {
    run("found 4; begin $OLD 0 1 2 3; work; lose 0; new_key 0 4 set 0; stop 2; work")
}

/// The other replica is no quorum, so this key could not recover.
#[test]
fn a_new_key_takes_the_place_of_one_of_two() -> Result<()> {
    run(r"
        found 2; mv ca/replica-1 ca/replica-9; begin $OLD 0 9; work
        new_key 1 2 set 1; work
    ")
}

#[test]
fn a_key_that_came_before_the_upgrade_and_starts_after_it_serves() -> Result<()> {
    run(r"
        found 2; mv ca/replica-1 ca/replica-9; begin $OLD 0 9; work
        address=127.0.0.1:$((PORT + 2)); $NEW/bftfs-certs replica --dir ca --address $address 1
        $OLD/bftfs-node admin --timeout 15s --dir ca/client-admin replica set 1 --unchecked \
            --certificate ca/replica-1/replica.crt --address $address || :
        shows 0 '.view >= 1000000000'; stop 0; start $NEW 0; begin $NEW 1; votes 1; work
    ")
}

#[test]
fn two_replicas_grow_to_four() -> Result<()> {
    run(r"
        found 2; begin $OLD 0 1; work
        for added in 2 3; do new_key $added $added add; work; done
        stop 0; work
    ")
}

#[test]
fn recover_mends_a_lost_disk_among_three() -> Result<()> {
    run(r"
        found 3; begin $OLD 0 1 2; work; lose 1
        $NEW/bftfs-node recover --dir ca/replica-1 --data data-1; start $NEW 1
        votes 1; stop 0; work
    ")
}

/// After a power cut, the others say at first that they have executed nothing.
#[test]
fn a_lost_disk_that_is_formatted_recovers() -> Result<()> {
    run(r"
        found 4; begin $OLD 0 1 2 3; work
        for it in 1 2 3; do shows $it '.last_executed > 0'; done
        lose 0; stop 1 2 3; begin $NEW 0; start $OLD 1 2 3; recovers 0; stop 2; work
    ")
}

/// The restarts between spare the ten minutes for which the others put off a second recovery.
#[test]
fn the_newest_key_among_three_serves_and_recovers_once_its_disk_is_lost() -> Result<()> {
    run(r"
        found 3; begin $OLD 0 1 2; work; lose 2; new_key 2 3 set 2
        stop 1; work; start $OLD 1; stop 0; work; start $OLD 0
        lose 2; begin $NEW 2; recovers 2; stop 1; work
    ")
}

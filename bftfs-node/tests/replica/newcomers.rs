//! Tests that a new data directory votes at once only if its key has had no other.

use std::fs;

use super::*;

/// The replica loses its whole machine, and gets its keys back.
fn format_again(cluster: &Cluster, id: usize) {
    fs::remove_dir_all(cluster.data(id)).unwrap();
    fs::remove_file(cluster.data(id).with_extension("ids")).unwrap();
    assert!(cluster.command_with("format", id, &cluster.data(id)).status().unwrap().success());
}

fn has_voted(status: &Value) -> bool {
    !status["counters"]["sent"]["prepare"].is_null()
}

fn has_recovered(cluster: &Cluster, id: usize) -> bool {
    fs::read_to_string(cluster.log(id)).unwrap().contains("may have voted")
}

#[test]
fn a_key_that_has_voted_recovers_although_no_other_replica_ran_at_first() {
    let mut cluster = Cluster::format(4, None, LEVEL);
    (0..3).for_each(|id| cluster.start_one(id));
    let alice = cluster.client("alice");
    mkdir(&alice, "before").unwrap();
    (0..3).for_each(|id| cluster.kill(id));
    format_again(&cluster, 2);

    // Replica 3 has never heard of it, and replica 0 is only one. The three are a quorum.
    [2, 3, 0].into_iter().for_each(|id| cluster.start_one(id));
    let answers =
        |status: &Value| status["counters"]["received"]["introduction"]["messages"].as_u64();
    cluster.wait_until(3, |status| status["is_new"] == false);
    cluster.wait_until(2, |status| answers(status) > Some(20));
    cluster.kill(2);
    cluster.start_one(2);
    let status = cluster.wait_until(2, |status| answers(status) > Some(20));
    assert!(status["is_new"] == true && !has_voted(&status), "{status}");
    assert!(status["unready"].to_string().contains("whether its key has voted"), "{status}");

    cluster.start_one(1);
    cluster.wait_until(2, |status| status["recovering"] == true);
    cluster.wait_until(2, |status| status["recovering"] == false);
    cluster.kill(0);
    assert_eq!(mkdir(&alice, "before"), Err(Errno::EEXIST));
}

#[test]
fn a_late_founder_votes_at_once_also_after_the_others_have_restarted() {
    let mut cluster = Cluster::format(4, None, LEVEL);
    (0..3).for_each(|id| cluster.start_one(id));
    let alice = cluster.client("alice");
    mkdir(&alice, "before").unwrap();
    (0..3).for_each(|id| cluster.kill(id));
    // With one replica away, no recovery could end.
    (1..4).for_each(|id| cluster.start_one(id));
    assert_eq!(mkdir(&alice, "before"), Err(Errno::EEXIST));
    assert!(has_voted(&cluster.status(3).unwrap()) && !has_recovered(&cluster, 3));
}

#[test]
fn the_fourth_founder_changes_no_view() {
    let mut cluster = Cluster::format(4, None, LEVEL);
    (0..3).for_each(|id| cluster.start_one(id));
    let alice = cluster.client("alice");
    mkdir(&alice, "before").unwrap();
    let view = cluster.status(0).unwrap()["view"].clone();
    cluster.start_one(3);
    let status = cluster.wait_until(3, |status| status["unready"].is_null());
    assert!(status["view"] == view && !has_recovered(&cluster, 3), "{status}");
}

#[test]
fn replicas_that_were_upgraded_vouch_for_no_key_of_that_time() {
    let mut cluster = Cluster::start(4);
    mkdir(&cluster.client("alice"), "before").unwrap();
    for id in 0..4 {
        cluster.wait_until(id, |status| status["last_executed"].as_u64() > Some(0));
    }
    for id in 0..4 {
        cluster.kill(id);
        // Release 0.5.0 has no such file.
        fs::remove_file(cluster.data(id).join("introductions")).unwrap();
    }
    format_again(&cluster, 3);
    cluster.start_all();
    cluster.wait_until(3, |status| status["is_new"] == false);
    assert!(has_recovered(&cluster, 3) && !has_recovered(&cluster, 0));
}

#[test]
fn a_late_founder_among_three_recovers_beside_replicas_that_were_upgraded() {
    let mut cluster = Cluster::format(3, None, LEVEL);
    (0..2).for_each(|id| cluster.start_one(id));
    let alice = cluster.client("alice");
    mkdir(&alice, "before").unwrap();
    for id in 0..2 {
        cluster.kill(id);
        fs::remove_file(cluster.data(id).join("introductions")).unwrap();
    }
    cluster.start_all();
    cluster.wait_until(2, |status| status["is_new"] == false && status["recovering"] == false);
    assert!(has_recovered(&cluster, 2));
    cluster.kill(0);
    assert_eq!(mkdir(&alice, "before"), Err(Errno::EEXIST));
}

#[test]
fn the_introductions_of_former_data_let_nobody_vote() {
    let mut cluster = Cluster::start(4);
    mkdir(&cluster.client("alice"), "before").unwrap();
    cluster.wait_until(3, |status| status["is_new"] == false);
    cluster.kill(3);
    let path = cluster.data(3).join("introductions");
    let former = fs::read(&path).unwrap();
    format_again(&cluster, 3);
    fs::write(&path, former).unwrap();
    cluster.start_one(3);
    cluster.wait_until(3, |status| status["is_new"] == false);
    assert!(has_recovered(&cluster, 3));
}

#[test]
fn a_replica_with_damaged_introductions_does_not_start() {
    let mut cluster = Cluster::start(4);
    let alice = cluster.client("alice");
    mkdir(&alice, "before").unwrap();
    cluster.wait_until(3, |status| status["is_new"] == false && status["last_executed"] != 0);
    cluster.kill(3);
    fs::write(cluster.data(3).join("introductions"), "").unwrap();
    let output = cluster.command(3).stderr(Stdio::piped()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("introductions is damaged"), "{said}");
}

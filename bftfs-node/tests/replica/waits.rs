//! Tests what `status` says that a replica waits for, and how a client's wait ends.

use std::fs;
use std::sync::mpsc;

use bftfs_config::ClusterFile;
use bftfs_proto::Digest;
use bftfs_proto::client::Failure;

use super::*;

#[test]
fn an_outage_is_not_held_against_the_primary() {
    let mut cluster = Cluster::start(4);
    let alice = cluster.client("alice");
    mkdir(&alice, "before").unwrap();
    let before = cluster.wait_until(0, |status| status["active"] == true);
    let primary = usize::try_from(before["primary"].as_u64().unwrap()).unwrap();
    let [backup, dead @ ..] = [1, 2, 3].map(|later| (primary + later) % 4);
    let slow = [primary, backup].map(|id| (id, slow_views(&cluster.status(id).unwrap())));
    dead.into_iter().for_each(|id| cluster.kill(id));
    let call = Call { credentials: Credentials::default(), operation: Operation::Null };
    alice.connection().submit(call, How::Ordered, drop);
    for (id, slow) in slow {
        let status = cluster.wait_until(id, |status| status["view"] != before["view"]);
        assert_eq!(slow_views(&status), slow, "{status}");
    }
}

fn slow_views(status: &Value) -> u64 {
    let all = status["slow_primaries"].as_array().unwrap();
    all.iter().map(|primary| primary["views"].as_u64().unwrap()).sum()
}

#[test]
fn a_repeated_recovery_names_the_view_that_it_waits_for() {
    let mut cluster = Cluster::start(4);
    tools::write_file(&cluster.client("alice"), "file", &[7; 50_000]);
    let says = |status: &Value, words| status["unready"].to_string().contains(words);
    for is_repeated in [false, true] {
        cluster.kill(3);
        fs::remove_dir_all(cluster.data(3)).unwrap();
        assert!(cluster.command_with("recover", 3, &cluster.data(3)).status().unwrap().success());
        cluster.start_one(3);
        cluster.wait_until(3, |status| {
            if is_repeated {
                says(status, "votes when view")
            } else {
                status["recovering"] == false
            }
        });
    }
}

#[test]
fn calls_fail_once_the_cluster_file_is_that_of_a_restored_cluster() {
    let mut cluster = Cluster::start(1);
    let alice = cluster.client("alice");
    mkdir(&alice, "before").unwrap();
    cluster.kill(0);
    let call = || Call { credentials: Credentials::default(), operation: Operation::Null };
    let (done, result) = mpsc::channel();
    alice.connection().submit(call(), How::Ordered, move |it| done.send(it).unwrap());
    let file = ClusterFile::load(&cluster_path(cluster.dir.path())).unwrap();
    fs::write(&file.path, ClusterFile { id: Digest([7; 32]), ..file.clone() }.to_toml()).unwrap();
    assert_eq!(result.recv_timeout(PATIENCE), Ok(Err(Failure::Superseded)));
    // Nor does it go back to the former cluster, whose changes it has given up.
    fs::write(&file.path, file.to_toml()).unwrap();
    cluster.start_one(0);
    assert_eq!(alice.connection().call(call(), How::Ordered), Err(Failure::Superseded));
    assert_eq!(alice.call(call().encode(), How::Ordered, PATIENCE), Err(Failure::Superseded));
}

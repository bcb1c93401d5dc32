//! Tests a replica that fetches a state of which all others have lost contents.

use bftfs_fs::Touch;

use super::salvage::{contents, flip, ino, read};
use super::store::{files_ending, pass_checkpoint};
use super::tools::write_file;
use super::*;

/// Flips the first bit of these bytes in a replica's packs, and empties its cache.
fn restart_with_flip(cluster: &mut Cluster, id: usize, bytes: &[u8]) {
    cluster.stop(id);
    assert!(files_ending(&cluster.data(id), "pack").iter().any(|pack| flip(pack, bytes)));
    cluster.replicas[id] = Some(cluster.command(id).spawn().unwrap());
    cluster.wait_until(id, |_| true);
}

#[test]
fn a_replica_catches_up_without_lost_contents_and_gets_them_when_they_are_back() {
    let mut cluster = Cluster::start(4);
    cluster.stop(3);
    let client = cluster.client("alice");
    ["lost", "intact"].iter().for_each(|name| write_file(&client, name, &contents(name)));
    (0..2).for_each(|_| pass_checkpoint(&cluster, &client));
    let goal = cluster.wait_until(0, |_| true)["last_stable"].as_u64();
    (0..3).for_each(|id| restart_with_flip(&mut cluster, id, &contents("lost")));

    let start = |cluster: &mut Cluster| {
        cluster.replicas[3] = Some(cluster.command(3).spawn().unwrap());
        cluster.wait_until(3, |it| {
            it["last_executed"].as_u64() >= goal && it["store"]["damaged"] == 1
        });
    };
    start(&mut cluster);
    cluster.stop(3);
    start(&mut cluster);
    let mut status = Command::new(env!("CARGO_BIN_EXE_bftfs-node"));
    status.args(["status", "--socket"]).arg(cluster.data(3).join("status.sock"));
    let said = String::from_utf8(status.output().unwrap().stdout).unwrap();
    assert!(said.contains("damaged") && !said.contains("Healthy"), "{said}");

    // No quorum is left without it.
    cluster.kill(2);
    let client = cluster.client("alice");
    let (ino, touch) = (ino(&client, "lost"), Touch::Never);
    let operation = Operation::Read { ino, offset: 0, length: 1, touch };
    let call = Call { credentials: Credentials::default(), operation }.encode();
    client.call(call, How::Read, Duration::from_secs(1)).unwrap_err();
    mkdir(&client, "after").unwrap();
    assert_eq!(read(&client, "intact", How::Read), Ok(contents("intact")));

    let mut rotten = contents("lost").to_vec();
    rotten[0] ^= 1;
    restart_with_flip(&mut cluster, 1, &rotten);
    assert_eq!(read(&client, "lost", How::Read), Ok(contents("lost")));
    cluster.wait_until(3, |status| status["store"]["damaged"] == 0);
}

//! Who can have a replica scrub its store over the network.

use bftfs_config::{ClusterFile, Identity};
use bftfs_net::{Event, Links};
use bftfs_proto::engine::To;
use bftfs_proto::message::Message;
use tokio::time::timeout;

use super::admin::done;
use super::*;

/// Asks the only replica for this scrub until it says that it is done, or has received so many
/// questions. Returns the number of passes that were ever requested of its store.
fn scrub(cluster: &Cluster, who: &str, number: u64, questions: u64) -> u64 {
    let (certificate, key) = leaf_paths(cluster.dir.path(), &Subject::Client(who.into()));
    let file = ClusterFile::load(&cluster_path(cluster.dir.path())).unwrap();
    let count =
        |path| cluster.status(0).unwrap().pointer(path).map_or(0, |it| it.as_u64().unwrap());
    let received = || count("/counters/received/scrub/messages");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let identity = Identity::load(&certificate, &key).unwrap();
        let (links, _, mut events) = Links::client(&file, &identity).unwrap();
        let (started, before, mut is_done) = (Instant::now(), received(), false);
        while !is_done && received() - before < questions {
            assert!(started.elapsed() < PATIENCE, "scrub {number} of {who} does not end");
            links.send(To::Replicas, &Message::Scrub(number));
            let event = timeout(Duration::from_millis(100), events.recv()).await;
            is_done = matches!(event, Ok(Event::Message(_, answer))
                if matches!(*answer, Message::ScrubProgress(it) if it.is_done));
        }
        links.close().await;
    });
    count("/store/scrub/requested")
}

#[test]
fn only_an_administrator_who_needs_no_approvals_begins_a_pass_and_one_for_each_number() {
    let cluster = Cluster::start(1);
    assert_eq!(scrub(&cluster, "alice", 1, 8), 0);
    assert_eq!([1, 1, 2].map(|number| scrub(&cluster, "admin", number, u64::MAX)), [1, 1, 2]);
    done(&cluster, &["set", "alice", "--admin"]);
    done(&cluster, &["approvals", "2"]);
    assert_eq!(scrub(&cluster, "admin", 3, 8), 2);
}

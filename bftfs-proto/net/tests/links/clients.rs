//! A whole client on its links: what it makes of refusals, and whom it reaches.

use bftfs_client::{ClientHandle, Connection, Readiness};
use bftfs_proto::client::{Failure, How};
use tokio::task::spawn_blocking;

use super::*;

/// A client whose calls leave the test's thread to the replicas.
struct Alice(ClientHandle);

impl Alice {
    fn spawn(dir: &Dir) -> Self {
        let (certificate, key) = support::files(dir.path(), &Subject::Client("alice".into()));
        let cluster = bftfs_certs::cluster_path(dir.path());
        Self(ClientHandle::spawn(&cluster, &certificate, &key).unwrap())
    }

    async fn call(&self, timeout: Duration) -> Result<Bytes, Failure> {
        let client = self.0.clone();
        spawn_blocking(move || client.call(Bytes::new(), How::Ordered, timeout)).await.unwrap()
    }

    async fn ready(&self, timeout: Duration) -> Readiness {
        let client = self.0.clone();
        spawn_blocking(move || client.ready(timeout)).await.unwrap()
    }
}

#[tokio::test]
async fn a_revoked_client_is_cut_off_at_once_and_told_so() {
    let dir = Dir::new(1);
    let mut zero = Node::replica(&dir, 0);
    let client = Alice::spawn(&dir);
    zero.connected(&[ALICE]).await;
    let mut bob = Node::client(&dir, "bob");
    bob.connected(&[R0]).await;
    let patience = bound(Duration::from_secs(60));
    let waiting = client.call(patience);
    let revoke = async {
        while !matches!(next(&mut zero).await, Event::Message(ALICE, _)) {}
        zero.links.set_standings([(ClientId(1), standing(None, true))].into());
    };
    let both = async { tokio::join!(waiting, revoke) };
    let (called, ()) =
        tokio::time::timeout(bound(Duration::from_secs(10)), both).await.expect("at once");
    assert_eq!(called, Err(Failure::Refused));
    let refused = |counters: bftfs_net::counters::CounterReport| {
        counters.rejects.keys().any(|why| why.contains("the access of client 1 was revoked"))
    };
    support::until(|| refused(zero.links.counters())).await;
    let called = tokio::time::timeout(bound(Duration::from_secs(10)), client.call(patience)).await;
    assert_eq!(called.expect("at once"), Err(Failure::Refused));
    bob.links.send(To::Replicas, &read(7));
    let bobs = async { while next_message(&mut zero).await.0 == ALICE {} };
    tokio::time::timeout(bound(Duration::from_secs(5)), bobs).await.expect("others are served");
    // Its access is restored, and it reconnects by itself.
    zero.links.set_standings([(ClientId(1), standing(None, false))].into());
    assert!(client.ready(bound(Duration::from_secs(10))).await.is_ready());
    let called = client.call(Duration::from_millis(200)).await;
    assert_eq!(called, Err(Failure::Deadline), "no quorum");
}

#[tokio::test]
async fn a_client_that_repeats_each_refused_call_is_admitted_again() {
    fn repeat(connection: Connection) {
        connection.clone().send(Bytes::new(), How::Ordered, Duration::from_hours(1), |result| {
            if result == Err(Failure::Refused) {
                repeat(connection);
            }
        });
    }
    let dir = Dir::new(1);
    let zero = Node::replica(&dir, 0);
    zero.links.set_standings([(ClientId(1), standing(None, true))].into());
    let client = Alice::spawn(&dir);
    assert_eq!(client.call(bound(Duration::from_secs(10))).await, Err(Failure::Refused));
    repeat(client.0.connection());
    zero.links.set_standings([(ClientId(1), standing(None, false))].into());
    assert!(client.ready(bound(Duration::from_secs(10))).await.is_ready());
}

#[tokio::test]
async fn a_liar_and_a_laggard_do_not_take_a_clients_access_away() {
    let dir = Dir::new(4);
    let [liar, laggard, honest, late] = [0, 1, 2, 3].map(|id| Node::replica(&dir, id));
    let other = dir.file().clients[&ClientId(2)].key;
    let revoked: BTreeMap<_, _> = [(ClientId(1), standing(None, true))].into();
    liar.links.set_standings(revoked.clone());
    // It has not yet executed the operation that lets the client in again.
    late.links.set_standings(revoked.clone());
    // It has not yet executed the operation that sets the client's key.
    laggard.links.set_standings([(ClientId(1), standing(Some(other), false))].into());
    let client = Alice::spawn(&dir);
    let call = |seconds| client.call(Duration::from_secs(seconds));
    assert_eq!(call(4).await, Err(Failure::Deadline), "one of them may lie");
    honest.links.set_standings(revoked);
    let called = tokio::time::timeout(bound(Duration::from_secs(10)), call(60)).await;
    assert_eq!(called.expect("at once"), Err(Failure::Refused));
}

#[tokio::test]
async fn a_clients_link_asks_for_the_members_before_the_client_knows_of_it() {
    let dir = Dir::new(4);
    let mut zero = Node::replica(&dir, 0);
    let _client = Alice::spawn(&dir);
    for _ in ["the link", "the client"] {
        assert_eq!(next_message(&mut zero).await, (ALICE, Message::AskMembers(0)));
    }
}

#[tokio::test]
async fn a_client_says_which_replicas_answered() {
    let dir = Dir::new(4);
    let client = Alice::spawn(&dir);
    let text = client.ready(Duration::from_millis(50)).await.to_string();
    assert!(text.starts_with("no replica answered; replica 0 did not ("), "{text}");
    let _up = [Node::replica(&dir, 0), Node::replica(&dir, 1)];
    let both = async { while client.ready(Duration::from_millis(50)).await.answered.len() < 2 {} };
    tokio::time::timeout(bound(Duration::from_secs(10)), both).await.expect("two replicas answer");
    let readiness = client.ready(Duration::from_millis(500)).await;
    assert!(!readiness.is_ready());
    let text = readiness.to_string();
    assert!(text.starts_with("replicas 0, 1 answered; replica 2 did not ("), "{text}");
    assert!(text.ends_with("; a quorum of 3 is needed"), "{text}");
    let _third = Node::replica(&dir, 2);
    let readiness = client.ready(bound(Duration::from_secs(10))).await;
    assert_eq!(readiness.answered, [0, 1, 2].map(ReplicaId), "{readiness}");
    let deadline = Duration::from_millis(200);
    let called = client.call(deadline).await;
    assert_eq!(called, Err(Failure::Deadline), "no quorum");
}

//! Links over real sockets on loopback: admission, delivery, limits and reconnection.

#[path = "links/addresses.rs"]
mod addresses;
#[path = "links/clients.rs"]
mod clients;
#[path = "links/compression.rs"]
mod compression;
#[path = "links/expiry.rs"]
mod expiry;
#[path = "links/files.rs"]
mod files;
#[path = "links/joint.rs"]
mod joint;
#[path = "links/settings.rs"]
mod settings;
#[path = "links/strangers.rs"]
mod strangers;
mod support;
#[path = "../../../bftfs-mount/tests/mount/timing.rs"]
mod timing;

use std::collections::BTreeMap;
use std::time::Duration;

use bftfs_certs::{Authority, Period, Subject, make_client, renew};
use bftfs_config::ClusterFile;
use bftfs_config::identity::{Certificate, public_key};
use bftfs_net::links::LinksError;
use bftfs_net::{Event, Standing};
use bftfs_proto::Digest;
use bftfs_proto::engine::To;
use bftfs_proto::message::{Data, Message, Read, Tag, Vote};
use bftfs_proto::types::{ClientId, Principal, ReplicaId, Seq, SessionId, View};
use bytes::Bytes;
use support::{Dir, Node, PERIOD, next, next_message};
use timing::bound;

const R0: Principal = Principal::Replica(ReplicaId(0));
const R1: Principal = Principal::Replica(ReplicaId(1));
const ALICE: Principal = Principal::Client(ClientId(1));
const BOB: Principal = Principal::Client(ClientId(2));

fn vote(seq: u64) -> Message {
    Message::Prepare(vec![Vote { view: View(0), seq: Seq(seq), digest: Digest::ZERO }])
}

fn read(number: u64) -> Message {
    read_in(1, number)
}

fn read_in(session: u64, number: u64) -> Message {
    let (session, operation) = (SessionId(session), Bytes::from_static(b"an operation"));
    Message::Read(Read { session, number, operation, replier: ReplicaId(0) })
}

#[tokio::test]
async fn replicas_and_clients_exchange_messages() {
    let dir = Dir::new(4);
    let mut zero = Node::replica(&dir, 0);
    let mut one = Node::replica(&dir, 1);
    let mut alice = Node::client(&dir, "alice");
    zero.connected(&[R1, ALICE]).await;
    one.connected(&[R0, ALICE]).await;
    alice.connected(&[R0, R1]).await;

    let block = Message::Data(Data::Block(Digest::ZERO, Bytes::from(vec![7; 1 << 20])));
    one.links.send(To::Replicas, &block);
    one.links.send(To::One(R0), &vote(1));
    let mut got = [next_message(&mut zero).await, next_message(&mut zero).await];
    got.sort_by_key(|(_, message)| *message == block);
    assert_eq!(got, [(R1, vote(1)), (R1, block)]);

    zero.links.send(To::One(R1), &vote(2));
    assert_eq!(next_message(&mut one).await, (R0, vote(2)));
    for number in 0..1000 {
        alice.links.send(To::Replicas, &read(number));
    }
    for node in [&mut zero, &mut one] {
        for number in 0..1000 {
            assert_eq!(next_message(node).await, (ALICE, read(number)));
        }
    }
    let (sent, received) = (alice.links.counters(), zero.links.counters());
    assert_eq!(sent.sent["read"].messages, 2000);
    assert_eq!(sent.unsent["replica 2"], 1000, "{sent:?}");
    assert_eq!(received.received["read"].messages, 1000);
    assert_eq!(received.received["read"].bytes, sent.sent["read"].bytes / 2);
    assert!(received.rejects.is_empty(), "{:?}", received.rejects);
}

#[tokio::test]
async fn an_answer_goes_to_the_mount_that_asked_and_to_no_other_of_its_certificate() {
    let dir = Dir::new(1);
    let mut zero = Node::replica(&dir, 0);
    let [mut one, mut two, mut new] = [(); 3].map(|()| Node::client(&dir, "alice"));
    zero.connected(&[ALICE; 3]).await;
    let open = Message::Ask(Tag::Open(5));
    // The second mount mentions the first one's session, and then its own.
    for mount in [&mut one, &mut two, &mut new] {
        mount.connected(&[R0]).await;
    }
    let asked = [(&two, read_in(1, 6)), (&one, read_in(1, 7)), (&two, read_in(2, 7))];
    for (mount, message) in asked {
        mount.links.send(To::One(R0), &message);
        assert_eq!(next_message(&mut zero).await, (ALICE, message));
    }
    one.links.send(To::One(R0), &open);
    assert_eq!(next_message(&mut zero).await, (ALICE, open));
    // No connection has mentioned session 3.
    let replies = [1, 2, 3].map(|session| support::reply(Tag::Read(SessionId(session), 1)));
    let opened = support::reply(Tag::Open(5));
    let nudge = Message::Nudge(SessionId(2), Bytes::from_static(b"your turn"));
    for message in replies.iter().chain([&opened, &nudge]) {
        zero.links.send(To::One(ALICE), message);
    }
    let [first, second, _] = replies;
    // A mount that lost its connection may not have sent anything on the new one.
    let expected = [
        (&mut one, vec![first, opened]),
        (&mut two, vec![second, nudge.clone()]),
        (&mut new, vec![nudge]),
    ];
    for (mount, messages) in expected {
        for message in messages {
            assert_eq!(next_message(mount).await, (R0, message));
        }
    }
    assert_eq!(zero.links.counters().unsent["client 1"], 1);
    // The mount reconnects and asks again.
    one.links.close().await;
    new.links.send(To::One(R0), &read_in(1, 8));
    assert_eq!(next_message(&mut zero).await, (ALICE, read_in(1, 8)));
    let again = support::reply(Tag::Read(SessionId(1), 8));
    zero.links.send(To::One(ALICE), &again);
    assert_eq!(next_message(&mut new).await, (R0, again));
}

#[tokio::test]
async fn a_client_that_does_not_read_its_replies_is_disconnected() {
    let dir = Dir::new(1);
    let mut zero = Node::replica(&dir, 0);
    let [mut bob, mut alice] = ["bob", "alice"].map(|name| Node::client(&dir, name));
    zero.connected(&[ALICE, BOB]).await;
    for mount in [&mut bob, &mut alice] {
        mount.connected(&[R0]).await;
        mount.links.send(To::One(R0), &read(1));
        next_message(&mut zero).await;
    }
    let result = Bytes::from(vec![7; 1 << 20]);
    let answer = support::reply_of(Tag::Read(SessionId(1), 1), result);
    // Alice no longer reads from her links.
    let cut = async {
        loop {
            zero.links.send(To::One(ALICE), &answer);
            tokio::time::sleep(Duration::from_millis(10)).await;
            // A busy machine may connect more than once.
            if let Some(Event::Disconnected(who)) = zero.events.try_recv() {
                break assert_eq!(who, ALICE);
            }
        }
    };
    tokio::time::timeout(bound(Duration::from_secs(10)), cut).await.expect("it is closed");
    // A busy machine may connect Bob again. So he asks until he is answered.
    let served = async {
        let mut asking = tokio::time::interval(Duration::from_millis(200));
        loop {
            tokio::select! {
                _ = asking.tick() => bob.links.send(To::One(R0), &read(1)),
                _ = next_message(&mut zero) => zero.links.send(To::One(BOB), &answer),
                got = next_message(&mut bob) => break got,
            }
        }
    };
    assert_eq!(served.await, (R0, answer.clone()));
}

#[tokio::test]
async fn the_queue_of_a_client_does_not_grow_with_its_connections() {
    let dir = Dir::new(1);
    let mut zero = Node::replica(&dir, 0);
    let mut mounts = Vec::new();
    for session in 1..=8 {
        let mut mount = Node::client(&dir, "alice");
        zero.connected(&[ALICE]).await;
        mount.connected(&[R0]).await;
        mount.links.send(To::One(R0), &read_in(session, 1));
        next_message(&mut zero).await;
        mounts.push(mount);
    }
    let result = Bytes::from(vec![7; 1 << 20]);
    for k in 0..96 {
        let tag = Tag::Read(SessionId(1 + k % 8), 1);
        zero.links.send(To::One(ALICE), &support::reply_of(tag, result.clone()));
        assert!(zero.links.waiting(ALICE) <= 32 << 20, "after {k} answers");
    }
    assert_eq!(zero.links.counters().unsent["client 1"], 96 - 31);
}

#[tokio::test]
async fn unfinished_handshakes_do_not_keep_a_mount_out() {
    let dir = Dir::new(1);
    let mut zero = Node::replica(&dir, 0);
    let alice = support::files(dir.path(), &Subject::Client("alice".into()));
    // A handshake is only evicted while all slots are in use. Strangers also time out, so on a
    // busy machine the mount may find a free slot. It then has to get in once more.
    let mut mounts = Vec::new();
    for _ in 0..20 {
        let evicted = || zero.links.counters().rejects.get("nobody: too many handshakes").copied();
        let (earlier, mut strangers) = (evicted(), Vec::new());
        // Few at a time, so that the replica's socket drops none of their packets.
        while evicted() == earlier && strangers.len() < 32 {
            strangers.push(support::loiter(&dir, 0, 4).await);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let before = evicted();
        mounts.push(support::dial(&dir, &alice, 0).await.expect("the first attempt succeeds"));
        let was_full = before > earlier && evicted() > before;
        zero.connected(&[ALICE]).await;
        if was_full {
            return;
        }
    }
    panic!("the strangers never had all slots when the mount came");
}

#[tokio::test]
async fn connections_per_client_are_limited() {
    let dir = Dir::new(1);
    let mut zero = Node::replica(&dir, 0);
    let alice = support::files(dir.path(), &Subject::Client("alice".into()));
    let mut held = Vec::new();
    for _ in 0..32 {
        held.push(support::dial(&dir, &alice, 0).await.unwrap());
    }
    zero.connected(&[ALICE; 32]).await;
    let refused = support::dial(&dir, &alice, 0).await.map(|_| ()).unwrap_err();
    assert!(refused.contains("too many connections of this client"), "{refused}");
    assert_eq!(zero.links.counters().rejects["client 1: too many connections"], 1);
    let _bob = Node::client(&dir, "bob");
    zero.connected(&[Principal::Client(ClientId(2))]).await;
    assert!(held.iter().all(|(_, connection)| connection.close_reason().is_none()));
}

#[tokio::test]
async fn wrong_certificates_are_refused_and_counted() {
    let dir = Dir::new(4);
    let other = Dir::new(4);
    let authority = Authority::load(dir.path(), "dev").unwrap();
    let expired = Period { from: PERIOD.from, to: PERIOD.from + Duration::from_secs(60) };
    let old = dir.pin_leaf(&authority, "old", expired);
    let stranger = dir.leaf(&authority, "stranger", Period::days(1).unwrap());
    let mut one = Node::replica(&dir, 1);

    let cases = [
        (support::files(other.path(), &Subject::Client("alice".into())), "another authority"),
        (old, "expired"),
        (stranger, "its key is not in the cluster file"),
        (support::files(dir.path(), &Subject::Replica(ReplicaId(0))), "that of replica 0"),
        (support::files(dir.path(), &Subject::Replica(ReplicaId(1))), "that of replica 1"),
    ];
    for (leaf, reason) in cases {
        let refused = support::dial(&dir, &leaf, 1).await.unwrap_err();
        assert!(!refused.is_empty());
        let rejects = one.links.counters().rejects;
        let counted = rejects.iter().any(|(why, n)| why.contains(reason) && *n == 1);
        assert!(counted, "{reason}: {refused}; {rejects:?}");
    }
    let _alice = Node::client(&dir, "alice");
    one.connected(&[ALICE]).await;
}

#[tokio::test]
async fn the_dialled_replica_must_present_its_own_certificate() {
    let dir = Dir::new(2);
    let mut zero = Node::replica(&dir, 0);
    let mut file = dir.file();
    file.replicas[1].address = file.replicas[0].address;
    let mut alice = Node::client_of(&dir, &file, "alice");
    alice.connected(&[R0]).await;
    zero.connected(&[ALICE]).await;
    support::until(|| alice.links.failures().contains_key(&ReplicaId(1))).await;
    // Its certificate already has the wrong name, so the pinned key is not checked.
    let rejects = alice.links.counters().rejects;
    assert!(rejects.keys().all(|why| why.starts_with("replica 1: ")), "{rejects:?}");
    assert!(!rejects.is_empty());
}

#[tokio::test]
async fn a_replicas_certificate_is_no_clients() {
    let dir = Dir::new(4);
    let identity = dir.identity(&Subject::Replica(ReplicaId(3)));
    let error = bftfs_net::Links::client(&dir.file(), &identity).map(|_| ()).unwrap_err();
    assert_eq!(
        error.to_string().split(": ").last().unwrap().split("the certificate").last().unwrap(),
        format!(
            " {} is that of replica 3, not of a client",
            support::files(dir.path(), &Subject::Replica(ReplicaId(3))).0.display()
        )
    );
    // Who has the key may dial, but is a replica and may only say what replicas say.
    let mut zero = Node::replica(&dir, 0);
    let mut three = Node::replica(&dir, 3);
    zero.connected(&[Principal::Replica(ReplicaId(3))]).await;
    three.connected(&[R0]).await;
    three.links.send(To::One(R0), &read(1));
    support::until(|| zero.links.counters().rejects.get("replica 3: Role") == Some(&1)).await;
}

#[tokio::test]
async fn garbage_and_oversized_frames_cost_only_their_connection() {
    let dir = Dir::new(4);
    let mut zero = Node::replica(&dir, 0);
    let mut bob = Node::client(&dir, "bob");
    bob.connected(&[R0]).await;
    zero.connected(&[Principal::Client(ClientId(2))]).await;
    let alice = support::files(dir.path(), &Subject::Client("alice".into()));
    let oversized = [&[0][..], &u32::MAX.to_le_bytes()].concat();
    let garbage = [&[0][..], &32_u32.to_le_bytes(), &[0xaa; 32]].concat();
    let short = [&[1][..], &3_u32.to_le_bytes(), &[0; 3]].concat();
    let unknown_class = vec![9, 0, 0, 0, 0];
    let cases =
        [(oversized, "Size"), (garbage, "Mac"), (short, "Size"), (unknown_class, "Malformed")];
    for (bytes, reason) in cases {
        let before = zero.links.counters().rejects;
        let (_endpoint, connection) = support::dial(&dir, &alice, 0).await.unwrap();
        let mut stream = connection.open_uni().await.unwrap();
        stream.write_all(&bytes).await.unwrap();
        let closed = tokio::time::timeout(bound(Duration::from_secs(5)), connection.closed()).await;
        assert!(closed.unwrap().to_string().contains("bad frame"), "{reason}");
        let name = format!("client 1: {reason}");
        let counted = zero.links.counters().rejects[&name];
        assert_eq!(counted, before.get(&name).unwrap_or(&0) + 1, "{reason}");
        bob.links.send(To::Replicas, &read(7));
        assert_eq!(next_message(&mut zero).await, (Principal::Client(ClientId(2)), read(7)));
    }
}

#[tokio::test]
async fn a_restarted_replica_is_found_again() {
    let dir = Dir::new(2);
    let mut zero = Node::replica(&dir, 0);
    let mut one = Node::replica(&dir, 1);
    let mut alice = Node::client(&dir, "alice");
    zero.connected(&[R1, ALICE]).await;
    one.connected(&[R0, ALICE]).await;
    alice.connected(&[R0, R1]).await;
    zero.links.close().await;
    drop(zero);
    for node in [&mut one, &mut alice] {
        assert!(matches!(next(node).await, Event::Disconnected(R0)));
    }
    let address = dir.file().replicas[0].address;
    support::until(|| std::net::UdpSocket::bind(address).is_ok()).await;
    let mut zero = Node::replica(&dir, 0);
    for node in [&mut one, &mut alice] {
        node.connected(&[R0]).await;
    }
    zero.connected(&[R1, ALICE]).await;
    one.links.send(To::One(R0), &vote(3));
    assert_eq!(next_message(&mut zero).await, (R1, vote(3)));
}

/// After a conversation, one side has the last word, and the other only acknowledges it.
#[tokio::test]
async fn a_replica_that_has_nothing_to_acknowledge_is_not_reported() {
    let dir = Dir::new(2);
    let (mut zero, mut one) = (Node::replica(&dir, 0), Node::replica(&dir, 1));
    one.connected(&[R0]).await;
    zero.connected(&[R1]).await;
    for last in 10..18 {
        for number in 0..last {
            one.links.send(To::One(R0), &vote(number));
            assert_eq!(next_message(&mut zero).await, (R1, vote(number)));
            zero.links.send(To::One(R1), &vote(number));
            assert_eq!(next_message(&mut one).await, (R0, vote(number)));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        for node in [&mut zero, &mut one] {
            let quiet = tokio::time::timeout(Duration::from_millis(150), next(node)).await;
            assert!(quiet.is_err(), "{quiet:?}");
        }
    }
}

#[tokio::test]
async fn a_replica_that_acknowledges_nothing_is_reported() {
    let dir = Dir::new(2);
    let mut zero = Node::replica(&dir, 0);
    let mut file = dir.file();
    let proxy = support::Proxy::start(file.replicas[0].address).await;
    file.replicas[0].address = proxy.address;
    let mut one = Node::replica_of(&dir, &file, 1);
    one.connected(&[R0]).await;
    zero.connected(&[R1]).await;
    one.links.send(To::One(R0), &vote(1));
    assert_eq!(next_message(&mut zero).await, (R1, vote(1)));
    // It has nothing to say, but acknowledges what it hears.
    let quiet = tokio::time::timeout(Duration::from_millis(500), next(&mut one)).await;
    assert!(quiet.is_err(), "{quiet:?}");
    proxy.lose_what_is_connected();
    // The other side would soon replace the connection.
    zero.links.send(To::One(R1), &vote(2));
    assert!(matches!(next(&mut zero).await, Event::Silent(ReplicaId(1))));
}

#[tokio::test]
async fn a_connection_on_which_nothing_comes_back_is_replaced_long_before_it_times_out() {
    let dir = Dir::new(1);
    let mut zero = Node::replica(&dir, 0);
    let mut file = dir.file();
    let proxy = support::Proxy::start(file.replicas[0].address).await;
    file.replicas[0].address = proxy.address;
    let mut alice = Node::client_of(&dir, &file, "alice");
    alice.connected(&[R0]).await;
    zero.connected(&[ALICE]).await;
    alice.links.send(To::Replicas, &read(1));
    assert_eq!(next_message(&mut zero).await, (ALICE, read(1)));
    proxy.lose_what_is_connected();
    alice.links.send(To::Replicas, &read(2));
    // QUIC would notice after ten seconds.
    let found = async {
        assert!(matches!(next(&mut alice).await, Event::Disconnected(R0)));
        alice.connected(&[R0]).await;
    };
    tokio::time::timeout(bound(Duration::from_secs(5)), found).await.expect("a new connection");
    alice.links.send(To::Replicas, &read(3));
    assert_eq!(next_message(&mut zero).await, (ALICE, read(3)));
}

#[tokio::test]
async fn a_taken_port_is_named() {
    let dir = Dir::new(1);
    let zero = Node::replica(&dir, 0);
    let identity = dir.identity(&Subject::Replica(ReplicaId(0)));
    let error = bftfs_net::Links::serve(&dir.file(), &identity, ReplicaId(0)).map(|_| ());
    let address = dir.file().replicas[0].address;
    assert!(matches!(error, Err(LinksError::InUse { address: taken }) if taken == address));
    drop(zero);
}

#[tokio::test]
async fn a_certificate_that_was_renewed_is_shown_without_a_restart() {
    let dir = Dir::new(1);
    let _zero = Node::replica(&dir, 0);
    let alice = support::files(dir.path(), &Subject::Client("alice".into()));
    let shown = async || {
        let (_endpoint, connection) = support::dial(&dir, &alice, 0).await.unwrap();
        let chain = connection.peer_identity().unwrap();
        chain.downcast::<Vec<rustls::pki_types::CertificateDer<'static>>>().unwrap()
    };
    let before = shown().await;
    assert_eq!(shown().await, before);
    let zero = Subject::Replica(ReplicaId(0));
    renew(dir.path(), std::slice::from_ref(&zero), 77).unwrap();
    let after = shown().await;
    assert_ne!(after, before);
    assert_eq!(public_key(&after[0]), public_key(&before[0]));
    // A certificate with another key and a truncated file are not used.
    let (path, _) = support::files(dir.path(), &zero);
    let whole = std::fs::read(&path).unwrap();
    for wrong in [std::fs::read(&alice.0).unwrap(), whole[..99].to_vec()] {
        std::fs::write(&path, wrong).unwrap();
        assert_eq!(shown().await, after);
    }
}

#[tokio::test]
async fn a_new_ca_is_trusted_without_a_restart_and_then_alone() {
    let dir = Dir::new(1);
    let zero = Node::replica(&dir, 0);
    bftfs_certs::new_ca(dir.path()).unwrap();
    // Both ends still have certificates of the old CA.
    Node::client(&dir, "alice").connected(&[R0]).await;
    let alice = Subject::Client("alice".into());
    renew(dir.path(), &[Subject::Replica(ReplicaId(0)), alice], 77).unwrap();
    Node::client(&dir, "bob").connected(&[R0]).await;
    bftfs_certs::finish_new_ca(dir.path()).unwrap();
    Node::client(&dir, "alice").connected(&[R0]).await;
    let bob = Node::client(&dir, "bob");
    let refused = |why: &String| why.contains("certificate of another authority");
    support::until(|| zero.links.counters().rejects.keys().any(refused)).await;
    let told = |why: &bftfs_net::LinkFailure| {
        why.to_string().contains("it does not trust the CA of our certificate")
    };
    support::until(|| bob.links.failures().values().any(told)).await;
}

#[tokio::test]
async fn a_client_with_the_file_of_another_cluster_is_told() {
    let dir = Dir::new(1);
    let _zero = Node::replica(&dir, 0);
    let other = ClusterFile { id: Digest([7; 32]), ..dir.file() };
    std::fs::write(&other.path, other.to_toml()).unwrap();
    let alice = Node::client(&dir, "alice");
    support::until(|| {
        let failures = alice.links.failures();
        failures
            .get(&ReplicaId(0))
            .is_some_and(|why| why.to_string().contains("its cluster has another id"))
    })
    .await;
}

#[tokio::test]
async fn a_replica_chooses_a_wire_version_and_tells_the_first_release_what_to_do() {
    let dir = Dir::new(1);
    let _zero = Node::replica(&dir, 0);
    let alice = support::files(dir.path(), &Subject::Client("alice".into()));
    let [later, today] = [9, 8].map(|version| format!("bftfs/{version} {}", dir.file().id));
    support::dial_offering(&dir, &alice, 0, &[&later, &today, "bftfs/1"]).await.unwrap();
    let told = support::dial_offering(&dir, &alice, 0, &["bftfs/1"]).await.unwrap_err();
    assert!(told.contains("speaks bftfs/1 (release 0905bbe) and the other bftfs/8"), "{told}");
    assert!(told.contains("docs/upgrading.md"), "{told}");
}

#[tokio::test]
async fn a_peer_of_one_wire_version_connects_or_learns_that_its_cluster_is_another() {
    let dir = Dir::new(1);
    let _zero = Node::replica(&dir, 0);
    let alice = support::files(dir.path(), &Subject::Client("alice".into()));
    for version in ["bftfs/7", "bftfs/8"] {
        let [own, other] = [dir.file().id, Digest::ZERO].map(|id| format!("{version} {id}"));
        support::dial_offering(&dir, &alice, 0, &[&own, version, "bftfs/1"]).await.unwrap();
        let told = support::dial_offering(&dir, &alice, 0, &[&other, version, "bftfs/1"]).await;
        assert!(told.unwrap_err().contains("its cluster has another id"), "{version}");
    }
}

#[tokio::test]
async fn a_client_tells_an_old_release_from_another_cluster() {
    for (name, told) in [
        ("bftfs/1", "bftfs/1 (release 0905bbe)"),
        ("bftfs/5 ID", "bftfs/5 (release 0.4.0 or earlier)"),
        ("bftfs/6 ID", "bftfs/6 (release 0.4.0 or earlier)"),
        ("bftfs/6", "another id"),
        ("bftfs/7", "another id"),
    ] {
        let dir = Dir::new(1);
        let _zero = support::accept_only(&dir, &name.replace("ID", &dir.file().id.to_string()));
        let mut alice = Node::client(&dir, "alice");
        support::until(|| {
            alice.links.failures().values().any(|why| why.to_string().contains(told))
        })
        .await;
        assert!(alice.events.try_recv().is_none(), "there was no link");
    }
}

#[tokio::test]
async fn a_replica_gets_only_the_messages_of_its_wire_version() {
    for (version, kinds) in [(7, &["ask"][..]), (8, &["ask", "scrub"])] {
        let dir = Dir::new(1);
        let _zero = support::accept_only(&dir, &format!("bftfs/{version} {}", dir.file().id));
        let mut alice = Node::client(&dir, "alice");
        alice.connected(&[R0]).await;
        alice.links.send(To::One(R0), &Message::Scrub(1));
        assert_eq!(alice.links.carries(ReplicaId(0), &Message::Scrub(1)), version == 8);
        alice.links.send(To::One(R0), &Message::Ask(Tag::Open(5)));
        assert_eq!(alice.links.counters().sent.into_keys().collect::<Vec<_>>(), kinds);
    }
}

/// A client's entry in the agreed state.
fn standing(key: Option<bftfs_proto::auth::PublicKey>, revoked: bool) -> Standing {
    Standing { key, revoked }
}

#[tokio::test]
async fn a_client_that_only_the_state_knows_is_let_in_while_it_does() {
    let dir = Dir::new(1);
    let mut zero = Node::replica(&dir, 0);
    make_client(dir.path(), "carol", 1).unwrap();
    let carol = support::files(dir.path(), &Subject::Client("carol".into()));
    support::dial(&dir, &carol, 0).await.unwrap_err();
    let key = Certificate::load(&carol.0).unwrap().key;
    zero.links.set_standings([(ClientId(9), standing(Some(key), false))].into());
    let (_endpoint, held) = support::dial(&dir, &carol, 0).await.unwrap();
    zero.connected(&[Principal::Client(ClientId(9))]).await;
    // A replica's key cannot be given to a client.
    let one = dir.file().replicas[0].key;
    zero.links.set_standings([(ClientId(9), standing(Some(one), false))].into());
    let closed = tokio::time::timeout(bound(Duration::from_secs(5)), held.closed()).await.unwrap();
    assert!(closed.to_string().contains("was revoked or changed"), "{closed}");
    support::dial(&dir, &carol, 0).await.unwrap_err();
}

#[tokio::test]
async fn a_listed_client_stays_itself_when_another_is_given_its_key() {
    let dir = Dir::new(1);
    let mut zero = Node::replica(&dir, 0);
    let alices = dir.file().clients[&ClientId(1)].key;
    zero.links.set_standings([(ClientId(9), standing(Some(alices), false))].into());
    let _alice = Node::client(&dir, "alice");
    zero.connected(&[ALICE]).await;
}

#[tokio::test]
async fn a_listed_client_stays_connected_when_the_state_gets_its_key() {
    let dir = Dir::new(1);
    let mut zero = Node::replica(&dir, 0);
    let mut alice = Node::client(&dir, "alice");
    zero.connected(&[ALICE]).await;
    alice.connected(&[R0]).await;
    let key = dir.file().clients[&ClientId(1)].key;
    zero.links.set_standings([(ClientId(1), standing(Some(key), false))].into());
    alice.links.send(To::Replicas, &read(7));
    let event = next(&mut zero).await;
    assert!(matches!(event, Event::Message(ALICE, _)), "{event:?}");
}

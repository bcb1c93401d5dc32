//! A replica as its own client believes answers of its own that are undone later.

use std::collections::BTreeMap;

use bftfs_fs::policy::{DiskUse, PolicyOutput, ReplicaPolicy};
use bftfs_proto::engine::Input;
use bftfs_proto::evidence::Evidence;
use bftfs_proto::message::{Data, Message, Request};
use bftfs_proto::types::ReplicaId;
use bftfs_sim::scripted::*;

use super::liar::Liar;

/// What replica 1 asks for next. It forwards that to the primary.
fn next_request(net: &mut Net, disk: Option<DiskUse>) -> Request {
    let now = net.now();
    let replica = &mut net.hosts[1].replica;
    let (mut policy, me) = (replica.policy.take().unwrap(), replica.own_client());
    let Some(PolicyOutput::Submit(message)) = policy.tick(now, replica, disk).pop() else {
        panic!("it has nothing to report")
    };
    replica.policy = Some(policy);
    let Message::Request(request) = (**message).clone() else { panic!() };
    net.step(1, Input::Message(me, *message));
    request
}

fn order(net: &mut Net, liar: &mut Liar, request: &Request) {
    liar.order(net, &[1, 2, 3], &[request]);
    liar.say(net, &[2, 3], &Message::Data(Data::Request(request.clone())));
    net.run(MILLI);
}

/// Replica 1 has a newer program, and then a full disk. The faulty primary opens its session on the
/// fast path for it alone, and has that undone.
#[test]
fn a_primary_gets_no_evidence_against_a_replica_that_reports() {
    let net = &mut Net::new(4);
    net.mount(1);
    let mut liar = Liar::take_over(net, 0);
    net.hosts[1].replica.policy =
        Some(ReplicaPolicy::new(ReplicaId(1), net.cluster.id, key(1), 2, None));
    let open = next_request(net, None);
    liar.propose(net, &[1], &[&open], true);
    net.run(MILLI);
    let level = next_request(net, None);
    liar.order(net, &[2, 3], &[]);
    assert!(net.until(SECOND, |net| net.hosts[1].replica.undone() == 1));
    order(net, &mut liar, &level);
    let full = Some(DiskUse { free_bytes: 0, total_bytes: 1 << 30, unstored_bytes: 0 });
    let open = next_request(net, full);
    order(net, &mut liar, &open);
    let disk = next_request(net, full);
    let tags = [level.tag(), disk.tag()];
    assert!(!Evidence::Requests(Box::new([level, disk])).holds(&net.cluster), "{tags:?}");
}

#[test]
fn a_replica_that_restarts_often_still_gets_a_session() {
    let net = &mut Net::new(4);
    for run in 1..=20 {
        net.restart(1, key(1));
        net.hosts[1].replica.certifier.request();
        let is_served = |net: &Net| net.hosts[1].replica.certifier.requests().served == 1;
        assert!(net.until(10 * SECOND, is_served), "run {run}");
    }
}

/// Both open a session at the same instant, and so get the same one.
#[test]
fn reports_and_the_requests_for_a_backup_never_share_a_number() {
    let net = &mut Net::new(4);
    let replica = &mut net.hosts[1].replica;
    replica.policy = Some(ReplicaPolicy::new(ReplicaId(1), net.cluster.id, key(1), 2, None));
    replica.certifier.request();
    net.run(3 * SECOND);
    assert_eq!(net.hosts[1].replica.open_sessions().count(), 1);
    let mut bodies = BTreeMap::new();
    for packet in &net.sent {
        if let Message::Data(Data::Request(request)) = &packet.message {
            assert_eq!(*bodies.entry(request.tag()).or_insert(&request.body), &request.body);
        }
    }
    assert_eq!(net.hosts[1].replica.certifier.requests().served, 1);
}

//! Requests that no correct client sends, and batches that no correct primary proposes.

use bftfs_fs::{Operation, ROOT};
use bftfs_proto::config::{CLIENT_PENDING_REQUESTS_MAX, Cluster};
use bftfs_proto::message::{Body, Message, Request};
use bftfs_proto::replica::Fault;
use bftfs_proto::types::{ClientId, ReplicaId, Seq, SlotIndex, View};
use bftfs_sim::invariants::RunHistory;
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::put_back;
use crate::liar::Liar;

/// A request of a mount of client 1, without a signature. Number 1 is the next of its slot.
fn unsigned(net: &Net, mount: usize, number: u64) -> Request {
    let session = net.users[mount].host.client.session().expect("it is open");
    let body = Body::Operation(session, SlotIndex(7), number, encode(Operation::Null));
    Request::new(ClientId(1), body, ReplicaId(0))
}

/// A faulty client sends one request, only to these replicas. Returns whether the primary stays.
fn keeps_primary(net: &mut Net, to: &[usize], request: impl Fn(&Net, usize) -> Request) -> bool {
    let (faulty, correct) = (net.mount(1), net.mount(2));
    let request = Message::Request(request(net, faulty));
    to.iter().for_each(|to| net.say(Mount(faulty), Machine(*to), request.clone()));
    net.run(MILLI);
    assert!(to.iter().all(|at| {
        let replica = &net.hosts[*at].replica;
        replica.sizes().bodies > 2 || replica.status().rejects.contains_key("Signature")
    }));
    net.call(correct, mkdir(ROOT, "a")).unwrap();
    net.run(3 * SECOND);
    net.hosts[1].replica.view() == View(0)
}

#[test]
fn a_primary_proposes_no_request_that_backups_cannot_verify() {
    put_back(Fault::ProposeUnsigned, |net| {
        keeps_primary(net, &[0], |net, mount| unsigned(net, mount, 1))
    });
}

#[test]
fn backups_do_not_wait_for_a_request_without_a_signature() {
    put_back(Fault::SuspectUnsigned, |net| {
        keeps_primary(net, &[1, 2, 3], |net, mount| unsigned(net, mount, 1))
    });
}

#[test]
fn backups_do_not_wait_for_a_request_that_is_out_of_order() {
    put_back(Fault::SuspectRefused, |net| {
        let signed = |net: &Net, mount| unsigned(net, mount, 5).sign(&net.cluster.id, &key(101));
        keeps_primary(net, &[1, 2, 3], signed)
    });
}

/// A faulty client sends a replica so many requests without signatures.
fn flood(net: &mut Net, to: usize, count: usize) {
    let mount = net.mount(1);
    for number in (1..).take(count) {
        net.say(Mount(mount), Machine(to), Message::Request(unsigned(net, mount, number)));
    }
    net.run(MILLI);
}

/// Judged by the simulator's checker of memory, with the window of its smallest clusters.
#[test]
fn a_client_has_a_quota() {
    put_back(Fault::NoQuota, |net| {
        let mount = net.mount(1);
        for number in (1..).take(2 * CLIENT_PENDING_REQUESTS_MAX) {
            let request = unsigned(net, mount, number).sign(&net.cluster.id, &key(101));
            net.say(Mount(mount), Machine(1), Message::Request(request));
        }
        net.run(MILLI);
        let held = net.hosts[1].replica.sizes();
        assert!(held.pending >= CLIENT_PENDING_REQUESTS_MAX);
        let cluster = Cluster { window: 8, ..net.cluster.clone() };
        RunHistory::new(&cluster, 0, None)
            .memory(ReplicaId(1), (&cluster, 4), Seq(0), &held)
            .is_ok()
    });
}

#[test]
fn after_one_wrong_signature_the_next_ones_are_not_verified() {
    put_back(Fault::CheckForgers, |net| {
        flood(net, 0, 20);
        net.hosts[0].replica.status().rejects["Signature"] == 1
    });
}

#[test]
fn a_batch_of_too_many_bytes_gets_no_vote() {
    put_back(Fault::AnyBytes, |net| {
        let mounts = [net.mount(1), net.mount(2)];
        let mut liar = Liar::take_over(net, 0);
        let data = vec![0; net.cluster.batch_bytes / 2].into();
        let write = Operation::Write { ino: ROOT, offset: 0, append: false, data };
        let [one, two] = mounts.map(|mount| {
            net.submit(mount, write.clone());
            net.last_request(mount)
        });
        net.run(MILLI);
        assert_eq!(net.hosts[1].replica.status().waiting, 2);
        let vote = Message::Prepare(vec![liar.propose(net, &[1], &[&one, &two], false)]);
        net.run(MILLI);
        net.sent.iter().all(|packet| packet.message != vote)
    });
}

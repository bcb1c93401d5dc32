//! A faulty primary names requests in a proposal that loses, and sends them afterwards.

use bftfs_fs::{Call, Credentials, Errno, Operation, Outcome, ROOT};
use bftfs_proto::config::BATCH_REQUESTS_MAX;
use bftfs_proto::message::{Body, Data, Message, Request};
use bftfs_proto::replica::Fault;
use bftfs_proto::types::{ClientId, ReplicaId, Seq, SessionId, SlotIndex};
use bftfs_sim::scripted::*;

use super::liar::Liar;

const BACKUPS: [usize; 3] = [1, 2, 3];

/// Replica 1 gets a proposal with these requests, and learns that the others decided an empty
/// batch. Then it is sent the requests.
fn smuggle(net: &mut Net, liar: &mut Liar, requests: &[Request]) {
    liar.propose(net, &[1], &requests.iter().collect::<Vec<_>>(), false);
    let seq = liar.seq;
    liar.order(net, &[2, 3], &[]);
    assert!(net.until(SECOND, |net| net.hosts[1].replica.executed() == seq));
    send(net, liar, requests);
}

fn send(net: &mut Net, liar: &Liar, requests: &[Request]) {
    for request in requests {
        liar.say(net, &[1], &Message::Data(Data::Request(request.clone())));
    }
    net.run(MILLI);
}

fn operation(session: SessionId, number: u64, operation: Operation) -> Body {
    let call = Call { credentials: Credentials::default(), operation };
    Body::Operation(session, SlotIndex(7), number, call.encode())
}

/// Returns the outcome of a lookup of what the forged request makes.
fn forge(fault: Option<Fault>) -> Outcome {
    let net = &mut Net::new(4);
    net.fault = fault;
    net.restart(1, key(1));
    let mount = net.mount(1);
    let session = net.users[mount].host.client.session().unwrap();
    let mut liar = Liar::take_over(net, 0);
    let body = operation(session, 1, mkdir(ROOT, "forged"));
    let forged = Request::new(ClientId(1), body, ReplicaId(0));
    smuggle(net, &mut liar, std::slice::from_ref(&forged));
    liar.order(net, &BACKUPS, &[&forged]);
    net.run(SECOND);
    net.call(mount, lookup(ROOT, "forged"))
}

#[test]
fn a_primary_cannot_forge_a_request() {
    assert_eq!(forge(None), Err(Errno::ENOENT));
    #[cfg(feature = "faults")]
    assert!(forge(Some(Fault::AnyBody)).is_ok());
}

/// Requests of the primary's own client that can never be executed, and are never refused for good.
fn junk(net: &Net, batch: usize) -> Vec<Request> {
    let numbers = (batch * BATCH_REQUESTS_MAX..).take(BATCH_REQUESTS_MAX);
    let body = |number| operation(SessionId(1 << 40), number as u64, Operation::Null);
    numbers.map(|number| net.request_of(0, body(number))).collect()
}

/// The requests that a replica may have waiting as a client.
const QUOTA: usize = 8;

#[test]
fn requests_of_proposals_that_lost_stay_within_the_quota() {
    let net = &mut Net::new(4);
    let mut liar = Liar::take_over(net, 0);
    for batch in 0..3 {
        smuggle(net, &mut liar, &junk(net, batch));
    }
    assert!(net.hosts[1].replica.sizes().pending <= QUOTA);
}

/// The requests arrive while their proposal can still win.
#[test]
fn a_stable_checkpoint_brings_requests_back_within_the_quota() {
    let net = &mut Net::new(4);
    let mut liar = Liar::take_over(net, 0);
    for batch in 0..3 {
        let (requests, seq) = (junk(net, batch), liar.seq);
        liar.propose(net, &[1], &requests.iter().collect::<Vec<_>>(), false);
        send(net, &liar, &requests[1..]);
        liar.order(net, &[2, 3], &[]);
        assert!(net.until(SECOND, |net| net.hosts[1].replica.executed() == seq));
    }
    assert!(net.hosts[1].replica.sizes().pending > QUOTA);
    while net.hosts[1].replica.stable() == Seq(0) {
        liar.order(net, &BACKUPS, &[]);
        net.run(MILLI);
        assert!(liar.seq < Seq(256), "{}", net.summary());
    }
    assert_eq!(net.hosts[1].replica.sizes().pending, QUOTA);
}

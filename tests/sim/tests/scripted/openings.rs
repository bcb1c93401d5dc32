//! Requests to open a session that are refused.

use bftfs_proto::message::{Answer, Basis, Body, Message, Request};
use bftfs_proto::types::{ClientId, ReplicaId};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

#[test]
fn a_refusal_that_says_decided_names_no_undecided_number() {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    net.lose(|packet| matches!(packet.message, Message::Commit(_)));
    for (number, nonce) in [(10, 77), (1, 78)] {
        let request = Request::new(ClientId(1), Body::Open(number, nonce), ReplicaId(0));
        let request = Message::Request(request.sign(&net.cluster.id, &key(101)));
        (0..4).for_each(|at| net.say(Mount(mount), Machine(at), request.clone()));
        net.run(MILLI);
    }
    let replica = &net.hosts[1].replica;
    assert!(replica.reached() > replica.executed(), "opening 10 is executed and not decided");
    let reply = net.last_reply(1, mount);
    assert_eq!((reply.basis, reply.answer), (Basis::DECIDED, Some(Answer::Outdated(1))));
}

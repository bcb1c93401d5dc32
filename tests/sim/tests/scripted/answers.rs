//! What a client believes stays true.

use bftfs_fs::Operation;
use bftfs_proto::config::LEASE_NANOS;
use bftfs_proto::engine::Input;
use bftfs_proto::message::{Body, Message};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::liar::Liar;

/// Two mounts of a client start at once. The second is told to try the next number. The view
/// changes in between. Its faulty primary shows the second request to two replicas only.
/// Perhaps the first request `comes_again`, which the network had delayed.
fn second_opening(comes_again: bool) {
    let net = &mut Net::new(4);
    net.rule(|_| Routing::Hold);
    let (_, second) = (net.mount(1), net.mount(1));
    let first = Message::Request(net.last_request(second));
    net.rule(|packet| match &packet.message {
        Message::Commit(_) => Routing::Hold,
        Message::Request(request)
            if matches!(request.body, Body::Open(2, _)) && matches!(packet.to, Machine(0 | 1)) =>
        {
            Routing::Lose
        }
        _ => Routing::Pass,
    });
    net.run(MILLI);
    [2, 3].into_iter().for_each(|at| net.step(at, Input::Rotate));
    let mut liar = Liar::take_over(net, 1);
    liar.propose(net, &[2, 3], &[&net.last_request(second)], true);
    net.run(MILLI);
    net.rule(|packet| match packet.message {
        Message::Prepare(_) => Routing::Hold,
        _ => Routing::Pass,
    });
    net.run(MILLI);
    for to in [2, 3].into_iter().filter(|_| comes_again) {
        net.say(Mount(second), Machine(to), first.clone());
    }
    net.run(MILLI);
    liar.echo(net, 2, second);
    net.run(MILLI);
    assert_eq!(net.hosts[2].replica.reached(), liar.seq, "the script has it executed");
    assert!(net.hosts.iter().all(|host| !host.runs || !host.replica.is_undecided()));
    assert!(net.hosts.iter().all(|host| !host.runs || host.replica.sessions_opened() == 1));
    assert_eq!(
        net.users[second].host.client.session(),
        None,
        "two accepted it, nobody prepared it"
    );
}

#[test]
pub(crate) fn an_owed_answer_comes_from_the_decided_state() {
    second_opening(false);
}

#[test]
fn an_earlier_attempt_gets_no_answer_of_an_undecided_one() {
    second_opening(true);
}

#[test]
fn a_stop_soon_after_a_crash_does_not_end_the_promises_from_before() {
    let net = &mut Net::new(4);
    let mount = net.mount_with(1, key(101), true);
    net.call(mount, Operation::Getattr { ino: bftfs_fs::ROOT }).unwrap();
    assert!(net.hosts[1].replica.status().promises.promises > 0);
    net.restart(1, key(1));
    net.step(1, Input::Stop);
    assert!(!net.hosts[1].replica.are_promises_over(), "the next start would answer at once");
    assert!(net.until(LEASE_NANOS + MILLI, |net| net.hosts[1].replica.is_ready_to_stop()));
}

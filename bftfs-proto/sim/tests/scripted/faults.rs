//! Faults that are put back, and that the simulator finds only in rare seeds. Each script goes well
//! without its fault, and wrong with it.

use bftfs_fs::{Operation, ROOT};
use bftfs_proto::message::{Basis, Data, Fetch, Message, Phase, Reply};
use bftfs_proto::replica::Fault;
use bftfs_proto::types::View;
use bftfs_state::Source as _;

use super::liar::Liar;
use super::net::End::{Machine, Mount};
use super::net::*;

fn goes_wrong_only_with(fault: Fault, goes_well: fn(&mut Net, usize) -> bool) {
    for fault in [None, Some(fault)] {
        let net = &mut Net::new(4);
        net.fault = fault;
        (0..4_u8).for_each(|id| net.restart(id.into(), key(id.into())));
        let mount = net.mount(1);
        assert_eq!(goes_well(net, mount), fault.is_none(), "{fault:?}{}", net.summary());
    }
}

/// The primary misleads replica 3, and does not answer.
#[test]
fn a_backup_that_was_misled_needs_the_decisions_of_the_others() {
    goes_wrong_only_with(Fault::HideDecided, |net, mount| {
        let mut liar = Liar::take_over(net, 0);
        let ticket = net.submit(mount, mkdir(ROOT, "a"));
        liar.propose(net, &[3], &[], false);
        liar.order(net, &[1, 2], &[&net.last_request(mount)]);
        net.wait(ticket).is_some()
    });
}

/// Replica 3 fetches a state, and replica 1 is the first to send a block.
#[test]
fn a_forged_block_is_not_kept() {
    goes_wrong_only_with(Fault::AnyBlock, |net, mount| {
        net.hosts[3].runs = false;
        (0..130).for_each(|_| drop(net.call(mount, Operation::Null).unwrap()));
        net.hosts[3].runs = true;
        net.rule(|packet| match packet.message {
            Message::Data(Data::Block(..)) => Fate::Lose,
            _ => Fate::Pass,
        });
        assert!(net.until(5 * SECOND, |net| net.hosts[3].replica.is_transferring()));
        net.run(MILLI);
        let wanted = net.last(|packet| match &packet.message {
            Message::Fetch(wanted) if packet.from == Machine(3) => wanted.first().copied(),
            _ => None,
        });
        let Some(Fetch::Block(digest)) = wanted else { panic!("{wanted:?}") };
        net.say(Machine(1), Machine(3), Message::Data(Data::Block(digest, "forged".into())));
        net.run(MILLI);
        net.hosts[3].blocks.get(&digest).is_none()
    });
}

/// Two replicas have prepared a request. A third gives the same answer with an `other` basis.
/// Returns whether the mount still waits.
fn waits_after(net: &mut Net, mount: usize, other: fn(Basis) -> Basis) -> bool {
    net.rule(|packet| match (packet.from, packet.to, &packet.message) {
        (.., Message::Commit(_)) | (Machine(0 | 3), Mount(_), _) => Fate::Lose,
        _ => Fate::Pass,
    });
    let ticket = net.submit(mount, mkdir(ROOT, "a"));
    net.run(MILLI);
    let reply = net.last(|packet| match &packet.message {
        Message::Reply(reply) if packet.from == Machine(1) => Some(reply.clone()),
        _ => None,
    });
    let reply = reply.expect("it has replied");
    assert_eq!(reply.basis.phase, Phase::Prepared(View(0)));
    net.say(Machine(0), Mount(mount), Message::Reply(Reply { basis: other(reply.basis), ..reply }));
    net.run(MILLI);
    !net.outcomes.contains_key(&ticket)
}

#[test]
fn a_decided_answer_does_not_count_for_undecided_batches() {
    goes_wrong_only_with(Fault::MixDecided, |net, mount| {
        waits_after(net, mount, |_| Basis::DECIDED)
    });
}

#[test]
fn answers_from_different_views_do_not_count_together() {
    goes_wrong_only_with(Fault::MixViews, |net, mount| {
        waits_after(net, mount, |basis| Basis { phase: Phase::Prepared(View(1)), ..basis })
    });
}

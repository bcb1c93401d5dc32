//! A faulty primary answers no client, and keeps one backup in a transfer or in a pause.

use bftfs_fs::Operation;
use bftfs_proto::engine::Record;
use bftfs_proto::message::{Batch, Body, Checkpoint, Data, Message, PrePrepare};
use bftfs_proto::types::{ReplicaId, Seq, View};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::cold::create;
use super::hiding::{assert_median, cluster, show};
use super::liar::Liar;

fn stable_of_primary(net: &Net) -> Option<Message> {
    net.hosts[0].records.iter().rev().find_map(|record| match record {
        Record::Stable(claims, root) => Some(Message::Data(Data::Stable(claims.clone(), *root))),
        _ => None,
    })
}

/// The primary misleads replica 3 about batch 128, and takes 95 ms for a block. Perhaps it
/// `lures` that replica alone with the certificate. The others keep their logs.
fn lured_into_a_transfer(lures: bool) {
    let net = &mut cluster();
    let mount = net.mount(1);
    let ino = create(net, "file");
    for k in 0..10_u32 {
        let mut data = vec![1_u8; 1 << 20];
        for (at, part) in (256 * k..).zip(data.chunks_mut(4096)) {
            part[..4].copy_from_slice(&at.to_le_bytes());
        }
        let offset = u64::from(k) << 20;
        let write = Operation::Write { ino, offset, append: false, data: data.into() };
        net.call(mount, write).unwrap();
    }
    net.order_to(mount, 127);
    assert_eq!(net.hosts[0].replica.reached(), Seq(127), "the setup");
    net.rule(move |it| match (it.from, it.to, &it.message) {
        (Machine(0), Mount(_), _)
        | (Machine(0), _, Message::Checkpoint(_))
        | (Machine(0), Machine(1 | 2), Message::Data(Data::Stable(..))) => Routing::Lose,
        (Machine(0), _, Message::Data(Data::Stable(..))) if !lures => Routing::Lose,
        (Machine(0), _, Message::Data(Data::Block(..))) => Routing::Delay(95 * MILLI),
        (_, Machine(3), Message::Decided(_)) => Routing::Delay(5 * MILLI),
        _ => Routing::Pass,
    });
    let batch = Batch { requests: Vec::new(), time: net.now().wall };
    let other = PrePrepare { view: View(0), seq: Seq(128), batch, fast: false };
    net.say(Machine(0), Machine(3), Message::PrePrepare(other));
    net.run(MILLI);
    net.sent.clear();
    let (began, ticket) = (net.nanos, net.submit(mount, Operation::Null));
    assert!(net.until(SECOND, |net| stable_of_primary(net).is_some()), "the setup");
    let stable = stable_of_primary(net).unwrap();
    if lures {
        net.say(Machine(0), Machine(3), stable);
    }
    net.wait(ticket).expect("an answer").unwrap();
    assert_median(net, vec![(net.nanos - began) / MILLI], 150);
}

#[test]
fn a_backup_that_lacks_one_batch_fetches_no_state() {
    lured_into_a_transfer(true);
}

#[test]
fn control_the_primary_shows_no_certificate() {
    lured_into_a_transfer(false);
}

/// Each call waits for 85 ms. Then come a hidden request, 20 empty batches, and the call in the
/// batch of a checkpoint, which the primary perhaps `signs`.
fn hidden_below_the_tail(signs: bool) {
    let net = &mut cluster();
    let mount = net.mount(1);
    let mut liar = Liar::take_over(net, 0);
    let mut millis = Vec::new();
    for round in 1..=3_u64 {
        let seq = Seq(128 * round);
        while liar.seq.0 < seq.0 - 21 {
            liar.order(net, &[1, 2, 3], &[]);
            net.run(3 * MILLI / 10);
        }
        net.run(200 * MILLI);
        net.sent.clear();
        let has_told =
            |it: &Packet| it.from == Machine(3) && matches!(it.message, Message::Status(_));
        net.until(2 * SECOND, |net| net.sent.iter().any(has_told));
        net.run(20 * MILLI);
        let (began, ticket) = (net.nanos, net.submit(mount, Operation::Null));
        let call = net.last_request(mount);
        net.run(85 * MILLI);
        let hidden = net.request_of(0, Body::Open(round, round));
        liar.order(net, &[1, 2], &[&hidden]);
        liar.say(net, &[1, 2], &show(&hidden));
        (0..20).for_each(|_| liar.order(net, &[1, 2], &[]));
        liar.order(net, &[1, 2], &[&call]);
        net.run(8 * MILLI);
        let state = net.last(|it| match &it.message {
            Message::Checkpoint(claim) if claim.seq == seq => Some(claim.state),
            _ => None,
        });
        let state = state.expect("the setup");
        if signs {
            let claim = Checkpoint::sign(&net.cluster.id, &key(0), ReplicaId(0), seq, state);
            liar.say(net, &[1, 2], &Message::Checkpoint(claim));
        }
        net.wait(ticket).expect("an answer").unwrap();
        millis.push((net.nanos - began) / MILLI);
    }
    assert_median(net, millis, 150);
}

#[test]
fn a_checkpoint_cuts_off_no_backup_that_pauses_before_a_fetch() {
    hidden_below_the_tail(true);
}

#[test]
fn control_the_primary_signs_no_checkpoint() {
    hidden_below_the_tail(false);
}

/// Replica 3 has asked both backups when they get the request, so the primary is next.
#[test]
fn two_early_attempts_do_not_slow_down_a_fetch() {
    let net = &mut cluster();
    let mount = net.mount(1);
    let mut liar = Liar::take_over(net, 0);
    let mut millis = Vec::new();
    for round in 1..=21_u64 {
        let (began, ticket) = (net.nanos, net.submit(mount, Operation::Null));
        let call = net.last_request(mount);
        net.run(35 * MILLI);
        let hidden = net.request_of(0, Body::Open(round, round));
        let vote = liar.propose(net, &[3], &[&hidden, &call], false);
        net.run(42 * MILLI);
        let batch = liar.last_batch.clone();
        let proposal = PrePrepare { view: vote.view, seq: vote.seq, batch, fast: false };
        liar.say(net, &[1, 2], &Message::PrePrepare(proposal));
        liar.say(net, &[1, 2], &show(&hidden));
        liar.vote(net, &[1, 2, 3], &[vote]);
        liar.seq = vote.seq.next();
        net.wait(ticket).expect("an answer").unwrap();
        millis.push((net.nanos - began) / MILLI);
    }
    assert_median(net, millis, 150);
}

//! What was decided stays decided, also below the checkpoint from which a view begins.
//!
//! Replica 1 is faulty. It keeps its CHECKPOINT to itself, so that it alone has the certificate,
//! and begins view 1 from that. One correct replica is restarted, and loses no record.

use bftfs_fs::{Errno, Operation, ROOT};
use bftfs_proto::engine::{Input, Record};
use bftfs_proto::message::{Data, Decided, Fetch, Message, ViewChange};
use bftfs_proto::types::{ReplicaId, Seq, View};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::liar::Liar;

const FAULTY: End = Machine(1);

/// `mkdir a` is decided just before a checkpoint, while one replica is `away`.
fn decide_before(net: &mut Net, mount: usize, checkpoint: u64, away: usize) {
    net.order_to(mount, checkpoint - 2);
    net.rule(move |packet| match packet.message {
        _ if packet.concerns(away) => Routing::Lose,
        Message::Checkpoint(_) | Message::Data(_) if packet.from == FAULTY => Routing::Lose,
        _ => Routing::Pass,
    });
    net.call(mount, mkdir(ROOT, "a")).unwrap();
    net.order_to(mount, checkpoint);
    assert_eq!(net.hosts[1].replica.stable(), Seq(checkpoint));
}

/// Replica 2 fetches state 128, signs checkpoint 256, and crashes, perhaps before it `stores` the
/// fetched state. Then replica 0 is cut off for a while.
fn number_twice(stores: bool) {
    let net = &mut Net::new(4);
    let (one, two) = (net.mount(1), net.mount(2));
    net.lose(|packet| packet.concerns(2));
    net.order_to(one, 128);
    net.hosts[2].stores = stores;
    net.heal();
    assert!(net.until(5 * SECOND, |net| net.hosts[2].transfers == 1));
    decide_before(net, one, 256, 3);
    net.restart(2, key(2));
    net.rule(|packet| match packet.message {
        _ if packet.concerns(0) => Routing::Lose,
        Message::ViewChange(_) | Message::NewView(_) => Routing::Pass,
        _ if packet.from == FAULTY => Routing::Lose,
        _ => Routing::Pass,
    });
    let decided = |seq| (Seq(seq), net.hosts[3].replica.decided(Seq(seq)).unwrap());
    let batches = (129..255).map(decided).collect();
    net.say(FAULTY, Machine(2), Message::Decided(Decided { batches }));
    net.run(3 * SECOND);
    // Nobody orders this, so the view changes.
    let again = net.submit(two, mkdir(ROOT, "a"));
    assert!(net.until(5 * SECOND, |net| net.hosts[1].replica.view() == View(1)));
    let mut liar = Liar::take_over(net, 1);
    liar.seq = Seq(255);
    liar.order(net, &[2, 3], &[&net.last_request(two)]);
    net.run(50 * MILLI);
    liar.echo(net, 3, two);
    let decided = [0, 2, 3].map(|at| net.hosts[at].replica.decided(Seq(255)));
    net.heal();
    let again = net.wait(again).map(|outcome| outcome.map(drop));
    assert_eq!(again, Some(Err(Errno::EEXIST)), "0, 2 and 3 decided for 255: {decided:?}");
}

#[test]
fn no_number_is_decided_twice() {
    number_twice(false);
}

#[test]
fn control_a_fetched_state_was_stored() {
    number_twice(true);
}

/// Replica 2 lags by two batches. It alone is shown view 1, which begins from checkpoint 128.
fn show_view_to_laggard(net: &mut Net, mount: usize) -> Liar {
    decide_before(net, mount, 128, 2);
    net.rule(|packet| match packet.message {
        Message::NewView(_) if (packet.from, packet.to) == (FAULTY, Machine(2)) => Routing::Pass,
        _ if packet.from == FAULTY || packet.concerns(2) => Routing::Lose,
        _ => Routing::Pass,
    });
    // Any reason for a change of the view will do.
    [0, 3].into_iter().for_each(|at| net.step(at, Input::Rotate));
    let liar = Liar::take_over(net, 1);
    assert_eq!(net.hosts[2].replica.view(), View(1));
    liar
}

#[test]
fn a_primary_that_proposes_below_its_view_gets_no_vote_and_is_suspected() {
    for (seq, is_below) in [(127, true), (128, true), (129, false)] {
        let net = &mut Net::new(4);
        let mount = net.mount(1);
        let mut liar = show_view_to_laggard(net, mount);
        net.restart(2, key(2));
        liar.seq = Seq(seq);
        let vote = liar.propose(net, &[2], &[], false);
        net.run(MILLI);
        assert_eq!(net.hosts[2].replica.status().suspects, is_below, "{seq}");
        // Nor does it follow others there, who may run a program that votes.
        for other in [0, 1] {
            net.say(Machine(other), Machine(2), Message::Prepare(vec![vote]));
        }
        net.say(FAULTY, Machine(2), Message::Data(Data::Batch(liar.last_batch.clone())));
        net.run(50 * MILLI);
        let voted = net.sent.iter().any(|packet| {
            packet.from == Machine(2)
                && matches!(&packet.message, Message::Prepare(votes) if votes.contains(&vote))
        });
        assert_eq!(voted, !is_below, "{seq}");
    }
}

#[test]
fn a_restart_keeps_the_certificate_from_which_the_view_began() {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    show_view_to_laggard(net, mount);
    net.restart(2, key(2));
    let asked = |packet: &Packet| {
        packet.from == Machine(2) && packet.message == Message::Fetch(vec![Fetch::Stable(Seq(128))])
    };
    net.sent.clear();
    assert!(net.until(5 * SECOND, |net| net.sent.iter().any(asked)), "it fetches that state");
}

/// The replica that lags is proposed another batch for number 127, and perhaps `restarts`. The
/// faulty replica then claims to have prepared that batch.
fn false_support(restarts: bool) {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    let mut liar = show_view_to_laggard(net, mount);
    liar.seq = Seq(127);
    let other = liar.propose(net, &[2], &[], false);
    net.run(MILLI);
    if restarts {
        net.restart(2, key(2));
    }
    let honest = net.last(|packet| match &packet.message {
        Message::ViewChange(change) if packet.from == Machine(0) => Some(change.clone()),
        _ => None,
    });
    let mut lie = ViewChange { replica: ReplicaId(1), view: View(2), ..honest.unwrap() };
    (lie.prepared[126], lie.accepted[126]) = (other, other);
    liar.say(net, &[0, 2, 3], &Message::ViewChange(lie.sign(&net.cluster.id, &key(1))));
    net.heal();
    net.run(5 * SECOND);
    let halted = [0, 2, 3].map(|at| net.hosts[at].replica.is_diverged());
    assert_eq!(halted, [false; 3], "correct replicas have stopped{}", net.summary());
    net.call(mount, lookup(ROOT, "a")).unwrap();
}

#[test]
pub(crate) fn no_view_begins_with_another_batch_than_was_decided() {
    false_support(true);
}

#[test]
fn control_nobody_is_restarted() {
    false_support(false);
}

/// Any correct replicas restart, before or after the proposal; then the liar is silent.
#[test]
fn restarts_around_a_proposal_below_the_view_do_no_harm() {
    for (mask, seq, late) in (0..8).flat_map(|m| [(m, 127, false), (m, 128, true)]) {
        let net = &mut Net::new(4);
        let mount = net.mount(1);
        let mut liar = show_view_to_laggard(net, mount);
        let restart = |net: &mut Net| {
            let chosen =
                [0_u8, 2, 3].into_iter().enumerate().filter(|(bit, _)| mask >> bit & 1 == 1);
            chosen.for_each(|(_, at)| net.restart(at.into(), key(at.into())));
        };
        restart(net);
        liar.seq = Seq(seq);
        liar.order(net, &[0, 2, 3], &[]);
        liar.propose(net, &[0, 2, 3], &[], true);
        net.run(MILLI);
        if late {
            restart(net);
        }
        net.heal();
        assert_eq!(net.call(mount, mkdir(ROOT, "a")).map(drop), Err(Errno::EEXIST), "{mask} {seq}");
        net.order_to(mount, 260);
        let stable = [0, 2, 3].map(|at| net.hosts[at].replica.stable());
        assert_eq!(stable, [Seq(256); 3], "{mask} {seq}{}", net.summary());
    }
}

/// The next primary is correct and lags below the checkpoint from which its view begins.
#[test]
fn a_correct_primary_that_lags_is_not_suspected() {
    for restarts in [None, Some(1_u8), Some(2)] {
        let net = &mut Net::new(4);
        let mount = net.mount(1);
        net.order_to(mount, 126);
        net.lose(|packet| packet.concerns(1));
        net.order_to(mount, 129);
        net.hosts[0].runs = false;
        net.heal();
        [1, 2, 3].into_iter().for_each(|at| net.step(at, Input::Rotate));
        assert!(net.until(SECOND, |net| net.hosts[2].replica.view() == View(1)));
        net.run(MILLI);
        restarts.into_iter().for_each(|at| net.restart(at.into(), key(at.into())));
        (0..140).for_each(|_| drop(net.call(mount, Operation::Null).unwrap()));
        let below = net.sent.iter().any(|packet| {
            let Message::PrePrepare(proposal) = &packet.message else { return false };
            proposal.view > View(0) && proposal.seq <= Seq(128)
        });
        assert!(!below);
        assert_eq!(net.hosts[3].replica.view(), View(1), "{restarts:?}{}", net.summary());
    }
}

/// Drops what a journal may drop once this checkpoint is stored: the votes up to there, and all
/// records of stable checkpoints but the last.
fn truncate(records: &mut Vec<Record>, stored: Seq) {
    let is_stable = |record: &Record| matches!(record, Record::Stable(..));
    let last = records.iter().rfind(|record| is_stable(record)).cloned();
    records.retain(|record| !is_stable(record) && record.seq().is_none_or(|seq| seq > stored));
    records.extend(last);
}

/// The state 256 of replica 3 is damaged. The primary is faulty here, and gives it state 128.
#[test]
fn an_older_state_does_not_open_the_numbers_whose_votes_were_dropped() {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    net.order_to(mount, 128);
    let (root, certificate) = net.hosts[0].replica.stable_certificate().unwrap();
    let older = Message::Data(Data::Stable(certificate.to_vec(), root));
    net.order_to(mount, 256);
    let mut liar = Liar::take_over(net, 0);
    net.lose(|packet| packet.concerns(3));
    truncate(&mut net.hosts[3].records, Seq(256));
    net.restart_without_state(3, key(3));
    net.run(SECOND);
    liar.say(net, &[3], &older);
    assert!(net.until(SECOND, |net| net.hosts[3].replica.stable() == Seq(128)));
    truncate(&mut net.hosts[3].records, Seq(128));
    net.restart(3, key(3));
    net.sent.clear();
    liar.seq = Seq(129);
    let other = Message::Prepare(vec![liar.propose(net, &[3], &[], false)]);
    net.run(50 * MILLI);
    assert!(!net.sent.iter().any(|packet| packet.message == other), "a second vote in one view");
    net.heal();
    net.call(mount, mkdir(ROOT, "a")).unwrap();
}

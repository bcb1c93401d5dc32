//! A faulty primary delays the calls that a mount makes side by side, and is just in time with
//! those that it makes in a row.

use std::collections::BTreeMap;

use bftfs_fs::{Operation, ROOT};
use bftfs_proto::message::{Checkpoint, Message};
use bftfs_proto::types::ReplicaId;
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::hiding::{assert_median, cluster};
use super::liar::Liar;

/// The milliseconds of so many calls at once, which replica 0 looks at late and does not answer.
fn together(net: &mut Net, calls: usize, delay_millis: u64) -> Vec<u64> {
    net.rule(move |it| match (it.from, it.to, &it.message) {
        (Machine(0), _, Message::Reply(_)) => Routing::Lose,
        (_, Machine(0), Message::Request(_) | Message::Data(_)) => {
            Routing::Delay(delay_millis * MILLI)
        }
        _ => Routing::Pass,
    });
    let began = net.nanos;
    let tickets: Vec<u64> = (0..calls).map(|_| net.submit(0, Operation::Null)).collect();
    finish(net, began, tickets)
}

fn finish(net: &mut Net, began: u64, tickets: Vec<u64>) -> Vec<u64> {
    let wait = |ticket| {
        assert!(net.wait(ticket).is_some(), "an answer");
        (net.nanos - began) / MILLI
    };
    tickets.into_iter().map(wait).collect()
}

#[test]
fn fewer_calls_in_a_row_do_not_make_up_for_a_late_burst() {
    for (burst, delay_millis, in_a_row) in [(12, 175, 11), (32, 400, 24)] {
        let net = &mut cluster();
        net.mount(1);
        let mut millis = Vec::new();
        for _ in 0..16 {
            millis.extend(together(net, burst, delay_millis));
            (0..in_a_row).for_each(|_| millis.extend(together(net, 1, 76)));
        }
        assert_median(net, millis, 150);
    }
}

/// The primary orders these calls after a delay. With a `victim` they are in the batch of a
/// checkpoint, for which that backup gets another one, so that it must fetch the state.
fn order_late(
    net: &mut Net,
    liar: &mut Liar,
    calls: &[Operation],
    delay_millis: u64,
    victim: Option<usize>,
) -> Vec<u64> {
    while victim.is_some() && !liar.seq.0.is_multiple_of(128) {
        liar.order(net, &[1, 2, 3], &[]);
        net.run(MILLI / 5);
    }
    net.sent.clear();
    let (began, seq) = (net.nanos, liar.seq);
    let tickets: Vec<u64> = calls.iter().map(|call| net.submit(0, call.clone())).collect();
    net.until(delay_millis * MILLI, |net| tickets.iter().all(|it| net.outcomes.contains_key(it)));
    let requests = net.sent.iter().filter_map(|packet| match &packet.message {
        Message::Request(request) => Some((request.tag(), request.clone())),
        _ => None,
    });
    let requests: BTreeMap<_, _> = requests.collect();
    let others: Vec<usize> = (1..4).filter(|backup| Some(*backup) != victim).collect();
    liar.propose(net, victim.as_slice(), &[], false);
    liar.order(net, &others, &requests.values().collect::<Vec<_>>());
    net.run(2 * MILLI);
    let state = net.last(|packet| match &packet.message {
        Message::Checkpoint(claim) if claim.seq == seq => Some(claim.state),
        _ => None,
    });
    if let Some(state) = state {
        let claim = Checkpoint::sign(&net.cluster.id, &key(0), ReplicaId(0), seq, state);
        liar.say(net, &[1, 2, 3], &Message::Checkpoint(claim));
    }
    finish(net, began, tickets)
}

/// Bursts of 60 calls, of which this is the first, while these backups are left behind in turn.
fn assert_bursts(first: Operation, in_a_row: usize, victims: &[usize], median_max: u64) {
    let net = &mut cluster();
    net.mount(1);
    let (liar, mut millis) = (&mut Liar::take_over(net, 0), Vec::new());
    let burst = [vec![first], vec![Operation::Null; 59]].concat();
    for victim in victims.iter().cycle().take(16) {
        millis.extend(order_late(net, liar, &burst, 375, Some(*victim)));
        (0..in_a_row).for_each(|_| millis.extend(order_late(net, liar, &burst[59..], 76, None)));
    }
    assert!(net.hosts[victims[0]].transfers > 0);
    assert_median(net, millis, median_max);
}

#[test]
fn state_transfers_hide_no_late_burst() {
    assert_bursts(Operation::Null, 56, &[1, 2], 150);
}

#[test]
fn a_large_write_hides_no_late_burst() {
    let data = vec![0; 17 << 10].into();
    assert_bursts(Operation::Write { ino: ROOT, offset: 0, append: false, data }, 34, &[3], 450);
}

//! A faulty primary answers no client, and has the others drop the batches that one backup lacks.

use bftfs_fs::Operation;
use bftfs_proto::message::{Body, Checkpoint, Data, Message, Request};
use bftfs_proto::types::{ReplicaId, Seq, SessionId, SlotIndex, View};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::hiding::{cluster, show, view};
use super::liar::Liar;
use super::load::write;

pub(crate) fn assert_in_time(net: &Net, began: u64) {
    let millis = (net.nanos - began) / MILLI;
    assert!(millis <= 5000, "{millis} ms{}", net.summary());
}

fn await_status_of_3(net: &mut Net) {
    net.sent.clear();
    let tells = |it: &Packet| it.from == Machine(3) && matches!(it.message, Message::Status(_));
    assert!(net.until(2 * SECOND, |net| net.sent.iter().any(tells)), "the setup");
}

/// Primary 0 fills a window with requests of its own while replica 3 pauses before it fetches
/// them. It signs the checkpoint just when that replica is told the decisions, so the others drop
/// the requests, which this returns. A write of a `writer` makes that pause longer.
pub(crate) fn strand(net: &mut Net, liar: &mut Liar, writer: Option<usize>) -> Vec<Request> {
    while liar.seq.0 % 128 != 1 {
        liar.order(net, &[1, 2, 3], &[]);
        net.run(MILLI / 2);
    }
    net.run(50 * MILLI);
    await_status_of_3(net);
    if let Some(writer) = writer {
        net.submit(writer, write(1 << 20));
        let request = net.last_request(writer);
        liar.order(net, &[1, 2, 3], &[&request]);
        net.run(2 * MILLI);
    } else {
        net.run(82 * MILLI);
    }
    let (last, mut hidden) = (Seq(liar.seq.0 / 128 * 128 + 256), Vec::new());
    while liar.seq <= last {
        let (number, is_large) = (liar.seq.0, writer.is_some() && liar.seq.0 + 16 > last.0);
        let operation = encode(write(if is_large { 1 << 20 } else { 1 }));
        let own =
            net.request_of(0, Body::Operation(SessionId(999), SlotIndex(0), number, operation));
        liar.order(net, &[1, 2], &[&own]);
        liar.say(net, &[1, 2], &show(&own));
        hidden.push(own);
        if is_large {
            net.run(22 * MILLI / 10);
        } else if number % 4 == 0 {
            net.run(if writer.is_some() { 9 * MILLI / 10 } else { MILLI / 5 });
        }
    }
    net.run(MILLI);
    let state = net.last(|it| match &it.message {
        Message::Checkpoint(claim) if claim.seq == last => Some(claim.state),
        _ => None,
    });
    let state = state.unwrap_or_else(|| panic!("the setup{}", net.summary()));
    let claim = Checkpoint::sign(&net.cluster.id, &key(0), ReplicaId(0), last, state);
    await_status_of_3(net);
    liar.say(net, &[1, 2], &Message::Checkpoint(claim));
    net.run(MILLI);
    hidden
}

/// After [`strand`], the primary perhaps `drips` one request to replica 3 in each STATUS period.
fn dripped_log(drips: bool, writes: bool) {
    let net = &mut cluster();
    let (writer, caller) = (net.mount(1), net.mount(2));
    let mut liar = Liar::take_over(net, 0);
    let hidden = strand(net, &mut liar, writes.then_some(writer));
    let (began, ticket) = (net.nanos, net.submit(caller, Operation::Null));
    for own in hidden.iter().filter(|_| drips) {
        let before = net.hosts[3].replica.executed();
        if before >= Seq(384) {
            break;
        }
        net.run(MILLI);
        for _ in 0..18 {
            if net.hosts[3].replica.executed() == before {
                liar.say(net, &[3], &show(own));
                net.run(5 * MILLI);
            }
        }
        await_status_of_3(net);
    }
    net.wait(ticket).expect("an answer").unwrap();
    assert_in_time(net, began);
}

#[test]
fn a_dripped_log_puts_off_no_transfer() {
    dripped_log(true, false);
}

#[test]
fn a_dripped_log_puts_off_no_transfer_after_a_write() {
    dripped_log(true, true);
}

#[test]
fn control_nothing_is_dripped() {
    dripped_log(false, false);
    dripped_log(false, true);
}

/// The root of the state reaches replica 3 only when it is the primary.
#[test]
fn a_primary_begins_its_view_once_it_has_the_state() {
    let net = &mut cluster();
    let mount = net.mount(1);
    let mut liar = Liar::take_over(net, 0);
    strand(net, &mut liar, None);
    net.lose(|it| matches!(it.message, Message::Data(Data::Stable(..))));
    let ticket = net.submit(mount, Operation::Null);
    assert!(net.until(10 * SECOND, |net| view(net) == View(3)), "the setup");
    net.run(200 * MILLI);
    net.heal();
    net.wait(ticket).expect("an answer").unwrap();
    assert_eq!(view(net), View(3));
}

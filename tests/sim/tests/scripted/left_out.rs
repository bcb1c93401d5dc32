//! A faulty primary answers no client, and slows down the one backup whose answers they then need.

use std::collections::BTreeSet;
use std::mem;

use bftfs_fs::Operation;
use bftfs_proto::Digest;
use bftfs_proto::message::{Body, Message, PrePrepare, Request};
use bftfs_proto::types::View;
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::hiding::{assert_median, cluster, show, view};
use super::liar::Liar;
use super::load::write;

/// Replica 0, which leaves out replica 3.
pub(crate) struct Primary {
    liar: Liar,
    openings: u64,
    ordered: BTreeSet<Digest>,
}

impl Primary {
    pub(crate) fn take_over(net: &mut Net) -> Self {
        let liar = Liar::take_over(net, 0);
        net.sent.clear();
        Self { liar, openings: 0, ordered: BTreeSet::new() }
    }

    fn own(&mut self, net: &Net) -> Request {
        self.openings += 1;
        net.request_of(0, Body::Open(self.openings, self.openings))
    }

    /// Orders so many batches, each with a request of its own.
    pub(crate) fn hide(&mut self, net: &mut Net, batches: u64) {
        for _ in 0..batches {
            let hidden = self.own(net);
            self.liar.order(net, &[1, 2], &[&hidden]);
            self.liar.say(net, &[1, 2], &show(&hidden));
            net.run(MILLI / 2);
        }
    }

    /// Orders all new requests of mounts.
    pub(crate) fn serve(&mut self, net: &mut Net) {
        for packet in mem::take(&mut net.sent) {
            if let (Mount(_), Machine(1), Message::Request(request)) =
                (packet.from, packet.to, &packet.message)
                && self.ordered.insert(request.digest(&net.cluster.id))
            {
                self.liar.order(net, &[1, 2], &[request]);
            }
        }
    }

    /// Makes replica 3 leave the view alone.
    fn send_away(&self, net: &mut Net) {
        self.liar.leave(net, &[3], 1, &[]);
        net.run(1200 * MILLI);
        assert_eq!((view(net), net.hosts[3].replica.view()), (View(0), View(1)), "the setup");
    }
}

fn calls_behind_hidden_batches(leaves: bool) {
    let net = &mut cluster();
    let mount = net.mount(1);
    let mut primary = Primary::take_over(net);
    if leaves {
        primary.send_away(net);
    }
    let mut millis = Vec::new();
    for _ in 0..3 {
        let (began, ticket) = (net.nanos, net.submit(mount, Operation::Null));
        primary.hide(net, 60);
        primary.serve(net);
        net.wait(ticket).expect("an answer").unwrap();
        millis.push((net.nanos - began) / MILLI);
    }
    assert_median(net, millis, 150);
}

#[test]
fn a_backup_that_left_alone_keeps_up() {
    calls_behind_hidden_batches(true);
}

#[test]
fn control_the_backup_stays() {
    calls_behind_hidden_batches(false);
}

/// Another mount writes 4 MiB a second, of which 1 MiB is ahead of the call.
#[test]
fn a_backup_that_left_alone_keeps_up_beside_a_writer() {
    let net = &mut cluster();
    let (writer, caller) = (net.mount(1), net.mount(2));
    let mut primary = Primary::take_over(net);
    primary.send_away(net);
    let mut ticket = None;
    for step in 0..120 {
        if step % 5 == 0 {
            net.submit(writer, write(1 << 20));
        }
        primary.serve(net);
        if step == 0 {
            primary.hide(net, 160);
            ticket = Some(net.submit(caller, Operation::Null));
        } else {
            net.run(49 * MILLI);
        }
        if ticket.is_some_and(|it| net.outcomes.contains_key(&it)) {
            return;
        }
    }
    panic!("no answer in 5.8 s{}", net.summary());
}

/// Replica 3 has asked each other replica once when they get the request.
#[test]
fn three_early_attempts_do_not_slow_down_a_fetch() {
    let net = &mut cluster();
    let mount = net.mount(1);
    let mut primary = Primary::take_over(net);
    let mut millis = Vec::new();
    for _ in 0..3 {
        let hidden = primary.own(net);
        let vote = primary.liar.propose(net, &[3], &[&hidden], false);
        net.run(25 * MILLI);
        let (began, ticket) = (net.nanos, net.submit(mount, Operation::Null));
        net.run(60 * MILLI);
        let batch = primary.liar.last_batch.clone();
        let proposal = PrePrepare { view: vote.view, seq: vote.seq, batch, fast: false };
        primary.liar.say(net, &[1, 2], &Message::PrePrepare(proposal));
        primary.liar.say(net, &[1, 2], &show(&hidden));
        primary.liar.vote(net, &[1, 2, 3], &[vote]);
        primary.liar.seq = vote.seq.next();
        primary.serve(net);
        net.wait(ticket).expect("an answer").unwrap();
        millis.push((net.nanos - began) / MILLI);
        net.run(3 * SECOND);
    }
    assert_median(net, millis, 150);
}

/// A mount writes 5 MiB a second. Another makes a call every second, behind a hidden request.
#[test]
fn a_fetch_waits_for_large_requests_only_once() {
    let net = &mut cluster();
    let (writer, caller) = (net.mount(1), net.mount(2));
    let mut primary = Primary::take_over(net);
    let mut call: Option<(u64, u64)> = None;
    let mut millis = Vec::new();
    for step in 0..64 {
        net.submit(writer, write(if step == 0 { 1 << 20 } else { 1 << 18 }));
        primary.serve(net);
        if step % 20 == 4 && call.is_none() {
            primary.hide(net, 1);
            call = Some((net.nanos, net.submit(caller, Operation::Null)));
        }
        for _ in 0..5 {
            primary.serve(net);
            net.run(10 * MILLI);
            if let Some((began, _)) = call.take_if(|it| net.outcomes.contains_key(&it.1)) {
                millis.push((net.nanos - began) / MILLI);
            }
        }
    }
    millis.extend(call.map(|(began, _)| (net.nanos - began) / MILLI));
    assert_median(net, millis, 150 + 300 + 32);
}

//! Replica 3 lags, and catches up whatever the others have kept or withhold.

use bftfs_fs::ROOT;
use bftfs_proto::Digest;
use bftfs_proto::config::{FETCH_BLOCK_PAUSE_NANOS, FETCH_BLOCKS_MAX, FETCH_PAUSE_NANOS};
use bftfs_proto::message::{Batch, Data, Fetch, Message, PrePrepare, StateRoot};
use bftfs_proto::types::{Seq, View};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::liar::Liar;

/// The others execute up to `seq` without it. Returns their mount.
pub(crate) fn fall_behind(net: &mut Net, seq: u64) -> usize {
    let mount = net.mount(1);
    net.lose(|packet| packet.concerns(3));
    net.order_to(mount, seq);
    mount
}

/// It begins to fetch a state, and no block arrives. Returns whom it asked last, and for which.
pub(crate) fn begin_transfer(net: &mut Net) -> (End, Digest) {
    net.lose(|packet| matches!(packet.message, Message::Data(Data::Block(..))));
    assert!(net.until(5 * SECOND, |net| net.hosts[3].replica.is_transferring()));
    net.run(MILLI);
    let asked = net.last(|packet| match &packet.message {
        Message::Fetch(wanted) => wanted.iter().find_map(|what| match what {
            Fetch::Block(digest) => Some((packet.to, *digest)),
            _ => None,
        }),
        _ => None,
    });
    asked.expect("it asks for a block")
}

#[track_caller]
fn fetches_state(net: &mut Net, seq: u64) {
    assert!(net.until(5 * SECOND, |net| net.hosts[3].transfers == 1), "{}", net.summary());
    assert_eq!(net.hosts[3].replica.stable(), Seq(seq));
}

#[test]
fn replicas_serve_their_stable_state_after_a_restart() {
    let net = &mut Net::new(4);
    fall_behind(net, 130);
    (0..3_u8).for_each(|id| net.restart(id.into(), key(id.into())));
    net.heal();
    fetches_state(net, 128);
}

#[test]
fn a_transfer_moves_on_when_nobody_has_its_blocks_any_more() {
    let net = &mut Net::new(4);
    let mount = fall_behind(net, 128);
    let (old, _) = net.hosts[0].replica.stable_certificate().unwrap();
    begin_transfer(net);
    net.lose(|packet| packet.concerns(3));
    net.order_to(mount, 256);
    net.hosts[..3].iter().for_each(|host| host.blocks.retain(|digest| *digest != old.sessions));
    net.heal();
    fetches_state(net, 256);
}

/// Only replica 3 has the signatures for checkpoint 256. The others still have 128.
#[test]
fn an_earlier_state_is_fetched_if_nobody_else_can_prove_the_later_one() {
    let net = &mut Net::new(4);
    let mount = fall_behind(net, 255);
    let is_claim = |packet: &Packet| matches!(packet.message, Message::Checkpoint(_));
    net.lose(move |packet| packet.concerns(3) != is_claim(packet));
    net.order_to(mount, 256);
    let asks = |packet: &Packet| packet.message == Message::Fetch(vec![Fetch::Stable(Seq(256))]);
    assert!(net.until(5 * SECOND, |net| net.sent.iter().any(asks)));
    assert_eq!(net.hosts[0].replica.stable(), Seq(128));
    net.lose(is_claim);
    fetches_state(net, 128);
}

#[test]
fn requests_that_nobody_has_leave_room_to_fetch_blocks() {
    let net = &mut Net::new(4);
    fall_behind(net, 130);
    let requests = (0..FETCH_BLOCKS_MAX).map(|k| Digest::of(&k.to_le_bytes())).collect();
    let batch = Batch { requests, time: net.now().wall };
    let proposal = PrePrepare { view: View(0), seq: Seq(2), batch, fast: false };
    net.say(Machine(0), Machine(3), Message::PrePrepare(proposal));
    net.run(MILLI);
    assert!(net.hosts[3].replica.sizes().fetches >= FETCH_BLOCKS_MAX);
    net.heal();
    fetches_state(net, 128);
}

#[test]
fn after_a_forged_block_another_replica_is_asked_at_once() {
    let net = &mut Net::new(4);
    fall_behind(net, 130);
    let (asked, digest) = begin_transfer(net);
    net.sent.clear();
    net.say(asked, Machine(3), Message::Data(Data::Block(digest, "forged".into())));
    net.run(FETCH_BLOCK_PAUSE_NANOS / 10);
    let next = net.last(|packet| match &packet.message {
        Message::Fetch(wanted) if wanted.contains(&Fetch::Block(digest)) => Some(packet.to),
        _ => None,
    });
    assert!(next.is_some_and(|next| next != asked), "{next:?}");
}

/// The primary proposes requests that replica 3 lacks, and ignores its FETCHes. Others have
/// accepted them, so one of those is asked first.
#[test]
fn a_primary_that_ignores_fetches_does_not_cost_a_pause_for_each() {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    let mut liar = Liar::take_over(net, 0);
    net.lose(|packet| packet.to == Machine(3) && matches!(packet.message, Message::Request(_)));
    let mut first_round = |name: u8| {
        let ticket = net.submit(mount, mkdir(ROOT, &name.to_string()));
        let request = net.last_request(mount);
        let wanted = Message::Fetch(vec![Fetch::Request(request.digest(&net.cluster.id))]);
        liar.order(net, &[1, 2, 3], &[&request]);
        net.run(FETCH_PAUSE_NANOS + MILLI);
        let asked = net.sent.iter().filter(|packet| packet.message == wanted);
        let asked: Vec<End> = asked.map(|packet| packet.to).collect();
        net.wait(ticket).expect("an answer").unwrap();
        asked
    };
    let asked: Vec<Vec<End>> = (0..6).map(&mut first_round).collect();
    assert_eq!(asked, [[Machine(1)]; 6]);
}

/// The liar has kept all certificates. It offers each until its state is being fetched.
#[test]
fn old_certificates_do_not_keep_a_replica_from_the_current_state() {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    net.lose(|packet| packet.to == Machine(3));
    let mut offers = Vec::new();
    for checkpoint in 1..=16 {
        net.order_to(mount, checkpoint * 128);
        net.run(2 * SECOND);
        offers.extend(net.last(|packet| match &packet.message {
            Message::Data(Data::Stable(_, root)) => Some((packet.message.clone(), *root)),
            _ => None,
        }));
    }
    let (_, current) = offers.pop().unwrap();
    net.sent.clear();
    for _ in 0..2000 {
        if !net.hosts[3].replica.is_transferring() {
            net.say(Machine(2), Machine(3), offers[0].0.clone());
            net.run(MILLI);
        }
    }
    net.rule(|packet| match packet.message {
        _ if packet.from == Machine(2) => Routing::Lose,
        Message::Data(Data::Block(..)) => Routing::Lose,
        _ => Routing::Delay(20 * MILLI),
    });
    let has_asked = |net: &Net, root: &StateRoot| {
        net.sent.iter().any(|packet| match &packet.message {
            Message::Fetch(all) => all.contains(&Fetch::Block(root.sessions)),
            _ => false,
        })
    };
    let mut next = 0;
    for _ in 0..1000 {
        next += usize::from(next + 1 < offers.len() && has_asked(net, &offers[next].1));
        net.say(Machine(2), Machine(3), offers[next].0.clone());
        net.run(MILLI);
    }
    assert!(next > 0, "it has believed the liar");
    assert!(has_asked(net, &current), "it is still busy with old states");
}

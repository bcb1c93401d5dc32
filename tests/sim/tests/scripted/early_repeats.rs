//! A faulty backup has a client repeat its request before every correct replica has executed it.

use std::mem;

use bftfs_fs::Operation;
use bftfs_proto::Digest;
use bftfs_proto::message::{Message, Phase};
use bftfs_proto::types::View;
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::hiding::{cluster, view};

/// What replica 1 sends in place of the message in this packet, or in addition.
fn lie(packet: Packet) -> Option<Message> {
    match packet.message {
        // The others then send their COMMITs at once.
        Message::Status(mut status) => {
            status.suspects = true;
            Some(Message::Status(status))
        }
        Message::Prepare(votes) if packet.to != Machine(3) => Some(Message::Commit(votes)),
        Message::Reply(mut reply) => {
            reply.basis.phase = Phase::Prepared(View(0));
            reply.basis.history = Digest::of(b"other");
            Some(Message::Reply(reply))
        }
        _ => None,
    }
}

/// Replica 3 gets no votes of replica 1, and those of replica 2 after 6 ms. By the time of its
/// tentative reply, the other two have replaced theirs by decided ones.
#[test]
fn a_reply_with_a_false_history_slows_no_call() {
    let net = &mut cluster();
    let mount = net.mount(1);
    net.rule(|it| match (it.from, it.to, &it.message) {
        (Machine(1), Mount(_), _)
        | (Machine(1), _, Message::Status(_))
        | (Machine(1), Machine(3), Message::Prepare(_) | Message::Commit(_)) => Routing::Lose,
        (Machine(2), Machine(3), _) => Routing::Delay(6 * MILLI),
        _ => Routing::Pass,
    });
    for _ in 0..300 {
        let (began, ticket) = (net.nanos, net.submit(mount, Operation::Null));
        while !net.outcomes.contains_key(&ticket) {
            net.until(SECOND, |net| !net.sent.is_empty() || net.outcomes.contains_key(&ticket));
            assert!(net.nanos < began + 100 * MILLI, "{}", net.summary());
            for packet in mem::take(&mut net.sent).into_iter().filter(|it| it.from == Machine(1)) {
                let to = packet.to;
                lie(packet).into_iter().for_each(|message| net.say(Machine(1), to, message));
            }
        }
    }
    assert!(net.users[mount].host.client.stats().retries >= 300, "the setup");
    assert_eq!(view(net), View(0));
}

//! A faulty primary makes calls wait for one backup, beside a mount that writes much.

use bftfs_fs::Operation;
use bftfs_proto::message::{Message, Phase};
use bftfs_proto::types::View;
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::hiding::cluster;
use super::left_out::Primary;
use super::load::write;

/// What the primary tells the caller.
#[derive(Clone, Copy)]
enum Replies {
    Nothing,
    /// The right answer, in a phase that does not count.
    Accepted,
}

/// A mount writes 5 MiB a second. The primary hides a request from replica 3 before each call of
/// another mount. Returns the milliseconds of the calls of 5 s.
fn calls_beside_writer(net: &mut Net, replies: Replies) -> Vec<u64> {
    let (writer, caller) = (net.mount(1), net.mount(2));
    let mut primary = Primary::take_over(net);
    let (mut call, mut millis) = (None, Vec::new());
    for step in 0..500 {
        if step % 5 == 0 {
            net.submit(writer, write(if step == 0 { 1 << 20 } else { 1 << 18 }));
        }
        if call.is_none() {
            primary.hide(net, 1);
            call = Some((net.nanos, net.submit(caller, Operation::Null)));
        }
        primary.serve(net);
        net.run(10 * MILLI);
        let mut sent = net.sent.iter().filter(|it| it.from == Machine(1));
        if matches!(replies, Replies::Accepted)
            && sent.any(|it| matches!(it.message, Message::Reply(_)) && it.to == Mount(caller))
        {
            let mut reply = net.last_reply(1, caller);
            reply.basis.phase = Phase::Accepted(View(0));
            net.say(Machine(0), Mount(caller), Message::Reply(reply));
        }
        if let Some((began, _)) = call.take_if(|it| net.outcomes.contains_key(&it.1)) {
            millis.push((net.nanos - began) / MILLI);
        }
    }
    millis
}

#[test]
fn a_hidden_request_costs_one_pause_before_a_fetch() {
    for replies in [Replies::Nothing, Replies::Accepted] {
        let net = &mut cluster();
        let millis = calls_beside_writer(net, replies);
        assert!(millis.len() > 100 && millis.iter().all(|it| *it <= 30), "{millis:?}");
    }
}

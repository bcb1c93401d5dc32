//! Mounts get their own answers, and soon, whichever replicas give them.

use bftfs_fs::{Errno, Operation, ROOT};
use bftfs_proto::config::STATUS_BUSY_NANOS;
use bftfs_proto::engine::Input;
use bftfs_proto::message::{Answer, Basis, Body, Message, Phase, Request};
use bftfs_proto::types::{ClientId, ReplicaId, SlotIndex, View};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::catch_up::fall_behind;
use super::liar::Liar;

/// Each of them hears the replies to both.
#[test]
fn two_mounts_of_one_client_do_not_take_each_others_answers() {
    let net = &mut Net::new(4);
    let (one, two) = (net.mount(1), net.mount(1));
    let found = net.submit(one, Operation::Getattr { ino: ROOT });
    let missed = net.submit(two, lookup(ROOT, "a"));
    let numbers = net.sent.iter().filter_map(|packet| match &packet.message {
        Message::Read(read) if packet.to == Machine(0) => Some(read.number),
        _ => None,
    });
    assert!(matches!(numbers.collect::<Vec<_>>()[..], [one, two] if one == two));
    assert!(net.wait(found).expect("an answer").is_ok());
    assert_eq!(net.wait(missed), Some(Err(Errno::ENOENT)));
}

/// With a few forwarded requests in each STATUS period, this would take twice as long.
#[test]
fn a_client_that_floods_only_the_backups_deposes_no_primary() {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    net.lose(|packet| matches!((packet.from, packet.to), (Mount(_), Machine(0))));
    let tickets: Vec<u64> = (0..300).map(|_| net.submit(mount, Operation::Null)).collect();
    let is_done = |net: &Net| tickets.iter().all(|ticket| net.outcomes.contains_key(ticket));
    assert!(net.until(2 * SECOND, is_done), "{}", net.summary());
    assert_eq!(net.hosts[1].replica.view(), View(0));
}

/// The faulty replica 1 makes replica 3 leave the view alone. It goes on to vote, but answers
/// nobody.
#[test]
fn a_replica_that_left_the_view_alone_answers_without_waiting_for_a_status() {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    net.step(3, Input::Rotate);
    Liar::take_over(net, 1).leave(net, &[3], 1, &[]);
    net.hosts[1].runs = true;
    net.lose(|packet| matches!((packet.from, packet.to), (Machine(1), Mount(_))));
    net.run(2 * STATUS_BUSY_NANOS);
    assert_eq!([0, 3].map(|at| net.hosts[at].replica.view()), [View(0), View(1)]);
    net.lose(|packet| {
        matches!(packet.message, Message::Status(_))
            || matches!((packet.from, packet.to), (Machine(1), Mount(_)))
    });
    let ticket = net.submit(mount, mkdir(ROOT, "a"));
    assert!(net.until(STATUS_BUSY_NANOS, |net| net.outcomes.contains_key(&ticket)));
}

/// Replica 1 answers nobody. The answer of replica 3 comes from a state that it has fetched, so it
/// does not count with those of the others until these are decided.
#[test]
fn a_client_asks_again_soon_if_an_answer_comes_from_a_fetched_state() {
    let net = &mut Net::new(4);
    let mount = fall_behind(net, 127);
    let is_withheld = |packet: &Packet| matches!((packet.from, packet.to), (Machine(1), Mount(_)));
    net.lose(move |packet| {
        is_withheld(packet) || packet.is_between_machines() && packet.concerns(3)
    });
    let ticket = net.submit(mount, mkdir(ROOT, "a"));
    let tag = net.last_request(mount).tag();
    net.run(2 * MILLI);
    let early = net.last_reply(0, mount);
    assert_eq!((early.tag, early.basis.phase), (tag, Phase::Prepared(View(0))));
    net.lose(is_withheld);
    assert!(net.until(SECOND, |net| net.hosts[3].transfers == 1));
    assert_eq!(net.last_reply(3, mount).basis, Basis::DECIDED);
    assert_eq!(net.last_reply(0, mount), early, "the mount has not asked again yet");
    assert!(net.until(50 * MILLI, |net| net.outcomes.contains_key(&ticket)));
}

/// No backup waits for such a request, so the mount must not depend on the primary.
#[test]
fn a_request_of_a_closed_session_is_answered_although_the_primary_ignores_it() {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    let session = net.users[mount].host.client.session().expect("it is open");
    let close = Request::new(ClientId(1), Body::Close(session, SlotIndex(7), 1), ReplicaId(0));
    let close = Message::Request(close.sign(&net.cluster.id, &key(101)));
    (0..4).for_each(|to| net.say(Mount(mount), Machine(to), close.clone()));
    net.run(MILLI);
    Liar::take_over(net, 0);
    net.submit(mount, mkdir(ROOT, "a"));
    let tag = net.last_request(mount).tag();
    assert_eq!(tag.session(), Some(session));
    net.run(MILLI);
    for replica in 1..4 {
        let reply = net.last_reply(replica, mount);
        assert_eq!((reply.tag, reply.answer), (tag, Some(Answer::NoSession)));
    }
}

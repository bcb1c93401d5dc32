//! What was said in one epoch does not count in the next.

use bftfs_fs::{Errno, ROOT};
use bftfs_proto::Digest;
use bftfs_proto::config::EPOCH_VIEWS;
use bftfs_proto::message::{Message, Phase, Vote};
use bftfs_proto::replica::Fault;
use bftfs_proto::types::{Seq, View};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::put_back;
use super::undo::begin_without_it;
use crate::admin::set;
use crate::liar::Liar;

/// The key of replica 3 is stolen. Before it is replaced, the thief votes on the first batch of the
/// next epoch, in a late view. After that, replica 2 is down.
#[test]
fn a_vote_of_the_old_machine_does_not_displace_that_of_the_new_one() {
    put_back(Fault::CountFormer, |net| {
        let admin = net.mount(1);
        net.call(admin, set(3, 3, Some(13))).unwrap();
        assert!(net.until(10 * SECOND, |net| net.hosts[0].replica.stable() == Seq(256)));
        let vote = Vote { view: View(EPOCH_VIEWS + 999), seq: Seq(385), digest: Digest::ZERO };
        net.run(MILLI);
        (0..2).for_each(|to| net.say(Machine(3), Machine(to), Message::Prepare(vec![vote])));
        net.run(MILLI);
        assert_eq!(net.hosts[0].replica.members().generation, 0);
        assert!(net.until(10 * SECOND, |net| net.hosts[3].replica.is_replaced()));
        net.run(MILLI);
        assert_eq!(net.hosts[0].replica.stable().next(), vote.seq);
        net.hosts[2].runs = false;
        net.restart(3, key(13));
        let ticket = net.submit(admin, mkdir(ROOT, "a"));
        net.wait(ticket).is_some()
    });
}

/// Four of five replicas answer on the fast path, and the batch is undone. Their answers arrive
/// when the fifth was removed, so that they seem to be those of all.
#[test]
fn answers_from_the_last_epoch_are_not_counted_among_the_new_members() {
    put_back(Fault::MixEpochs, |net| {
        *net = Net::new(5);
        let (first, second) = (net.mount(1), net.mount(2));
        let mut liar = Liar::take_over(net, 0);
        let is_reply = move |packet: &Packet| {
            packet.to == Mount(second) && matches!(packet.message, Message::Reply(_))
        };
        net.lose(move |packet| match packet.message {
            Message::Prepare(_) => true,
            _ => is_reply(packet) || packet.is_between_machines() && packet.from == Machine(2),
        });
        let tickets = [first, second].map(|mount| net.submit(mount, mkdir(ROOT, "a")));
        liar.propose(net, &[1, 2, 3], &[&net.last_request(second)], true);
        net.run(MILLI);
        let late = [1, 1, 2, 3].map(|at| net.last_reply(at, second));
        assert_eq!(late[0].basis.phase, Phase::Accepted(View(0)));
        begin_without_it(net, &liar);
        net.lose(is_reply);
        net.wait(tickets[0]).expect("an answer").unwrap();
        net.call(first, set(4, 4, None)).unwrap();
        assert!(
            net.until(10 * SECOND, |net| net.users[second].host.client.members().generation == 1)
        );
        for (from, reply) in late.into_iter().enumerate() {
            net.say(Machine(from), Mount(second), Message::Reply(reply));
        }
        net.run(MILLI);
        net.heal();
        net.wait(tickets[1]).expect("an answer") == Err(Errno::EEXIST)
    });
}

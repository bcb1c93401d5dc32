//! An ordered answer whose digest is agreed on is not lost while replicas have it.

use bftfs_fs::{Operation, ROOT, Response, Touch};
use bftfs_proto::message::{Message, Tag};
use bftfs_sim::scripted::End::Mount;
use bftfs_sim::scripted::*;

use super::admin::set;

fn is_long(packet: &Packet) -> bool {
    matches!(&packet.message, Message::Reply(reply) if reply.answer.is_some() && reply.size > 2000)
}

/// Mount 0 has a long answer ordered, and gets only its digest. Returns the ticket.
fn agree_on_digest(net: &mut Net) -> u64 {
    let mount = net.mount(1);
    let link = Operation::Symlink { parent: ROOT, name: "l".into(), target: vec![7; 3000].into() };
    let Ok(Response::Attributes(link)) = net.call(mount, link) else { panic!() };
    net.lose(|packet| is_long(packet) || matches!(packet.message, Message::Read(_)));
    let ticket = net.submit(mount, Operation::Readlink { ino: link.ino, touch: Touch::Never });
    let asks = |packet: &Packet| matches!(packet.message, Message::Ask(Tag::Ordered(..)));
    assert!(net.until(5 * SECOND, |net| net.sent.iter().any(asks)));
    ticket
}

#[test]
fn a_client_that_is_cut_off_does_not_take_silence_for_a_lost_answer() {
    let net = &mut Net::new(4);
    let ticket = agree_on_digest(net);
    net.lose(|packet| packet.to == Mount(0));
    net.run(20 * SECOND);
    net.heal();
    assert_eq!(net.wait(ticket), Some(Ok(Response::Target(vec![7; 3000].into()))));
}

#[test]
fn the_agreed_answer_may_come_from_the_former_epoch() {
    let net = &mut Net::new(5);
    let ticket = agree_on_digest(net);
    let late = net.sent.iter().find(|packet| is_long(packet)).unwrap().clone();
    let admin = net.mount(2);
    net.call(admin, set(4, 4, None)).unwrap();
    assert!(net.until(10 * SECOND, |net| net.users[0].host.client.members().generation == 1));
    assert!(matches!(&late.message, Message::Reply(reply) if reply.basis.phase.view().is_some()));
    net.say(End::Machine(0), late.to, late.message);
    assert_eq!(net.wait(ticket), Some(Ok(Response::Target(vec![7; 3000].into()))));
}

#[test]
fn an_answer_that_is_forgotten_after_the_votes_is_given_up_soon() {
    let (mut net, ino) = super::slow_reads::with_file();
    let other = net.mount(2);
    net.lose(|packet| is_long(packet) || matches!(packet.message, Message::Read(_)));
    let read = Operation::Read { ino, offset: 0, length: 256 << 10, touch: Touch::Never };
    let ticket = net.submit(0, read);
    let asks = |packet: &Packet| matches!(packet.message, Message::Ask(Tag::Ordered(..)));
    assert!(net.until(5 * SECOND, |net| net.sent.iter().any(asks)), "the setup");
    // After a checkpoint, a restart does not execute it again. The links stay, as in an eviction.
    net.order_to(other, net.cluster.checkpoint_interval);
    (0..4).for_each(|id| net.restart(id as usize, key(id)));
    net.heal();
    net.run(4 * SECOND);
    assert_eq!(net.failures.get(&ticket), Some(&bftfs_proto::client::Failure::ResultLost));
}

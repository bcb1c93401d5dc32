//! One faulty replica holds up no fast read for long.

use bftfs_fs::{Ino, Operation, Touch};
use bftfs_proto::client::{ClientInput, How};
use bftfs_proto::message::Message;
use bftfs_proto::types::{Mono, ReplicaId};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::cold::create;
use super::dropped_logs::{assert_in_time, strand};
use super::hiding::cluster;
use super::liar::Liar;

const LARGE: u32 = 256 << 10;

/// A cluster with one mount, and a file of [`LARGE`] bytes.
pub(crate) fn with_file() -> (Net, Ino) {
    let mut net = cluster();
    net.mount(1);
    let ino = create(&mut net, "file");
    let data = (0..LARGE).map(|at| (at % 251) as u8).collect::<Vec<_>>().into();
    net.call(0, Operation::Write { ino, offset: 0, append: false, data }).unwrap();
    net.run(100 * MILLI);
    (net, ino)
}

fn read(ino: Ino, length: u32) -> Operation {
    Operation::Read { ino, offset: 0, length, touch: Touch::Never }
}

/// The replier of the last fast read.
fn replier(net: &Net) -> u32 {
    let of = |it: &Packet| {
        if let Message::Read(read) = &it.message { Some(read.replier.0) } else { None }
    };
    net.last(of).expect("a read was sent")
}

/// Makes small reads until this replica is the next replier.
fn give_turn_to(net: &mut Net, ino: Ino, next: u32) {
    let is_next = |_| net.call(0, read(ino, 10)).is_ok() && (replier(net) + 1) % 4 == next;
    assert!((0..40).any(is_next), "the setup");
}

/// Primary 0 sends replica 3 into a short transfer, in which that drops reads.
fn begin_transfer(net: &mut Net) {
    let mut liar = Liar::take_over(net, 0);
    strand(net, &mut liar, None);
    assert!(net.until(SECOND, |net| !net.hosts[3].replica.is_ready_to_vote()), "the setup");
}

/// The call ends in time, although bytes of a large message of replica 0 keep arriving.
fn assert_ends_beside_junk(net: &mut Net, ticket: u64) {
    let began = net.nanos;
    net.lose(|it| (it.from, it.to) == (Machine(0), Mount(0)));
    while !net.outcomes.contains_key(&ticket) {
        net.users[0].host.client.note_bulk(ReplicaId(0), Mono(net.nanos));
        net.run(10 * MILLI);
        assert_in_time(net, began);
    }
    assert!(net.outcomes[&ticket].is_ok());
}

/// Replica 0 trickles the answer to a large read.
fn trickled_read(net: &mut Net, ino: Ino) {
    give_turn_to(net, ino, 0);
    let ticket = net.submit(0, read(ino, LARGE));
    assert_eq!(replier(net), 0, "the setup");
    assert_ends_beside_junk(net, ticket);
}

#[test]
fn a_replier_that_trickles_holds_up_no_first_read() {
    let (mut net, ino) = with_file();
    trickled_read(&mut net, ino);
}

#[test]
fn a_primary_that_orders_a_read_late_does_not_make_the_link_look_slow() {
    let (mut net, ino) = with_file();
    give_turn_to(&mut net, ino, 1);
    net.rule(|it| if it.from == Machine(0) { Routing::Delay(350 * MILLI) } else { Routing::Pass });
    let (now, operation) = (net.now(), encode(read(ino, 20 << 10)));
    let (ticket, how, deadline) = (999_999, How::Ordered, now.mono.after(60 * SECOND));
    net.users[0].host.handle(now, ClientInput::Submit { ticket, operation, how, deadline });
    net.call(0, Operation::Null).unwrap();
    net.wait(ticket).expect("an answer").unwrap();
    net.heal();
    net.run(SECOND);
    trickled_read(&mut net, ino);
}

#[test]
fn a_second_replier_that_trickles_holds_up_no_first_read() {
    let (mut net, ino) = with_file();
    give_turn_to(&mut net, ino, 3);
    begin_transfer(&mut net);
    let ticket = net.submit(0, read(ino, LARGE));
    assert_eq!(replier(&net), 3, "the setup");
    assert_ends_beside_junk(&mut net, ticket);
}

/// The mount knows the pace of all replicas, and the end of an earlier answer of replica 3 arrives.
#[test]
fn junk_holds_up_no_read_that_a_backup_dropped() {
    let (mut net, ino) = with_file();
    (0..12).for_each(|_| drop(net.call(0, read(ino, LARGE)).unwrap()));
    begin_transfer(&mut net);
    let ticket = net.submit(0, read(ino, LARGE));
    net.run(MILLI / 10);
    net.users[0].host.client.note_bulk(ReplicaId(3), Mono(net.nanos));
    assert_ends_beside_junk(&mut net, ticket);
}

/// Replica 3 drops each read as it would in a transfer, and replica 0 does not answer it.
#[test]
fn a_read_with_two_answers_is_ordered_after_a_second_however_often_that_happens() {
    let (mut net, ino) = with_file();
    net.lose(|it| matches!((it.to, &it.message), (Machine(0 | 3), Message::Read(_))));
    for _ in 0..12 {
        let began = net.nanos;
        net.call(0, read(ino, 10)).unwrap();
        assert!(net.nanos - began < 1010 * MILLI, "{} ms", (net.nanos - began) / MILLI);
    }
}

/// Replica 1 has crashed, and all replies of replica 3 take 1.1 s.
#[test]
fn a_read_is_not_ordered_if_that_would_be_no_faster() {
    let (mut net, ino) = with_file();
    net.hosts[1].runs = false;
    net.rule(|it| match (it.from, it.to) {
        (Machine(3), Mount(_)) => Routing::Delay(1100 * MILLI),
        _ => Routing::Pass,
    });
    (0..20).for_each(|_| drop(net.call(0, read(ino, 10)).unwrap()));
    let began = net.nanos;
    net.call(0, read(ino, 10)).unwrap();
    assert!(net.nanos - began < 1150 * MILLI, "{} ms", (net.nanos - began) / MILLI);
}

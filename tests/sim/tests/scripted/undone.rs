//! What an undo leaves behind: leases of sessions that never were, and reads that must be ordered.
//! Replica 0 is a faulty primary.

use bftfs_fs::{Errno, ROOT};
use bftfs_proto::config::UNDECIDED_BATCHES_MAX;
use bftfs_proto::message::{Batch, Body, Data, Decided, Lease, Message, Request};
use bftfs_proto::types::{ClientId, ReplicaId, Seq, SlotIndex};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::liar::Liar;

/// The faulty replica confirms to replica 3 what replica 1 says was decided, and sends the batch.
fn confirm(net: &mut Net, liar: &Liar, seq: Seq, batch: &Batch) {
    let batches = vec![(seq, batch.digest(&net.cluster.id))];
    liar.say(net, &[3], &Message::Decided(Decided { batches }));
    let undone = net.hosts[3].replica.undone();
    assert!(net.until(SECOND, |net| net.hosts[3].replica.undone() > undone), "{}", net.summary());
    liar.say(net, &[3], &Message::Data(Data::Batch(batch.clone())));
    net.run(MILLI);
    assert_eq!(net.hosts[3].replica.executed(), seq, "{}", net.summary());
}

/// Replica 3 opens the reader's session in a batch that loses, and makes it a promise. After the
/// undo it gives the number of that session to another client, in a batch that loses, too. That
/// client perhaps `asks` for a lease, or `closes` the session. Packets between correct members are
/// only delayed.
fn lease_of_a_reused_session(asks: bool, closes: bool) {
    let net = &mut Net::new(4);
    let writer = net.mount(1);
    net.run(SECOND);
    let mut liar = Liar::take_over(net, 0);
    let is_cut = |it: &Packet| it.is_between_machines() && it.concerns(3) && it.concerns(2);
    net.rule(move |it| if is_cut(it) { Routing::Hold } else { Routing::Pass });
    let reader = net.mount_with(2, key(102), true);
    let (open, first) = (net.last_request(reader), liar.seq);
    liar.propose(net, &[3], &[&open], true);
    liar.order(net, &[1, 2], &[]);
    let empty = liar.last_batch.clone();
    liar.order(net, &[1, 2], &[&open]);
    let opening = liar.last_batch.clone();
    net.run(MILLI);
    liar.echo(net, 2, reader);
    net.run(30 * MILLI);
    let session = net.users[reader].host.client.session().expect("it is open");
    let renewed = net.last(|it| {
        let is_it = it.from == Machine(2) && matches!(it.message, Message::Renewed(..));
        is_it.then(|| it.message.clone())
    });
    net.say(Machine(0), Mount(reader), renewed.expect("a lease"));
    assert_eq!(net.call(reader, lookup(ROOT, "a")), Err(Errno::ENOENT));
    liar.echo(net, 2, reader);
    net.run(MILLI);

    let is_late = move |it: &Packet| {
        is_cut(it)
            || (it.from, it.to) == (Machine(3), Mount(reader))
            || it.from == Mount(reader + 1) && it.to != Machine(3)
    };
    net.rule(move |it| if is_late(it) { Routing::Hold } else { Routing::Pass });
    confirm(net, &liar, first, &empty);
    let rogue = net.mount(3);
    let other = net.last_request(rogue);
    liar.seq = first.next();
    let close = Request::new(ClientId(3), Body::Close(session, SlotIndex(63), 1), ReplicaId(0));
    let close = close.sign(&net.cluster.id, &key(103));
    if closes {
        net.say(Mount(rogue), Machine(3), Message::Request(close.clone()));
    }
    liar.propose(net, &[3], &[&other, &close][..=usize::from(closes)], true);
    net.run(MILLI);
    assert_eq!(net.hosts[3].replica.reached(), first.next(), "{}", net.summary());
    if asks {
        let wanted = Lease { number: 0, asked: net.now().mono };
        net.say(Mount(rogue), Machine(3), Message::Renew(session, wanted));
        net.run(MILLI);
    }
    confirm(net, &liar, first.next(), &opening);
    net.say(Mount(rogue), Machine(3), Message::Dropped(session, u64::MAX));
    liar.seq = first.next().next();

    net.rule(move |it| {
        let is_apart = it.is_between_machines() && it.concerns(2);
        if is_late(it) || is_apart { Routing::Hold } else { Routing::Pass }
    });
    make_and_find(net, &mut liar, writer, reader);
}

/// Replicas 1 and 3 answer the writer's `mkdir a`. Then the reader must find that.
fn make_and_find(net: &mut Net, liar: &mut Liar, writer: usize, reader: usize) {
    let made = net.submit(writer, mkdir(ROOT, "a"));
    net.run(MILLI);
    let request = net.last_request(writer);
    liar.order(net, &[1, 3], &[&request]);
    net.run(5 * MILLI);
    liar.echo(net, 1, writer);
    net.run(5 * MILLI);
    if !net.outcomes.contains_key(&made) {
        net.heal();
    }
    net.wait(made).expect("an answer").unwrap();

    let found = net.submit(reader, lookup(ROOT, "a"));
    let is_cached = net.outcomes.contains_key(&found);
    net.heal();
    let found = net.wait(found).expect("an answer").map(drop);
    assert_eq!(found, Ok(()), "mkdir had returned; from the cache: {is_cached}");
}

#[test]
fn a_client_ends_no_lease_of_another_whose_session_had_its_number() {
    lease_of_a_reused_session(true, false);
}

#[test]
fn a_client_closes_no_lease_of_another_whose_session_had_its_number() {
    lease_of_a_reused_session(false, true);
}

#[test]
fn control_the_other_client_asks_for_no_lease() {
    lease_of_a_reused_session(false, false);
}

/// The primary has replica 3 execute so many empty batches, and falls silent. After the change of
/// the view the network is perfect, and a mount only reads.
fn reads_after_undo(batches: usize) {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    net.run(SECOND);
    let mut liar = Liar::take_over(net, 0);
    for _ in 0..batches {
        liar.propose(net, &[3], &[], true);
        liar.seq = liar.seq.next();
        net.run(MILLI);
    }
    net.call(mount, mkdir(ROOT, "a")).unwrap();
    net.run(20 * SECOND);
    let executed = batches.min(UNDECIDED_BATCHES_MAX) as u64;
    assert_eq!(net.hosts[3].replica.undone(), executed, "{}", net.summary());
    let read = |_| {
        let began = net.nanos;
        net.call(mount, lookup(ROOT, "a")).unwrap();
        (net.nanos - began) / MILLI
    };
    let millis: Vec<u64> = (0..80).map(read).collect();
    let total: u64 = millis.iter().sum();
    assert!(total < 2000, "reads took {total} ms of virtual time: {millis:?}");
}

#[test]
fn reads_are_soon_fast_again_after_an_undo() {
    reads_after_undo(80);
}

#[test]
fn reads_are_soon_fast_again_after_a_short_undo() {
    reads_after_undo(8);
}

#[test]
fn control_nothing_is_undone() {
    reads_after_undo(0);
}

//! Changes of the members, with one faulty replica or none.

use bftfs_fs::{Errno, Operation, ROOT, Response};
use bftfs_proto::config::LEASE_NANOS;
use bftfs_proto::engine::Input;
use bftfs_proto::message::{Body, Data, Message};
use bftfs_proto::types::Seq;
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::admin::{awaited, recovered, set};
use super::liar::Liar;

/// The checkpoint with which a change in one of the first batches takes effect.
const END: Seq = Seq(384);

/// The last replica is removed or gets a new key, and its last CHECKPOINT takes 5 ms. Replica 2 is
/// faulty: it keeps its own CHECKPOINT, perhaps `shows` the proof of the change, and falls silent.
fn end_of_epoch(n: u32, new: Option<u32>, shows: bool) {
    let (net, last) = (&mut Net::new(n), n as usize - 1);
    let admin = net.mount(1);
    net.rule(move |packet| match (packet.from, &packet.message) {
        (Machine(2), Message::Checkpoint(claim)) if claim.seq == END => Routing::Lose,
        (Machine(2), Message::ViewChange(_) | Message::Members(_)) => Routing::Lose,
        (from, Message::Checkpoint(_)) if from == Machine(last) => Routing::Delay(5 * MILLI),
        _ => Routing::Pass,
    });
    net.call(admin, set(n - 1, n - 1, new)).unwrap();
    assert!(net.until(10 * SECOND, |net| net.hosts[2].replica.members().generation == 1));
    net.hosts[2].runs = false;
    let proof = net.last(|packet| {
        let is_it = packet.from == Machine(2) && matches!(packet.message, Message::Members(_));
        is_it.then(|| packet.message.clone())
    });
    for to in (0..last).filter(|_| shows) {
        net.say(Machine(2), Machine(to), proof.clone().expect("it tells its clients"));
    }
    net.rule(|_| Routing::Pass);
    net.run(2 * SECOND);
    assert!(net.hosts[last].replica.is_replaced());
    new.into_iter().for_each(|new| net.restart(last, key(new)));
    let ticket = net.submit(admin, mkdir(ROOT, "a"));
    assert!(net.wait(ticket).is_some(), "no answer in 60 s{}", net.summary());
    assert_eq!(net.accused, []);
}

#[test]
fn an_epoch_begins_after_a_new_key_if_the_proof_comes_first() {
    end_of_epoch(4, Some(13), true);
}

#[test]
pub(crate) fn an_epoch_begins_after_a_removal_if_the_proof_comes_first() {
    end_of_epoch(5, None, true);
}

#[test]
fn control_an_epoch_begins_with_a_silent_replica() {
    end_of_epoch(4, Some(13), false);
    end_of_epoch(5, None, false);
}

/// Replica 1 lags. It is shown nothing but the proof, and restarts.
#[test]
fn a_restart_keeps_the_certificate_with_which_the_epoch_began() {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    net.rule(|packet| match &packet.message {
        Message::Checkpoint(claim) if claim.seq == END && packet.to != Machine(2) => Routing::Lose,
        Message::ViewChange(_) | Message::Members(_) | Message::Data(_) => Routing::Lose,
        _ if packet.to == Machine(1) => Routing::Lose,
        _ => Routing::Pass,
    });
    net.call(admin, set(3, 3, Some(13))).unwrap();
    assert!(net.until(10 * SECOND, |net| net.hosts[2].replica.members().generation == 1));
    let proof = Message::Members(net.hosts[2].replica.successions());
    net.say(Machine(2), Machine(1), proof);
    net.run(MILLI);
    net.restart(1, key(1));
    net.sent.clear();
    net.run(MILLI);
    net.step(1, Input::Timeout);
    let stable = net.last(|packet| match &packet.message {
        Message::ViewChange(change) if packet.from == Machine(1) => Some(change.stable),
        _ => None,
    });
    assert_eq!((net.hosts[1].replica.stable(), stable), (Seq(0), Some(END)));
}

/// Nobody lies. Replica 2 is down, and replica 3 gets a new key. It is the last to reach the end of
/// the epoch. Its links may fail from then until its program has ended.
fn last_signer(links_fail: bool) {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    net.hosts[2].runs = false;
    net.rule(move |packet| match (packet.to, &packet.message) {
        (Machine(3), Message::Commit(_)) => Routing::Delay(MILLI),
        (_, Message::Checkpoint(claim)) if links_fail && claim.seq == END => {
            if packet.from == Machine(3) { Routing::Lose } else { Routing::Pass }
        }
        _ => Routing::Pass,
    });
    net.call(admin, set(3, 3, Some(13))).unwrap();
    assert!(net.until(10 * SECOND, |net| net.hosts[3].replica.is_replaced()));
    let is_lost = move |packet: &Packet| links_fail && packet.from == Machine(3);
    net.rule(move |packet| if is_lost(packet) { Routing::Lose } else { Routing::Pass });
    net.run(2 * SECOND);
    net.rule(|_| Routing::Pass);
    net.restart(3, key(13));
    net.call(admin, mkdir(ROOT, "a")).unwrap();
}

#[test]
pub(crate) fn the_last_signature_of_an_epoch_is_not_lost() {
    last_signer(true);
}

#[test]
fn control_a_replica_shows_the_proof_while_it_parts() {
    last_signer(false);
}

fn change_with_former(former: u32) {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    // It may be refused.
    let _ = net.call(admin, set(3, former, Some(13)));
    net.run(5 * SECOND);
    net.call(admin, mkdir(ROOT, "a")).unwrap();
}

#[test]
fn control_the_former_key_is_right() {
    change_with_former(3);
}

/// Replica 3 opens a session with this number, and is replaced.
fn successor_after_opening(number: u64) {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    net.report(3, &Operation::ReportVoting);
    let open = net.request_of(3, Body::Open(number, 1));
    net.say(Machine(3), Machine(0), Message::Data(Data::Request(open)));
    net.run(SECOND);
    net.hosts[3].runs = false;
    let new = net.start(3, key(13), recovered());
    net.call(admin, set(3, 3, Some(13))).unwrap();
    assert!(net.until(60 * SECOND, |net| net.hosts[new].replica.is_voting()));
    net.run(10 * SECOND);
    assert_eq!(awaited(net, admin), None);
}

#[test]
fn control_a_successor_reports_that_it_votes() {
    successor_after_opening(u64::MAX / 2);
}

/// The primary orders its own replacement and a request every second, but no empty batches.
#[test]
fn a_primary_cannot_put_off_its_own_replacement() {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    let mut liar = Liar::take_over(net, 0);
    for operation in [set(0, 0, Some(10))].into_iter().chain(vec![Operation::Null; 10]) {
        let ticket = net.submit(admin, operation);
        liar.order(net, &[1, 2, 3], &[&net.last_request(admin)]);
        net.wait(ticket).expect("it is ordered").unwrap();
        net.run(SECOND);
    }
    assert_eq!(net.hosts[1].replica.members().generation, 1, "after 10 s{}", net.summary());
}

#[test]
fn a_silent_primary_cannot_put_off_its_replacement_in_an_idle_cluster() {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    let mut liar = Liar::take_over(net, 0);
    net.submit(admin, set(0, 0, Some(10)));
    liar.order(net, &[1, 2, 3], &[&net.last_request(admin)]);
    let has_followed = |net: &Net| net.hosts[1].replica.members().generation == 1;
    assert!(net.until(5 * SECOND, has_followed), "{}", net.summary());
}

#[test]
fn a_correct_primary_ends_an_epoch_over_slow_links() {
    for (near, far) in [(0, 150), (150, 150)] {
        let net = &mut Net::new(4);
        let admin = net.mount(1);
        net.rule(move |packet| match (packet.from, packet.to) {
            (Mount(_), _) | (_, Mount(_)) => Routing::Pass,
            (Machine(0), _) | (_, Machine(0)) => Routing::Delay(far * MILLI),
            _ => Routing::Delay(near * MILLI),
        });
        net.call(admin, set(3, 3, Some(13))).unwrap();
        assert!(net.until(120 * SECOND, |net| net.hosts[1].replica.executed() == END));
        let suspicions = net.hosts.iter().map(|host| host.replica.status().suspicions.len());
        assert_eq!(suspicions.sum::<usize>(), 0, "{near} {far}{}", net.summary());
    }
}

/// Replica 3 is refreshed. Replica 2 is faulty: it sends the new machine no STATUS.
#[test]
fn an_intruder_cannot_stop_a_round_before_its_own_turn() {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    net.hosts[3].runs = false;
    let new = net.start(3, key(13), Vec::new());
    net.rule(move |packet| match (packet.from, &packet.message) {
        (Machine(2), Message::Status(_)) if packet.to == Machine(new) => Routing::Lose,
        _ => Routing::Pass,
    });
    net.call(admin, set(3, 3, Some(13))).unwrap();
    for _ in 0..120 {
        net.run(SECOND);
        net.call(admin, Operation::Null).unwrap();
    }
    let votes = net.hosts[new].replica.is_voting();
    assert_eq!((votes, net.call(admin, set(2, 2, Some(12)))), (true, Ok(Response::Done)));
}

/// A mount has promises of replicas 0, 2 and 3, and is cut off. Replica 3 may be `replaced`. When
/// all four vote again, replica 2 turns faulty: it answers without waiting for its recall.
fn cached_read(replaced: bool) {
    let net = &mut Net::new(4);
    let (writer, reader) = (net.mount(1), net.mount_with(2, key(102), true));
    let new = net.start(3, key(13), recovered());
    net.rule(move |packet| match (packet.from, packet.to) {
        (from, Machine(1)) if from == Mount(reader) => Routing::Lose,
        _ => Routing::Pass,
    });
    net.run(3 * SECOND);
    assert_eq!(net.call(reader, lookup(ROOT, "a")), Err(Errno::ENOENT));
    let is_cut = move |packet: &Packet| [packet.from, packet.to].contains(&Mount(reader));
    net.rule(move |packet| if is_cut(packet) { Routing::Hold } else { Routing::Pass });
    if replaced {
        net.call(writer, set(3, 3, Some(13))).unwrap();
        while !net.hosts[new].replica.is_voting() {
            // Operators hurry the views, or the promises would be over by then.
            let bounds = net.hosts[new].replica.status().listening.flatten();
            if bounds.is_some_and(|(_, view)| net.hosts[0].replica.view().0 < view) {
                (0..3).for_each(|at| net.step(at, Input::Rotate));
            }
            net.call(writer, Operation::Null).unwrap();
        }
    }
    let made = net.submit(writer, mkdir(ROOT, "a"));
    net.run(10 * MILLI);
    // Has the program of replica 2 act the lie.
    let session = net.users[reader].host.client.session().unwrap();
    net.say(Mount(reader), Machine(2), Message::Dropped(session, u64::MAX));
    net.wait(made).expect("an answer").unwrap();
    let found = net.submit(reader, lookup(ROOT, "a"));
    net.rule(|_| Routing::Pass);
    assert_eq!(net.wait(found).expect("an answer").map(drop), Ok(()), "mkdir had returned");
}

#[test]
pub(crate) fn a_successor_respects_the_promises_of_the_old_machine() {
    cached_read(true);
}

#[test]
fn control_one_broken_promise_does_no_harm() {
    cached_read(false);
}

/// The last signatures of an epoch are late. For all that a replica knows, a faulty one has them,
/// and has begun the next epoch with another replica and the new machine.
#[test]
fn those_who_wait_at_the_end_of_an_epoch_vouch_for_nothing() {
    for caches in [false, true] {
        let net = &mut Net::new(4);
        let (admin, reader) = (net.mount(1), net.mount_with(2, key(102), caches));
        assert_eq!(net.call(reader, lookup(ROOT, "a")), Err(Errno::ENOENT));
        net.rule(|packet| match &packet.message {
            Message::Checkpoint(claim) if claim.seq == END => Routing::Lose,
            _ => Routing::Pass,
        });
        net.call(admin, set(3, 3, Some(13))).unwrap();
        assert!(
            net.until(10 * SECOND, |net| net.hosts.iter().all(|h| h.replica.executed() == END))
        );
        net.run(LEASE_NANOS);
        let ticket = net.submit(reader, lookup(ROOT, "a"));
        net.run(SECOND);
        assert_eq!(net.outcomes.get(&ticket), None, "{caches}");
        net.rule(|_| Routing::Pass);
        assert_eq!(net.wait(ticket), Some(Err(Errno::ENOENT)), "{}", net.summary());
    }
}

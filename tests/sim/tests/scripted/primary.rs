//! A faulty primary serves its clients or is replaced. The network loses nothing here.

use bftfs_fs::{Errno, Operation, ROOT};
use bftfs_proto::message::{Body, Data, Message, Request, Status};
use bftfs_proto::types::{Seq, View};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::liar::Liar;

const BACKUPS: [usize; 3] = [1, 2, 3];

fn all_but(one: usize) -> Vec<usize> {
    BACKUPS.into_iter().filter(|other| *other != one).collect()
}

/// Each backup gets a proposal with `request` and with one that it lacks, while the others decide
/// an empty batch for that number. If `completes`, the missing request arrives after that.
fn bury(net: &mut Net, liar: &mut Liar, request: &Request, completes: bool) {
    let missing = net.request_of(0, Body::Open(1, 1));
    for backup in BACKUPS {
        liar.propose(net, &[backup], &[request, &missing], false);
        liar.order(net, &all_but(backup), &[]);
    }
    net.run(250 * MILLI);
    if completes {
        liar.say(net, &BACKUPS, &Message::Data(Data::Request(missing)));
    }
}

fn buried_request(completes: bool) {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    let mut liar = Liar::take_over(net, 0);
    let ticket = net.submit(mount, mkdir(ROOT, "a"));
    bury(net, &mut liar, &net.last_request(mount), completes);
    assert!(net.wait(ticket).is_some(), "no answer in 60 s{}", net.summary());
}

#[test]
pub(crate) fn a_request_in_a_batch_that_lost_is_still_served() {
    buried_request(true);
}

#[test]
fn control_a_proposal_stays_incomplete() {
    buried_request(false);
}

fn buried_log(completes: bool) {
    let net = &mut Net::new(4);
    let (holder, reader) = (net.mount(1), net.mount(2));
    let (top, log) = net.work_alone(holder);
    assert_eq!(net.call(reader, lookup(top, "new")), Err(Errno::EBUSY));
    let mut liar = Liar::take_over(net, 0);
    net.submit(holder, log);
    bury(net, &mut liar, &net.last_request(holder), completes);
    net.run(2 * PATIENCE);
    let found = net.call(reader, lookup(top, "new"));
    assert!(found.is_ok(), "the holder sent its log at once, but: {found:?}{}", net.summary());
}

#[test]
fn a_primary_cannot_take_changes_from_a_living_holder() {
    buried_log(true);
}

#[test]
fn control_a_log_outlasts_a_change_of_the_view() {
    buried_log(false);
}

/// The primary orders a request on the fast path and does not answer it, so the client repeats it.
fn repeated_request(again_to: &[usize]) {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    let mut liar = Liar::take_over(net, 0);
    // While a replica is out of view, the others do not postpone their votes.
    let status = Status {
        view: View(0),
        active: false,
        suspects: false,
        recovery_bounds: None,
        stable: Seq(0),
        executed: Seq(0),
        slots: Vec::new(),
    };
    liar.say(net, &BACKUPS, &Message::Status(status));
    let ticket = net.submit(mount, mkdir(ROOT, "a"));
    let request = net.last_request(mount);
    liar.propose(net, &BACKUPS, &[&request], true);
    liar.seq = liar.seq.next();
    liar.propose(net, again_to, &[&request], true);
    let is_answered = net.until(SECOND, |net| net.outcomes.contains_key(&ticket));
    assert!(is_answered, "no answer in a second{}", net.summary());
}

#[test]
pub(crate) fn a_decided_request_is_answered_although_it_is_proposed_again() {
    repeated_request(&[1]);
}

#[test]
fn control_a_request_is_proposed_once() {
    repeated_request(&[]);
}

/// A mount sends 64 requests. The primary orders one every 350 ms, the oldest last, and so many
/// batches after each, which are empty or have a request of its `own`. Returns how long the oldest
/// waits.
fn drip(padding: usize, own: bool) -> u64 {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    net.run(3 * SECOND);
    (0..20).for_each(|_| drop(net.call(mount, Operation::Null)));
    let mut liar = Liar::take_over(net, 0);
    let began = net.nanos;
    let submit = |_| (net.submit(mount, Operation::Null), net.last_request(mount));
    let requests: Vec<(u64, Request)> = (0..64).map(submit).collect();
    let oldest = requests[0].0;
    for (_, request) in requests.iter().rev() {
        if net.until(350 * MILLI, |net| net.outcomes.contains_key(&oldest)) {
            break;
        }
        liar.order(net, &BACKUPS, &[request]);
        let filler = net.request_of(0, Body::Open(1, 1));
        let fillers = if own { vec![&filler] } else { Vec::new() };
        (0..padding).for_each(|_| liar.order(net, &BACKUPS, &fillers));
        liar.say(net, &BACKUPS, &Message::Data(Data::Request(filler)));
    }
    net.wait(oldest).expect("it is ordered").unwrap();
    net.nanos - began
}

#[test]
fn empty_batches_do_not_excuse_a_slow_primary() {
    assert!(drip(8, false) < 5 * SECOND);
}

#[test]
fn requests_of_its_own_do_not_excuse_a_slow_primary() {
    assert!(drip(8, true) < 5 * SECOND);
}

#[test]
fn control_a_slow_primary_is_replaced() {
    assert!(drip(0, false) < 5 * SECOND);
}

/// The primary orders each request at once and answers none. If it `misleads`, one backup after the
/// other first executes an empty batch in its place. Returns the mean time of 60 operations.
fn undo_in_turn(misleads: bool) -> u64 {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    let mut liar = Liar::take_over(net, 0);
    let began = net.nanos;
    for backup in BACKUPS.into_iter().cycle().take(60) {
        let ticket = net.submit(mount, Operation::Null);
        if misleads {
            liar.propose(net, &[backup], &[], true);
        }
        let to = if misleads { all_but(backup) } else { BACKUPS.into() };
        liar.order(net, &to, &[&net.last_request(mount)]);
        net.wait(ticket).expect("it is ordered").unwrap();
    }
    (net.nanos - began) / 60
}

#[test]
fn a_primary_that_makes_every_backup_undo_is_replaced() {
    assert!(undo_in_turn(true) < 50 * MILLI);
}

#[test]
fn control_a_primary_only_does_not_answer() {
    assert!(undo_in_turn(false) < MILLI);
}

/// The faulty replica answers no client, and withholds some messages from `victim`, whose links
/// take a millisecond. Returns the state transfers of the victim during 1300 operations.
fn transfers(faulty: usize, victim: usize, withholds: fn(&Message) -> bool) -> u64 {
    let net = &mut Net::new(4);
    let mount = net.mount_with(1, key(101), true);
    let (faulty, far) = (Machine(faulty), Machine(victim));
    net.rule(move |packet| match packet.to {
        Mount(_) if packet.from == faulty => Routing::Lose,
        to if (packet.from, to) == (faulty, far) && withholds(&packet.message) => Routing::Lose,
        to if to == far || packet.from == far => Routing::Delay(MILLI),
        _ => Routing::Pass,
    });
    (0..1300).for_each(|_| drop(net.call(mount, Operation::Null).unwrap()));
    net.hosts[victim].transfers
}

#[test]
fn a_backup_that_the_primary_leaves_out_follows_by_the_log() {
    assert_eq!(transfers(0, 3, |_| true), 0);
}

#[test]
fn control_a_backup_is_only_far_away() {
    assert_eq!(transfers(0, 3, |_| false), 0);
}

#[test]
fn control_a_backup_withholds_its_commits_from_the_primary() {
    assert_eq!(transfers(3, 0, |message| matches!(message, Message::Commit(_))), 0);
}

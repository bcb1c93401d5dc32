//! No primary ends the session of a mount that renews it. The network loses and delays nothing.

use bftfs_fs::{Errno, LockKind, Outcome, ROOT, Response};
use bftfs_proto::message::{Body, Data, Message, Request};
use bftfs_sim::scripted::*;

use super::liar::Liar;

const BACKUPS: [usize; 3] = [1, 2, 3];

/// The same operation, so many requests later. The primary needs no signature for its digest.
fn later(request: &Request, steps: u64) -> Request {
    let Body::Operation(session, slot, number, operation) = request.body.clone() else { panic!() };
    let body = Body::Operation(session, slot, number + steps, operation);
    Request::new(request.client, body, request.replier)
}

/// The requests that mounts have sent to the primary since this was last asked.
fn new_requests(net: &mut Net) -> Vec<Request> {
    let request = |packet: Packet| match packet.message {
        Message::Request(request) if packet.to == End::Machine(0) => Some(request),
        _ => None,
    };
    net.sent.drain(..).filter_map(request).collect()
}

/// Two mounts are idle for 95 s. One has a lock and a delegation, and then writes. The primary
/// proposes an empty batch every second. If it `foresees`, it first proposes the next three
/// renewals of each mount, and a request of its own that it shows only after the write.
///
/// Returns the result of an fsync of that write, and of a lock on the other mount.
fn idle_mounts(foresees: bool) -> (Outcome, Outcome) {
    let net = &mut Net::new(4);
    let (holder, rival) = (net.default_mount(1), net.default_mount(2));
    let (lock, same) = (net.open(holder, ROOT, "lock"), net.open(rival, ROOT, "lock"));
    net.lock(lock, LockKind::Write).unwrap();
    let Ok(Response::Attributes(work)) = net.plain(holder, mkdir(ROOT, "work")) else { panic!() };
    let log = net.open(holder, work.ino, "log");
    net.run(20 * SECOND);
    net.sent.clear();
    net.run(11 * SECOND);

    let mut liar = Liar::take_over(net, 0);
    let (seen, gate) = (new_requests(net), net.request_of(0, Body::Open(1, 1)));
    if foresees {
        for steps in 1..=3 {
            seen.iter().for_each(|renewal| liar.order(net, &BACKUPS, &[&later(renewal, steps)]));
        }
        liar.order(net, &BACKUPS, &[&gate]);
    }
    for tick in 1..=95 * 100 {
        net.run(10 * MILLI);
        if tick % 100 == 0 {
            liar.order(net, &BACKUPS, &[]);
        }
        for request in new_requests(net).iter().filter(|_| !foresees) {
            liar.order(net, &BACKUPS, &[request]);
        }
    }
    net.append(log, "acknowledged");
    liar.say(net, &BACKUPS, &Message::Data(Data::Request(gate)));
    net.run(40 * SECOND);
    assert_eq!(net.users[holder].lost, 0, "acknowledged changes are lost");
    (net.fsync(log), net.lock(same, LockKind::Write))
}

#[test]
fn a_primary_that_foresees_renewals_takes_no_lock_and_no_acknowledged_write() {
    assert_eq!(idle_mounts(true), (Ok(Response::Done), Err(Errno::EAGAIN)));
}

#[test]
fn control_the_primary_proposes_renewals_when_they_come() {
    assert_eq!(idle_mounts(false), (Ok(Response::Done), Err(Errno::EAGAIN)));
}

//! A faulty client tries to depose a correct primary, and makes no answer wrong. All replicas are
//! correct.

use bftfs_fs::{Errno, Operation, ROOT};
use bftfs_proto::config::{CLIENT_PENDING_REQUESTS_MAX, SIGNED_TOGETHER_MAX};
use bftfs_proto::message::{Body, Message, Request, sign_together};
use bftfs_proto::types::{ClientId, ReplicaId, SlotIndex};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

/// Requests of client 1 with these numbers in one slot, under one signature.
fn signed(net: &Net, mount: usize, slot: u16, numbers: &[u64]) -> Vec<Request> {
    let session = net.users[mount].host.client.session().expect("it is open");
    let request = |number: &u64| {
        let body = Body::Operation(session, SlotIndex(slot), *number, encode(Operation::Null));
        Request::new(ClientId(1), body, ReplicaId(0))
    };
    let mut requests: Vec<Request> = numbers.iter().map(request).collect();
    sign_together(&net.cluster.id, &key(101), &mut requests.iter_mut().collect::<Vec<_>>());
    requests
}

fn send(net: &mut Net, mount: usize, to: &[usize], request: &Request) {
    to.iter().for_each(|to| net.say(Mount(mount), Machine(*to), Message::Request(request.clone())));
}

fn view_changes(net: &Net) -> u64 {
    net.hosts[0].replica.status().view_changes
}

/// The client has its second request refused by sending it before the first. Then it sends the
/// second again, perhaps with `another` valid signature. It does that in eight slots.
fn refused_and_repeated(another: bool) {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    net.run(SECOND);
    let mut waits = Vec::new();
    for slot in 1..=8 {
        let again = if another { &[2, 3][..] } else { &[2] };
        for numbers in [&[2], &[1], again] {
            let request = signed(net, mount, slot, numbers).remove(0);
            send(net, mount, &[0, 1, 2, 3], &request);
            net.run(50 * MILLI);
        }
        let (began, before) = (net.nanos, view_changes(net));
        if net.until(20 * SECOND, |net| view_changes(net) > before) {
            waits.push((net.nanos - began) / MILLI);
        }
        net.run(100 * MILLI);
    }
    assert_eq!(waits, [], "milliseconds until each change of the view{}", net.summary());
}

#[test]
fn a_client_that_signs_a_refused_request_again_deposes_no_primary() {
    refused_and_repeated(true);
}

#[test]
fn control_a_refused_request_is_repeated_as_it_was() {
    refused_and_repeated(false);
}

/// Links between replicas take 20 ms. The client keeps so many requests waiting at the first
/// primary, and sends one more to the backups alone. Meanwhile a mount makes directories, and
/// another looks for each. Returns whether the view has changed within so many milliseconds.
fn crowded_primary(waiting: usize, within: u32) -> bool {
    let net = &mut Net::new(4);
    let (mount, writer, reader) = (net.mount(1), net.mount(2), net.mount_with(3, key(103), true));
    net.run(SECOND);
    net.rule(
        |it| if it.is_between_machines() { Routing::Delay(20 * MILLI) } else { Routing::Pass },
    );
    let (mut numbers, mut made) = (2.., 0);
    let mut making = net.submit(writer, mkdir(ROOT, "0"));
    for millis in 0..within {
        let room = waiting.saturating_sub(net.hosts[0].replica.status().waiting);
        for _ in 0..room.div_ceil(SIGNED_TOGETHER_MAX) {
            let numbers: Vec<u64> = numbers.by_ref().take(SIGNED_TOGETHER_MAX).collect();
            signed(net, mount, 1, &numbers).iter().for_each(|it| send(net, mount, &[0], it));
        }
        if millis == 10 {
            let request = signed(net, mount, 2, &[1]).remove(0);
            send(net, mount, &[1, 2, 3], &request);
        }
        net.run(MILLI);
        if net.outcomes.contains_key(&making) {
            assert_made(net, making, reader, made);
            made += 1;
            making = net.submit(writer, mkdir(ROOT, &made.to_string()));
            if view_changes(net) > 0 {
                break;
            }
        }
    }
    assert!(made > 0, "others are served during the flood{}", net.summary());
    assert_made(net, making, reader, made);
    view_changes(net) > 0
}

/// The reader finds the directory with this number once it is made, and not yet the next one.
fn assert_made(net: &mut Net, ticket: u64, reader: usize, number: u32) {
    net.wait(ticket).expect("an answer").unwrap();
    net.call(reader, lookup(ROOT, &number.to_string())).unwrap();
    assert_eq!(net.call(reader, lookup(ROOT, &(number + 1).to_string())), Err(Errno::ENOENT));
}

/// No request is overdue. But backups have to fetch the queue, so over these links the calls of the
/// other mount are late, and the view does change after 2 s.
#[test]
fn a_queue_at_the_primary_changes_no_answer_and_no_view_within_a_second() {
    let most = CLIENT_PENDING_REQUESTS_MAX;
    for waiting in [SIGNED_TOGETHER_MAX, most - 64, most] {
        assert!(!crowded_primary(waiting, 1000), "{waiting}");
    }
}

#[test]
fn control_there_is_no_queue_at_the_primary() {
    assert!(!crowded_primary(0, 2500));
}

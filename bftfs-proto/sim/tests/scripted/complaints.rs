//! The complaints of a client depose a primary that makes calls wait for one backup.

use bftfs_fs::{Operation, Touch};
use bftfs_proto::message::{Message, Phase};
use bftfs_proto::types::View;

use super::cold::create;
use super::hiding::{assert_median, cluster, view};
use super::left_out::Primary;
use super::load::write;
use super::net::End::{Machine, Mount};
use super::net::*;
use super::slow_reads::with_file;

fn is_complaint(packet: &Packet) -> bool {
    matches!(packet.message, Message::Complaint(_))
}

/// What the primary tells the caller.
#[derive(Clone, Copy)]
enum Replies {
    Nothing,
    /// The right answer, in a phase that does not count.
    Accepted,
}

/// A mount writes 5 MiB a second, so replica 3 pauses for 300 ms before it fetches a request. The
/// primary hides one from it before each call of another mount. Returns the milliseconds of the
/// calls of 5 s.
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
fn a_primary_that_holds_back_one_backup_is_replaced_and_named() {
    for replies in [Replies::Nothing, Replies::Accepted] {
        let net = &mut cluster();
        let millis = calls_beside_writer(net, replies);
        assert_median(net, millis, 20);
        let status = net.hosts[2].replica.status();
        let named: Vec<_> = status.slow_primaries.iter().map(|it| it.id).collect();
        assert_eq!((view(net), named, status.view_timeout_ms), (View(1), vec![0], 500));
    }
}

#[test]
fn control_without_complaints_it_stays() {
    let net = &mut cluster();
    net.lose(is_complaint);
    let millis = calls_beside_writer(net, Replies::Nothing);
    assert!(view(net) == View(0) && millis.iter().all(|it| *it > 150), "{millis:?}");
}

/// Replica 1 answers no client, and the replies of replica `slow` take half a second. Returns the
/// view after 40 calls.
fn view_with_late_replies(slow: usize) -> View {
    let net = &mut cluster();
    let mount = net.mount(1);
    net.rule(move |it| match (it.from, it.to) {
        (Machine(1), Mount(_)) => Fate::Lose,
        (Machine(from), Mount(_)) if from == slow => Fate::Delay(500 * MILLI),
        _ => Fate::Pass,
    });
    (0..40).for_each(|_| drop(net.call(mount, Operation::Null).unwrap()));
    assert!(net.sent.iter().any(is_complaint), "the setup");
    view(net)
}

#[test]
fn late_replies_of_backups_that_suspect_nobody_change_no_view() {
    assert_eq!(view_with_late_replies(3), View(0));
}

#[test]
fn views_change_only_until_the_primary_replies_in_time() {
    assert_eq!(view_with_late_replies(0), View(2));
}

#[test]
fn a_mount_that_reaches_two_replicas_ends_one_view() {
    let net = &mut cluster();
    let mount = net.mount(1);
    net.lose(|it| !it.is_between_machines() && (it.concerns(0) || it.concerns(1)));
    net.submit(mount, Operation::Null);
    net.run(25 * SECOND);
    assert_eq!(view(net), View(1));
}

/// Nobody is faulty. Each call needs a cold block, which takes two of the replicas 400 ms.
#[test]
fn uneven_buckets_change_no_view() {
    let (mut net, ino) = with_file();
    net.order_to(0, 128);
    let target = create(&mut net, "target");
    for _ in 0..40 {
        for (host, millis) in net.hosts.iter_mut().zip([400, 400, 20, 20]) {
            host.bucket.0 = millis * MILLI;
            let values = host.replica.tree().prefix(&[]).filter_map(|(_, value)| value.away());
            values.for_each(|digest| host.blocks.chill(digest));
        }
        let touch = Touch::Never;
        let copy = Operation::Copy { ino, offset: 1, target, target_offset: 0, length: 9, touch };
        net.call(0, copy).unwrap();
        net.until(SECOND, |net| net.hosts.iter().all(|host| host.reads.is_empty()));
    }
    assert!(net.sent.iter().any(is_complaint), "the setup");
    assert_eq!(view(&net), View(0));
}

//! A correct cluster stays calm, however busy or slow it is.

use std::cell::Cell;

use bftfs_fs::{Operation, ROOT};
use bftfs_proto::message::{Data, Message};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

pub(crate) fn write(bytes: usize) -> Operation {
    Operation::Write { ino: ROOT, offset: 0, append: false, data: vec![0; bytes].into() }
}

fn suspicions(net: &Net) -> usize {
    net.hosts.iter().map(|host| host.replica.status().suspicions.len()).sum()
}

/// The requests that replicas have sent each other.
fn copies(net: &Net) -> usize {
    net.sent.iter().filter(|it| matches!(it.message, Message::Data(Data::Request(_)))).count()
}

/// Votes wait so long for their disks.
fn slow_disks(net: &mut Net, nanos: u64) {
    net.rule(move |packet| match packet.message {
        Message::Prepare(_) | Message::Commit(_) | Message::Reply(_) => Routing::Delay(nanos),
        Message::ViewChange(_) | Message::NewView(_) | Message::Decided(_) => Routing::Delay(nanos),
        _ => Routing::Pass,
    });
}

/// A mount keeps 64 writes under way that fill a batch each, and links between replicas take 5 ms.
/// After the first checkpoint, the batches in flight are spread evenly.
#[test]
fn a_pipeline_is_full_although_its_last_batch_is_on_its_way() {
    let net = &mut Net::new(4);
    net.cluster.batch_bytes = 1024;
    net.hosts.clear();
    (0..4).for_each(|id| _ = net.start(id, key(id), Vec::new()));
    let writer = net.mount(1);
    net.run(2 * SECOND);
    net.rule(|packet| match (packet.from, packet.to) {
        (Machine(_), Machine(_)) => Routing::Delay(5 * MILLI),
        _ => Routing::Pass,
    });
    let mut tickets = [None; 64];
    for _ in 0..600 {
        for ticket in &mut tickets {
            if ticket.is_none_or(|ticket| net.outcomes.contains_key(&ticket)) {
                *ticket = Some(net.submit(writer, write(1024)));
            }
        }
        net.run(2 * MILLI);
    }
    assert_eq!(suspicions(net), 0, "{}", net.summary());
}

/// Each of these clients sends 16 MiB at once.
fn large_writes(net: &mut Net, clients: u32) {
    let mounts: Vec<usize> = (1..=clients).map(|client| net.mount(client)).collect();
    net.run(SECOND);
    net.sent.clear();
    let tickets: Vec<u64> =
        mounts.repeat(16).iter().map(|it| net.submit(*it, write(1 << 20))).collect();
    assert!(tickets.iter().all(|ticket| net.wait(*ticket).is_some()));
    net.run(SECOND);
    assert_eq!((copies(net), suspicions(net)), (0, 0), "{}", net.summary());
}

#[test]
fn large_requests_that_are_queued_at_the_primary_are_not_forwarded() {
    let net = &mut Net::new(4);
    slow_disks(net, 120 * MILLI);
    large_writes(net, 2);
}

#[test]
fn large_requests_that_are_queued_on_the_way_to_a_backup_are_not_fetched() {
    let (net, queued) = (&mut Net::new(4), Cell::new(0));
    net.rule(move |packet| match (packet.from, packet.to, &packet.message) {
        (Mount(_), Machine(3), Message::Request(request)) if request.bytes() > 1 << 20 => {
            Routing::Delay(queued.replace(queued.get() + 50 * MILLI))
        }
        _ => Routing::Pass,
    });
    large_writes(net, 1);
}

#[test]
fn a_cluster_with_slow_disks_keeps_its_rate_and_returns_to_the_short_timeout() {
    for sync in [100 * MILLI, 400 * MILLI] {
        let net = &mut Net::new(4);
        let mount = net.mount(1);
        slow_disks(net, sync);
        let (began, calls) = (net.nanos, 200 * SECOND / (2 * sync));
        (0..calls).for_each(|_| drop(net.call(mount, Operation::Null).unwrap()));
        let seconds = (net.nanos - began) / SECOND;
        assert!(seconds < 210, "{seconds} s for two syncs a call{}", net.summary());
        let status = net.hosts[0].replica.status();
        let slow: u64 = status.slow_primaries.iter().map(|it| it.views - it.stalled_views).sum();
        assert!(slow <= 8 && status.view_changes - slow <= 3, "{slow} were slow{}", net.summary());
        net.heal();
        net.run(11 * SECOND);
        (0..80).for_each(|_| drop(net.call(mount, Operation::Null).unwrap()));
        assert_eq!(net.hosts[0].replica.status().view_timeout_ms, 500);
    }
}

/// Each request reaches the primary half a second after the backups.
#[test]
fn a_thin_uplink_changes_no_view() {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    net.rule(|packet| match (packet.from, packet.to) {
        (Mount(_), Machine(0)) => Routing::Delay(1500 * MILLI),
        (Mount(_), _) => Routing::Delay(SECOND),
        _ => Routing::Pass,
    });
    (0..100).for_each(|_| drop(net.call(mount, write(32 << 10))));
    assert_eq!(suspicions(net), 0, "{}", net.summary());
}

//! A faulty primary cannot date a batch back, whenever the other replicas have started.

use std::mem;

use bftfs_fs::ROOT;
use bftfs_proto::config::TIME_LAG_NANOS;
use bftfs_proto::types::Wall;
use bftfs_sim::scripted::*;

use super::liar::Liar;

/// The primary orders an empty batch of this time. Returns whether the others execute it.
fn is_executed(net: &mut Net, time: Wall) -> bool {
    net.hosts[0].runs = false;
    let mut liar = Liar::take_over(net, 0);
    let seq = liar.seq;
    let epoch = mem::replace(&mut net.epoch, time.0.saturating_sub(net.nanos));
    liar.order(net, &[1, 2, 3], &[]);
    net.epoch = epoch;
    net.run(100 * MILLI);
    net.hosts[1..].iter().any(|host| host.replica.reached() >= seq)
}

/// The backups start again after 40 s. Returns the time at which they stopped.
fn outage(net: &mut Net) -> Wall {
    let mount = net.mount(1);
    net.call(mount, mkdir(ROOT, "a")).unwrap();
    net.run(SECOND);
    let stopped = net.now().wall;
    net.epoch += 40 * SECOND;
    (1..4).for_each(|id| net.restart(id as usize, key(id)));
    stopped
}

#[test]
fn no_batch_of_a_new_cluster_is_dated_1970() {
    assert!(!is_executed(&mut Net::new(4), Wall(0)));
}

#[test]
fn no_batch_is_dated_back_to_the_start_of_an_outage() {
    let net = &mut Net::new(4);
    let stopped = outage(net);
    assert!(!is_executed(net, stopped));
}

#[test]
fn control_a_batch_may_lag_a_little_after_an_outage() {
    let net = &mut Net::new(4);
    outage(net);
    let lagging = Wall(net.now().wall.0 - TIME_LAG_NANOS + SECOND);
    assert!(is_executed(net, lagging));
}

/// So many backups have accepted the batch when all replicas stop for an hour.
#[test]
fn a_request_that_was_proposed_before_an_outage_is_served_after_it() {
    for informed in 0..=3 {
        let net = &mut Net::new(4);
        let mount = net.mount(1);
        net.run(SECOND);
        net.lose(move |packet| match (packet.from, packet.to) {
            (End::Machine(0), End::Machine(to)) => to > informed,
            (from, _) => from != End::Mount(mount),
        });
        let ticket = net.submit(mount, mkdir(ROOT, "a"));
        net.run(10 * MILLI);
        net.epoch += 3600 * SECOND;
        (0..4).for_each(|id| net.restart(id as usize, key(id)));
        net.heal();
        assert!(matches!(net.wait(ticket), Some(Ok(_))), "{informed}{}", net.summary());
    }
}

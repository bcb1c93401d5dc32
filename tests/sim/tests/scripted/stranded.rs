//! A certificate that only lagging replicas have does not stop the cluster. Replica 1 is faulty.

use bftfs_fs::ROOT;
use bftfs_proto::engine::{Record, Recovery};
use bftfs_proto::message::{Data, Message};
use bftfs_proto::types::Seq;
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::liar::Liar;

/// Replica 2 misses the last two batches before checkpoint 128, and replica 0 the signature of the
/// faulty replica. Replica 3 stores that state, crashes, and perhaps finds it `damaged`. The faulty
/// replica perhaps `shows` the certificate to replica 2, and falls silent. Then nothing is lost.
fn certificate_without_state(net: &mut Net, damaged: bool, shows: bool) -> usize {
    let mount = net.mount(1);
    net.order_to(mount, 126);
    net.lose(|packet| match packet.message {
        _ if packet.concerns(2) => true,
        Message::Checkpoint(_) => (packet.from, packet.to) == (Machine(1), Machine(0)),
        Message::Data(Data::Stable(..)) => true,
        _ => false,
    });
    net.order_to(mount, 128);
    let liar = Liar::take_over(net, 1);
    assert_eq!([0, 3].map(|at| net.hosts[at].replica.stable()), [Seq(0), Seq(128)]);
    // The journal has dropped what the stored state contains.
    net.hosts[3].records.retain(|record| record.seq().is_none_or(|seq| seq > Seq(128)));
    if damaged {
        net.restart_without_state(3, key(3));
    } else {
        net.restart(3, key(3));
    }
    if shows {
        let (root, certificate) = net.hosts[1].replica.stable_certificate().expect("it has one");
        let stable = Message::Data(Data::Stable(certificate.to_vec(), root));
        liar.say(net, &[2], &stable);
    }
    net.heal();
    mount
}

fn is_served(damaged: bool, shows: bool) {
    let net = &mut Net::new(4);
    let mount = certificate_without_state(net, damaged, shows);
    net.call(mount, mkdir(ROOT, "a")).unwrap();
}

#[test]
fn a_certificate_reaches_the_only_replica_that_has_its_state() {
    is_served(true, false);
}

#[test]
fn a_certificate_that_two_laggards_hold_reaches_the_replica_with_its_state() {
    is_served(true, true);
}

#[test]
fn control_the_stored_state_is_intact() {
    is_served(false, false);
    is_served(false, true);
}

#[test]
fn a_restart_of_the_primary_ends_the_wait_for_a_state() {
    let net = &mut Net::new(4);
    let mount = certificate_without_state(net, true, true);
    net.run(10 * SECOND);
    net.restart(0, key(0));
    net.call(mount, mkdir(ROOT, "a")).unwrap();
}

/// The first batches may have been executed on the files of a backup.
#[test]
fn a_replica_without_its_disk_executes_nothing_before_it_has_a_state() {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    net.order_to(mount, 5);
    net.hosts[3].records = vec![Record::Recovery(Recovery::Begun)];
    net.restart(3, key(3));
    assert!(net.until(10 * SECOND, |net| net.hosts[3].replica.reached() > Seq(0)));
    assert_eq!(net.hosts[3].transfers, 1);
    assert!(net.until(30 * SECOND, |net| net.hosts[3].replica.is_voting()));
}

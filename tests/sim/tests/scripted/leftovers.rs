//! The request of a dead mount ends with its session. Replica 1, a backup, is faulty.

use bftfs_fs::{Operation, ROOT, Response, SetAttributes};
use bftfs_proto::message::{Data, Message};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

/// A mount that reaches only replica 1 truncates a file, and dies. The next mount writes and syncs
/// it. 150 s after the death, replica 1 forwards the truncation. Perhaps the cluster `is_busy` in
/// between. Returns the size of the file.
fn size_afterwards(is_busy: bool) -> u64 {
    let net = &mut Net::new(4);
    let dead = net.default_mount(1);
    let ino = net.open(dead, ROOT, "file").ino;
    net.lose(move |packet| [packet.from, packet.to].contains(&Mount(dead)));
    let set = SetAttributes { size: Some(0), ..SetAttributes::default() };
    net.begin_plain(dead, Operation::Setattr { ino, set, open: false });
    let kept = net.last_request(dead);
    net.run(60 * SECOND);

    let next = net.default_mount(1);
    let file = net.open(next, ROOT, "file");
    net.append(file, "synced");
    net.fsync(file).unwrap();
    for _ in 0..90 {
        net.run(SECOND);
        if is_busy {
            net.call(next, Operation::Null).unwrap();
        }
    }
    net.say(Machine(1), Machine(0), Message::Data(Data::Request(kept)));
    net.run(SECOND);
    let Ok(Response::Attributes(found)) = net.plain(next, Operation::Getattr { ino }) else {
        panic!()
    };
    found.size
}

#[test]
fn a_backup_has_no_truncation_of_a_dead_mount_executed_minutes_later() {
    assert_eq!(size_afterwards(false), 6);
}

#[test]
fn control_a_busy_cluster_has_closed_the_session() {
    assert_eq!(size_afterwards(true), 6);
}

#[test]
fn an_idle_mount_causes_no_batches_but_its_renewals() {
    let net = &mut Net::new(4);
    let mount = net.default_mount(1);
    net.open(mount, ROOT, "file");
    // The new file is returned after 10 s.
    net.run(12 * SECOND);
    let before = net.hosts[0].replica.executed().0;
    net.run(120 * SECOND);
    assert!(net.hosts[0].replica.executed().0 - before <= 8, "{}", net.summary());
}

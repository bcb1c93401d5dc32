//! The level follows the machines that are members.

use bftfs_fs::Operation;
use bftfs_sim::scripted::*;

use super::admin::{awaited, recovered, set};

/// These replicas start again with programs of this level.
fn upgrade(net: &mut Net, replicas: impl Iterator<Item = u32>, level: u32) {
    net.level = level;
    for id in replicas {
        net.restart(id as usize, key(id));
        net.run(5 * SECOND);
    }
}

#[test]
fn the_level_rises_when_the_last_old_replica_is_removed() {
    for level in [1, 2] {
        let net = &mut Net::at_level(5, level);
        let admin = net.mount(1);
        upgrade(net, 0..4, level + 1);
        net.call(admin, set(4, 4, None)).unwrap();
        assert!(net.until(10 * SECOND, |net| net.hosts[0].replica.members().generation == 1));
        assert_eq!(net.hosts[0].replica.level(), level, "the old program could vote until now");
        net.run(5 * SECOND);
        assert_eq!(net.hosts[0].replica.level(), level + 1);
    }
}

/// Replica 3 has reported level 3, and is replaced by a machine of this level. That starts when the
/// others have reported level 3, too. Returns the agreed level when it votes.
fn level_with_successor(level: u32) -> u32 {
    let net = &mut Net::at_level(4, 2);
    let admin = net.mount(1);
    net.hosts.iter_mut().for_each(|host| host.replica.policy = None);
    net.report(3, &Operation::ReportLevel { level: 3 });
    net.call(admin, set(3, 3, Some(13))).unwrap();
    net.run(5 * SECOND);
    (0..3).for_each(|at| net.report(at, &Operation::ReportLevel { level: 3 }));
    assert_eq!(net.hosts[0].replica.level(), 2, "the new machine has not reported");
    net.level = level;
    let new = net.start(3, key(13), recovered());
    assert!(net.until(60 * SECOND, |net| net.hosts[new].replica.is_voting()));
    net.run(5 * SECOND);
    assert_eq!(awaited(net, admin), None);
    net.hosts[0].replica.level()
}

#[test]
fn the_level_of_the_old_machine_does_not_count_for_the_new_one() {
    assert_eq!(level_with_successor(2), 2);
}

#[test]
fn the_level_rises_when_a_new_machine_of_that_level_votes() {
    assert_eq!(level_with_successor(3), 3);
}

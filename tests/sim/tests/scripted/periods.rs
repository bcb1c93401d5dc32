//! Snapshots and retained names last for their periods in true time, and then they end.

use bftfs_fs::history::{HistoryChange, MARGIN_SECS, history};
use bftfs_fs::{Errno, Ino, Operation};
use bftfs_proto::config::TIME_LAG_NANOS;
use bftfs_proto::types::Wall;
use bftfs_sim::scripted::*;

use super::liar::Liar;

const PERIOD_SECS: u64 = 10 * 60;
const DAY: u64 = 86_400 * SECOND;
const TEN_YEARS: u64 = 3653 * DAY;
/// The mount of the administrator.
const ADMIN: usize = 0;

/// A cluster in which an administrator has made this change.
fn cluster_with(change: HistoryChange) -> Net {
    let mut net = Net::new(4);
    net.mount(1);
    net.call(ADMIN, Operation::ChangeHistory(change)).unwrap();
    net.run(5 * SECOND);
    net
}

fn retaining_cluster() -> Net {
    cluster_with(HistoryChange::Retain {
        name: "top".into(),
        period_secs: PERIOD_SECS,
        owner: None,
    })
}

fn top(net: &Net) -> Ino {
    history(net.hosts[1].replica.tree()).retained[0].ino
}

fn snapshots(net: &Net) -> Vec<String> {
    history(net.hosts[1].replica.tree()).snapshots.into_iter().map(|it| it.name).collect()
}

/// The operations that begin the periods of a snapshot and of a name.
fn beginnings(net: &Net) -> [Operation; 2] {
    let take = HistoryChange::Take { name: "kept".into(), keep_secs: PERIOD_SECS };
    [Operation::ChangeHistory(take), mkdir(top(net), "kept")]
}

fn cluster_in_periods() -> Net {
    let mut net = retaining_cluster();
    for operation in beginnings(&net) {
        net.call(ADMIN, operation).unwrap();
    }
    net.run(SECOND);
    net
}

/// All machines are off for a day. Those that ran start again.
fn outage(net: &mut Net) {
    net.nanos += DAY;
    for id in 0..4 {
        if net.hosts[id as usize].runs {
            net.restart(id as usize, key(id));
        }
    }
}

/// Both are still there after a whole period from now, and have ended so many minutes later.
#[track_caller]
fn assert_periods_end_late(net: &mut Net, minutes: u64) {
    net.run(PERIOD_SECS * SECOND);
    assert_eq!(snapshots(net), ["kept"]);
    let remove = Operation::Rmdir { parent: top(net), name: "kept".into(), keep: false };
    assert_eq!(net.call(ADMIN, remove.clone()), Err(Errno::EPERM));
    net.run(minutes * 60 * SECOND);
    assert_eq!(snapshots(net), [""; 0]);
    net.call(ADMIN, remove).unwrap();
}

#[test]
fn an_idle_cluster_takes_scheduled_snapshots_and_expires_them() {
    let (name, every_secs, keep_secs) = ("s".into(), 15 * 60, 60);
    let net = &mut cluster_with(HistoryChange::Schedule { name, every_secs, keep_secs });
    net.lose(|packet| !packet.is_between_machines());
    let names = ["s-2027-01-15T0800Z", "s-2027-01-15T0815Z", "s-2027-01-15T0830Z"];
    assert_eq!(snapshots(net), names[..1]);
    // It takes batches to close the sessions of the mounts that are cut off.
    net.run(150 * SECOND);
    let idle_from = net.hosts[1].replica.executed().0;
    net.run((keep_secs + MARGIN_SECS - 160) * SECOND);
    assert_eq!(snapshots(net), names);
    net.run(15 * SECOND);
    assert_eq!(snapshots(net), names[1..]);
    let batches = net.hosts[1].replica.executed().0 - idle_from;
    assert!(batches < 100, "it is not idle:{}", net.summary());
}

#[test]
fn an_outage_ends_no_period() {
    let net = &mut cluster_in_periods();
    outage(net);
    assert_periods_end_late(net, 17);
}

#[test]
fn a_jump_of_all_clocks_by_ten_years_ends_no_period() {
    let net = &mut cluster_in_periods();
    net.epoch += TEN_YEARS;
    assert_periods_end_late(net, 17);
}

/// The worst case, which leaves a minute of the margin: the primary dates the beginnings back as
/// far as it can, an outage follows, and then all clocks jump.
#[test]
fn a_primary_that_holds_the_time_back_shortens_no_period() {
    let net = &mut retaining_cluster();
    net.call(ADMIN, Operation::Null).unwrap();
    let (mut liar, beginnings) = (Liar::take_over(net, 0), beginnings(net));
    net.run(TIME_LAG_NANOS);
    let (lag, truth) = (TIME_LAG_NANOS - SECOND, net.now().wall.0);
    for operation in beginnings {
        net.submit(ADMIN, operation);
        let request = net.last_request(ADMIN);
        net.run(10 * MILLI);
        net.epoch -= lag;
        liar.order(net, &[1, 2, 3], &[&request]);
        net.epoch += lag;
    }
    net.run(SECOND);
    outage(net);
    net.run(20 * SECOND);
    let taken = history(net.hosts[1].replica.tree()).snapshots[0].time;
    assert!(taken < Wall(truth - lag + SECOND).into(), "the lie has failed");
    net.epoch += TEN_YEARS;
    assert_periods_end_late(net, 2);
}

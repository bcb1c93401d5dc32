//! Schedules, limits, approvals and levels.

use bftfs_fs::history::{
    FOR_EVER, MANUAL_MAX, MARGIN_SECS, PLACES_MAX, RETAINED_MAX, UNAPPROVED_SECS_MAX, history,
    places,
};
use bftfs_fs::{Errno, Operation, ROOT, Response};
use bftfs_proto::types::{ClientId, Wall};

use super::rig::*;
use crate::approvals::requested;
use crate::harness::*;

fn assert_refused(host: &mut Host, client: ClientId, operation: &Operation, errno: Errno) {
    let before = host.tree.seal().root;
    assert_eq!(host.by(client, operation.clone()), Err(errno), "{operation:?}");
    assert_eq!(host.tree.seal().root, before, "{operation:?}");
}

fn names(host: &Host) -> Vec<String> {
    history(&host.tree).snapshots.into_iter().map(|snapshot| snapshot.name).collect()
}

/// One of each change that needs approvals.
fn guarded(snapshot: u64) -> [Operation; 7] {
    [
        take("long", UNAPPROVED_SECS_MAX + 1),
        remove(&[snapshot]),
        schedule("h", HOUR, DAY),
        schedule("h", HOUR, HOUR),
        unschedule("h"),
        retain("audit", FOR_EVER),
        retain("audit", 0),
    ]
}

#[test]
fn one_administrator_only_lists_and_takes_snapshots_for_30_days() {
    let mut host = host();
    host.order_as(ADMIN, &Operation::SetApprovals { needed: 2 });
    assert_eq!(host.by(ADMIN, take("s", UNAPPROVED_SECS_MAX)), DONE);
    for change in guarded(host.snapshots()[0]) {
        let before = Ok(Response::History(history(&host.tree)));
        for _ in 0..2 {
            assert_eq!(host.by(ADMIN, change.clone()), requested(1, 2));
        }
        assert_eq!(host.by(ADMIN, Operation::ListHistory), before);
        assert_eq!(host.by(DEPUTY, change), DONE);
        assert_ne!(host.by(ADMIN, Operation::ListHistory), before);
    }
}

#[test]
fn only_administrators_change_the_history_and_only_replicas_report() {
    let mut host = host();
    for operation in guarded(host.take()).iter().chain(&[take("s", 1), Operation::ListHistory]) {
        assert_refused(&mut host, GUEST, operation, Errno::EPERM);
        assert_refused(&mut host, replica(0), operation, Errno::EPERM);
    }
    assert_refused(&mut host, ADMIN, &REPORT, Errno::EPERM);
}

#[test]
fn all_of_it_is_refused_at_level_2() {
    let mut host = host_at(2);
    let reads = [
        lookup(ROOT, "a").at(1).unwrap(),
        Operation::Snapshots { ino: ROOT, name: None },
        Operation::RetainedTop { ino: ROOT },
        Operation::ListHistory,
    ];
    for operation in guarded(1).iter().chain(&reads) {
        assert_refused(&mut host, ADMIN, operation, Errno::EOPNOTSUPP);
    }
    assert_refused(&mut host, replica(0), &REPORT, Errno::EOPNOTSUPP);
    for read in reads {
        assert_eq!(host.answer(&root(), read), Err(Errno::EOPNOTSUPP));
    }
}

#[test]
fn a_wrong_name_period_or_number_changes_nothing() {
    let mut host = host();
    host.must(mkdir(ROOT, "plain", 0o755));
    host.order_as(ADMIN, &take("s", DAY));
    host.order_as(ADMIN, &Operation::SetApprovals { needed: 2 });
    let (number, long) = (host.snapshots()[0], "x".repeat(9000));
    for name in ["", ".", "..", "-a", "a/b", "a b", "a\0", "é", &long[..65], &long] {
        assert_refused(&mut host, ADMIN, &take(name, DAY), Errno::EINVAL);
        assert_refused(&mut host, ADMIN, &schedule(name, HOUR, DAY), Errno::EINVAL);
        assert_refused(&mut host, ADMIN, &unschedule(name), Errno::ENOENT);
    }
    for (operation, errno) in [
        (take("s", DAY), Errno::EEXIST),
        (take("t", 0), Errno::EINVAL),
        (take("h-2027-01-31T1200Z", DAY), Errno::EINVAL),
        (remove(&[]), Errno::EINVAL),
        (remove(&[number, number]), Errno::EINVAL),
        (remove(&[number, u64::MAX]), Errno::ENOENT),
        (remove(&Vec::from_iter(0..65)), Errno::ERANGE),
        (schedule(&long[..48], HOUR, DAY), Errno::EINVAL),
        (schedule("h", 59, HOUR), Errno::EINVAL),
        (schedule("h", u64::MAX, HOUR), Errno::EINVAL),
        (schedule("h", HOUR, 0), Errno::EINVAL),
        (schedule("h", HOUR, FOR_EVER), Errno::ERANGE),
        (retain("plain", DAY), Errno::EEXIST),
        (retain("plain/a", DAY), Errno::EINVAL),
        (retain("..", DAY), Errno::EINVAL),
        (retain(&long, DAY), Errno::ENAMETOOLONG),
    ] {
        assert_refused(&mut host, ADMIN, &operation, errno);
    }
}

#[test]
fn all_have_their_limits_and_no_administrator_crowds_out_a_schedule() {
    let mut host = unchecked();
    (0..RETAINED_MAX).for_each(|at| host.order_as(ADMIN, &retain(&at.to_string(), DAY)));
    (0..MANUAL_MAX).for_each(|at| host.order_as(ADMIN, &take(&at.to_string(), DAY)));
    let keep = (PLACES_MAX - 1) * HOUR - MARGIN_SECS;
    host.order_as(ADMIN, &schedule("h", HOUR, keep));
    let schedules = [schedule("h", HOUR, keep + 1), schedule("more", DAY, 1)];
    for more in schedules.iter().chain(&[retain("more", DAY), take("more", DAY)]) {
        assert_refused(&mut host, ADMIN, more, Errno::ERANGE);
    }
    host.wait(1);
    assert_eq!(host.snapshots().len(), MANUAL_MAX + 1);
}

#[test]
fn a_schedule_takes_one_snapshot_for_each_interval_and_one_after_an_outage() {
    let mut host = host();
    host.order_as(ADMIN, &schedule("h", HOUR, DAY));
    host.wait(100);
    host.wait(2 * HOUR);
    assert_eq!(names(&host), ["h-2023-11-14T2215Z", "h-2023-11-14T2300Z", "h-2023-11-15T0000Z"]);
    let is_late = |host: &Host| history(&host.tree).schedules[0].is_late(Wall(host.time));
    host.time += 5 * DAY * SECOND_NANOS;
    assert!(is_late(&host));
    host.wait(600);
    assert!(!is_late(&host));
    assert_eq!(names(&host)[3..], ["h-2023-11-20T0020Z"]);
}

#[test]
fn snapshots_of_a_schedule_fit_its_places_and_keep_their_periods_when_it_changes() {
    let mut host = host();
    let memory = host.tree.memory();
    host.order_as(ADMIN, &schedule("h", HOUR, 3 * HOUR));
    for _ in 0..100 {
        host.wait(300);
        assert!(host.snapshots().len() as u64 <= places(HOUR, 3 * HOUR));
    }
    let newest = *host.snapshots().last().unwrap();
    host.order_as(ADMIN, &schedule("h", HOUR, 1));
    host.wait(HOUR);
    host.order_as(ADMIN, &unschedule("h"));
    host.wait(HOUR);
    assert_eq!(host.snapshots().last(), Some(&newest));
    host.wait(2 * HOUR);
    assert_eq!(host.tree_without_log().memory(), memory);
}

#[test]
fn from_level_4_a_year_of_daily_snapshots_fits_beside_two_days_of_hourly_ones() {
    for (level, outcome) in [(3, Err(Errno::ERANGE)), (4, DONE)] {
        let mut host = host_at(level);
        host.order_as(ADMIN, &schedule("hourly", HOUR, 2 * DAY));
        assert_eq!(host.by(ADMIN, schedule("daily", DAY, 366 * DAY)), outcome);
    }
}

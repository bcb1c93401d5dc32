//! Periods end in time and never early, whatever happens to the agreed time.

use bftfs_fs::history::{FOR_EVER, MARGIN_SECS, history};
use bftfs_fs::{Errno, Ino};

use super::rig::*;
use crate::harness::*;

const TEN_YEARS: u64 = 3653 * DAY;

/// With a directory that is retained for an hour.
fn retaining() -> (Host, Ino) {
    let mut host = host();
    let top = host.retain("audit");
    host.order_as(ADMIN, &retain("audit", HOUR));
    (host, top)
}

/// Begins an hour for a snapshot and for a file.
fn begin(host: &mut Host, top: Ino) -> Ino {
    host.order_as(ADMIN, &take("s", HOUR));
    host.ino(create(top, "f", 0o644))
}

/// Whether the snapshot has expired, and whether the file could be removed.
fn ended(host: &mut Host, top: Ino) -> (bool, bool) {
    (host.snapshots().is_empty(), host.order(unlink(top, "f")).is_ok())
}

/// The agreed time leaps, and a faulty replica reports again and again.
fn leap(host: &mut Host, secs: u64) {
    host.time += secs * SECOND_NANOS;
    (0..10).for_each(|_| host.order_as(replica(3), &REPORT));
}

#[test]
fn a_period_ends_with_its_margin_at_the_time_that_is_listed() {
    let (mut host, top) = retaining();
    begin(&mut host, top);
    let expires = history(&host.tree).snapshots[0].expires.expect("it has an end");
    host.wait(HOUR + MARGIN_SECS - 1);
    assert_eq!(ended(&mut host, top), (false, false));
    host.wait(1);
    assert_eq!(ended(&mut host, top), (true, true));
    assert_eq!(host.now().sec, expires.sec);
}

#[test]
fn time_that_was_held_back_and_a_jump_of_all_clocks_end_nothing_early() {
    for held_back in [0, 899, 900, 30 * DAY] {
        for jump in [0, HOUR, TEN_YEARS] {
            let (mut host, top) = retaining();
            begin(&mut host, top);
            // No real time passes in either.
            leap(&mut host, held_back);
            leap(&mut host, jump);
            host.wait(HOUR);
            assert_eq!(ended(&mut host, top), (false, false), "{held_back} s and {jump} s");
            host.wait(MARGIN_SECS);
            assert_eq!(ended(&mut host, top), (true, true), "{held_back} s and {jump} s");
        }
    }
}

#[test]
fn an_outage_counts_for_15_minutes_and_one_before_the_period_for_nothing() {
    let (mut host, top) = retaining();
    host.time += DAY * SECOND_NANOS;
    begin(&mut host, top);
    leap(&mut host, 0);
    for _ in 0..6 {
        leap(&mut host, DAY);
        assert_eq!(ended(&mut host, top), (false, false));
    }
    host.wait(60);
    assert_eq!(ended(&mut host, top), (true, true));
}

#[test]
fn a_restore_to_an_earlier_clock_keeps_the_rest_of_each_period() {
    let (mut host, top) = retaining();
    leap(&mut host, TEN_YEARS);
    begin(&mut host, top);
    host.time -= TEN_YEARS * SECOND_NANOS;
    host.begin_anew();
    leap(&mut host, 0);
    let (old, new) = (host.snapshots()[0], host.take());
    assert!(old < new);
    host.order_as(ADMIN, &remove(&[new]));
    host.wait(HOUR);
    assert_eq!(ended(&mut host, top), (false, false));
    host.wait(MARGIN_SECS);
    assert_eq!(ended(&mut host, top), (true, true));
}

#[test]
fn a_clock_at_its_end_leaves_numbers_for_snapshots() {
    let mut host = Host { time: u64::MAX - 9, ..host() };
    let (first, second) = (host.take(), host.take());
    assert!(first < second);
}

#[test]
fn growth_and_a_longer_period_keep_a_name_longer() {
    let (mut host, top) = retaining();
    let file = begin(&mut host, top);
    host.wait(HOUR);
    host.must(write(file, 0, "a"));
    host.wait(HOUR);
    assert_eq!(ended(&mut host, top), (true, false));
    host.order_as(ADMIN, &retain("audit", FOR_EVER));
    host.wait(HOUR);
    assert_eq!(ended(&mut host, top), (true, false));
    host.order_as(ADMIN, &retain("audit", HOUR));
    assert_eq!(host.order(write(file, 0, "b")), Err(Errno::EPERM), "only the name is free");
    assert_eq!(ended(&mut host, top), (true, true));
}

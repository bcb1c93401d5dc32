//! The rules for reclaiming, in virtual time.

use alloc::vec::Vec;

use bftfs_proto::types::Wall;

use crate::policy::TICK_NANOS;

use super::*;

const SECOND: u64 = 1_000_000_000;
const TICK: Passed = Passed::Nanos(TICK_NANOS);
const DEAD: Holder = Holder { sign: Sign::Requests(7), unserved: None };
const LEASED: Holder = Holder { sign: Sign::Lease, unserved: None };

fn wanted(top: u64) -> Wanted {
    Wanted { top: Ino(top), session: SessionId(top), since: Wall(1) }
}

/// A replica that waits for delegations, from time 0 on.
struct Run {
    overdue: Overdue,
    now: Mono,
    wanted: Vec<Wanted>,
}

impl Run {
    fn new(tops: &[u64]) -> Self {
        let wanted = tops.iter().copied().map(wanted).collect();
        let mut run = Self { overdue: Overdue::default(), now: Mono(0), wanted };
        run.watch(TICK, DEAD);
        run
    }

    fn watch(&mut self, passed: Passed, holder: Holder) {
        self.overdue.watch(self.now, passed, self.wanted.iter().copied(), |_| holder);
    }

    fn tick(&mut self, passed: Passed, holder: Holder) -> Option<(Ino, Option<Lapse>)> {
        self.now = self.now.after(TICK_NANOS);
        self.watch(passed, holder);
        self.overdue.due(self.now).map(|(wanted, lapse)| (wanted.top, lapse))
    }

    /// The second of the first report within so many, and its reason.
    fn report(&mut self, seconds: u64, holder: impl Fn(Mono) -> Holder) -> Option<(u64, Lapse)> {
        let mut ticks = 0..seconds * SECOND / TICK_NANOS;
        let (_, lapse) = ticks.find_map(|_| self.tick(TICK, holder(self.now)))?;
        Some((self.now.0 / SECOND, lapse?))
    }
}

#[test]
fn a_holder_without_a_sign_of_life_has_15_seconds() {
    assert_eq!(Run::new(&[5]).report(999, |_| DEAD), Some((15, Lapse::Silent)));
}

#[test]
fn a_holder_may_be_away_again_and_again() {
    let away = |now: Mono| if now.0 / SECOND % 15 == 14 { LEASED } else { DEAD };
    assert_eq!(Run::new(&[5]).report(149, away), None);
}

#[test]
fn a_holder_that_is_there_has_150_seconds_whatever_it_does() {
    let drips = |now: Mono| Holder { sign: Sign::Requests(now.0 / (10 * SECOND)), ..DEAD };
    let floods = |now: Mono| Holder { unserved: Some(now), ..DEAD };
    assert_eq!(Run::new(&[5]).report(999, |_| LEASED), Some((150, Lapse::Slow)));
    assert_eq!(Run::new(&[5]).report(999, drips), Some((150, Lapse::Slow)));
    assert_eq!(Run::new(&[5]).report(999, floods), Some((150, Lapse::Slow)));
}

#[test]
fn a_request_that_is_held_up_stops_the_clock_but_not_for_ever() {
    let censored = |until: u64| {
        move |now: Mono| Holder { unserved: (now.0 < until * SECOND).then_some(Mono(0)), ..DEAD }
    };
    assert_eq!(Run::new(&[5]).report(999, censored(20)), Some((35, Lapse::Silent)));
    assert_eq!(Run::new(&[5]).report(999, censored(999)), Some((182, Lapse::Slow)));
}

#[test]
fn after_an_outage_a_holder_has_time_to_connect_again() {
    let mut run = Run::new(&[5]);
    assert_eq!(run.report(14, |_| DEAD), None);
    assert!((0..1000).all(|_| run.tick(Passed::Nanos(0), DEAD).is_none()));
    assert_eq!(run.tick(Passed::Outage, DEAD), None);
    assert_eq!(run.report(999, |_| DEAD), Some((14 + 200 + 15, Lapse::Silent)));
}

#[test]
fn no_further_report_is_made_on_a_holder_that_is_back() {
    let mut run = Run::new(&[5]);
    assert!(run.report(15, |_| DEAD).is_some());
    assert!((0..50).all(|_| run.tick(TICK, LEASED).is_none()));
}

#[test]
fn a_directory_that_is_delegated_again_is_waited_for_again() {
    let mut run = Run::new(&[5]);
    assert_eq!(run.report(14, |_| DEAD), None);
    run.wanted[0].since = Wall(2);
    assert_eq!(run.report(999, |_| DEAD), Some((29, Lapse::Silent)));
}

#[test]
fn overdue_delegations_take_turns() {
    let tops: Vec<u64> = (1..=9).collect();
    let mut run = Run::new(&tops);
    let reports = (0..100).filter_map(|_| run.tick(TICK, DEAD));
    let reports: Vec<_> = reports.map(|(top, lapse)| (top.0, lapse.is_some())).take(18).collect();
    let rounds = [true, false].into_iter().flat_map(|first| tops.iter().map(move |n| (*n, first)));
    assert_eq!(reports, rounds.collect::<Vec<_>>());
}

#[test]
fn a_holder_is_nudged_every_second_while_its_delegation_is_wanted() {
    let mut run = Run::new(&[5]);
    let mut nudged = Vec::new();
    for tick in 0..50 {
        run.wanted.retain(|_| tick < 17);
        run.tick(Passed::Nanos(0), LEASED);
        let now = run.now;
        nudged.extend(run.overdue.nudges(now).map(|nudge| (now.0, nudge)));
    }
    assert_eq!(nudged, [1, 2, 3].map(|second| (second * SECOND, (SessionId(5), Ino(5)))));
    assert!(!run.overdue.is_waiting());
}

//! The same for default mounts: what has returned is safe, and calls wait.

use super::*;

const SAFE: Promises = [Promise::Safe; MOUNTS.len()];
const LEVEL_5: Promises = [Promise::SafeAtLevel5; MOUNTS.len()];

fn judge(kind: Kind, calls: &[Call], episodes: &[Episode]) -> Vec<Breach> {
    breaches(&of_kind(kind, calls), episodes, SAFE)
}

/// Long enough to lose delegations, but not the session.
fn away() -> [Episode; 1] {
    [fault(Effect::Away(ALICE), 2, 30)]
}

/// A change that began before that absence, and fails after it.
fn refused(errno: Errno) -> Call {
    failed(until(31, change(ALICE, 1, 1)), "close", errno)
}

#[test]
fn nothing_excuses_the_loss_of_what_has_returned() {
    let cases = [
        (Kind::Log, list(BOB, 99, &[]), Lost),
        (Kind::Names, list(BOB, 99, &[]), Lost),
        (Kind::Tree, read(BOB, 99, Outcome::Partial(String::new())), Lost),
        (Kind::Attribute, read(BOB, 99, Outcome::Value(None)), NotLinearizable),
    ];
    for (kind, gone, breach) in cases {
        let history = of_kind(kind, &[change(ALICE, 40, 1), gone]);
        for episode in [fault(Effect::Killed(ALICE), 40, 51), fault(Effect::Away(ALICE), 20, 90)] {
            let found = |promises| breaches(&history, std::slice::from_ref(&episode), promises);
            assert_eq!(found(SAFE), [breach], "{kind:?}, {episode:?}");
            assert_eq!(found(LEVEL_5), [breach]);
            assert_eq!(found([Promise::Safe, Promise::Synced, Promise::Synced]), [breach]);
            assert_eq!(found([Promise::Synced, Promise::Safe, Promise::Safe]), []);
        }
    }
}

#[test]
fn a_change_that_a_kill_ends_takes_effect_once_or_never() {
    let killed = [fault(Effect::Killed(ALICE), 4, 6)];
    let left = |ids| {
        let ended = failed(until(5, change(ALICE, 1, 1)), "close", Errno::NOTCONN);
        judge(Kind::Log, &[ended, list(ALICE, 2, &[1]), list(BOB, 20, ids)], &killed)
    };
    assert_eq!(left(&[]), []);
    assert_eq!(left(&[1]), []);
    assert_eq!(left(&[1, 1]), [Garbled]);
}

#[test]
fn no_call_times_out() {
    for effect in [Effect::Outage, Effect::Away(ALICE)] {
        for errno in [Errno::TIMEDOUT, Errno::IO, Errno::STALE] {
            let history = [failed(list(ALICE, 50, &[]), "read", errno)];
            assert_eq!(judge(Kind::Log, &history, &[fault(effect, 15, 52)]), [Error]);
        }
    }
}

#[test]
fn writes_are_refused_only_after_a_change_of_another_mount() {
    let after = |other: Call, errno| judge(Kind::Contents, &[refused(errno), other], &away());
    let meanwhile = || change(BOB, 20, 2);
    assert_eq!(after(meanwhile(), Errno::IO), []);
    assert_eq!(after(meanwhile(), Errno::STALE), [Error]);
    let elsewhere = Call { op: Op { path: "other".to_owned(), ..meanwhile().op }, ..meanwhile() };
    let look = read(BOB, 20, Outcome::Value(None));
    for other in [change(BOB, 0, 2), change(BOB, 40, 2), change(ALICE, 20, 2), elsewhere, look] {
        assert_eq!(after(other, Errno::IO), [Error]);
    }
    let history = [refused(Errno::IO), meanwhile()];
    assert_eq!(judge(Kind::Contents, &history, &[fault(Effect::Away(ALICE), 2, 10)]), [Error]);
}

#[test]
fn appends_and_names_fail_only_with_the_session_and_other_writes_also_at_level_5() {
    let history = [refused(Errno::IO), change(BOB, 20, 2), list(BOB, 99, &[2])];
    for kind in [Kind::Log, Kind::Locked, Kind::Names] {
        for promises in [SAFE, LEVEL_5] {
            let found = |episodes: &[_]| breaches(&of_kind(kind, &history), episodes, promises);
            assert_eq!(found(&away()), [Error]);
            assert_eq!(found(&[fault(Effect::Away(ALICE), 2, 92)]), []);
        }
    }
    let copy = of_kind(Kind::Tree, &[refused(Errno::IO)]);
    assert_eq!(breaches(&copy, &away(), SAFE), [Error]);
    assert_eq!(breaches(&copy, &away(), LEVEL_5), []);
}

#[test]
fn an_fsync_tells_only_of_a_loss_that_has_failed_a_change() {
    let late = || failed(sync(ALICE, 40), "fsync", Errno::IO);
    let after = |own| judge(Kind::Contents, &[own, change(BOB, 20, 2), late()], &away());
    assert_eq!(after(refused(Errno::IO)), []);
    assert_eq!(after(until(31, change(ALICE, 1, 1))), [Error]);
}

#[test]
fn only_its_own_mount_may_see_an_append_before_it_is_sent_again() {
    let again = || until(31, change(ALICE, 1, 1));
    for (reader, episodes, found) in [
        (ALICE, &away()[..], &[][..]),
        (ALICE, &[], &[NotLinearizable]),
        (BOB, &away(), &[NotLinearizable]),
    ] {
        let appended = [again(), list(reader, 2, &[1]), change(BOB, 20, 2), list(BOB, 40, &[2, 1])];
        assert_eq!(judge(Kind::Log, &appended, episodes), found);
        assert_eq!(judge(Kind::Names, &appended, episodes), [NotLinearizable]);
        let stored = [again(), value(reader, 2, 1), change(BOB, 20, 2), value(BOB, 40, 1)];
        assert_eq!(judge(Kind::Size, &stored, episodes), [NotLinearizable]);
    }
    let returned = [again(), change(BOB, 20, 2), list(ALICE, 35, &[1]), list(BOB, 40, &[2, 1])];
    assert_eq!(judge(Kind::Log, &returned, &away()), [NotLinearizable]);
}

#[test]
fn a_snapshot_has_all_that_has_returned() {
    let empty = [read(BOB, 20, Outcome::Value(None))];
    let lacks = |change| breaches(&with_snapshot(Kind::Contents, &[change], &empty), &[], SAFE);
    assert_eq!(lacks(change(ALICE, 1, 1)), [Lost]);
    assert_eq!(lacks(until(12, change(ALICE, 1, 1))), []);
}

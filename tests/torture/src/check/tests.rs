//! Small histories: each violation is found, and each excuse excuses only its case. Here all mounts
//! write behind, which excuses most.

mod default;

use rustix::io::Errno;

use super::Breach::{Changed, Error, Garbled, Hang, LockShared, Lost, NotLinearizable};
use super::*;
use crate::history::{Action, Attack, Failure, Op, Promise, SECOND, Span};

const ALICE: usize = 0;
const BOB: usize = 1;
const BEHIND: Promises = [Promise::Synced; MOUNTS.len()];

fn span(start: u64, end: u64) -> Span {
    Span { start: start * SECOND, end: end * SECOND }
}

/// A call of one second. [`judge`] gives it its kind.
fn call(mount: usize, at: u64, action: Action, outcome: Outcome) -> Call {
    let op = Op::new(Kind::Log, "file", action);
    Call { mount, op, span: span(at, at + 1), outcome }
}

fn change(mount: usize, at: u64, id: u32) -> Call {
    call(mount, at, Action::Change { id, sync: false, wait: false }, Outcome::Done)
}

fn synced(mount: usize, at: u64, id: u32) -> Call {
    call(mount, at, Action::Change { id, sync: true, wait: false }, Outcome::Done)
}

fn sync(mount: usize, at: u64) -> Call {
    call(mount, at, Action::Sync, Outcome::Done)
}

fn read(mount: usize, at: u64, outcome: Outcome) -> Call {
    call(mount, at, Action::Read, outcome)
}

fn list(mount: usize, at: u64, ids: &[u32]) -> Call {
    read(mount, at, Outcome::List(ids.to_vec()))
}

fn value(mount: usize, at: u64, id: u32) -> Call {
    read(mount, at, Outcome::Value(Some(id)))
}

fn failed(call: Call, name: &str, errno: Errno) -> Call {
    let errno = Some(errno.raw_os_error());
    let failure = Failure { call: name.to_owned(), errno, text: String::new() };
    Call { outcome: Outcome::Failed(failure), ..call }
}

fn until(end: u64, call: Call) -> Call {
    Call { span: Span { end: end * SECOND, ..call.span }, ..call }
}

fn fault(effect: Effect, start: u64, end: u64) -> Episode {
    Episode { kind: "fault", detail: String::new(), span: span(start, end), effect }
}

fn breaches(calls: &[Call], episodes: &[Episode], promises: Promises) -> Vec<Breach> {
    round(calls, episodes, promises).violations.iter().map(|violation| violation.breach).collect()
}

fn of_kind(kind: Kind, calls: &[Call]) -> Vec<Call> {
    calls.iter().map(|call| Call { op: Op { kind, ..call.op.clone() }, ..call.clone() }).collect()
}

fn judge(kind: Kind, calls: &[Call], episodes: &[Episode]) -> Vec<Breach> {
    breaches(&of_kind(kind, calls), episodes, BEHIND)
}

fn log(calls: &[Call], episodes: &[Episode]) -> Vec<Breach> {
    judge(Kind::Log, calls, episodes)
}

fn register(calls: &[Call], episodes: &[Episode]) -> Vec<Breach> {
    judge(Kind::Contents, calls, episodes)
}

#[test]
fn only_the_death_or_long_absence_of_its_own_mount_excuses_a_loss() {
    let partial = read(BOB, 99, Outcome::Partial(String::new()));
    let cases = [
        (Kind::Log, list(BOB, 99, &[]), Lost),
        (Kind::Database, list(BOB, 99, &[]), Lost),
        (Kind::Large, partial.clone(), Lost),
        (Kind::Tree, partial, Lost),
        (Kind::Contents, read(BOB, 99, Outcome::Value(None)), NotLinearizable),
    ];
    for (kind, gone, breach) in cases {
        let history = [change(ALICE, 40, 1), gone];
        for excuse in [fault(Effect::Killed(ALICE), 50, 51), fault(Effect::Away(ALICE), 50, 61)] {
            assert_eq!(judge(kind, &history, &[excuse]), []);
        }
        for no_excuse in [
            fault(Effect::None, 30, 90),
            fault(Effect::Outage, 30, 90),
            fault(Effect::Away(ALICE), 50, 60),
            fault(Effect::Away(ALICE), 1, 20),
            fault(Effect::Away(BOB), 50, 90),
            fault(Effect::Killed(ALICE), 38, 39),
            fault(Effect::Killed(BOB), 50, 51),
            fault(Effect::Unmounted { mount: ALICE, since: 0, clean: false }, 50, 51),
        ] {
            let found = judge(kind, &history, std::slice::from_ref(&no_excuse));
            assert_eq!(found, [breach], "{kind:?}, {no_excuse:?}");
        }
    }
}

#[test]
fn nothing_excuses_the_loss_of_what_was_synced() {
    let killed = [fault(Effect::Killed(ALICE), 10, 11)];
    let (one, gone) = (|| change(ALICE, 2, 1), || list(BOB, 20, &[]));
    assert_eq!(log(&[synced(ALICE, 10, 1), gone()], &killed), [Lost]);
    assert_eq!(log(&[one(), sync(ALICE, 4), gone()], &killed), [Lost]);
    // These syncs do not cover the change.
    let broken = failed(sync(ALICE, 10), "fsync", Errno::NOTCONN);
    for other in [sync(BOB, 4), sync(ALICE, 2), sync(ALICE, 12), broken] {
        assert_eq!(log(&[one(), other, gone()], &killed), []);
    }
}

#[test]
fn a_mount_loses_only_the_end_of_its_changes() {
    let killed = [fault(Effect::Killed(ALICE), 10, 11)];
    let left = |ids| [change(ALICE, 1, 1), change(ALICE, 3, 2), list(BOB, 20, ids)];
    assert_eq!(log(&left(&[1]), &killed), []);
    assert_eq!(round(&left(&[]), &killed, BEHIND).excused_losses, 2);
    assert_eq!(log(&left(&[2]), &killed), [Lost]);
}

#[test]
fn what_another_mount_has_seen_cannot_be_lost() {
    let killed = [fault(Effect::Killed(ALICE), 10, 11)];
    for (reader, safe) in [(ALICE, false), (BOB, true)] {
        let found = |breach| Vec::from_iter(safe.then_some(breach));
        let appended = [change(ALICE, 1, 1), list(reader, 3, &[1]), list(BOB, 20, &[])];
        assert_eq!(log(&appended, &killed), found(NotLinearizable));
        let stored =
            [synced(BOB, 0, 1), change(ALICE, 2, 2), value(reader, 4, 2), value(BOB, 20, 1)];
        assert_eq!(register(&stored, &killed), found(NotLinearizable));
        let partial = read(BOB, 20, Outcome::Partial(String::new()));
        let copied = [change(ALICE, 1, 1), read(reader, 3, Outcome::Whole), partial];
        assert_eq!(judge(Kind::Tree, &copied, &killed), found(Lost));
    }
}

#[test]
fn a_tree_may_be_partial_while_it_is_copied() {
    let partial = read(BOB, 3, Outcome::Partial(String::new()));
    let history = [until(9, change(ALICE, 1, 1)), partial, read(BOB, 10, Outcome::Whole)];
    assert_eq!(judge(Kind::Tree, &history, &[]), []);
}

#[test]
fn lists_follow_real_time() {
    let (one, two) = (|| change(ALICE, 1, 1), || change(BOB, 3, 2));
    let slow = || until(8, one());
    assert_eq!(log(&[one(), two(), list(BOB, 5, &[1, 2])], &[]), []);
    assert_eq!(log(&[slow(), two(), list(BOB, 5, &[2]), list(BOB, 9, &[2, 1])], &[]), []);
    for wrong in [
        vec![one(), two(), list(BOB, 9, &[2, 1])],
        vec![one(), list(BOB, 3, &[]), list(BOB, 9, &[1])],
        vec![slow(), list(BOB, 2, &[1]), list(ALICE, 4, &[]), list(BOB, 9, &[1])],
        vec![slow(), two(), list(BOB, 5, &[2]), list(BOB, 9, &[1, 2])],
        vec![list(BOB, 1, &[2]), two(), list(BOB, 9, &[2])],
    ] {
        assert_eq!(log(&wrong, &[]), [NotLinearizable], "{wrong:?}");
    }
    assert_eq!(log(&[list(BOB, 0, &[]), one()], &[]), [Error], "nothing was read at the end");
}

#[test]
fn registers_follow_real_time() {
    let (one, two) = (|| change(ALICE, 1, 1), || change(BOB, 3, 2));
    let slow = || until(20, two());
    assert_eq!(register(&[one(), slow(), value(BOB, 5, 1), value(ALICE, 7, 2)], &[]), []);
    assert_eq!(register(&[until(9, one()), two(), value(BOB, 10, 1)], &[]), []);
    for wrong in [
        vec![one(), two(), value(ALICE, 5, 1)],
        vec![one(), slow(), value(BOB, 5, 2), value(ALICE, 7, 1)],
        vec![until(9, one()), two(), value(BOB, 10, 1), value(BOB, 12, 2)],
    ] {
        assert_eq!(register(&wrong, &[]), [NotLinearizable], "{wrong:?}");
    }
}

#[test]
fn nothing_excuses_a_state_that_never_existed_or_a_hang() {
    let killed = [fault(Effect::Killed(ALICE), 0, 99)];
    let one = || change(ALICE, 3, 1);
    assert_eq!(log(&[read(ALICE, 1, Outcome::Garbled(String::new()))], &killed), [Garbled]);
    assert_eq!(log(&[one(), list(ALICE, 5, &[1, 1])], &killed), [Garbled]);
    assert_eq!(log(&[one(), list(ALICE, 5, &[1, 7])], &killed), [Garbled]);
    assert_eq!(register(&[one(), value(ALICE, 5, 7)], &killed), [Garbled]);
    assert_eq!(register(&[value(ALICE, 1, 1), one()], &killed), [Garbled]);
    assert_eq!(log(&[read(ALICE, 1, Outcome::Hung)], &killed), [Hang]);
}

#[test]
fn a_change_that_timed_out_takes_effect_at_any_time_or_never() {
    let outage = [fault(Effect::Outage, 0, 2)];
    let unknown = || failed(change(ALICE, 1, 1), "write", Errno::TIMEDOUT);
    for order in [&[2][..], &[1, 2], &[2, 1]] {
        assert_eq!(log(&[unknown(), change(BOB, 3, 2), list(BOB, 9, order)], &outage), []);
    }
    let undone = [unknown(), list(ALICE, 3, &[1]), list(BOB, 9, &[])];
    assert_eq!(log(&undone, &outage), [NotLinearizable]);
    for last in [1, 2] {
        let history = [unknown(), change(BOB, 3, 2), value(BOB, 5, 2), value(BOB, 7, last)];
        assert_eq!(register(&history, &outage), []);
    }
}

#[test]
fn a_healthy_mount_fails_only_by_timeouts_and_only_without_a_quorum() {
    let fails = |errno, effect, start, end| {
        log(&[failed(list(ALICE, 50, &[]), "read", errno)], &[fault(effect, start, end)])
    };
    for effect in [Effect::Outage, Effect::Away(ALICE)] {
        assert_eq!(fails(Errno::TIMEDOUT, effect, 45, 52), []);
        assert_eq!(fails(Errno::TIMEDOUT, effect, 42, 49), [Error]);
        assert_eq!(fails(Errno::IO, effect, 45, 52), [Error]);
    }
    for effect in [Effect::None, Effect::Away(BOB), Effect::Killed(BOB)] {
        assert_eq!(fails(Errno::TIMEDOUT, effect, 30, 60), [Error]);
    }
    assert_eq!(fails(Errno::NOTCONN, Effect::Killed(ALICE), 49, 52), []);
    assert_eq!(fails(Errno::STALE, Effect::Away(ALICE), 20, 45), []);
    assert_eq!(fails(Errno::STALE, Effect::Away(ALICE), 1, 30), [Error]);
}

#[test]
fn a_loss_is_told_late_only_by_the_next_sync() {
    let away = [fault(Effect::Away(ALICE), 1, 30)];
    let late = |name| failed(sync(ALICE, 90), name, Errno::IO);
    assert_eq!(log(&[sync(ALICE, 0), late("fsync")], &away), []);
    assert_eq!(log(&[sync(ALICE, 0), late("open")], &away), [Error]);
    assert_eq!(log(&[sync(ALICE, 0), sync(ALICE, 80), late("fsync")], &away), [Error]);
    assert_eq!(log(&[sync(ALICE, 0), late("fsync")], &[]), [Error]);
}

#[test]
fn locks_exclude_while_their_session_lasts() {
    let held = |mount, start, end| Call {
        outcome: Outcome::Held(span(start, end)),
        ..until(end, change(mount, start, u32::from(mount == BOB)))
    };
    let history = |second| [held(ALICE, 1, 5), held(BOB, second, 6), list(BOB, 99, &[0, 1])];
    assert_eq!(judge(Kind::Flocked, &history(5), &[]), []);
    for (absence, found) in [(45, &[LockShared][..]), (90, &[])] {
        let away = [fault(Effect::Away(ALICE), 2, 2 + absence)];
        assert_eq!(judge(Kind::Locked, &history(4), &away), found);
    }
}

#[test]
fn transactions_exclude_and_stay_although_a_delegation_is_revoked() {
    let commit = |mount, start, end| Call {
        outcome: Outcome::Committed { waited: 0, held: span(start, end) },
        ..until(end, synced(mount, start, u32::from(mount == BOB)))
    };
    let found = |second, rows: &[u32]| {
        let calls = [commit(ALICE, 1, 35), commit(BOB, second, second + 1), list(BOB, 99, rows)];
        judge(Kind::Database, &calls, &[fault(Effect::Away(ALICE), 2, 34)])
    };
    assert_eq!(found(36, &[0, 1]), []);
    assert_eq!(found(20, &[1, 0]), [LockShared]);
    assert_eq!(found(36, &[1]), [Lost]);
}

#[test]
fn an_error_status_needs_a_long_absence_of_that_process() {
    let ended =
        |clean| fault(Effect::Unmounted { mount: ALICE, since: 40 * SECOND, clean }, 90, 91);
    let after = |mount, start, end| exit(&ended(false), &[fault(Effect::Away(mount), start, end)]);
    assert!(exit(&ended(true), &[]).is_none());
    assert!(after(ALICE, 50, 70).is_none());
    for found in [after(ALICE, 50, 58), after(ALICE, 10, 30), after(BOB, 50, 70)] {
        assert_eq!(found.map(|violation| violation.breach), Some(Error));
    }
}

#[test]
fn a_backup_has_the_same_files() {
    let files = ["a: 1 byte", "b: 2 bytes", "b: 3 bytes"].map(str::to_owned);
    let compared = |after| same_files("top", &files[..2], after, "then").map(|found| found.breach);
    assert_eq!(compared(&files[..2]), None);
    for other in [&files[..1], &files[1..], &files[..]] {
        assert_eq!(compared(other), Some(Changed));
    }
}

fn snapshot(kind: Kind, live: &[Call], reads: &[Call], episodes: &[Episode]) -> Vec<Breach> {
    breaches(&with_snapshot(kind, live, reads), episodes, BEHIND)
}

/// A history with a snapshot that is taken at 10 s and removed at 50 s.
fn with_snapshot(kind: Kind, live: &[Call], reads: &[Call]) -> Vec<Call> {
    let on =
        |kind, path, call: &Call| Call { op: Op::new(kind, path, call.op.action), ..call.clone() };
    let commands = [change(BOB, 10, 99), call(BOB, 50, Action::Remove, Outcome::Done)];
    let mut calls = Vec::from(commands.map(|call| on(Kind::Snapshot, "s", &call)));
    calls.extend(live.iter().map(|call| on(kind, "file", call)));
    let read = Op::new(kind, "file", Action::Read).at("s");
    calls.extend(reads.iter().map(|call| Call { op: read.clone(), ..call.clone() }));
    calls.sort_by_key(|call| call.span.start);
    calls
}

#[test]
fn a_snapshot_has_what_was_synced_and_never_changes_until_it_is_removed() {
    let changes = [change(ALICE, 1, 1), synced(ALICE, 3, 2), change(BOB, 5, 3), change(BOB, 15, 4)];
    let live = [&changes[..], &[list(BOB, 99, &[1, 2, 3, 4])]].concat();
    let reads = |reads: &[Call]| snapshot(Kind::Log, &live, reads, &[]);
    let right = || list(BOB, 20, &[1, 2]);
    assert_eq!(reads(&[right(), list(ALICE, 30, &[1, 2]), list(BOB, 60, &[])]), []);
    assert_eq!(reads(&[list(BOB, 20, &[1, 2, 3])]), []);
    assert_eq!(reads(&[list(BOB, 20, &[1])]), [Lost]);
    assert_eq!(reads(&[list(BOB, 20, &[1, 2, 3, 4])]), [Garbled]);
    assert_eq!(reads(&[list(BOB, 20, &[2, 1])]), [NotLinearizable]);
    assert_eq!(reads(&[right(), list(ALICE, 30, &[1, 2, 3])]), [Changed]);
    assert_eq!(reads(&[right(), list(BOB, 60, &[1, 2])]), [NotLinearizable]);
    for (id, found) in [(1, &[Lost][..]), (2, &[]), (3, &[]), (4, &[Garbled])] {
        assert_eq!(snapshot(Kind::Contents, &changes, &[value(BOB, 20, id)], &[]), found);
    }
}

#[test]
fn a_snapshot_may_lack_what_was_lost_before_a_sync_or_synced_too_late() {
    let lacks = |sync, episodes: &[Episode]| {
        let empty = [read(BOB, 20, Outcome::Value(None))];
        snapshot(Kind::Contents, &[change(ALICE, 1, 1), sync], &empty, episodes)
    };
    assert_eq!(lacks(sync(ALICE, 6), &[]), [Lost]);
    assert_eq!(lacks(sync(ALICE, 6), &[fault(Effect::Killed(ALICE), 8, 9)]), [Lost]);
    assert_eq!(lacks(sync(ALICE, 6), &[fault(Effect::Killed(ALICE), 3, 4)]), []);
    assert_eq!(lacks(sync(ALICE, 10), &[]), []);
    assert_eq!(lacks(sync(BOB, 6), &[]), []);
}

#[test]
fn nothing_excuses_a_change_of_a_retained_log() {
    let killed = [fault(Effect::Killed(ALICE), 0, 99)];
    let attacked = |outcome, left| {
        let attack = call(ALICE, 3, Action::Attack(Attack::Unlink), outcome);
        judge(Kind::Retained, &[synced(ALICE, 1, 1), attack, list(BOB, 9, left)], &killed)
    };
    assert_eq!(attacked(Outcome::Refused, &[1]), []);
    assert_eq!(attacked(Outcome::Done, &[1]), [Changed]);
    assert_eq!(attacked(Outcome::Refused, &[]), [Lost]);
}

#[test]
fn a_case_stays_until_it_is_erased_and_no_longer() {
    let killed = [fault(Effect::Killed(ALICE), 0, 99)];
    let after = |command: &Call, found| {
        let calls = [synced(ALICE, 1, 1), command.clone(), read(BOB, 9, Outcome::Value(found))];
        judge(Kind::Case, &calls, &killed)
    };
    let refused = call(BOB, 3, Action::EraseHeld, Outcome::Refused);
    let erased = call(BOB, 3, Action::Remove, Outcome::Done);
    let unsure = failed(erased.clone(), "admin", Errno::TIMEDOUT);
    for (command, found) in
        [(&refused, Some(1)), (&erased, None), (&unsure, None), (&unsure, Some(1))]
    {
        assert_eq!(after(command, found), []);
    }
    assert_eq!(after(&refused, None), [Changed]);
    assert_eq!(after(&unsure, Some(2)), [Changed]);
    assert_eq!(after(&erased, Some(1)), [NotLinearizable]);
    assert_eq!(after(&Call { outcome: Outcome::Done, ..refused }, Some(1)), [Changed]);
}

//! A Byzantine holder sends logs that no mount would.

use bftfs_fs::history::{HistoryQuestion, reservations};
use bftfs_fs::internals::{UNSENT_BYTES_MAX, marked_file};
use bftfs_fs::{Errno, Ino, Lane, Logged, Operation, Outcome, Response, Time, WRITE_BYTES_MAX};
use bftfs_proto::types::{ClientId, SessionId, Wall};

use crate::harness::ADMIN;
use crate::rig::calls::{DONE, as_root, attributes, truncate, write};
use crate::rig::{Rig, SECOND};

use super::retained::{reserve, writer};
use super::{change_history, chmod, create_with, mounts, put, retain};

/// An operation in the session of the first mount.
fn as_holder(rig: &mut Rig, operation: Operation) -> Outcome {
    (rig.host.client, rig.host.session) = (ClientId(1), SessionId(1));
    rig.host.order(operation)
}

/// A change of a file that is delegated by itself, as a log has it.
pub(super) fn logged(mut change: Operation) -> bytes::Bytes {
    change.inos().for_each(|ino| *ino = marked_file(*ino));
    as_root(change).encode()
}

/// Sends one change with the earliest possible time. Returns whether it was accepted.
fn forge(rig: &mut Rig, change: Operation) -> bool {
    let mut send = |first, entries, data| {
        let log = Operation::LaneLog { lane: Lane::Main, first, entries, returned: vec![], data };
        let Ok(Response::LaneReplayed { executed, refused, .. }) = as_holder(rig, log) else {
            panic!()
        };
        (executed, refused)
    };
    let (data, (first, _)) = (logged(change), send(0, vec![], "".into()));
    let entry = Logged { time: Wall(0), bytes: data.len().try_into().unwrap() };
    send(first, vec![entry], data) == (first + 1, 0)
}

#[test]
fn an_early_time_does_not_bring_back_the_grace() {
    let attacks: [fn(Ino) -> Operation; 3] = [
        |ino| write(ino, 0, "X"),
        |ino| truncate(ino, 0),
        |ino| Operation::Open { ino, mask: 2, truncate: true },
    ];
    for (attack, is_in_grace) in attacks.into_iter().flat_map(|it| [(it, true), (it, false)]) {
        let (mut rig, _, file) = writer(false, 60, 0o644);
        assert_eq!(rig.call(0, file.sync()), DONE);
        rig.host.time += if is_in_grace { SECOND } else { 61 * SECOND };
        assert_eq!(forge(&mut rig, attack(file.ino)), is_in_grace);
    }
}

#[test]
fn a_frozen_file_does_not_grow_through_a_log() {
    let (mut rig, _, file) = writer(false, 0, 0o644);
    assert_eq!(rig.call(0, file.sync()), DONE);
    let changes = [chmod(file.ino, 0o444), chmod(file.ino, 0o644), write(file.ino, 3, "X")];
    assert_eq!(changes.map(|change| forge(&mut rig, change)), [true, true, false]);
}

#[test]
fn the_authors_of_a_log_have_the_agreed_time() {
    let (mut rig, _, file) = writer(false, 0, 0o644);
    assert_eq!(rig.call(0, file.sync()), DONE);
    rig.host.time += 3600 * SECOND;
    let earliest = Time::from(Wall(rig.host.time));
    assert!(forge(&mut rig, write(file.ino, 3, "de")));
    let question = HistoryQuestion::Authors { ino: file.ino, snapshot: None, skip: 0 };
    let Ok(Response::Authors(runs)) = rig.administer(Operation::AskHistory(question)) else {
        panic!()
    };
    let last = runs.last().unwrap();
    assert_eq!((last.start, last.end, last.client), (3, 5, ClientId(1)));
    assert!(last.time >= earliest, "{runs:?}");
}

#[test]
fn a_log_reaches_no_other_file() {
    let (mut rig, audit, file) = writer(false, 0, 0o644);
    let other = rig.make("other");
    let blocks = Operation::Blocks { top: file.ino, of: other, first: 0, end: 1 };
    assert_eq!(as_holder(&mut rig, blocks), Err(Errno::ESTALE));
    assert_eq!(as_holder(&mut rig, Operation::TakeCustody { ino: file.ino }), Err(Errno::EAGAIN));
    assert!(!forge(&mut rig, Operation::Link { ino: file.ino, parent: audit, name: "2".into() }));
}

#[test]
fn a_holder_that_keeps_its_file_overdraws_a_reservation_by_one_write_at_most() {
    let mut rig = mounts();
    let audit = retain(&mut rig, false, 0);
    assert_eq!(change_history(&mut rig, reserve(UNSENT_BYTES_MAX + 1000)), DONE);
    let ino = create_with(&mut rig, audit, "f", 0o644).ino;
    rig.host.checked = false;
    let data = bytes::Bytes::from(vec![1; WRITE_BYTES_MAX]);
    let append = || Operation::Write { ino, offset: 0, append: true, data: data.clone() };
    let accepted = (0..99).take_while(|_| forge(&mut rig, append())).count();
    assert!((60..=65).contains(&accepted), "{accepted}");
    assert!(reservations(&rig.host.tree)[0].left.bytes > -(1 << 20));
}

#[test]
fn only_the_maker_completes_a_file_and_only_after_a_lost_delegation() {
    for (is_returned, client, may) in
        [(false, ClientId(1), true), (false, ADMIN, false), (true, ClientId(1), false)]
    {
        let mut rig = mounts();
        let audit = retain(&mut rig, true, 0);
        let file = create_with(&mut rig, audit, "f", 0o444);
        put(&mut rig, file, &[(0, "abc")]);
        assert_eq!(rig.call(0, if is_returned { file.flush(1) } else { file.sync() }), DONE);
        rig.expire_session(0);
        let since = attributes(rig.outside(Operation::Getattr { ino: file.ino })).ctime;
        let data = as_root(write(file.ino, 3, "d")).encode();
        (rig.host.client, rig.host.session) = (client, SessionId(77));
        let outcome = rig.host.order(Operation::IfUnchanged { since, data });
        assert_eq!(outcome.err(), (!may).then_some(Errno::EPERM));
    }
}

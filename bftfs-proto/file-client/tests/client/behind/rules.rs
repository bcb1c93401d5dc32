//! Delegations of clients that have a rule.

use bftfs_fs::{
    Credentials, Errno, Ino, Lock, LockClass, LockKind, Operation, Outcome, ROOT, RenameMode,
    Response, Rule,
};
use bftfs_proto::types::{ClientId, SessionId};

use super::answers::administered;
use super::setup::{set_rule, some_users};
use crate::harness::{
    ADMIN, attributes, create, errno, link, lookup, mkdir, readdir, rename, root, user,
};
use crate::rig::{Rig, SECOND};

const CLIENT: ClientId = ClientId(1);

/// An operation of the administrator, in another session.
fn other(rig: &mut Rig, operation: &Operation) -> Outcome {
    for _ in 0..2 {
        (rig.host.client, rig.host.session) = (ADMIN, SessionId(9));
        let outcome = rig.host.order(operation.clone());
        rig.host.client = CLIENT;
        if outcome != Err(Errno::EBUSY) {
            return outcome;
        }
        rig.nudge();
    }
    panic!("nobody returns the files of {operation:?}")
}

/// A new directory of the mount, in which it has made some files.
fn busy_directory(rig: &mut Rig, parent: Ino, name: &str) -> Ino {
    rig.now += 6 * SECOND;
    let top = rig.ino(0, mkdir(parent, name, 0o777));
    rig.fill(top, 0..8);
    top
}

#[test]
fn a_holder_applies_the_rule_of_its_client() {
    let mut rig = administered(1);
    set_rule(&mut rig.host, CLIENT, some_users());
    let top = busy_directory(&mut rig, ROOT, "top");
    let mut make = |who: Credentials, name| rig.run_as(0, &who, create(top, name, 0o600));
    assert_eq!(attributes(make(root(), "squashed")).uid, 99);
    let allowed = attributes(make(user(7, 7, &[]), "allowed"));
    assert_eq!(errno(make(user(4, 7, &[]), "refused")), Errno::EPERM);
    assert_eq!(errno(rig.run_as(0, &user(4, 7, &[]), lookup(top, "0"))), Errno::EPERM);
    assert_eq!((rig.delegations(0), rig.unsent(0) >= 2), (1, true));
    assert_eq!(attributes(other(&mut rig, &lookup(top, "squashed"))).uid, 99);
    assert_eq!(attributes(other(&mut rig, &lookup(top, "allowed"))), allowed);
    assert_eq!(rig.mounts[0].lost, 0);
}

#[test]
fn what_was_acknowledged_under_one_rule_is_executed_under_that() {
    let mut rig = administered(1);
    set_rule(&mut rig.host, CLIENT, some_users());
    let top = busy_directory(&mut rig, ROOT, "top");
    assert!(rig.unsent(0) > 0);
    set_rule(&mut rig.host, CLIENT, Rule::default());
    rig.host.nudges.clear();
    assert_eq!(attributes(rig.root(0, create(top, "after", 0o600))).uid, 0);
    assert_eq!(attributes(rig.root(0, lookup(top, "7"))).uid, 99);
    rig.now += 6 * SECOND;
    rig.fill(top, 8..16);
    assert_eq!((rig.delegations(0), attributes(rig.root(0, lookup(top, "15"))).uid), (1, 0));
    assert_eq!((rig.flush(0, ROOT), rig.mounts[0].lost), (Ok(Response::Done), 0));
}

/// A client that is confined to `all/own`, and the numbers of both directories.
fn confined() -> (Rig, Ino, Ino) {
    let mut rig = administered(1);
    let all = attributes(other(&mut rig, &mkdir(ROOT, "all", 0o755))).ino;
    let own = attributes(other(&mut rig, &mkdir(all, "own", 0o777))).ino;
    set_rule(&mut rig.host, CLIENT, Rule { subtree: Some(own), ..Rule::default() });
    (rig, all, own)
}

#[test]
fn a_confined_client_holds_only_directories_below_its_root() {
    let (mut rig, all, own) = confined();
    for ino in [all, own] {
        let refused = rig.host.order(Operation::Redelegate { ino, files_max: 9 });
        assert_eq!(errno(refused), Errno::EOPNOTSUPP);
    }
    let top = busy_directory(&mut rig, ROOT, "top");
    let Ok(Response::Entries { entries, .. }) = rig.root(0, readdir(top, 1, 4096)) else {
        panic!("it can be listed")
    };
    assert_eq!((entries[0].ino, rig.ino(0, lookup(ROOT, "top"))), (ROOT, top));
    assert!(rig.delegations(0) == 1 && rig.unsent(0) > 0);
    let (ino, class) = (rig.ino(0, lookup(top, "0")), LockClass::Fcntl);
    let lock = Lock { start: 0, end: 9, kind: LockKind::Write, owner: 1, pid: 1 };
    rig.root(0, Operation::SetLockOf { ino, lock, wait: false, class }).unwrap();
    assert_eq!(rig.delegations(0), 1, "a lock ends none");
}

#[test]
fn a_confined_client_gets_no_directory_whose_files_have_names_elsewhere() {
    for moves in [true, false] {
        let (mut rig, all, _) = confined();
        let top = busy_directory(&mut rig, ROOT, "top");
        let file = rig.ino(0, lookup(top, "0"));
        let moved = rename((top, "0"), (all, "secret"), RenameMode::Replace);
        other(&mut rig, &if moves { moved } else { link(file, all, "secret") }).unwrap();
        rig.now += 6 * SECOND;
        rig.fill(top, 8..16);
        assert_eq!(rig.delegations(0), 0);
    }
}

#[test]
fn a_holder_stops_when_its_directory_leaves_its_subtree() {
    let (mut rig, all, own) = confined();
    let above = attributes(other(&mut rig, &mkdir(own, "above", 0o777))).ino;
    let top = busy_directory(&mut rig, above, "top");
    assert!(rig.unsent(0) > 0);
    other(&mut rig, &rename((own, "above"), (all, "above"), RenameMode::Replace)).unwrap();
    assert_eq!(errno(rig.root(0, create(top, "after", 0o600))), Errno::ESTALE);
    assert_eq!((rig.delegations(0), rig.mounts[0].lost), (0, 0));
    other(&mut rig, &lookup(top, "7")).unwrap();
}

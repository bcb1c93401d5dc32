//! Delegations of clients that have a rule.

use bftfs_fs::{
    Credentials, Errno, Ino, Lock, LockClass, LockKind, Operation, Outcome, ROOT, RenameMode,
    Response, Rule,
};
use bftfs_proto::types::{ClientId, SessionId};

use super::answers::administered;
use super::setup::{set_rule, some_users};
use super::{SECOND, World};
use crate::harness::{
    ADMIN, attributes, create, errno, link, lookup, mkdir, readdir, rename, root, user,
};

const CLIENT: ClientId = ClientId(1);

/// An operation of the administrator, in another session.
fn other(world: &mut World, operation: &Operation) -> Outcome {
    for _ in 0..2 {
        (world.host.client, world.host.session) = (ADMIN, SessionId(9));
        let outcome = world.host.order(operation.clone());
        world.host.client = CLIENT;
        if outcome != Err(Errno::EBUSY) {
            return outcome;
        }
        world.nudge();
    }
    panic!("nobody returns the files of {operation:?}")
}

/// A new directory of the mount, in which it has made some files.
fn busy_directory(world: &mut World, parent: Ino, name: &str) -> Ino {
    world.now += 6 * SECOND;
    let top = world.make(0, mkdir(parent, name, 0o777));
    world.fill(top, 0..8);
    top
}

#[test]
fn a_holder_applies_the_rule_of_its_client() {
    let mut world = administered(1);
    set_rule(&mut world.host, CLIENT, some_users());
    let top = busy_directory(&mut world, ROOT, "top");
    let mut make = |who: Credentials, name| world.call(0, &who, create(top, name, 0o600));
    assert_eq!(attributes(make(root(), "squashed")).uid, 99);
    let allowed = attributes(make(user(7, 7, &[]), "allowed"));
    assert_eq!(errno(make(user(4, 7, &[]), "refused")), Errno::EPERM);
    assert_eq!(errno(world.call(0, &user(4, 7, &[]), lookup(top, "0"))), Errno::EPERM);
    assert_eq!((world.delegations(0), world.unsent(0) >= 2), (1, true));
    assert_eq!(attributes(other(&mut world, &lookup(top, "squashed"))).uid, 99);
    assert_eq!(attributes(other(&mut world, &lookup(top, "allowed"))), allowed);
    assert_eq!(world.mounts[0].lost, 0);
}

#[test]
fn what_was_acknowledged_under_one_rule_is_executed_under_that() {
    let mut world = administered(1);
    set_rule(&mut world.host, CLIENT, some_users());
    let top = busy_directory(&mut world, ROOT, "top");
    assert!(world.unsent(0) > 0);
    set_rule(&mut world.host, CLIENT, Rule::default());
    world.host.nudges.clear();
    assert_eq!(attributes(world.root(0, create(top, "after", 0o600))).uid, 0);
    assert_eq!(attributes(world.root(0, lookup(top, "7"))).uid, 99);
    world.now += 6 * SECOND;
    world.fill(top, 8..16);
    assert_eq!((world.delegations(0), attributes(world.root(0, lookup(top, "15"))).uid), (1, 0));
    assert_eq!((world.flush(0, ROOT), world.mounts[0].lost), (Ok(Response::Done), 0));
}

/// A client that is confined to `all/own`, and the numbers of both directories.
fn confined() -> (World, Ino, Ino) {
    let mut world = administered(1);
    let all = attributes(other(&mut world, &mkdir(ROOT, "all", 0o755))).ino;
    let own = attributes(other(&mut world, &mkdir(all, "own", 0o777))).ino;
    set_rule(&mut world.host, CLIENT, Rule { subtree: Some(own), ..Rule::default() });
    (world, all, own)
}

#[test]
fn a_confined_client_holds_only_directories_below_its_root() {
    let (mut world, all, own) = confined();
    for ino in [all, own] {
        let refused = world.host.order(Operation::Redelegate { ino, files_max: 9 });
        assert_eq!(errno(refused), Errno::EOPNOTSUPP);
    }
    let top = busy_directory(&mut world, ROOT, "top");
    let Ok(Response::Entries { entries, .. }) = world.root(0, readdir(top, 1, 4096)) else {
        panic!("it can be listed")
    };
    assert_eq!((entries[0].ino, world.make(0, lookup(ROOT, "top"))), (ROOT, top));
    assert!(world.delegations(0) == 1 && world.unsent(0) > 0);
    let (ino, class) = (world.make(0, lookup(top, "0")), LockClass::Fcntl);
    let lock = Lock { start: 0, end: 9, kind: LockKind::Write, owner: 1, pid: 1 };
    world.root(0, Operation::SetLockOf { ino, lock, wait: false, class }).unwrap();
    assert_eq!(world.delegations(0), 1, "a lock ends none");
}

#[test]
fn a_confined_client_gets_no_directory_whose_files_have_names_elsewhere() {
    for moves in [true, false] {
        let (mut world, all, _) = confined();
        let top = busy_directory(&mut world, ROOT, "top");
        let file = world.make(0, lookup(top, "0"));
        let moved = rename((top, "0"), (all, "secret"), RenameMode::Replace);
        other(&mut world, &if moves { moved } else { link(file, all, "secret") }).unwrap();
        world.now += 6 * SECOND;
        world.fill(top, 8..16);
        assert_eq!(world.delegations(0), 0);
    }
}

#[test]
fn a_holder_stops_when_its_directory_leaves_its_subtree() {
    let (mut world, all, own) = confined();
    let above = attributes(other(&mut world, &mkdir(own, "above", 0o777))).ino;
    let top = busy_directory(&mut world, above, "top");
    assert!(world.unsent(0) > 0);
    other(&mut world, &rename((own, "above"), (all, "above"), RenameMode::Replace)).unwrap();
    assert_eq!(errno(world.root(0, create(top, "after", 0o600))), Errno::ESTALE);
    assert_eq!((world.delegations(0), world.mounts[0].lost), (0, 0));
    other(&mut world, &lookup(top, "7")).unwrap();
}

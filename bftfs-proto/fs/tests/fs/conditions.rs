//! Changes that apply only to a file which nobody has changed, and results that outlast a session.

use bftfs_fs::{Call, Errno, Operation, ROOT, Response, Rule, Time, encode_outcome};
use bftfs_proto::service::Service as _;

use crate::harness::*;

fn unless_changed(since: Time, change: Operation) -> Operation {
    Operation::IfUnchanged { since, data: encode(change) }
}

#[test]
fn each_change_gives_the_condition_for_the_next() {
    let mut host = Host::new();
    let ino = host.make(create(ROOT, "f", 0o644)).ino;
    let changes = [
        write(ino, 0, "new"),
        setxattr(ino, "user.a", "b"),
        removexattr(ino, "user.a"),
        chmod(ino, 0o600),
    ];
    let mut since = host.now();
    for change in changes {
        let after = attributes(host.order(unless_changed(since, change)));
        assert_eq!(after, host.getattr(ino));
        assert_eq!(host.order(unless_changed(since, write(ino, 0, "old"))), Err(Errno::ESTALE));
        since = after.ctime;
    }
    assert_eq!(host.read(ino, 0, 9), "new");
}

#[test]
fn only_writes_and_attributes_take_a_condition_and_only_from_level_6() {
    let mut host = Host::new();
    let (ino, now) = (host.make(create(ROOT, "f", 0o644)).ino, host.now());
    for other in [truncate(ino, 1), unlink(ROOT, "f"), unless_changed(now, write(ino, 0, "x"))] {
        assert_eq!(host.order(unless_changed(now, other)), Err(Errno::EINVAL));
    }
    let mut host = Host::new().at_level(5);
    let (ino, now) = (host.make(create(ROOT, "f", 0o644)).ino, host.now());
    assert_eq!(host.order(unless_changed(now, write(ino, 0, "x"))), Err(Errno::EOPNOTSUPP));
}

#[test]
fn the_change_has_its_own_user_and_the_rule_of_its_client() {
    let mut host = Host::administered();
    let (ino, top) =
        (host.make(create(ROOT, "f", 0o644)).ino, host.make(mkdir(ROOT, "d", 0o777)).ino);
    let (since, client) = (host.now(), host.client);
    let data = Call { credentials: user(7, 7, &[]), operation: chmod(ino, 0) }.encode();
    assert_eq!(host.order(Operation::IfUnchanged { since, data }), Err(Errno::EPERM));
    for (rule, errno) in [
        (Rule { read_only: true, ..Rule::default() }, Errno::EROFS),
        (Rule { squash: Some((7, 7)), ..Rule::default() }, Errno::EACCES),
        (Rule { subtree: Some(top), ..Rule::default() }, Errno::ESTALE),
    ] {
        host.order_as(ADMIN, &set_rule(client, rule));
        assert_eq!(host.order(unless_changed(since, write(ino, 0, "x"))), Err(errno));
    }
}

#[test]
fn no_contents_outlast_a_session() {
    let service = Host::new().service;
    let lasts = |outcome| service.is_lasting(&encode_outcome(&outcome));
    assert!(lasts(Ok(Response::Removed { kept: None })) && lasts(Err(Errno::EEXIST)));
    assert!(!lasts(Ok(Response::Data(name("secret").into()))));
    assert!(!lasts(Ok(Response::Target(name("secret")))));
    assert!(!lasts(Ok(Response::Locked { any: true })), "the lock has ended");
}

//! Bounds on the work of one operation.

use bftfs_fs::{
    Call, Errno, FileSystem, Ino, Lock, LockKind, Operation, ROOT, RegisteredClient, RenameMode,
    Rule, decode_outcome,
};
use bftfs_proto::service::{Context, Service as _};
use bftfs_proto::types::{ClientId, Seq, SessionId, Wall};

use super::harness::{Host, create, errno, mkdir, rename, root, unlink_kept};

const ADMIN: ClientId = ClientId(1);
const GUEST: ClientId = ClientId(2);

/// A client that is confined to a directory, and a directory far below it.
fn deep(levels: usize) -> (Host, Ino) {
    let administrators = vec![ADMIN];
    let plain = FileSystem::new(1 << 40, 1 << 20);
    let mut host = Host::with(FileSystem { root_mode: 0o777, administrators, ..plain });
    host.checked = false;
    let top = host.make(mkdir(ROOT, "top", 0o777)).ino;
    let mut at = top;
    for _ in 0..levels {
        at = host.make(mkdir(at, "d", 0o777)).ino;
    }
    host.scatter(top);
    let rule = Some(Rule { subtree: Some(top), ..Rule::default() });
    let record = RegisteredClient { rule, ..RegisteredClient::default() };
    let confine = Operation::SetClient { client: GUEST, record };
    while host.root(confine.clone()) == Err(Errno::EBUSY) {}
    (host, at)
}

#[test]
fn holding_files_costs_a_few_steps_each_and_none_if_they_are_too_many() {
    let (mut host, bottom) = deep(4000);
    let context =
        Context { client: GUEST, session: SessionId(2), time: Wall(host.time + 1), seq: Seq(0) };
    for (count, told, most) in [(1024, None, 8 * 1024), (100_000, Some(Errno::EINVAL), 100)] {
        let operation = Operation::Hold { inos: vec![bottom; count] };
        let call = Call { credentials: root(), operation }.encode();
        let began = host.tree.steps();
        assert_eq!(host.query_as(&context, &call), None);
        assert!(host.tree.steps() - began < 10, "a fast read of a change looks nothing up");
        let began = host.tree.steps();
        let outcome =
            host.service.execute(&mut host.tree, &context, &call, &mut Vec::new()).to_bytes();
        assert_eq!(decode_outcome(&outcome).expect("an outcome").err(), told);
        let steps = host.tree.steps() - began;
        assert!(steps < most, "{count} files took {steps} steps");
    }
}

#[test]
fn the_deepest_subtree_check_is_cheap() {
    let (mut host, bottom) = deep(5000);
    host.client = GUEST;
    for operation in [
        Operation::Getattr { ino: bottom },
        rename((bottom, "a"), (bottom, "b"), RenameMode::Exchange),
    ] {
        assert_eq!(errno(host.root(operation)), Errno::ESTALE, "too deep");
    }
    host.client = ADMIN;
    host.make(mkdir(ROOT, "a", 0o777));
    let moved = host.root(rename((ROOT, "a"), (bottom, "a"), RenameMode::Replace));
    assert_eq!(errno(moved), Errno::ELOOP);
}

#[test]
fn released_files_that_many_have_locked_are_freed_bit_by_bit() {
    let mut host = Host::new();
    host.checked = false;
    let mut files = Vec::new();
    for _ in 0..40 {
        let ino = host.make(create(ROOT, "f", 0o644)).ino;
        let lock = Lock { start: 0, end: 0, kind: LockKind::Read, owner: 1, pid: 1 };
        for session in 1..=300 {
            host.session = SessionId(session);
            host.order(Operation::SetLock { ino, lock, wait: false }).expect("shared");
        }
        host.session = SessionId(1);
        host.root(unlink_kept(ROOT, "f")).expect("removed");
        files.push(ino);
    }
    host.checked = true;
    host.root(Operation::Release { inos: files }).expect("released");
    assert!((3..40).contains(&host.statistics().used_inodes));
    host.root(Operation::Null).expect("done");
    host.root(Operation::Null).expect("done");
    assert_eq!(host.statistics().used_inodes, 1);
}

#[test]
fn a_log_returns_a_bounded_number_of_directories() {
    let mut host = Host::new();
    host.order(Operation::MkdirDelegated { parent: ROOT, name: "top".into(), mode: 0o755 })
        .expect("delegated");
    let (entries, returned) = (Vec::new(), vec![ROOT; 500_000]);
    let log = Operation::Log { first: 0, entries, returned, data: bytes::Bytes::new() };
    let (call, began) = (Call { credentials: root(), operation: log }.encode(), host.tree.steps());
    let context =
        Context { client: host.client, session: host.session, time: Wall(host.time), seq: Seq(0) };
    let outcome = host.service.execute(&mut host.tree, &context, &call, &mut Vec::new());
    let steps = host.tree.steps() - began;
    assert!(steps < 100, "{steps} steps");
    assert_eq!(decode_outcome(&outcome.to_bytes()), Ok(Err(Errno::EINVAL)));
}

//! Bounds on the work of one operation.

use bftfs_fs::{Errno, Ino, Lock, LockKind, Operation, ROOT, RenameMode, decode_outcome};
use bftfs_proto::service::{Context, Service as _};
use bftfs_proto::types::{Seq, SessionId, Wall};

use super::harness::{
    ADMIN, GUEST, Host, confine, create, encode, errno, give_back, mkdir, rename, unlink_kept,
};

/// A client that is confined to a directory, and a directory far below it.
fn deep(levels: usize) -> (Host, Ino) {
    let mut host = Host { client: ADMIN, checked: false, ..Host::administered() };
    let top = host.make(mkdir(ROOT, "top", 0o777)).ino;
    let mut at = top;
    for _ in 0..levels {
        at = host.make(mkdir(at, "d", 0o777)).ino;
    }
    host.break_home(top);
    while host.root(confine(top)) == Err(Errno::EBUSY) {}
    (host, at)
}

#[test]
fn holding_files_costs_a_few_steps_each_and_none_if_they_are_too_many() {
    let (mut host, bottom) = deep(4000);
    let context =
        Context { client: GUEST, session: SessionId(2), time: Wall(host.time + 1), seq: Seq(0) };
    for (count, told, most) in [(1024, None, 8 * 1024), (100_000, Some(Errno::EINVAL), 100)] {
        let operation = Operation::Hold { inos: vec![bottom; count] };
        let call = encode(operation);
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
    host.delegate("top");
    let call = encode(give_back(&vec![ROOT; 500_000]));
    let (context, began) = (host.context(), host.tree.steps());
    let outcome = host.service.execute(&mut host.tree, &context, &call, &mut Vec::new());
    let steps = host.tree.steps() - began;
    assert!(steps < 100, "{steps} steps");
    assert_eq!(decode_outcome(&outcome.to_bytes()), Ok(Err(Errno::EINVAL)));
}

//! Both sides of the rules in `Feature` that no recorded stream tells apart.
//!
//! Journals are executed again, so what an old level does is right, faults included. The levels are
//! literals here, so that these tests fail if the table changes.

use bftfs_fs::{
    Errno, FileSystem, Ino, LEVEL, Lock, LockKind, Operation, ROOT, RenameMode, Response,
    agreed_level,
};
use bftfs_proto::service::{Keys, Service as _};
use bftfs_proto::types::{Object, SessionId, Wall};

use super::approvals::{replace, set};
use super::guard::capacity;
use super::harness::*;

fn host_at(level: u32) -> Host {
    Host::with(FileSystem { founders: 4, ..Host::administered().service }).at_level(level)
}

fn steps(host: &mut Host, operation: Operation) -> u64 {
    host.checked = false;
    let before = host.tree.steps();
    host.order(operation).unwrap();
    host.tree.steps() - before
}

#[test]
fn from_level_2_a_new_key_ends_the_sessions_of_its_client() {
    let ended = [1, 2].map(|level| {
        let mut host = Host { client: ADMIN, ..host_at(level) };
        host.order(set(7, false, 1)).unwrap();
        let (context, call, mut keys) = (host.context(), encode(set(7, false, 2)), Keys::default());
        host.service.execute_with_keys(&mut host.tree, &context, &call, &mut Vec::new(), &mut keys);
        keys.changed.len()
    });
    assert_eq!(ended, [0, 1]);
}

#[test]
fn from_level_2_the_level_does_not_rise_while_a_replica_is_replaced() {
    let reached = [1, 2].map(|level| {
        let mut host = host_at(level);
        host.order_as(ADMIN, &replace(0, 10));
        host.report_level(3);
        agreed_level(&host.tree)
    });
    assert_eq!(reached, [3, 2]);
}

#[test]
fn from_level_3_the_answer_to_a_new_operation_has_the_version_of_the_rise() {
    let is_as_late = [2, 3].map(|level| {
        let mut host = host_at(1);
        host.report_level(level);
        let call = encode(Operation::AdminLog { after: 0 });
        let (rise, context) = (Wall(host.time), host.context());
        host.service.query(&host.tree, &context, &call).unwrap().version >= rise
    });
    assert_eq!(is_as_late, [false, true]);
}

#[test]
fn from_level_4_a_rise_recalls_all_cached_answers() {
    let recalls = [3, 4].map(|level| {
        let mut host = host_at(2);
        host.tree.objects();
        host.report_level(level);
        host.tree.objects().changed.contains(&Object::ALL.0)
    });
    assert_eq!(recalls, [false, true]);
}

#[test]
fn from_level_2_a_write_waits_for_the_room_that_a_holder_has() {
    let refusals = [1, 2].map(|level| {
        let mut host = host_at(level);
        let ino = host.make(create(ROOT, "f", 0o644)).ino;
        host.delegate("top");
        host.order_as(ADMIN, &capacity(Some(1 << 20), None, None));
        host.session = SessionId(2);
        errno(host.order(write(ino, 0, "x")))
    });
    assert_eq!(refusals, [Errno::ENOSPC, Errno::EBUSY]);
}

#[test]
fn from_level_2_a_holder_returns_a_delegation_by_the_number_after_its_own() {
    let refusals = [1, 2].map(|level| {
        let mut host = host_at(level);
        let top = host.delegate("top");
        host.order(give_back(&[Ino(top.0 + 1)])).unwrap();
        host.session = SessionId(2);
        host.order(create(top, "f", 0o644)).err()
    });
    assert_eq!(refusals, [Some(Errno::EBUSY), None]);
}

/// Steps decide how much of a log is executed.
#[test]
fn from_level_2_an_rmdir_takes_steps_for_its_home_and_the_mark_that_it_is_intact() {
    let taken = [1, 2].map(|level| {
        let mut host = host_at(level);
        let dir = host.make(mkdir(ROOT, "d", 0o755)).ino;
        host.make(mkdir(dir, "e", 0o755));
        steps(&mut host, rmdir(dir, "e"))
    });
    assert_eq!(taken, [33, 40]);
}

#[test]
fn from_level_3_a_lock_takes_a_step_to_look_for_a_custody() {
    let taken = [2, 3].map(|level| {
        let mut host = host_at(level);
        let ino = host.make(create(ROOT, "f", 0o644)).ino;
        let lock = Lock { start: 0, end: 0, kind: LockKind::Write, owner: 1, pid: 1 };
        steps(&mut host, Operation::SetLock { ino, lock, wait: false })
    });
    assert_eq!(taken, [14, 15]);
}

#[test]
fn from_level_2_a_log_moves_no_directory_into_itself_by_way_of_an_older_one() {
    let refused = [1, 2].map(|level| {
        let mut host = Host { checked: false, ..host_at(level) };
        let older = host.make(mkdir(ROOT, "older", 0o755)).ino;
        let top = host.delegate("top");
        host.order(give_back(&[top])).unwrap();
        let [outer, inner] = ["outer", "inner"].map(|at| host.make(mkdir(top, at, 0o755)).ino);
        let moved = |from, at, to| rename((from, at), (to, at), RenameMode::Replace);
        host.order(moved(ROOT, "older", outer)).unwrap();
        host.order(moved(top, "inner", older)).unwrap();
        host.order(Operation::Delegate { ino: top }).unwrap();
        host.replay(&[moved(top, "outer", inner)])
    });
    assert_eq!(refused, [Ok(0), Ok(1)]);
}

#[test]
fn from_level_2_a_whiteout_needs_room_for_the_acl_that_it_inherits() {
    let outcomes = [1, 2, LEVEL].map(|level| {
        let mut host = host_at(level);
        host.make(create(ROOT, "a", 0o644));
        let none = u32::MAX;
        let acl = acl_bytes(&[(1, 7, none), (2, 7, 5), (4, 7, none), (16, 7, none), (32, 7, none)]);
        host.root(setxattr(ROOT, "system.posix_acl_default", acl)).unwrap();
        let used = host.statistics().used_bytes;
        host.order_as(ADMIN, &capacity(Some(used + 65), None, None));
        host.order(rename((ROOT, "a"), (ROOT, "b"), RenameMode::Whiteout))
    });
    assert_eq!(
        outcomes,
        [Ok(Response::Removed { kept: None }), Err(Errno::ENOSPC), Err(Errno::ENOSPC)]
    );
}

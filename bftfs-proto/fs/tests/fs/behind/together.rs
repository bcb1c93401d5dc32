//! Where the logs of holders meet quotas, rules and levels.

use bftfs_fs::{
    Errno, FileSystem, Ino, Lock, LockKind, Logged, Operation, ROOT, RenameMode, Response, Rule,
    Touch, wanted_delegations,
};
use bftfs_proto::service::Service as _;
use bftfs_proto::types::{ClientId, SessionId, Wall};
use bytes::Bytes;

use super::setup::{
    CHARGE_BYTES, OTHER, ROOM_BYTES, administered, encode, long, report_low_disk, set_rule, spend,
};
use crate::harness::{ADMIN, Host, create, mkdir, name, rename, unlink, unlink_kept, write};

fn risen(mut host: Host) -> Host {
    host.service.begin_at_level(&mut host.tree, bftfs_fs::LEVEL);
    host
}

fn set_quota(host: &mut Host, bytes: Option<u64>, inodes: Option<u64>) {
    host.order_as(ADMIN, &Operation::SetCapacity { bytes, inodes, memory_bytes: None });
}

/// Makes a delegated directory, and returns it with the number of its first file.
fn delegate(host: &mut Host) -> (Ino, Ino) {
    match host.order(Operation::MkdirDelegated { parent: ROOT, name: name("top"), mode: 0o755 }) {
        Ok(Response::Delegated { attributes, .. }) => (attributes.ino, Ino(attributes.ino.0 + 1)),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_whiteout_at_the_end_of_the_room_stops_no_replica() {
    let mut host = administered();
    let (top, file) = delegate(&mut host);
    set_quota(&mut host, Some(0), Some(0));
    let made = create(top, &long(), 0o644);
    // An inode takes this much.
    let taken = 8 << 10;
    let moved = rename((top, &long()), (top, "b"), RenameMode::Whiteout);
    let spent = spend(file, ROOM_BYTES - taken - (CHARGE_BYTES + 140));
    let refused = host.replay(&[vec![made], spent, vec![moved]].concat());
    assert!(matches!(refused, Ok(0 | 1)), "{refused:?}");
}

#[test]
fn a_holder_cannot_raise_the_quota() {
    const INODES: u64 = 8200;
    let mut host = Host::with(FileSystem::new(1 << 40, INODES));
    host.checked = false;
    let (top, _) = delegate(&mut host);
    let files: Vec<_> = (0..INODES + 300).map(|at| create(top, &format!("{at}"), 0o644)).collect();
    host.replay(&files).unwrap();
    assert_eq!(host.statistics().capacity_inodes, INODES);
}

#[test]
fn a_log_keeps_no_file_outside_of_its_delegation_for_a_confined_client() {
    let mut host = administered();
    let inside = host.make(mkdir(ROOT, "inside", 0o755)).ino;
    let (top, _) = delegate(&mut host);
    set_rule(&mut host, ClientId(1), Rule { subtree: Some(inside), ..Rule::default() });
    (host.client, host.session) = (ClientId(2), OTHER);
    let ino = host.make(create(ROOT, "outside", 0o600)).ino;
    host.root(write(ino, 0, "private")).unwrap();
    host.root(unlink_kept(ROOT, "outside")).unwrap();
    (host.client, host.session) = (ClientId(1), SessionId(1));
    let read = Operation::Read { ino, offset: 0, length: 9, touch: Touch::Never };
    assert_eq!(host.order(read.clone()), Err(Errno::ESTALE));
    host.replay(&[Operation::Hold { inos: vec![top, ino] }]).unwrap();
    assert_eq!(host.order(read), Err(Errno::ESTALE));
}

#[test]
fn a_rule_that_was_narrowed_at_level_1_still_holds_at_level_2() {
    let mut host = administered().at_level(1);
    let (top, _) = delegate(&mut host);
    set_rule(&mut host, ClientId(1), Rule { read_only: true, ..Rule::default() });
    let changes = [create(top, "file", 0o4755)];
    assert_eq!(host.replay(&changes), Err(Errno::EROFS));
    let mut host = risen(host);
    let is_executed = host.replay(&changes) == Ok(0);
    let is_reclaimed_soon = wanted_delegations(&host.tree).count() == 1;
    assert!(!is_executed || is_reclaimed_soon);
}

/// Such a mount counts the bytes of its calls, and may have 4096 of them unsent.
#[test]
fn sparse_writes_of_a_released_mount_that_level_1_accepts_are_accepted_at_level_2() {
    let refused = [Host::new().at_level(1), Host::new()].map(|mut host| {
        host.checked = false;
        let (top, file) = delegate(&mut host);
        report_low_disk(&mut host);
        let writes = (1..2100).map(|block| write(file, (block << 15) - 1, "x"));
        let changes: Vec<_> = [create(top, "file", 0o644)].into_iter().chain(writes).collect();
        host.replay(&changes)
    });
    assert_eq!(refused, [Ok(0); 2]);
}

#[test]
fn level_1_answers_a_read_of_level_2_as_a_program_that_cannot_decode_it() {
    let host = Host::new().at_level(1);
    let lock = Lock { start: 0, end: 0, kind: LockKind::Write, owner: 1, pid: 1 };
    let calls = [
        encode(&Operation::GetLockOf { ino: ROOT, lock, class: bftfs_fs::LockClass::Fcntl }),
        vec![0xff; 9].into(),
    ];
    let [known, unknown] = calls.map(|call| {
        host.tree.objects();
        (host.query(&call), host.tree.objects())
    });
    assert_eq!(known, unknown);
}

/// Mounts of release da18de4 log that.
#[test]
fn a_log_may_move_a_directory_back_below_the_delegated_one() {
    let mut host = administered().at_level(1);
    let older = host.make(mkdir(ROOT, "older", 0o755)).ino;
    let mut host = risen(host);
    let make = Operation::MkdirDelegated { parent: older, name: name("top"), mode: 0o755 };
    let Ok(Response::Delegated { attributes, .. }) = host.order(make) else { panic!() };
    let (top, outer) = (attributes.ino, Ino(attributes.ino.0 + 1));
    let mut changes = vec![mkdir(top, "outer", 0o755), mkdir(outer, "in", 0o755)];
    assert_eq!(host.replay(&changes), Ok(0));
    let (entries, data) = (Vec::new(), Bytes::new());
    host.order(Operation::Log { first: 0, entries, returned: vec![top], data }).unwrap();
    host.order(rename((top, "outer"), (ROOT, "outer"), RenameMode::Replace)).unwrap();
    host.order(Operation::Delegate { ino: top }).unwrap();
    changes.push(rename((outer, "in"), (top, "in"), RenameMode::Replace));
    assert_eq!(host.replay(&changes), Ok(0));
}

#[test]
fn the_replicas_execute_nothing_after_a_change_that_they_refuse() {
    let mut host = Host::new();
    let made =
        host.order(Operation::MkdirDelegated { parent: ROOT, name: name("top"), mode: 0o755 });
    let Ok(Response::Delegated { attributes: top, .. }) = made else { panic!("{made:?}") };
    let calls = [create(top.ino, "a", 0o644), unlink(top.ino, "x"), create(top.ino, "b", 0o644)];
    let calls = calls.map(|operation| encode(&operation));
    let logged = |call: &Bytes| Logged { time: Wall(0), bytes: call.len().try_into().unwrap() };
    let (entries, data) = (calls.iter().map(logged).collect(), calls.concat().into());
    let replayed = host.order(Operation::Log { first: 0, entries, returned: Vec::new(), data });
    assert_eq!(replayed, Ok(Response::Replayed { executed: 3, refused: 2, is_short: false }));
    assert_eq!(host.names(top.ino), [name("a")]);
}

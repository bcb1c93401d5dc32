//! New files that are delegated by themselves.

mod endings;
mod forgeries;
mod meetings;
mod queues;
mod random;
mod retained;

use bftfs_file_client::{FileCall, OpenId, Rescue};
use bftfs_fs::history::HistoryChange;
use bftfs_fs::internals::{AclKind, UNSENT_BYTES_MAX};
use bftfs_fs::{
    Call, Credentials, Errno, Ino, LEVEL, Operation, Outcome, ROOT, RegisteredClient, RenameMode,
    Response, Rule, SetAttributes, SetTime, Time, Touch, XattrMode,
};
use bftfs_proto::client::How;
use bftfs_proto::types::ClientId;

use crate::rig::calls::{
    DONE, File, as_root, attributes, create, lookup, plain, stat, truncate, unlink,
};
use crate::rig::{ALL, Kind, MILLI, Rig, SECOND, kind};

const LOGS: Kind = kind!(Log | LaneLog);

/// Default mounts, of which the first has its budget and knows the number of its next log.
fn mounts() -> Rig {
    let mut rig = Rig::delegating(LEVEL);
    let first = rig.create(0, ROOT, "first");
    rig.close(first);
    rig
}

/// The first mount has made a file in the root.
fn maker() -> (Rig, File) {
    let mut rig = mounts();
    let file = rig.create(0, ROOT, "new");
    assert!(rig.files(0).owns(file.ino));
    (rig, file)
}

fn write(file: File, offset: u64, data: impl AsRef<[u8]>) -> FileCall {
    let data = data.as_ref().to_vec().into();
    file.change([Operation::Write { ino: file.ino, offset, append: false, data }])
}

/// Writes that return at once.
#[track_caller]
fn put(rig: &mut Rig, file: File, writes: &[(u64, &str)]) {
    let before = rig.requests.len();
    for (offset, text) in writes {
        rig.call(file.at, write(file, *offset, text)).unwrap();
    }
    assert_eq!(rig.requests.len(), before);
}

#[track_caller]
fn data(outcome: Outcome) -> Vec<u8> {
    let Ok(Response::Data(data)) = outcome else { panic!("{outcome:?}") };
    data.to_bytes().to_vec()
}

fn chmod(ino: Ino, mode: u32) -> Operation {
    let set = SetAttributes { mode: Some(mode), ..SetAttributes::default() };
    Operation::Setattr { ino, set, open: false }
}

fn initialize(file: File, operation: Operation) -> FileCall {
    FileCall::Initialize { open: file.open, call: as_root(operation) }
}

/// A call that may have to wait for a delegation, or for requests that are held.
fn finish(rig: &mut Rig, at: usize, call: FileCall) -> Outcome {
    let ticket = rig.start(at, call);
    for _ in 0..1000 {
        match rig.all_held().first() {
            _ if rig.result(ticket).is_some() => break,
            Some(&id) => rig.deliver(id),
            None => rig.pass(10 * MILLI),
        }
    }
    rig.outcome(ticket)
}

/// The names of the ordered requests from this one on.
fn ordered_since(rig: &Rig, first: usize) -> Vec<&'static str> {
    let ordered = rig.requests[first..].iter().filter(|it| !it.how.is_read());
    ordered.map(|it| it.operation.name()).collect()
}

fn saved(rescues: &[Rescue]) -> Vec<(u64, Vec<u8>)> {
    rescues.iter().flat_map(|it| it.files().flat_map(|file| it.contents(file.ino))).collect()
}

/// A directory that no client holds.
fn directory(rig: &mut Rig) -> Ino {
    attributes(rig.outside(Operation::Mkdir { parent: ROOT, name: "d".into(), mode: 0o777 })).ino
}

fn change_history(rig: &mut Rig, change: HistoryChange) -> Outcome {
    let outcome = rig.administer(Operation::ChangeHistory(change));
    rig.settle();
    outcome
}

fn terms(is_append_only: bool, grace_secs: u64) -> HistoryChange {
    HistoryChange::RetainWith {
        name: "audit".into(),
        period_secs: 86_400,
        owner: None,
        is_append_only: Some(is_append_only),
        grace_secs: Some(grace_secs),
    }
}

/// Makes the retained directory `audit`.
fn retain(rig: &mut Rig, is_append_only: bool, grace_secs: u64) -> Ino {
    assert_eq!(change_history(rig, terms(is_append_only, grace_secs)), DONE);
    attributes(rig.call(2, lookup("audit"))).ino
}

/// As [`Rig::create`] of the first mount, for writing alone.
fn create_with(rig: &mut Rig, parent: Ino, name: &'static str, mode: u32) -> File {
    let (name, exclusive, mask, truncate) = (name.into(), true, 2, false);
    let ticket =
        rig.start_open(0, Operation::Create { parent, name, mode, exclusive, mask, truncate });
    rig.opened(0, ticket)
}

#[test]
fn a_copied_file_takes_two_requests_in_each_kind_of_directory() {
    let parents: [fn(&mut Rig) -> Ino; 4] =
        [|_| ROOT, directory, |rig| retain(rig, false, 0), |rig| retain(rig, true, 60)];
    for (index, parent) in parents.into_iter().enumerate() {
        let mut rig = mounts();
        let parent = parent(&mut rig);
        let (before, file) = (rig.requests.len(), create_with(&mut rig, parent, "f", 0o600));
        let (ino, mtime) = (file.ino, Time { sec: 7, nsec: 0 });
        put(&mut rig, file, &[(0, "ab"), (2, "cd")]);
        let set = SetAttributes { uid: Some(9), mtime: Some(SetTime::At(mtime)), ..<_>::default() };
        let (name, value, mode) = ("user.a".into(), "b".into(), XattrMode::Set);
        let xattr = Operation::Setxattr { ino, name, value, mode };
        for change in [Operation::Setattr { ino, set, open: false }, xattr, chmod(ino, 0o640)] {
            rig.call(0, initialize(file, change)).unwrap();
        }
        let seen = attributes(rig.call(0, stat(ino)));
        assert_eq!(rig.call(0, file.flush(1)), DONE);
        rig.close(file);
        assert_eq!(ordered_since(&rig, before), ["create", "log"], "{index}");
        assert_eq!((rig.requests.len() - before, rig.files(0).status().delegations), (2, 0));
        // git records what fstat gives before the close, and later takes other times for a change.
        assert_eq!(attributes(rig.call(1, stat(ino))), seen, "{index}");
        assert_eq!((seen.uid, seen.mode, seen.mtime), (9, 0o640, mtime));
        assert_eq!(rig.contents(ino), "abcd");
    }
}

#[test]
fn below_level_6_each_call_waits_and_the_mount_asks_once() {
    let mut rig = Rig::delegating(5);
    for name in ["f", "g"] {
        let file = rig.create(0, ROOT, name);
        rig.call(0, write(file, 0, "a")).unwrap();
        assert_eq!(rig.contents(file.ino), "a");
    }
    assert_eq!((rig.sent(kind!(CreateDelegated)), rig.sent(kind!(Write))), (1, 2));
}

#[test]
fn only_a_new_file_is_delegated_and_only_to_a_writer() {
    let mut rig = mounts();
    let old = rig.make("old");
    rig.create(0, ROOT, "old");
    let (name, exclusive, truncate) = ("read".into(), true, false);
    rig.start_open(
        0,
        Operation::Create { parent: ROOT, name, mode: 0o644, exclusive, mask: 4, truncate },
    );
    assert_eq!(rig.files(0).status().delegations, 0);
    assert_eq!(rig.outside(Operation::Access { ino: old, mask: 0 }), DONE);
}

#[test]
fn another_mount_that_looks_at_the_file_recalls_it() {
    let looks: [fn(Ino) -> FileCall; 3] = [stat, |_| lookup("new"), |ino| plain(chmod(ino, 0o600))];
    for look in looks {
        let (mut rig, file) = maker();
        put(&mut rig, file, &[(0, "abc")]);
        assert_eq!(attributes(finish(&mut rig, 1, look(file.ino))).size, 3);
        assert!(!rig.files(0).owns(file.ino));
        rig.call(0, write(file, 3, "d")).unwrap();
        assert_eq!(rig.contents(file.ino), "abcd");
    }
}

#[test]
fn a_listing_neither_recalls_the_file_nor_gives_an_old_size() {
    for (at, is_revoked) in [(0, false), (1, false), (0, true)] {
        let (mut rig, file) = maker();
        put(&mut rig, file, &[(0, "a")]);
        if is_revoked {
            rig.reclaim(file.ino);
        }
        let (open, who) = (OpenId(u64::MAX), Credentials::default());
        rig.call(at, FileCall::OpenDirectory { open, who, ino: ROOT }).unwrap();
        // Or the names would be cached, and no attributes asked for.
        rig.make("other");
        let listed = rig.call(at, FileCall::List { open, cookie: 0, touch: Touch::Never });
        let Ok(Response::Entries { entries, .. }) = listed else { panic!() };
        let entry = entries.iter().find(|entry| entry.ino == file.ino).unwrap();
        assert_eq!((entry.attributes, rig.files(0).owns(file.ino)), (None, true));
    }
}

#[test]
fn the_holder_finds_the_file_by_its_name_and_returns_it_to_change_that() {
    let changes: [fn(Ino) -> FileCall; 3] = [
        |_| unlink("new"),
        |ino| plain(Operation::Link { ino, parent: ROOT, name: "2".into() }),
        |_| {
            let (parent, name, new_name) = (ROOT, "first".into(), "new".into());
            let (new_parent, mode, keep) = (ROOT, RenameMode::Replace, false);
            plain(Operation::Rename { parent, name, new_parent, new_name, mode, keep })
        },
    ];
    for change in changes {
        let (mut rig, file) = maker();
        put(&mut rig, file, &[(0, "abc")]);
        assert_eq!(attributes(rig.call(0, lookup("new"))).size, 3);
        assert!(rig.files(0).owns(file.ino));
        // No time passes, so it was not refused and repeated.
        rig.call(0, change(file.ino)).unwrap();
        assert_eq!(rig.contents(file.ino), "abc");
    }
}

#[test]
fn a_shell_closes_a_descriptor_before_its_command_writes() {
    let (mut rig, file) = maker();
    assert_eq!(rig.call(0, file.flush(1)), DONE);
    put(&mut rig, file, &[(0, "a"), (1, "b")]);
    rig.hold(LOGS);
    let close = rig.start(0, file.flush(2));
    assert_eq!(rig.result(close), None);
    rig.resume();
    assert_eq!((rig.outcome(close), rig.contents(file.ino)), (DONE, "ab".into()));
}

#[test]
fn a_file_is_returned_at_its_last_close_or_when_it_is_idle() {
    for is_closed in [true, false] {
        let (mut rig, file) = maker();
        rig.pass(9 * SECOND);
        assert!(rig.files(0).owns(file.ino));
        if is_closed {
            rig.close(file);
        } else {
            rig.pass(SECOND + MILLI);
        }
        assert_eq!(rig.contents(file.ino), "");
    }
}

#[test]
fn an_error_comes_from_its_own_call() {
    let mut rig = mounts();
    let (parent, open) = (directory(&mut rig), OpenId(u64::MAX));
    let user =
        |operation| Call { credentials: Credentials { uid: 7, gid: 7, groups: vec![] }, operation };
    let call = user(create(parent, "f"));
    let ino = attributes(rig.call(0, FileCall::Open { open, call, writes: true })).ino;
    rig.hold(ALL);
    let set = SetAttributes { uid: Some(8), ..SetAttributes::default() };
    let call = user(Operation::Setattr { ino, set, open: false });
    assert_eq!(rig.call(0, FileCall::Initialize { open, call }), Err(Errno::EPERM));
    let file = File { at: 0, open, ino };
    assert_eq!(rig.call(0, write(file, u64::MAX / 2, "a")), Err(Errno::EFBIG));
    put(&mut rig, file, &[(0, "a")]);
    rig.resume();
    assert_eq!(rig.call(0, file.flush(1)), DONE);
    assert_eq!((attributes(rig.call(1, stat(ino))).uid, rig.contents(ino)), (7, "a".into()));
}

#[test]
fn the_holder_knows_the_acl_that_its_file_inherits() {
    let mut rig = mounts();
    let parent = directory(&mut rig);
    let entry =
        |(tag, id): (u16, u32)| [&tag.to_le_bytes()[..], &[6, 0], &id.to_le_bytes()].concat();
    let entries = [(1, u32::MAX), (2, 7), (4, u32::MAX), (0x10, u32::MAX), (0x20, u32::MAX)];
    let value = [vec![2, 0, 0, 0], entries.map(entry).concat()].concat().into();
    let (name, mode) = (AclKind::Default.name().into(), XattrMode::Set);
    assert_eq!(rig.outside(Operation::Setxattr { ino: parent, name, value, mode }), DONE);
    let file = rig.create(0, parent, "f");
    rig.call(0, initialize(file, chmod(file.ino, 0o600))).unwrap();
    let acl = || plain(Operation::Getxattr { ino: file.ino, name: AclKind::Access.name().into() });
    let here = (data(rig.call(0, acl())), rig.call(0, stat(file.ino)));
    assert!(rig.files(0).owns(file.ino));
    assert_eq!((data(finish(&mut rig, 1, acl())), rig.call(1, stat(file.ino))), here);
}

#[test]
fn several_logs_of_a_large_file_are_under_way_and_none_leaves_a_hole() {
    let mut rig = mounts();
    let audit = retain(&mut rig, true, 0);
    let (file, mut most, piece) = (create_with(&mut rig, audit, "f", 0o644), 0, 10 << 10);
    rig.host.checked = false;
    rig.hold(LOGS);
    for at in 0..600_u64 {
        let ticket = rig.start(0, write(file, at * piece, at.to_le_bytes().repeat(1280)));
        while rig.result(ticket).is_none() {
            most = most.max(rig.all_held().len());
            // The last one overtakes the others, once.
            let is_first = rig.sent(LOGS) < 30 && most == 3;
            let mut held = rig.all_held();
            held.rotate_right(is_first.into());
            held.into_iter().take(if is_first { 9 } else { 1 }).for_each(|id| rig.deliver(id));
        }
    }
    assert_eq!(finish(&mut rig, 0, file.flush(1)), DONE);
    assert!(most >= 3 && rig.sent(LOGS) < 60, "{most} of {}", rig.sent(LOGS));
    for at in 0..600_u64 {
        let read =
            Operation::Read { ino: file.ino, offset: at * piece, length: 8, touch: Touch::Never };
        assert_eq!(data(rig.outside(read)), at.to_le_bytes());
    }
}

#[test]
fn a_truncation_and_a_lock_keep_the_delegation() {
    let (mut rig, file) = maker();
    put(&mut rig, file, &[(0, "abc")]);
    rig.call(0, file.change([truncate(file.ino, 2)])).unwrap();
    for _ in 0..4 {
        assert_eq!([file.lock(1), file.unlock(1)].map(|call| rig.call(0, call)), [DONE, DONE]);
    }
    assert_eq!((rig.files(0).owns(file.ino), rig.sent(kind!(TakeCustody))), (true, 0));
    assert_eq!((rig.call(0, file.flush(1)), rig.contents(file.ino)), (DONE, "ab".into()));
}

#[test]
fn a_directory_is_delegated_after_a_few_files_but_not_around_another_mounts_file() {
    for has_other in [false, true] {
        let mut rig = mounts();
        let home = directory(&mut rig);
        let other = has_other.then(|| rig.create(1, home, "other"));
        other.into_iter().for_each(|other| put(&mut rig, other, &[(0, "a")]));
        for name in ["f", "g", "h", "i"] {
            let file = rig.create(0, home, name);
            rig.close(file);
        }
        assert_eq!(rig.files(0).owns(home), !has_other);
        assert!(other.is_none_or(|other| rig.files(1).owns(other.ino)));
    }
}

#[test]
fn with_a_full_quota_acknowledged_writes_arrive_and_later_ones_fail_by_themselves() {
    let (mut rig, file) = maker();
    put(&mut rig, file, &[(0, "abc")]);
    let lower = Operation::SetCapacity { bytes: Some(1), inodes: None, memory_bytes: None };
    rig.administer(lower).unwrap();
    assert_eq!((rig.call(0, file.sync()), rig.files(0).owns(file.ino)), (DONE, false));
    assert_eq!(rig.call(0, write(file, 3, "d")), Err(Errno::ENOSPC));
    assert_eq!((rig.call(0, file.flush(1)), rig.contents(file.ino)), (DONE, "abc".into()));

    let bytes = Some(UNSENT_BYTES_MAX);
    rig.administer(Operation::SetCapacity { bytes, inodes: None, memory_bytes: None }).unwrap();
    let waits = rig.create(0, ROOT, "no room is set aside");
    assert!(!rig.files(0).owns(waits.ino));
}

#[test]
fn a_snapshot_waits_for_the_files_and_no_other_is_delegated_meanwhile() {
    let (mut rig, file) = maker();
    put(&mut rig, file, &[(0, "abc")]);
    let take = || HistoryChange::Take { name: "s".into(), keep_secs: 60 };
    assert_eq!(change_history(&mut rig, take()), Err(Errno::EBUSY));
    let between = rig.create(0, ROOT, "between");
    assert_eq!(change_history(&mut rig, take()), DONE);
    let after = rig.create(0, ROOT, "after");
    assert_eq!([file, between, after].map(|it| rig.files(0).owns(it.ino)), [false, false, true]);
    let snapshots = rig.outside(Operation::Snapshots { ino: ROOT, name: None });
    let Ok(Response::Snapshots(snapshots)) = snapshots else { panic!() };
    let kept = Operation::Getattr { ino: file.ino }.at(snapshots[0].0).unwrap();
    assert_eq!(attributes(rig.outside(kept)).size, 3);
}

#[test]
fn a_confined_client_stops_when_its_file_is_moved_away() {
    let mut rig = mounts();
    let subtree = directory(&mut rig);
    let inner = Operation::Mkdir { parent: subtree, name: "inner".into(), mode: 0o777 };
    let inner = attributes(rig.outside(inner)).ino;
    let rule = Some(Rule { subtree: Some(subtree), ..Rule::default() });
    let record = RegisteredClient { rule, ..RegisteredClient::default() };
    assert_eq!(rig.administer(Operation::SetClient { client: ClientId(1), record }), DONE);
    let [in_root, moved] = [ROOT, inner].map(|parent| rig.create(0, parent, "f"));
    [in_root, moved].into_iter().for_each(|file| put(&mut rig, file, &[(0, "a")]));
    let (name, new_name, mode) = ("inner".into(), "out".into(), RenameMode::Replace);
    let away =
        Operation::Rename { parent: subtree, name, new_parent: ROOT, new_name, mode, keep: false };
    rig.administer(away).unwrap();
    assert_eq!(rig.call(0, write(moved, 1, "b")), Err(Errno::ESTALE));
    let size = |file: File| attributes(rig.administer(Operation::Getattr { ino: file.ino })).size;
    assert_eq!([in_root, moved].map(size), [1, 1]);
}

#[test]
fn async_write_needs_neither_a_cache_nor_delegated_directories() {
    for (mut rig, is_strict) in [(Rig::new(), true), (Rig::writing_behind(), false)] {
        rig.mounts[0].policy.is_strict = is_strict;
        let plain = rig.create(0, ROOT, "without");
        assert!(!rig.files(0).owns(plain.ino));
        rig.files_mut(0).enable_async_write();
        let file = rig.create(0, ROOT, "new");
        put(&mut rig, file, &[(4, "efg"), (0, "ab"), (1, "BCDE"), (7, "h"), (2, "c")]);
        assert_eq!(data(rig.call(0, file.read(1, 6, Touch::Never))), b"BcDEfg");
        assert!(rig.files(0).owns(file.ino));
        let before = rig.requests.len();
        assert_eq!((rig.call(0, file.flush(1)), rig.contents(file.ino)), (DONE, "aBcDEfgh".into()));
        assert!(
            rig.requests[before..].iter().all(|it| it.how == How::Ordered && LOGS(&it.operation))
        );
    }
}

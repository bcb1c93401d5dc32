//! Delegations change no answer.

use bftfs_fs::{
    Allocation, Attributes, Call, Errno, Operation, ROOT, Response, Rule, Touch, wanted_delegations,
};
use bftfs_proto::client::Failure;
use bftfs_proto::types::{ClientId, SessionId};

use super::setup::{self, set_rule};
use crate::harness::{
    ADMIN, attributes, chmod, create, errno, lookup, mkdir, name, root, unlink, user, write,
};
use crate::rig::{ALL, NONE, Rig, SECOND};

pub(super) fn administered(mounts: u64) -> Rig {
    let mut rig = Rig::holders(mounts);
    rig.host = setup::administered();
    rig
}

#[test]
fn free_space_counts_what_is_not_sent() {
    let mut rig = Rig::holders(1);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let file = rig.ino(0, create(top, "file", 0o644));
    rig.root(0, write(file, 0, vec![7; 5000])).unwrap();
    let Ok(Response::Statistics(found)) = rig.root(0, Operation::Statfs) else { panic!() };
    assert!(found.used_bytes > 5000 && found.used_inodes == 3, "{found:?}");
}

#[test]
fn a_change_has_the_time_of_the_machine_if_that_agrees_with_the_replicas() {
    // The answer that tells the agreed time takes half a second, after a quarter for the request.
    for (lag, error) in
        [(0, 0), ((9 * SECOND).wrapping_neg(), SECOND / 4), (9 * SECOND, SECOND / 2)]
    {
        let mut rig = Rig::holders(1);
        rig.ino(0, create(ROOT, "first", 0o644));
        rig.hold(ALL);
        let ticket = rig.begin(0, mkdir(ROOT, "top", 0o755));
        let [request] = rig.held();
        rig.now += SECOND / 4;
        rig.execute(request);
        rig.now += SECOND / 2;
        rig.resume();
        let (top, present) = (attributes(rig.outcome(ticket)).ino, rig.wall());
        rig.mounts[0].lag = lag;
        let time = attributes(rig.root(0, create(top, "file", 0o644))).mtime;
        let time = time.sec.cast_unsigned() * SECOND + u64::from(time.nsec);
        assert!(
            time.abs_diff(present).abs_diff(error) < SECOND / 1000,
            "{lag}: {time} at {present}"
        );
    }
}

#[test]
fn a_file_that_its_holder_unlinks_lives_while_another_mount_has_it_open() {
    let mut rig = Rig::holders(2);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let ino = rig.ino(1, create(top, "open", 0o644));
    rig.root(1, write(ino, 0, "text")).unwrap();
    rig.root(1, Operation::Subscribe { seen: u64::MAX }).unwrap();
    rig.now += 6 * SECOND;
    rig.fill(top, 0..8);
    for at in ["open", "7"] {
        rig.root(0, unlink(top, at)).unwrap();
    }
    assert!(rig.unsent(0) >= 2);
    assert_eq!(rig.flush(0, ROOT), Ok(Response::Done));
    let heard = rig.root(1, Operation::Subscribe { seen: 0 });
    assert_eq!(heard, Ok(Response::Unlinked { seen: 1, inos: vec![ino], more: false }));
    let held = rig.root(1, Operation::Hold { inos: vec![ino] });
    assert_eq!(held, Ok(Response::Held { inos: vec![ino] }));
    rig.root(1, Operation::Subscribe { seen: 1 }).unwrap();
    let read = Operation::Read { ino, offset: 0, length: 9, touch: Touch::Never };
    assert_eq!(rig.root(1, read), Ok(Response::Data("text".into())));
}

#[test]
fn a_confined_client_finds_its_files_while_another_mount_holds_them() {
    let mut rig = administered(1);
    let [top, other] = ["top", "other"].map(|at| rig.ino(0, mkdir(ROOT, at, 0o755)));
    let file = rig.ino(0, create(top, "file", 0o644));
    rig.recall(0, top);
    set_rule(&mut rig.host, ClientId(2), Rule { subtree: Some(top), ..Rule::default() });
    rig.nudge();
    for directory in [top, other] {
        rig.now += 6 * SECOND;
        rig.fill(directory, 0..8);
    }
    assert_eq!(rig.delegations(0), 2);
    let confined = |rig: &mut Rig, operation| {
        (rig.host.client, rig.host.session) = (ClientId(2), SessionId(9));
        let call = Call { credentials: root(), operation: Operation::clone(&operation) }.encode();
        let (answered, outcome) = (rig.host.query(&call).is_some(), rig.host.order(operation));
        rig.host.client = ClientId(1);
        (answered, outcome)
    };
    let outside = confined(&mut rig, Operation::Getattr { ino: other });
    assert_eq!((outside, rig.host.nudges.len()), ((true, Err(Errno::ESTALE)), 0));
    assert_eq!(confined(&mut rig, lookup(ROOT, "file")), (false, Err(Errno::EBUSY)));
    rig.nudge();
    assert_eq!(attributes(confined(&mut rig, lookup(ROOT, "file")).1).ino, file);
}

#[test]
fn a_narrower_rule_holds_at_once_and_loses_nothing() {
    let mut rig = administered(1);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    rig.ino(0, create(top, "before", 0o644));
    set_rule(&mut rig.host, ClientId(1), Rule { read_only: true, ..Rule::default() });
    // The mount does not even get the nudge.
    assert_eq!(std::mem::take(&mut rig.host.nudges).len(), 1);
    assert_eq!(errno(rig.root(0, create(top, "after", 0o644))), Errno::EROFS);
    assert_eq!((rig.host.names(top), rig.mounts[0].lost), (vec![name("before")], 0));
}

#[test]
fn a_narrower_rule_leaves_other_clients_their_delegations() {
    let mut rig = administered(1);
    rig.ino(0, mkdir(ROOT, "top", 0o755));
    set_rule(&mut rig.host, ClientId(2), Rule { read_only: true, ..Rule::default() });
    assert_eq!((rig.host.nudges.len(), wanted_delegations(&rig.host.tree).count()), (0, 0));
}

#[test]
fn a_late_update_of_atime_counts_only_if_the_file_has_not_changed() {
    let mut rig = Rig::holders(1);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    for parent in [top, ROOT] {
        let ino = rig.ino(0, create(parent, "file", 0o600));
        let read = attributes(rig.root(0, Operation::Getattr { ino }));
        let changed = attributes(rig.root(0, chmod(ino, 0o640)));
        let accessed = |seen: Attributes| Operation::Accessed { ino, ctime: Some(seen.ctime) };
        assert_eq!(rig.root(0, accessed(read)), Err(Errno::ESTALE));
        let directory = rig.ino(0, mkdir(top, &format!("in {}", parent.0), 0o700));
        let listed = Operation::Accessed { ino: directory, ctime: None };
        assert_eq!(rig.run_as(0, &user(7, 7, &[]), listed), Err(Errno::EACCES));
        assert_eq!(attributes(rig.root(0, Operation::Getattr { ino })), changed);
        let touched = attributes(rig.root(0, accessed(changed)));
        assert_eq!(attributes(rig.root(0, Operation::Getattr { ino })), touched);
        assert!(touched.atime > changed.ctime, "{touched:?}");
        assert_eq!(rig.delegations(0), 1);
        assert_eq!((rig.flush(0, ROOT), rig.mounts[0].lost), (Ok(Response::Done), 0));
    }
}

#[test]
fn empty_files_count_for_the_memory_of_a_mount() {
    let mut rig = Rig::with_memory(1, 100_000);
    rig.host.checked = false;
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let is_held = |at: &u32| {
        rig.ino(0, create(top, &format!("{at}"), 0o644));
        rig.delegations(0) == 1
    };
    let held = (0..2000).take_while(is_held).count();
    // A name takes 67 bytes of the quota, and a file more than 100 of memory.
    assert!((100..600).contains(&held), "{held} files");
}

#[test]
fn room_that_is_set_aside_for_a_holder_is_there_for_others() {
    let mut rig = administered(2);
    let capacity =
        Operation::SetCapacity { bytes: Some(66 << 20), inodes: None, memory_bytes: None };
    rig.host.order_as(ADMIN, &capacity);
    rig.ino(0, mkdir(ROOT, "top", 0o755));
    assert_eq!(rig.delegations(0), 1);
    let file = rig.ino(1, create(ROOT, "file", 0o644));
    rig.host.checked = false;
    let fits = |at: &u64| rig.root(1, write(file, at * 1_000_000, vec![7; 1_000_000])).is_ok();
    assert_eq!((0..100).take_while(fits).count(), (66 << 20) / 1_000_000);
}

#[test]
fn room_that_was_returned_for_another_operation_is_not_set_aside_again_at_once() {
    let mut rig = administered(1);
    let capacity =
        Operation::SetCapacity { bytes: Some(80 << 20), inodes: None, memory_bytes: None };
    rig.host.order_as(ADMIN, &capacity);
    let ino = rig.ino(0, create(ROOT, "file", 0o644));
    rig.ino(0, mkdir(ROOT, "first", 0o755));
    let how = Allocation::Reserve { keep_size: false };
    let large = Operation::Allocate { ino, offset: 0, length: 30 << 20, how };
    rig.host.session = SessionId(9);
    assert_eq!(rig.host.order(large), Err(Errno::EBUSY));
    rig.nudge();
    for (name, pause, held) in [("second", SECOND, 0), ("third", 5 * SECOND, 1)] {
        rig.now += pause;
        rig.ino(0, mkdir(ROOT, name, 0o755));
        assert_eq!(rig.delegations(0), held, "{name}");
    }
}

#[test]
fn a_holder_is_told_of_a_lower_quota() {
    let mut rig = administered(1);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let file = rig.ino(0, create(top, "file", 0o644));
    let capacity = Operation::SetCapacity { bytes: Some(1000), inodes: None, memory_bytes: None };
    rig.host.order_as(ADMIN, &capacity);
    rig.nudge();
    assert_eq!(errno(rig.root(0, write(file, 0, vec![7; 2000]))), Errno::ENOSPC);
    assert_eq!((rig.host.names(top), rig.mounts[0].lost), (vec![name("file")], 0));
}

#[test]
fn a_log_that_was_given_up_at_a_revocation_is_refused_when_access_is_back() {
    let mut rig = administered(1);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    rig.ino(0, create(top, "kept", 0o644));
    assert_eq!(rig.flush(0, ROOT), Ok(Response::Done));
    rig.ino(0, create(top, "lost", 0o644));
    rig.hold(ALL);
    rig.begin_flush(0, ROOT);
    let [log] = rig.held();
    rig.hold(NONE);
    rig.host.order_as(ADMIN, &Operation::RevokeClient { client: ClientId(1) });
    rig.host.nudges.clear();
    rig.fail(log, Failure::Refused);
    assert_eq!(rig.mounts[0].lost, 1);
    set_rule(&mut rig.host, ClientId(1), Rule::default());
    rig.host.execute(&rig.requests[log].encoded);
    assert_eq!(errno(rig.root(0, lookup(top, "lost"))), Errno::ENOENT);
}

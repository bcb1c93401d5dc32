//! Mounts take turns with a directory, however far away they are.

use bftfs_fs::{Call, Errno, Ino, Lock, LockKind, Operation, ROOT, Response, SetAttributes, Touch};
use bftfs_proto::client::How;
use bftfs_proto::types::{ReplicaId, SessionId};

use crate::harness::{create, errno, lookup, mkdir, rmdir, root, setattr, unlink, write};
use crate::rig::{ALL, NONE, Rig, SECOND};

const TICK: u64 = SECOND / 200;

/// How long the second mount needs for a look at a directory in which the first keeps writing, if
/// its messages take so many ticks each way.
fn look_beside_a_writer(delay: u64) -> u64 {
    let mut rig = Rig::holders(2);
    rig.host.checked = false;
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let [log, _] = ["log", "other"].map(|name| rig.ino(0, create(top, name, 0o644)));
    let (mut ticket, first) = (0, SECOND / TICK);
    rig.hold(ALL);
    for tick in 0..60 * SECOND / TICK {
        rig.now += TICK;
        rig.begin(0, write(log, 0, "line"));
        if tick == first {
            ticket = rig.begin(1, lookup(top, "other"));
        }
        for request in rig.all_held() {
            let ticks = (rig.now - rig.requests[request].sent_at) / TICK;
            if ticks == delay {
                rig.execute(request);
                rig.nudge();
            } else if ticks == 2 * delay {
                rig.deliver(request);
            }
        }
        while let Some(near) = rig.all_held().into_iter().find(|id| rig.requests[*id].at == 0) {
            rig.deliver(near);
        }
        if let Some(found) = rig.ended(ticket) {
            assert!(found.is_ok());
            return tick - first;
        }
    }
    panic!("the call does not end");
}

#[test]
fn a_distant_mount_gets_its_turn_beside_a_near_one_that_keeps_writing() {
    for delay in [1, 10, 30, 100] {
        let ticks = look_beside_a_writer(delay);
        assert!(ticks <= 8 * delay + 30, "{ticks} ticks with a delay of {delay}");
    }
}

#[test]
fn a_late_report_does_not_count_against_the_next_grant() {
    let mut rig = Rig::holders(1);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let first = rig.host.now();
    rig.recall(0, top);
    (rig.host.time, rig.host.session) = (rig.host.time + SECOND, SessionId(8));
    let Ok(Response::Granted { time, .. }) = rig.host.order(Operation::Delegate { ino: top })
    else {
        panic!("it is delegated again")
    };
    let host = &mut rig.host;
    host.session = SessionId(9);
    assert_eq!(errno(host.order(rmdir(ROOT, "top"))), Errno::EBUSY);
    host.client = ReplicaId(0).as_client();
    assert_eq!(host.order(Operation::ReclaimGrant { ino: top, since: first }), Err(Errno::ESTALE));
    assert_eq!(host.order(Operation::ReclaimGrant { ino: top, since: time }), Ok(Response::Done));
}

#[test]
fn a_call_that_the_grant_overtakes_does_not_end_the_delegation() {
    let mut rig = Rig::holders(2);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let file = rig.ino(1, create(top, "file", 0o644));
    rig.now += 6 * SECOND;
    rig.hold(ALL);
    let ticket = rig.begin(0, lookup(top, "file"));
    let [request] = rig.held();
    rig.hold(NONE);
    for _ in 0..5 {
        rig.root(0, write(file, 0, "line")).unwrap();
    }
    assert_eq!(rig.delegations(0), 1);

    // Nudges come long after the grant: before the refusal, and from slower replicas after it.
    rig.now += SECOND / 2;
    rig.execute(request);
    rig.nudge();
    rig.deliver(request);
    rig.now += TICK;
    rig.recall(0, top);
    assert!(rig.wait(ticket).is_ok());
    assert_eq!(rig.delegations(0), 1);

    assert!(rig.root(1, lookup(top, "file")).is_ok());
    assert_eq!(rig.delegations(0), 0, "another mount gets it");
}

/// A tree that the second mount has made and returned, and its files.
pub(super) fn old_tree(rig: &mut Rig, files: u32) -> (Ino, Vec<Ino>) {
    rig.host.checked = false;
    let top = rig.ino(1, mkdir(ROOT, "top", 0o755));
    let make = |number: u32| {
        let file = rig.ino(1, create(top, &number.to_string(), 0o644));
        rig.root(1, write(file, 0, vec![7; 6000])).unwrap();
        file
    };
    let files = (0..files).map(make).collect();
    rig.root(1, Operation::Subscribe { seen: 0 }).unwrap();
    rig.root(0, lookup(top, "0")).unwrap();
    rig.now += 6 * SECOND;
    (top, files)
}

/// How many round trips the first mount takes for these calls, one after the other.
pub(super) fn round_trips(rig: &mut Rig, calls: impl Iterator<Item = Operation>) -> u32 {
    let mut round_trips = 0;
    rig.hold(ALL);
    for call in calls {
        let ticket = rig.begin(0, call);
        while rig.ended(ticket).is_none() {
            (rig.now, round_trips) = (rig.now + TICK, round_trips + 1);
            rig.settle();
            rig.round_trip();
        }
        assert!(rig.ended(ticket).unwrap().is_ok());
    }
    rig.resume();
    round_trips
}

#[test]
fn changing_or_removing_all_files_of_an_old_tree_takes_few_round_trips() {
    let mut rig = Rig::with_memory(2, 64 << 20);
    let (_, files) = old_tree(&mut rig, 300);
    let appends = round_trips(&mut rig, files.iter().map(|file| write(*file, 6000, "x")));
    assert!(appends <= 15, "{appends}");
    rig.flush(0, ROOT).unwrap();
    let expected = [vec![7; 6000], b"x".to_vec()].concat();
    for ino in files {
        let read = Operation::Read { ino, offset: 0, length: 1 << 20, touch: Touch::Never };
        assert_eq!(rig.root(0, read), Ok(Response::Data(expected.clone().into())));
    }

    // The first ones stay in limbo, because the other mount has subscribed.
    let mut rig = Rig::with_memory(2, 64 << 20);
    let (top, _) = old_tree(&mut rig, 300);
    let removals = round_trips(&mut rig, (0..300).map(|name| unlink(top, &name.to_string())));
    assert!(removals <= 10, "{removals}");
}

#[test]
fn a_holder_acknowledges_nothing_about_a_file_that_had_no_name_at_the_grant() {
    let mut rig = Rig::holders(2);
    let (top, files) = old_tree(&mut rig, 8);
    round_trips(&mut rig, (0..6).map(|name| unlink(top, &name.to_string())));
    assert_eq!(rig.delegations(0), 1);
    // The replicas free the first files.
    rig.root(1, Operation::Subscribe { seen: u64::MAX }).unwrap();
    let set = SetAttributes { mode: Some(0), ..SetAttributes::default() };
    assert_eq!(errno(rig.root(0, setattr(files[0], set))), Errno::ESTALE);
    assert_eq!(rig.mounts[0].lost, 0);
}

#[test]
fn only_the_locks_of_other_mounts_keep_a_directory_shared() {
    for (locker, expected) in [(0, 1), (1, 0)] {
        let mut rig = Rig::holders(2);
        let (_, files) = old_tree(&mut rig, 2);
        let lock = Lock { start: 0, end: 9, kind: LockKind::Write, owner: 1, pid: 1 };
        rig.root(locker, Operation::SetLock { ino: files[0], lock, wait: false }).unwrap();
        round_trips(&mut rig, (0..8).map(|_| write(files[1], 0, "x")));
        assert_eq!(rig.delegations(0), expected);
    }
}

#[test]
fn a_file_that_is_removed_while_it_is_copied_leaves_the_delegation_alone() {
    let mut rig = Rig::holders(2);
    let (top, files) = old_tree(&mut rig, 8);
    round_trips(&mut rig, (0..8).map(|_| write(files[0], 0, "x")));
    rig.hold(ALL);
    let ticket = rig.begin(0, write(files[1], 0, "x"));
    let _copies = rig.held::<7>();
    rig.hold(NONE);
    rig.root(0, unlink(top, "2")).unwrap();
    rig.flush(0, ROOT).unwrap();
    rig.root(1, Operation::Subscribe { seen: u64::MAX }).unwrap();
    rig.resume();
    assert!(rig.wait(ticket).is_ok());
    assert_eq!(rig.delegations(0), 1);
}

#[test]
fn changes_of_a_file_without_a_name_lead_to_no_delegation() {
    let mut rig = Rig::holders(2);
    let (top, _) = old_tree(&mut rig, 2);
    let made = rig.root(0, Operation::Tmpfile { parent: top, mode: 0o600 });
    let Ok(Response::Unnamed(file)) = made else { panic!("{made:?}") };
    for _ in 0..8 {
        rig.root(0, write(file.ino, 0, "x")).unwrap();
        assert_eq!(rig.delegations(0), 0);
    }
}

/// cpio takes linked files for the same if these bits are equal.
#[test]
fn files_of_different_directories_differ_in_the_low_bits_of_their_numbers() {
    let (mut rig, mut low) = (Rig::holders(1), std::collections::BTreeSet::new());
    rig.host.checked = false;
    for directory in 0..20 {
        let top = rig.ino(0, mkdir(ROOT, &directory.to_string(), 0o755));
        for file in 0..100 {
            let ino = rig.ino(0, create(top, &file.to_string(), 0o644));
            assert!(low.insert(ino.0 % (1 << 16)), "{ino:?}");
        }
    }
}

#[test]
fn unused_delegations_make_way_for_new_ones() {
    let mut rig = Rig::with_memory(1, 64 << 20);
    rig.host.checked = false;
    let busy = rig.ino(0, mkdir(ROOT, "busy", 0o755));
    for number in 0..200 {
        let top = rig.ino(0, mkdir(ROOT, &number.to_string(), 0o755));
        rig.ino(0, Operation::Getattr { ino: busy });
        let owns = |ino: &Ino| rig.files(0).owns(*ino);
        assert!([busy, top].iter().all(owns), "{number}");
    }
}

#[test]
fn a_guess_leaves_the_delegations_of_its_mount_alone() {
    let mut rig = Rig::holders(2);
    let (_, files) = old_tree(&mut rig, 2);
    round_trips(&mut rig, (0..8).map(|_| write(files[0], 0, "x")));
    let operation = Operation::Read { ino: files[1], offset: 0, length: 9, touch: Touch::Never };
    let read = Call { credentials: root(), operation };
    rig.hold(ALL);
    let guess = rig.submit(0, read, How::Guess);
    assert_eq!((rig.ended(guess), rig.held()), (Some(Err(Errno::EAGAIN)), []));
}

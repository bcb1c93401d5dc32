//! The record of the locks of expired sessions.

use std::collections::BTreeMap;

use bftfs_fs::internals::table;
use bftfs_fs::{Errno, Ino, Lock, LockClass, LockKind, Operation, ROOT, Response, check};
use bftfs_proto::service::Service as _;
use bftfs_proto::types::{ClientId, SessionId};

use super::harness::{GUEST, Host, create};

const OWN: ClientId = ClientId(1);

fn set(host: &mut Host, ino: Ino, at: u64, kind: LockKind) -> bool {
    let lock = Lock { start: at, end: at, kind, owner: 1, pid: 1 };
    host.order(Operation::SetLockOf { ino, lock, wait: false, class: LockClass::Fcntl }).is_ok()
}

fn reclaim(host: &mut Host, ino: Ino, from: u64) -> bool {
    let sessions = vec![SessionId(from)];
    match host.order(Operation::ReclaimLocks { ino, sessions, is_custody: false }) {
        Ok(Response::Locked { any }) => any,
        other => panic!("{other:?}"),
    }
}

fn has_records(host: &Host) -> bool {
    host.tree.range(&[table::EXPIRED_LOCKS], &[table::EXPIRED_CUSTODY + 1]).next().is_some()
}

/// What a mount believes: its session, whether that has expired, and its locks by byte.
#[derive(Default)]
struct Mount {
    session: u64,
    is_away: bool,
    locks: BTreeMap<u64, LockKind>,
}

#[test]
fn locks_come_back_exactly_if_no_conflicting_one_was_taken() {
    let mut outcomes = [0; 2];
    for seed in 0..20 {
        let (mut random, mut host) = (fastrand::Rng::with_seed(seed), Host::new());
        let ino = host.make(create(ROOT, "f", 0o666)).ino;
        let mut mounts = [1, 2, 3].map(|session| Mount { session, ..Mount::default() });
        for _ in 0..100 {
            let (me, at) = (random.usize(..3), random.u64(..3));
            let kind = [LockKind::Read, LockKind::Write, LockKind::Unlock][random.usize(..3)];
            let conflicts = |other: &Mount| {
                let held = other.locks.get(&at).filter(|_| kind != LockKind::Unlock);
                held.is_some_and(|held| [*held, kind].contains(&LockKind::Write))
            };
            let old = mounts[me].session;
            host.session = SessionId(old);
            if std::mem::take(&mut mounts[me].is_away) {
                (mounts[me].session, host.session) = (old + 3, SessionId(old + 3));
                let is_back = reclaim(&mut host, ino, old);
                assert_eq!(is_back, !mounts[me].locks.is_empty(), "seed {seed}");
                outcomes[usize::from(is_back)] += 1;
            } else if random.u8(..5) == 0 {
                host.expire(OWN, host.session);
                mounts[me].is_away = true;
            } else {
                let rivals = (0..3).filter(|other| *other != me && conflicts(&mounts[*other]));
                let rivals: Vec<usize> = rivals.collect();
                let is_free = rivals.iter().all(|rival| mounts[*rival].is_away);
                assert_eq!(set(&mut host, ino, at, kind), is_free, "seed {seed}");
                if is_free {
                    rivals.into_iter().for_each(|rival| mounts[rival].locks.clear());
                    mounts[me].locks.insert(at, kind);
                    mounts[me].locks.retain(|_, kind| *kind != LockKind::Unlock);
                }
            }
        }
    }
    assert!(outcomes.iter().all(|count| *count > 20), "{outcomes:?}");
}

#[test]
fn only_their_client_gets_them_and_only_while_the_record_lasts() {
    let ends: [fn(&mut Host); 3] = [
        |host| host.client = GUEST,
        |host| host.service.session_forgotten(&mut host.tree, SessionId(1)),
        Host::begin_anew,
    ];
    for (number, end) in ends.into_iter().enumerate() {
        let mut host = Host::new();
        let ino = host.make(create(ROOT, "f", 0o666)).ino;
        assert!(set(&mut host, ino, 0, LockKind::Write));
        host.expire(OWN, SessionId(1));
        host.session = SessionId(2);
        end(&mut host);
        assert!(!reclaim(&mut host, ino, 1), "{number}");
    }
}

#[test]
fn the_record_of_a_file_that_is_gone_tells_whether_anybody_had_its_lock() {
    for is_contested in [false, true] {
        let mut host = Host::new();
        let ino = host.make(create(ROOT, "f", 0o666)).ino;
        assert!(set(&mut host, ino, 0, LockKind::Write));
        host.expire(OWN, SessionId(1));
        host.session = SessionId(2);
        assert!(set(&mut host, ino, u64::from(!is_contested), LockKind::Write));
        host.order(Operation::Unlink { parent: ROOT, name: "f".into(), keep: false }).unwrap();
        let expected =
            if is_contested { Ok(Response::Locked { any: false }) } else { Err(Errno::ENOENT) };
        for _ in 0..2 {
            let (sessions, is_custody) = (vec![SessionId(1)], false);
            assert_eq!(host.order(Operation::ReclaimLocks { ino, sessions, is_custody }), expected);
        }
        host.service.session_forgotten(&mut host.tree, SessionId(1));
        host.order(Operation::Null).unwrap();
        assert!(!has_records(&host));
    }
}

#[test]
fn many_locked_files_are_recorded_and_forgotten_in_steps() {
    let mut host = Host { checked: false, ..Host::new() };
    let files = (0..300).map(|number| host.make(create(ROOT, &format!("f{number}"), 0o666)).ino);
    let files: Vec<Ino> = files.collect();
    assert!(files.iter().all(|ino| set(&mut host, *ino, 0, LockKind::Write)));
    host.expire(OWN, SessionId(1));
    host.session = SessionId(2);
    assert!(files.iter().rev().take(20).all(|ino| reclaim(&mut host, *ino, 1)));
    host.service.session_forgotten(&mut host.tree, SessionId(1));
    assert!(!reclaim(&mut host, files[0], 1) && has_records(&host));
    (0..20).for_each(|_| drop(host.order(Operation::Null)));
    assert_eq!((has_records(&host), check(&host.tree)), (false, Vec::new()));
}

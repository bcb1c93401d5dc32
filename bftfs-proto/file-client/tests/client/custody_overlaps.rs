//! Where the custody of locks meets lost logs, access policies and the expiry of sessions.

use bftfs_fs::{
    Errno, Ino, LockClass, Operation, Outcome, ROOT, RegisteredClient, RenameMode, Response, Rule,
};
use bftfs_proto::types::ClientId;

use crate::rig::calls::{DONE, EAGAIN, File, RENEW, attributes, byte, create, plain};
use crate::rig::{Rig, SECOND, kind};

const LOCKED: Outcome = Ok(Response::Locked { any: true });

fn mkdir(name: &'static str) -> Operation {
    Operation::Mkdir { parent: ROOT, name: name.into(), mode: 0o755 }
}

/// Gives the file `a` the name `lock`.
fn rename(parent: Ino, new_parent: Ino) -> Operation {
    let (name, new_name, mode) = ("a".into(), "lock".into(), RenameMode::Replace);
    Operation::Rename { parent, name, new_parent, new_name, mode, keep: false }
}

fn lock(ino: Ino) -> Operation {
    Operation::SetLockOf { ino, lock: byte(0, 1), wait: false, class: LockClass::Fcntl }
}

/// The first client has a directory with the file `a`, and has asked for custody.
fn in_use() -> (Rig, Ino, File) {
    let mut rig = Rig::with(true, true);
    let top = attributes(rig.call(0, plain(mkdir("d")))).ino;
    let file = rig.create(0, top, "a");
    for call in [file.lock(1), file.unlock(1), file.lock(1), file.unlock(1)] {
        assert_eq!(rig.call(0, call), DONE);
    }
    assert_eq!(rig.sent(kind!(TakeCustody)), 1);
    (rig, top, file)
}

/// A program locks the file `lock`, and its client is away until the reclaim. Returns what a
/// program of another client gets for that name while the first one still writes.
fn second_lock(mut rig: Rig, top: Ino, guard: File) -> Outcome {
    assert_eq!(rig.call(0, guard.lock(1)), DONE);
    rig.reclaim(top);
    rig.pass(20 * SECOND);
    let other = rig.create(1, top, "lock");
    let asked = rig.start(1, other.lock(2));
    let data = rig.create(0, ROOT, "data");
    assert!(rig.call(0, data.write("mine")).is_ok());
    rig.outcome(asked)
}

#[test]
fn the_lock_of_a_new_file_excludes_after_a_reclaim() {
    let (mut rig, top, _) = in_use();
    let guard = rig.create(0, top, "lock");
    assert_eq!(second_lock(rig, top, guard), EAGAIN);
}

#[test]
fn the_lock_of_a_renamed_file_excludes_after_a_reclaim() {
    let (mut rig, top, guard) = in_use();
    rig.call(0, plain(rename(top, top))).unwrap();
    assert_eq!(second_lock(rig, top, guard), EAGAIN);
}

#[test]
fn a_lock_waits_for_a_symbolic_link_in_another_delegation() {
    let (mut rig, _, file) = in_use();
    let parent = attributes(rig.call(0, plain(mkdir("app")))).ino;
    let link = Operation::Symlink { parent, name: "current".into(), target: "../d".into() };
    let link = attributes(rig.call(0, plain(link))).ino;
    assert_eq!(rig.call(0, file.lock(1)), DONE);
    rig.reclaim(parent);
    assert!(rig.exists(link));
}

/// A confined client keeps a custody beyond its delegation, and becomes read-only. Another then
/// makes a file there, and moves it out of the subtree. Returns the directory and that file.
fn out_of_reach() -> (Rig, Ino, Ino) {
    let mut rig = Rig::new();
    let subtree = Some(attributes(rig.administer(mkdir("hers"))).ino);
    let confine = |read_only| {
        let rule = Some(Rule { read_only, subtree, ..Rule::default() });
        let record = RegisteredClient { rule, ..RegisteredClient::default() };
        Operation::SetClient { client: ClientId(1), record }
    };
    assert_eq!(rig.administer(confine(false)), DONE);
    let top = attributes(rig.call(0, plain(mkdir("d")))).ino;
    rig.call(0, plain(Operation::Redelegate { ino: top, files_max: 100 })).unwrap();
    rig.call(0, plain(Operation::TakeCustody { ino: top })).unwrap();
    rig.reclaim(top);
    assert_eq!(rig.administer(confine(true)), DONE);
    let ino = attributes(rig.administer(create(top, "a"))).ino;
    rig.administer(rename(top, ROOT)).unwrap();
    assert_eq!(rig.call(0, plain(Operation::Getattr { ino })), Err(Errno::ESTALE));
    (rig, top, ino)
}

#[test]
fn a_custody_blocks_no_file_that_was_made_after_its_delegation() {
    let (mut rig, _, ino) = out_of_reach();
    assert_eq!(rig.administer(lock(ino)), LOCKED);
}

#[test]
fn a_custodian_gets_no_lock_of_a_file_that_it_never_could_lock() {
    let (mut rig, top, ino) = out_of_reach();
    // The file, the first and the last byte, the sort, session, owner, process and user.
    let locks = postcard::to_vec(&[[ino.0, 0, 0, 3, 1, 1, 1, 0]][..]).unwrap().into();
    rig.start(0, plain(Operation::ReturnCustody { ino: top, locks }));
    assert_eq!(rig.administer(lock(ino)), LOCKED);
}

/// The replicas count an absence from the last ordered request, to within 10 s.
#[test]
fn a_new_lock_has_the_time_of_a_session_before_it() {
    let (mut rig, _, file) = in_use();
    assert_eq!(rig.call(0, RENEW), DONE);
    for _ in 0..29 {
        rig.pass(SECOND);
        assert_eq!([file.unlock(1), file.lock(1)].map(|call| rig.call(0, call)), [DONE; 2]);
    }
    let used = rig.requests.iter().rfind(|request| !request.how.is_read()).unwrap();
    let unused = (rig.now - used.sent_at) / SECOND;
    assert!(unused <= 10, "{unused} s of the session have passed");
}

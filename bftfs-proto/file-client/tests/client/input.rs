//! Calls that make no sense.

use bftfs_file_client::{FileCall, OpenId};
use bftfs_fs::{Errno, Lock, LockKind, Operation, ROOT, Touch};

use crate::rig::calls::{File, as_root, byte, create, open, write};
use crate::rig::{Rig, kind};

#[track_caller]
fn assert_invalid(rig: &mut Rig, call: &FileCall) {
    let sent = rig.requests.len();
    assert_eq!(rig.call(0, call.clone()), Err(Errno::EINVAL), "{call:?}");
    assert_eq!(rig.requests.len(), sent, "{call:?}");
}

#[test]
fn a_handle_that_is_not_open_is_refused() {
    let mut rig = Rig::new();
    let closed = rig.create(0, ROOT, "a");
    rig.open(0, closed.ino);
    rig.close(closed);
    for file in [closed, File { open: OpenId(1), ..closed }] {
        let list = FileCall::List { open: file.open, cookie: 0, touch: Touch::Never };
        let uses = [list, file.read(0, 1, Touch::Never), file.write("text"), file.sync()];
        let locks = [file.lock(1), file.wait(1), file.unlock(1), file.flush(1)];
        uses.iter().chain(&locks).for_each(|call| assert_invalid(&mut rig, call));
        rig.close(file);
    }
    assert_eq!(rig.files(0).open_files(), 1);
}

#[test]
fn a_handle_that_is_open_or_being_opened_is_not_opened_again() {
    let mut rig = Rig::new();
    let ino = rig.make("a");
    rig.hold(kind!(Open));
    let opening = rig.start_open(0, open(ino));
    for _ in 0..2 {
        let (open, call) = (OpenId(opening), as_root(create(ROOT, "b")));
        let who = call.credentials.clone();
        assert_invalid(&mut rig, &FileCall::Open { open, call, writes: true });
        assert_invalid(&mut rig, &FileCall::OpenDirectory { open, who, ino: ROOT });
        rig.resume();
    }
    rig.close(rig.opened(0, opening));
    assert_eq!(rig.files(0).open_files(), 0);
}

#[test]
fn a_call_without_the_right_operations_is_refused() {
    let mut rig = Rig::new();
    let (file, other) = (rig.create(0, ROOT, "a"), rig.make("b"));
    let look = Operation::Getattr { ino: file.ino };
    let calls = [
        FileCall::Open { open: OpenId(1), call: as_root(look.clone()), writes: false },
        FileCall::Remove { call: as_root(look.clone()), is_sought: false },
        file.change([]),
        file.change([look]),
        file.change([write(file.ino, 0, "text"), write(other, 0, "text")]),
    ];
    calls.iter().for_each(|call| assert_invalid(&mut rig, call));
}

#[test]
fn an_unlock_of_no_range_is_refused_and_not_repeated() {
    let (mut rig, file) = crate::locks::locked();
    let backwards = Lock { start: 9, kind: LockKind::Unlock, ..byte(0, 1) };
    assert_eq!(rig.call(0, file.set_lock(backwards, false)), Err(Errno::EINVAL));
    assert_eq!((rig.due(0), rig.is_locked(file.ino)), (None, true));
}

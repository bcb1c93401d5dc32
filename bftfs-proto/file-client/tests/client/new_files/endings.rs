//! The delegation of a new file ends without its holder.

use bftfs_fs::internals::marked_file;
use bftfs_fs::{Errno, Operation, ROOT, Touch};

use crate::rig::calls::{DONE, EIO, TIMED_OUT, attributes, create, lookup, plain};
use crate::rig::{SECOND, kind};

use super::{chmod, data, finish, initialize, maker, mounts, put, saved};

#[test]
fn writes_and_attributes_are_sent_again_before_the_name_leads_to_the_file() {
    for expires in [false, true] {
        let (mut rig, file) = maker();
        put(&mut rig, file, &[(0, "ab"), (4, "e")]);
        rig.call(0, initialize(file, chmod(file.ino, 0o600))).unwrap();
        rig.hold(kind!(IfUnchanged));
        if expires {
            rig.expire_session(0);
        } else {
            rig.reclaim(file.ino);
        }
        let found = attributes(finish(&mut rig, 0, lookup("new")));
        assert_eq!((found.size, found.mode), (5, 0o600));
        assert_eq!((rig.call(0, file.flush(1)), rig.contents(file.ino)), (DONE, "ab\0\0e".into()));
    }
}

#[test]
fn what_another_mount_wrote_meanwhile_stays_and_the_rest_is_saved() {
    let (mut rig, file) = maker();
    put(&mut rig, file, &[(0, "mine")]);
    rig.reclaim(file.ino);
    rig.outside(crate::rig::calls::write(file.ino, 0, "theirs")).unwrap();
    assert_eq!((rig.call(0, file.flush(1)), rig.contents(file.ino)), (EIO, "theirs".into()));
    assert_eq!(saved(&rig.rescues), [(0, b"mine".to_vec())]);
    assert_eq!(rig.rescues[0].path(file.ino), Some(vec!["new".into()]));
}

#[test]
fn with_async_write_a_read_finds_out_that_the_delegation_is_lost() {
    let mut rig = mounts();
    rig.files_mut(0).enable_async_write();
    let file = rig.create(0, ROOT, "new");
    rig.drops_nudges = true;
    rig.reclaim(file.ino);
    rig.outside(crate::rig::calls::write(file.ino, 0, "theirs")).unwrap();
    assert_eq!(data(finish(&mut rig, 0, file.read(0, 9, Touch::Never))), b"theirs");
}

#[test]
fn a_file_whose_create_has_timed_out_is_returned_when_it_is_wanted() {
    let mut rig = mounts();
    rig.hold(kind!(CreateDelegated));
    let ticket = rig.start_open(0, create(ROOT, "new"));
    let [request] = rig.held();
    rig.time_out(request);
    rig.deliver(request);
    // Its number follows that of the file.
    let mkdir = Operation::Mkdir { parent: ROOT, name: "next".into(), mode: 0o755 };
    let next = attributes(rig.call(0, plain(mkdir))).ino;
    assert_eq!(rig.result(ticket), TIMED_OUT);
    assert_eq!(attributes(finish(&mut rig, 1, lookup("new"))).ino.0 + 1, next.0);
    assert_eq!(rig.outside(Operation::Getattr { ino: next }), Err(Errno::EBUSY));
}

#[test]
fn a_late_recall_of_a_file_does_not_end_the_delegation_of_its_directory() {
    let mut rig = mounts();
    let home = super::directory(&mut rig);
    // From now on the mount returns what it does not know.
    rig.expire_session(0);
    let files = ["f", "g", "h", "i"].map(|name| rig.create(0, home, name));
    files.into_iter().for_each(|file| rig.close(file));
    assert_eq!((rig.files(0).owns(home), files[0].ino.0), (true, home.0 + 1));
    rig.recall(0, marked_file(files[0].ino));
    rig.pass(SECOND);
    rig.drops_nudges = true;
    assert_eq!(rig.outside(Operation::Getattr { ino: home }), Err(Errno::EBUSY));
}

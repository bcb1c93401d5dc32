//! Updates of atime that follow the reads of a client with a cache.

use bftfs_file_client::FileCall;
use bftfs_fs::{Outcome, Response, Touch};

use crate::rig::calls::{DONE, File, attributes, stat, write};
use crate::rig::{Rig, SECOND, kind};

/// Opens a file that was not read since it was written.
fn unread(rig: &mut Rig, name: &str) -> File {
    let ino = rig.make(name);
    rig.outside(write(ino, 0, "text")).unwrap();
    rig.open(0, ino)
}

fn read(rig: &mut Rig, file: File) {
    assert_eq!(rig.call(0, file.read(0, 9, Touch::Relative)), Ok(Response::Data("text".into())));
}

fn was_read(outcome: Outcome) -> bool {
    let found = attributes(outcome);
    found.atime > found.btime
}

#[test]
fn attributes_wait_for_earlier_reads_of_the_same_file_and_not_for_later_ones() {
    let mut rig = Rig::caching();
    let [file, other] = ["a", "b"].map(|name| unread(&mut rig, name));
    // Its attributes are not cached any more.
    rig.outside(write(file.ino, 0, "text")).unwrap();
    rig.hold(kind!(Getattr));
    (0..2).for_each(|_| read(&mut rig, file));
    let asking = rig.start(0, stat(file.ino));
    assert!(!was_read(rig.call(0, stat(other.ino))));
    read(&mut rig, file);
    let [first, second, _later] = rig.held();
    rig.deliver(second);
    assert_eq!(rig.result(asking), None);
    rig.deliver(first);
    assert!(was_read(rig.outcome(asking)));
}

#[test]
fn attributes_of_a_change_that_followed_the_read_cause_no_update() {
    let updates = |(follows, lag)| {
        let mut rig = Rig::caching();
        rig.mounts[0].lag = lag;
        let file = unread(&mut rig, "a");
        rig.outside(write(file.ino, 0, "text")).unwrap();
        rig.hold(kind!(Getattr));
        read(&mut rig, file);
        if follows {
            rig.outside(write(file.ino, 0, "more")).unwrap();
        }
        rig.pass(SECOND);
        rig.resume();
        assert_eq!(rig.call(0, FileCall::UpdateAtimes), DONE);
        rig.sent(kind!(Accessed))
    };
    // The last change only seems to follow, because the clocks of the replicas are ahead.
    assert_eq!([(false, 0), (true, 0), (false, 3 * SECOND)].map(updates), [1, 0, 1]);
}

#[test]
fn planned_updates_are_sent_when_somebody_asks() {
    let mut rig = Rig::caching();
    let [one, other] = ["a", "b"].map(|name| unread(&mut rig, name));
    [one, other, one].into_iter().for_each(|file| read(&mut rig, file));
    assert_eq!(rig.sent(kind!(Accessed)), 0, "nobody asks yet");
    assert!(was_read(rig.call(0, stat(one.ino))));
    assert_eq!(rig.sent(kind!(Accessed)), 2, "one for each file");
    assert_eq!(rig.due(0), None);
}

#[test]
fn an_update_follows_by_itself_unless_another_client_has_changed_the_file() {
    let mut rig = Rig::with(true, false);
    let files = ["a", "b"].map(|name| unread(&mut rig, name));
    files.into_iter().for_each(|file| read(&mut rig, file));
    rig.outside(write(files[1].ino, 0, "more")).unwrap();
    rig.pass(5 * SECOND);
    assert_eq!(files.map(|file| was_read(rig.call(1, stat(file.ino)))), [true, false]);
}

#[test]
fn an_update_comes_before_a_change_by_the_same_client() {
    let mut rig = Rig::caching();
    let file = unread(&mut rig, "a");
    read(&mut rig, file);
    rig.call(0, file.write("more")).unwrap();
    let found = attributes(rig.call(1, stat(file.ino)));
    assert!(found.btime < found.atime && found.atime < found.mtime, "{found:?}");
}

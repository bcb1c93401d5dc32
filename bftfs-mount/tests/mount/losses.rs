//! Programs that go on after changes were lost, and calls that must not become a loss.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::process::Command;

use bftfs_fs::{GROUPS_MAX, Ino};
use bftfs_mount::session::{Connection, Mode};
use rustix::fs::{OFlags, fsync};
use rustix::io::{Errno, pwrite};

use crate::double::Double;
use crate::kernel::{chmod, eventually};
use crate::locker::Locker;
use crate::mounted::{Mounted, has_fuse};
use crate::syncs::{CHANGES, open};

const EIO: &str = "error 5";

/// A mount with `-o write_behind` and the file `new/f`, which the replicas have.
struct Holder {
    double: Double,
    mount: Mounted,
    behind: Connection,
    directory: Ino,
}

impl Holder {
    fn new() -> Option<(Self, File)> {
        let double = has_fuse().then(Double::default)?;
        let (mount, behind) = Mounted::writing_behind(&double);
        let directory = Ino(fs::metadata(mount.at("new")).expect("stat").ino());
        let file = open(&mount.at("new/f"), OFlags::empty());
        file.write_all_at(b"....", 0).and_then(|()| file.sync_all()).expect("write");
        Some((Self { double, mount, behind, directory }, file))
    }

    /// Loses what was not sent. The mount knows it afterwards, but no program does.
    fn lose(&self) {
        self.double.reclaim(self.directory);
        rustix::fs::statvfs(self.mount.path()).expect("statfs waits for the log");
        assert!(self.behind.status().lost > 0);
    }

    fn contents(&self) -> Vec<u8> {
        fs::read(self.mount.at("new/f")).expect("read")
    }
}

#[test]
fn nothing_changes_through_an_open_file_until_a_sync_has_told_its_loss() {
    let Some((holder, file)) = Holder::new() else { return };
    let other = open(&holder.mount.at("new/f"), OFlags::SYNC);
    file.write_all_at(b"lost", 4).expect("write");
    holder.lose();
    let later = open(&holder.mount.at("new/f"), OFlags::empty());
    later.write_all_at(b"L", 0).expect("it was opened after the loss");
    for writer in [file, other] {
        let before = holder.contents();
        for (what, change) in CHANGES {
            assert_eq!([change(&writer), change(&writer)], [Err(Errno::IO); 2], "{what}");
        }
        assert_eq!(holder.contents(), before);
        assert_eq!(fsync(&writer), Err(Errno::IO));
        CHANGES.into_iter().for_each(|(what, change)| change(&writer).expect(what));
        assert_eq!(fsync(&writer), Ok(()));
    }
}

#[test]
fn a_mapping_writes_nothing_until_a_sync_has_told_its_loss() {
    let Some((holder, file)) = Holder::new() else { return };
    drop(file);
    let map = || {
        let mut program = Locker::with(&holder.mount.at("new/f"));
        assert_eq!(program.ask("map 3 4"), "ok");
        program
    };
    let (mut program, mut idle) = (map(), map());
    // A read has the page written back.
    assert_eq!([program.ask("poke 0 A"), program.ask("read 3")], ["ok"; 2]);
    holder.lose();
    assert_eq!([program.ask("poke 1 B"), program.ask("read 3")], ["ok"; 2]);
    assert_eq!(holder.contents(), b"....");
    assert_eq!([program.ask("poke 2 C"), program.ask("msync")], ["ok", EIO]);
    assert_eq!(holder.contents(), b"....");
    for order in ["poke 0 A", "poke 1 B", "poke 2 C", "msync"] {
        assert_eq!(program.ask(order), "ok", "{order}");
    }
    assert_eq!(holder.contents(), b"ABC.");
    assert_eq!([idle.ask("msync"), idle.ask("msync")], [EIO, "ok"]);
}

#[test]
fn nothing_changes_under_a_lock_that_was_lost_with_the_session() {
    let Some((holder, file)) = Holder::new() else { return };
    rustix::fs::flock(&file, rustix::fs::FlockOperation::LockExclusive).expect("flock");
    holder.mount.replicas.lose();
    let there = Mounted::new(&holder.double, Mode::Relatime);
    let mut next = Locker::with(&there.at("new/f"));
    assert_eq!(next.ask("flock 3 6"), "ok");
    for (what, change) in CHANGES {
        assert_eq!(change(&file), Err(Errno::IO), "{what}");
    }
    assert_eq!(holder.contents(), b"....");
}

#[test]
fn nor_does_a_write_that_waits_for_an_update_of_atime_or_uses_another_descriptor() {
    let Some((holder, _)) = Holder::new() else { return };
    // Outside of a delegation, the replicas update atime.
    fs::write(holder.mount.at("f"), b"....").expect("write");
    let [file, second] = [(); 2].map(|()| open(&holder.mount.at("f"), OFlags::empty()));
    rustix::fs::flock(&file, rustix::fs::FlockOperation::LockExclusive).expect("flock");
    file.read_exact_at(&mut [0; 4], 0).expect("read");
    holder.mount.replicas.lose();
    assert_eq!([&file, &second].map(|file| pwrite(file, b"x", 0)), [Err(Errno::IO); 2]);
    assert_eq!(fs::read(holder.mount.at("f")).expect("it is opened again"), b"....");
}

#[test]
fn locks_are_taken_and_released_after_the_changes_before_them() {
    let Some((holder, file)) = Holder::new() else { return };
    for name in ["lock", "new/lock"] {
        let mut program = Locker::with(&holder.mount.at(name));
        for order in ["set 3 w 0 0", "set 3 u 0 1", "close 3"] {
            assert_eq!(pwrite(&file, b"x", 0), Ok(1));
            assert!(
                holder.behind.files(|files| files.owns(holder.directory))
                    && holder.behind.status().unsent > 0
            );
            assert_eq!(program.ask(order), "ok");
            assert_eq!(holder.behind.status().unsent, 0, "{name}: {order}");
        }
    }
}

#[test]
fn a_file_whose_creation_is_lost_cannot_be_locked() {
    let Some((holder, _)) = Holder::new() else { return };
    let mut program = Locker::with(&holder.mount.at("new/lost"));
    holder.double.reclaim(holder.directory);
    for order in ["set 3 w 0 0", "wait 3 w 0 0", "flock 3 2", "close 3"] {
        assert_eq!(program.ask(order), EIO, "{order}");
    }
    eventually("it is closed", || holder.mount.volume.session().open_files() == 0);
}

#[test]
fn a_user_with_the_most_groups_writes_a_mebibyte_at_once() {
    let Some((holder, _)) = Holder::new() else { return };
    let groups: Vec<_> = (0..GROUPS_MAX).map(|at| (1_200_000_000 + at).to_string()).collect();
    let contents: Vec<u8> = (0..2 << 20).map(|at: u32| (at % 251) as u8).collect();
    let source = holder.mount.at("source");
    fs::write(&source, &contents).expect("write");
    for (name, flags) in [("a", "oflag=append"), ("b", "oflag=dsync"), ("new/c", "conv=notrunc")] {
        let target = holder.mount.at(name);
        fs::write(&target, b"").expect("create");
        chmod(&target, 0o666);
        let mut dd = Command::new("setpriv");
        dd.args(["--reuid=1001", "--regid=1001", "--groups", &groups.join(","), "dd", "bs=1M"]);
        dd.args([flags, &format!("if={}", source.display()), &format!("of={}", target.display())]);
        let output = dd.output().expect("setpriv (util-linux) runs");
        assert!(output.status.success(), "{name}: {output:?}");
        assert!(fs::read(target).expect("read") == contents, "{name}");
    }
    assert!(holder.behind.files(|files| files.owns(holder.directory)));
}

//! Calls that promise that the replicas have a change, on a mount with a delegation.

use std::fs::{self, File, OpenOptions};
use std::io::IoSlice;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::thread;

use bftfs_fs::Ino;
use bftfs_mount::calls::WriteTo;
use rustix::fs::{FallocateFlags, OFlags, copy_file_range, fallocate, ftruncate};
use rustix::io::{Errno, ReadWriteFlags, pwrite, pwritev2};

use crate::double::Double;
use crate::kernel::eventually;
use crate::locker::Locker;
use crate::mounted::{Mounted, need_fuse};
use crate::volume::{BOTH, ROOT, call};

/// As in Linux's `asm-generic/fcntl.h`. In rustix, `OFlags::DSYNC` is `O_SYNC`.
pub(crate) const O_DSYNC: OFlags = OFlags::from_bits_retain(0o10000);

pub(crate) fn open(path: &Path, flags: OFlags) -> File {
    let mut open = OpenOptions::new();
    open.read(true).write(true).create(true).truncate(false);
    open.custom_flags(flags.bits().cast_signed()).open(path).expect("open")
}

fn write_with(file: &File, flags: ReadWriteFlags) -> Result<usize, Errno> {
    pwritev2(file, &[IoSlice::new(b"text")], 0, flags)
}

/// A call that changes contents.
type Change = (&'static str, fn(&File) -> Result<(), Errno>);

pub(crate) const CHANGES: [Change; 5] = [
    ("write", |file| pwrite(file, b"some text", 0).map(drop)),
    ("copy", |file| copy_file_range(file, Some(&mut 0), file, Some(&mut 20), 4).map(drop)),
    ("allocate", |file| fallocate(file, FallocateFlags::empty(), 0, 100)),
    ("zero", |file| fallocate(file, FallocateFlags::ZERO_RANGE, 1, 2)),
    ("cut", |file| ftruncate(file, 5)),
];

#[test]
fn synchronous_changes_are_at_the_replicas_when_they_return() {
    need_fuse!();
    let (mount, behind) = Mounted::writing_behind(&Double::default());
    for name in ["f", "new/f"] {
        for flags in [OFlags::empty(), O_DSYNC, OFlags::SYNC, O_DSYNC | OFlags::DIRECT] {
            let file = open(&mount.at(name), flags);
            let is_sent = name == "f" || !flags.is_empty();
            for (what, change) in CHANGES {
                change(&file).expect(what);
                assert_eq!(behind.status().unsent == 0, is_sent, "{what} {name} {flags:?}");
            }
        }
        let file = open(&mount.at(name), OFlags::empty());
        for flags in [ReadWriteFlags::DSYNC, ReadWriteFlags::SYNC] {
            assert_eq!(write_with(&file, flags), Ok(4));
            assert_eq!(behind.status().unsent, 0, "{name} {flags:?}");
        }
    }
}

#[test]
fn a_volume_syncs_one_write_through_an_ordinary_handle() {
    need_fuse!();
    let (mount, behind) = Mounted::by_default(&Double::default());
    let (volume, parent) = (&mount.volume, fs::metadata(mount.at("new")).expect("stat").ino());
    let (_, handle) =
        call(|then| volume.create(ROOT, parent, b"f", 0o644, BOTH, then)).expect("create");
    assert_eq!(call(|then| volume.write_synced(handle, WriteTo::End, b"some", then)), Ok(4));
    assert_eq!(behind.status().unsent, 0);
    assert_eq!(call(|then| volume.write(handle, WriteTo::End, b" text", then)), Ok(5));
    assert!(behind.status().unsent > 0);
    assert_eq!(fs::read(mount.at("new/f")).expect("read"), b"some text");
}

#[test]
fn a_synchronous_write_fails_if_the_replicas_refuse_it() {
    need_fuse!();
    let ways = [(O_DSYNC, ReadWriteFlags::empty()), (OFlags::empty(), ReadWriteFlags::DSYNC)];
    for (of_file, of_write) in ways {
        let double = Double::default();
        let (mount, behind) = Mounted::writing_behind(&double);
        let file = open(&mount.at("new/f"), of_file);
        let directory = Ino(fs::metadata(mount.at("new")).expect("stat").ino());
        file.sync_all().expect("nothing is lost");
        double.set_silent(true);
        let written = thread::scope(|scope| {
            let writer = scope.spawn(|| write_with(&file, of_write));
            eventually("the write is in the log", || behind.status().unsent > 0);
            double.reclaim(directory);
            double.set_silent(false);
            writer.join().expect("no panic")
        });
        assert_eq!(written, Err(Errno::IO), "{of_file:?} {of_write:?}");
    }
}

#[test]
fn every_kind_of_sync_fails_if_the_replicas_refuse_what_it_sends() {
    need_fuse!();
    let eio = Errno::IO.raw_os_error();
    for sync in ["fsync", "fdatasync", "msync", "directory", "mount point"] {
        let double = Double::default();
        let (mount, behind) = Mounted::writing_behind(&double);
        let file = File::create(mount.at("new/f")).expect("create");
        file.write_all_at(b"old", 0).expect("write");
        let mut program = Locker::with(&mount.at("new/f"));
        assert_eq!(program.ask("map 3 3"), "ok");
        let [directory, root] = ["new", ""].map(|at| File::open(mount.at(at)).expect("open"));
        file.sync_all().expect("nothing is lost");
        file.write_all_at(b"new", 0).expect("write");
        fs::write(mount.at("new/g"), b"").expect("create");
        assert!(behind.status().unsent > 0);
        double.reclaim(Ino(directory.metadata().expect("fstat").ino()));
        let synced = match sync {
            "fsync" => file.sync_all(),
            "fdatasync" => file.sync_data(),
            "directory" => directory.sync_all(),
            "mount point" => root.sync_all(),
            _ => {
                assert_eq!(program.ask("msync"), format!("error {eio}"));
                continue;
            }
        };
        assert_eq!(synced.map_err(|error| error.raw_os_error()), Err(Some(eio)), "{sync}");
    }
}

#[test]
fn a_sync_survives_an_outage() {
    need_fuse!();
    let double = Double::default();
    let (mount, behind) = Mounted::by_default(&double);
    let file = File::create(mount.at("new/f")).expect("create");
    file.sync_all().expect("nothing is lost");
    file.write_all_at(b"text", 0).expect("write");
    double.set_dead(true);
    behind.flush(bftfs_fs::ROOT, Box::new(drop));
    fs::metadata(mount.path()).expect_err("a request that follows the log times out");
    double.set_dead(false);
    file.sync_all().expect("nothing is lost");
    assert_eq!((behind.status().unsent, behind.status().lost), (0, 0));
}

#[test]
fn each_open_file_is_told_of_a_loss_once_whoever_closes_the_file() {
    need_fuse!();
    let double = Double::default();
    let (mount, _) = Mounted::writing_behind(&double);
    let path = mount.at("new/f");
    let writers = [(); 2].map(|()| open(&path, OFlags::empty()));
    let (mut closer, reader) = (Locker::with(&path), File::open(&path).expect("open"));
    let directory = Ino(fs::metadata(mount.at("new")).expect("stat").ino());
    writers[0].sync_all().expect("nothing is lost");
    writers[0].write_all_at(b"text", 0).expect("write");
    double.reclaim(directory);
    assert_eq!(rustix::fs::fsync(File::open(mount.path()).expect("open")), Err(Errno::IO));
    drop((reader, writers[0].try_clone().expect("dup")));
    assert_eq!(closer.ask("close 3"), format!("error {}", Errno::IO.raw_os_error()));
    for writer in &writers {
        assert_eq!([(); 2].map(|()| rustix::fs::fsync(writer)), [Err(Errno::IO), Ok(())]);
    }
}

#[test]
fn a_synchronous_write_fails_if_changes_of_other_files_are_lost_while_it_waits() {
    need_fuse!();
    let double = Double::default();
    let (mount, _) = Mounted::writing_behind(&double);
    let journal = open(&mount.at("journal"), OFlags::SYNC);
    let data = open(&mount.at("new/f"), OFlags::empty());
    let directory = Ino(fs::metadata(mount.at("new")).expect("stat").ino());
    assert_eq!(pwrite(&journal, b"begin", 0), Ok(5));
    data.write_all_at(b"text", 0).expect("write");
    double.set_silent(true);
    let written = thread::scope(|scope| {
        let writer = scope.spawn(|| pwrite(&journal, b"commit", 0));
        eventually("the write waits", || double.has_held());
        double.reclaim(directory);
        double.set_silent(false);
        writer.join().expect("no panic")
    });
    assert_eq!(written, Err(Errno::IO));
    assert_eq!([(); 2].map(|()| rustix::fs::fsync(&journal)), [Err(Errno::IO), Ok(())]);
}

/// Few kernels pass that call on.
#[test]
fn syncfs_sends_what_is_unsent() {
    need_fuse!();
    let (mount, behind) = Mounted::by_default(&Double::default());
    let file = open(&mount.at("new/f"), OFlags::empty());
    file.write_all_at(b"text", 0).expect("write");
    assert_eq!(behind.status().unsent, 1);
    assert_eq!(call(|done| mount.volume.syncfs(done)), Ok(()));
    assert_eq!(behind.status().unsent, 0);
}

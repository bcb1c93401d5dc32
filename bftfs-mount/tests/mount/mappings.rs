//! Shared mappings beside other calls and other mounts, with the default options.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{IoSlice, Write as _};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::Duration;

use bftfs_fs::{Ino, Operation};
use bftfs_mount::session::Mode;
use rustix::fs::{FallocateFlags, SeekFrom, copy_file_range, fallocate, seek};
use rustix::io::{Errno, ReadWriteFlags, pwritev2};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use crate::double::Double;
use crate::locker::Locker;
use crate::mounted::{Mounted, need_fuse};

/// In the root, and in a delegated directory.
const PLACES: [&str; 2] = ["", "new/"];
/// Time for a call to reach the mount.
pub(crate) const BRIEFLY: Duration = Duration::from_millis(200);

pub(crate) fn open(path: &Path) -> File {
    OpenOptions::new().read(true).write(true).open(path).expect("open")
}

pub(crate) fn mapping(path: &Path, size: usize) -> Locker {
    let mut program = Locker::with(path);
    assert_eq!(program.ask(&format!("map 3 {size}")), "ok");
    program
}

#[test]
fn two_mounts_change_alternate_bytes_of_the_same_pages() {
    need_fuse!();
    let double = Double::default();
    let (here, _) = Mounted::by_default(&double);
    fs::rename(here.at("new"), here.at("first")).expect("rename");
    let (there, _) = Mounted::by_default(&double);
    // The larger one has more runs than one operation takes.
    for (name, size) in [("f", 4096), ("new/f", 4096), ("large", 128 << 10)] {
        fs::write(there.at(name), vec![b'.'; size]).expect("write");
        let mut programs = [&here, &there].map(|mount| mapping(&mount.at(name), size));
        assert_eq!(programs[0].ask("every-other 0 A"), "ok");
        assert_eq!(programs[1].ask("every-other 1 B"), "ok");
        assert_eq!(programs.each_mut().map(|program| program.ask("msync")), ["ok"; 2]);
        assert!(fs::read(here.at(name)).expect("read") == b"AB".repeat(size / 2), "{name}");
    }
}

/// A call that puts zeros into bytes 100 to 109 of a file that has zeros from 4096 on.
type Eraser = (&'static str, fn(&File));

const ERASERS: [Eraser; 5] = [
    ("punch", |file| {
        let how = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(file, how, 100, 10).expect("punch");
    }),
    ("zero", |file| fallocate(file, FallocateFlags::ZERO_RANGE, 100, 10).expect("zero")),
    ("write", |file| file.write_all_at(&[0; 10], 100).expect("write")),
    ("copy", |file| {
        assert_eq!(copy_file_range(file, Some(&mut 4096), file, Some(&mut 100), 10), Ok(10));
    }),
    ("cut", |file| file.set_len(100).and_then(|()| file.set_len(8192)).expect("cut")),
];

#[test]
fn a_mapping_writes_again_what_another_call_erased() {
    need_fuse!();
    let (mount, _) = Mounted::by_default(&Double::default());
    for place in PLACES {
        for (what, erase) in ERASERS {
            let path = mount.at(&format!("{place}{what}"));
            let mut expected = vec![0; 8192];
            expected[..110].fill(b'x');
            fs::write(&path, &expected).expect("write");
            let (file, mut program) = (open(&path), mapping(&path, 8192));
            assert_eq!(program.ask("poke 7 A"), "ok");
            erase(&file);
            assert_eq!(program.ask("poke 105 x"), "ok");
            assert_eq!(program.ask("msync"), "ok");
            expected[100..110].fill(0);
            (expected[7], expected[105]) = (b'A', b'x');
            assert!(fs::read(&path).expect("read") == expected, "{place}{what}");
        }
    }
}

#[test]
fn what_a_mapping_wrote_is_found_and_copied() {
    const AT: u64 = 1 << 20;
    need_fuse!();
    let (mount, _) = Mounted::by_default(&Double::default());
    for place in PLACES {
        let path = mount.at(&format!("{place}f"));
        File::create(&path).expect("create").set_len(64 * AT).expect("grow");
        let (file, mut program) = (open(&path), mapping(&path, 2 << 20));
        assert_eq!(program.ask(&format!("poke {AT} A")), "ok");
        assert_eq!(seek(&file, SeekFrom::Data(AT)), Ok(AT), "{place}");
        assert_eq!(seek(&file, SeekFrom::Data(63 * AT)), Err(Errno::NXIO), "{place}");
        assert_eq!(program.ask("poke 0 B"), "ok");
        let hole = seek(&file, SeekFrom::Hole(0)).expect("lseek");
        assert!(AT < hole && hole < 63 * AT, "{place}: {hole}");
        assert_eq!(program.ask("poke 1 C"), "ok");
        assert_eq!(copy_file_range(&file, Some(&mut 0), &file, Some(&mut 50_000), 2), Ok(2));
        let mut copied = [0; 2];
        file.read_exact_at(&mut copied, 50_000).expect("read");
        assert_eq!(&copied, b"BC", "{place}");
    }
}

#[test]
fn a_copy_into_a_mapped_file_has_what_another_mount_wrote_last() {
    need_fuse!();
    let double = Double::default();
    let (here, _) = Mounted::by_default(&double);
    let there = Mounted::new(&double, Mode::Relatime);
    fs::write(there.at("source"), b"1111").expect("write");
    fs::write(there.at("target"), b"....").expect("write");
    let mut program = mapping(&here.at("target"), 4);
    assert_eq!(program.ask("peek 0"), "ok .");
    let (source, target) = (File::open(here.at("source")).expect("open"), open(&here.at("target")));
    for text in [b"2222", b"3333"] {
        open(&there.at("source")).write_all_at(text, 0).expect("write");
        assert_eq!(copy_file_range(&source, Some(&mut 0), &target, Some(&mut 0), 4), Ok(4));
        assert_eq!(&fs::read(there.at("target")).expect("read"), text);
    }
}

#[test]
fn a_read_into_a_mapping_survives_lseek_and_fallocate() {
    need_fuse!();
    let (mount, _) = Mounted::by_default(&Double::default());
    let slow = Double::default();
    let source = Mounted::new(&slow, Mode::Relatime);
    fs::write(source.at("f"), b"R").expect("write");
    let path = mount.at("new/f");
    fs::write(&path, b"...").expect("write");
    let (file, mut program) = (open(&path), mapping(&path, 3));
    assert_eq!(program.ask(&format!("open {}", source.at("f").display())), "ok 4");
    assert_eq!(program.ask("peek 0"), "ok .");
    slow.set_silent(true);
    program.tell("read-into 4 1");
    let early = program.answer_within(BRIEFLY);
    let calls = (seek(&file, SeekFrom::Data(0)), fallocate(&file, FallocateFlags::empty(), 0, 3));
    slow.set_silent(false);
    assert_eq!((early, calls), (None, (Ok(0), Ok(()))));
    assert_eq!([program.answer(), program.ask("msync")], ["ok"; 2]);
    assert_eq!(fs::read(&path).expect("read"), b".R.");
}

#[test]
fn a_mapping_of_a_file_that_grows_keeps_what_others_appended() {
    need_fuse!();
    let ways: [fn(&File); 2] = [
        |file| fallocate(file, FallocateFlags::empty(), 8192, 100).expect("allocate"),
        |file| file.set_len(9000).expect("grow"),
    ];
    let double = Double::default();
    let ((here, _), there) = (Mounted::by_default(&double), Mounted::new(&double, Mode::Relatime));
    for (name, grow) in ["allocate", "truncate"].into_iter().zip(ways) {
        fs::write(here.at(name), b"...").expect("write");
        let (file, mut program) = (open(&here.at(name)), mapping(&here.at(name), 4096));
        open(&there.at(name)).write_all_at(b"BB", 3).expect("append");
        assert_eq!(program.ask("poke 0 A"), "ok");
        grow(&file);
        assert_eq!(program.ask("msync"), "ok");
        assert_eq!(&fs::read(there.at(name)).expect("read")[..6], b"A..BB\0", "{name}");
    }
}

#[test]
fn a_copy_keeps_what_a_mapping_writes_beside_it_meanwhile() {
    need_fuse!();
    let double = Double::default();
    let (mount, _) = Mounted::by_default(&double);
    let path = mount.at("f");
    fs::write(&path, b"C...").expect("write");
    let (file, mut program) = (open(&path), mapping(&path, 4));
    let copy = |mut to| copy_file_range(&file, Some(&mut 0), &file, Some(&mut to), 1);
    // Before the first change the kernel asks for extended attributes.
    assert_eq!(copy(1), Ok(1));
    assert_eq!(program.ask("peek 0"), "ok C");
    double.set_silent(true);
    thread::scope(|scope| {
        let copier = scope.spawn(|| copy(2));
        thread::sleep(BRIEFLY);
        program.tell("poke 3 M");
        let poked = program.answer_within(BRIEFLY);
        double.set_silent(false);
        assert_eq!(poked.unwrap_or_else(|| program.answer()), "ok");
        assert_eq!(copier.join().expect("no panic"), Ok(1));
    });
    assert_eq!(program.ask("msync"), "ok");
    assert_eq!(fs::read(&path).expect("read"), b"CCCM");
}

#[test]
fn a_mapping_writes_again_what_failed_or_was_lost_and_nothing_else() {
    need_fuse!();
    for (name, error) in [("new/f", Errno::IO), ("f", Errno::TIMEDOUT)] {
        let double = Double::default();
        let (here, _) = Mounted::writing_behind(&double);
        let there = Mounted::new(&double, Mode::Relatime);
        let directory = Ino(fs::metadata(here.at("new")).expect("stat").ino());
        fs::write(here.at(name), b"...").expect("write");
        let mut program = mapping(&here.at(name), 3);
        assert_eq!([program.ask("poke 0 A"), program.ask("msync")], ["ok"; 2]);
        assert_eq!(program.ask("poke 1 A"), "ok");
        if error == Errno::IO {
            // The page is written back by a read, so that the change is in the log.
            assert_eq!(program.ask("read 3"), "ok");
            double.reclaim(directory);
        } else {
            double.set_dead(true);
        }
        assert_eq!(program.ask("msync"), format!("error {}", error.raw_os_error()));
        double.set_dead(false);
        open(&there.at(name)).write_all_at(b"B", 0).expect("write");
        assert_eq!([program.ask("poke 1 A"), program.ask("msync")], ["ok"; 2], "{name}");
        assert_eq!(fs::read(there.at(name)).expect("read"), b"BA.", "{name}");
    }
}

#[test]
fn a_mapping_writes_only_what_it_changed_however_much_it_has_read() {
    // Beyond the 16 MiB that these mounts remember.
    const SIZE: u64 = 24 << 20;
    need_fuse!();
    let double = Double::default();
    let ((here, _), there) = (Mounted::by_default(&double), Mounted::new(&double, Mode::Relatime));
    File::create(there.at("f")).expect("create").set_len(SIZE).expect("grow");
    let mut program = mapping(&here.at("f"), 24 << 20);
    let (other, places) = (open(&there.at("f")), [0, SIZE / 2, SIZE - 4096]);
    assert_eq!([program.ask("poke 9 A"), program.ask("scan 0")], ["ok"; 2]);
    for at in places {
        assert_eq!(program.ask(&format!("poke {at} A")), "ok");
    }
    for at in places {
        other.write_all_at(b"B", at + 1).expect("write");
    }
    assert_eq!(program.ask("msync"), "ok");
    let found = places.map(|at| {
        let mut bytes = [0; 10];
        other.read_exact_at(&mut bytes, at).expect("read");
        (bytes[0], bytes[1], bytes[9])
    });
    assert_eq!(found, [(b'A', b'B', b'A'), (b'A', b'B', 0), (b'A', b'B', 0)]);
}

pub(crate) fn is_read(operation: &Operation) -> bool {
    matches!(operation, Operation::Read { .. })
}

/// Returns when `cause` has led to such an operation, which waits until the result is dropped.
pub(crate) fn hold_up(
    double: &Double,
    is_it: fn(&Operation) -> bool,
    cause: impl FnOnce(),
) -> Sender<()> {
    let ((arrives, arrived), (release, held)) = (mpsc::channel(), mpsc::channel());
    double.delay(is_it, move || {
        arrives.send(()).expect("the test waits");
        held.recv().unwrap_or_default();
    });
    cause();
    arrived.recv().expect("the operation begins");
    release
}

/// Whether another mount changes a file first, and a call on it.
type Overlap = (bool, fn(&Path, &File));

#[test]
fn a_read_into_a_mapping_survives_an_open_a_stat_a_chmod_and_a_lock() {
    need_fuse!();
    let double = Double::default();
    let ((here, _), there) = (Mounted::by_default(&double), Mounted::new(&double, Mode::Relatime));
    fs::write(here.at("source"), b"R").expect("write");
    let calls: [Overlap; 5] = [
        (false, |path, _| drop(File::open(path).expect("open"))),
        (true, |path, _| drop(File::open(path).expect("open"))),
        (true, |_, file| assert_eq!(file.metadata().expect("stat").len(), 3)),
        (false, |_, file| file.set_permissions(Permissions::from_mode(0o600)).expect("chmod")),
        (true, |_, file| file.lock().expect("flock")),
    ];
    for (index, (is_changed, call)) in calls.into_iter().enumerate() {
        let name = format!("f{index}");
        fs::write(here.at(&name), b"...").expect("write");
        let (file, mut program) = (open(&here.at(&name)), mapping(&here.at(&name), 3));
        assert_eq!(program.ask(&format!("open {}", here.at("source").display())), "ok 4");
        assert_eq!(program.ask("peek 0"), "ok .");
        let release = hold_up(&double, is_read, || program.tell("read-into 4 1"));
        if is_changed {
            open(&there.at(&name)).write_all_at(b"B", 2).expect("write");
        }
        thread::scope(|scope| {
            scope.spawn(|| call(&here.at(&name), &file));
            thread::sleep(BRIEFLY);
            drop(release);
        });
        assert_eq!([program.answer(), program.ask("msync")], ["ok"; 2]);
        let expected = if is_changed { b".RB" } else { b".R." };
        assert_eq!(fs::read(there.at(&name)).expect("read"), expected, "{index}");
    }
}

#[test]
fn what_a_mapping_stored_under_a_lock_is_written_however_that_ends() {
    need_fuse!();
    let double = Double::default();
    let ((here, _), there) = (Mounted::by_default(&double), Mounted::new(&double, Mode::Relatime));
    let ways = [
        ("set 4 w 0 0", "set 4 u 0 0"),
        ("set 4 w 0 0", "set 4 r 0 0"),
        ("set 4 w 0 0", "close 4"),
        ("ofd-set 4 w 0 0", "close 4"),
        ("flock 4 2", "close 4"),
    ];
    for (index, (lock, unlock)) in ways.into_iter().enumerate() {
        let (name, guard) = (format!("f{index}"), format!("lock{index}"));
        fs::write(here.at(&name), b".").expect("write");
        let mut program = mapping(&here.at(&name), 1);
        assert_eq!(program.ask(&format!("open {}", here.at(&guard).display())), "ok 4");
        assert_eq!([lock, "poke 0 A", unlock].map(|order| program.ask(order)), ["ok"; 3]);
        // The same mount's next lock comes after the close.
        let mut next = Locker::with(&here.at(&guard));
        assert_eq!(["set 3 r 0 0", "flock 3 5"].map(|order| next.ask(order)), ["ok"; 2]);
        assert_eq!(fs::read(there.at(&name)).expect("read"), b"A", "{lock}, {unlock}");
    }
}

#[test]
fn only_the_end_of_an_exclusive_lock_writes_back_and_that_whoever_has_stored() {
    need_fuse!();
    let double = Double::default();
    let ((here, _), there) = (Mounted::by_default(&double), Mounted::new(&double, Mode::Relatime));
    fs::write(here.at("f"), b".").expect("write");
    let (mut worker, mut holder) = (mapping(&here.at("f"), 1), Locker::with(&here.at("lock")));
    assert_eq!(["poke 0 A", "read-only"].map(|order| worker.ask(order)), ["ok"; 2]);
    assert_eq!(["set 3 r 0 0", "set 3 u 0 0", "set 3 w 0 0"].map(|it| holder.ask(it)), ["ok"; 3]);
    assert_eq!(fs::read(there.at("f")).expect("read"), b".");
    assert_eq!(holder.ask("close 3"), "ok");
    assert_eq!(fs::read(there.at("f")).expect("read"), b"A");
    assert_eq!(fs::read_dir(here.path()).expect("list").count(), 3);
}

#[test]
fn the_end_of_a_flock_does_not_hide_the_ofd_lock_of_its_file() {
    need_fuse!();
    let double = Double::default();
    let ((here, _), there) = (Mounted::by_default(&double), Mounted::new(&double, Mode::Relatime));
    fs::write(here.at("f"), b".").expect("write");
    let mut program = mapping(&here.at("f"), 1);
    let orders = ["ofd-set 3 w 0 0", "flock 3 2", "flock 3 8", "poke 0 A", "ofd-set 3 u 0 0"];
    assert_eq!(orders.map(|order| program.ask(order)), ["ok"; 5]);
    assert_eq!(fs::read(there.at("f")).expect("read"), b"A");
}

#[test]
fn a_lock_that_only_a_mapping_holds_writes_back_too() {
    need_fuse!();
    let double = Double::default();
    let ((here, _), there) = (Mounted::by_default(&double), Mounted::new(&double, Mode::Relatime));
    for name in ["f", "lock"] {
        fs::write(here.at(name), b".").expect("write");
    }
    let (mut worker, mut holder) = (mapping(&here.at("f"), 1), mapping(&here.at("lock"), 1));
    assert_eq!(["flock 3 2", "poke 0 L", "close 3"].map(|order| holder.ask(order)), ["ok"; 3]);
    assert_eq!([worker.ask("poke 0 A"), holder.ask("munmap")], ["ok"; 2]);
    File::open(there.at("lock")).expect("open").lock().expect("flock");
    assert_eq!(fs::read(there.at("f")).expect("read"), b"A");
}

#[test]
fn locks_work_although_the_mount_point_is_covered() {
    need_fuse!();
    let double = Double::default();
    let ((here, _), there) = (Mounted::by_default(&double), Mounted::new(&double, Mode::Relatime));
    fs::write(here.at("f"), b"...").expect("write");
    let (file, mut program) = (open(&here.at("f")), mapping(&here.at("f"), 1));
    mount("none", here.point(), "tmpfs", MountFlags::empty(), None).expect("tmpfs");
    let answers = ["flock 3 2", "poke 0 A", "flock 3 8"].map(|order| program.ask(order));
    open(&there.at("f")).set_len(1).expect("cut");
    let stored = fs::read(there.at("f"));
    file.lock().expect("flock");
    let appended = pwritev2(&file, &[IoSlice::new(b"B")], 0, ReadWriteFlags::APPEND);
    unmount(here.point(), UnmountFlags::DETACH).expect("umount");
    assert_eq!(answers, ["ok"; 3]);
    assert_eq!((stored.expect("read"), appended), (b"A".into(), Ok(1)));
    assert_eq!(fs::read(there.at("f")).expect("read"), b"AB");
}

#[test]
fn a_close_reports_pages_that_an_unlock_could_not_write() {
    need_fuse!();
    let mount = Mounted::new(&Double::with_capacity(1 << 20), Mode::Relatime);
    File::create(mount.at("f")).expect("create").set_len(4096).expect("grow");
    let (mut worker, mut holder) = (mapping(&mount.at("f"), 4096), Locker::with(&mount.at("lock")));
    let mut full = File::create(mount.at("full")).expect("create");
    for size in [1 << 19, 1 << 15, 512] {
        while full.write(&vec![1; size]).is_ok() {}
    }
    assert_eq!([holder.ask("flock 3 2"), worker.ask("poke 4095 A")], ["ok"; 2]);
    assert_eq!(holder.ask("flock 3 8"), "ok");
    assert_eq!(worker.ask("close 3"), format!("error {}", Errno::NOSPC.raw_os_error()));
}

/// The mount cannot wait for this read, as it cannot for the next of a steady stream.
#[test]
fn a_read_into_a_mapping_survives_unlocks_opens_and_changes_of_other_pages() {
    need_fuse!();
    let (double, slow) = (Double::default(), Double::default());
    let ((here, _), there) = (Mounted::by_default(&double), Mounted::new(&double, Mode::Relatime));
    let source = Mounted::new(&slow, Mode::Relatime);
    fs::write(source.at("f"), b"R").expect("write");
    fs::write(here.at("f"), [b'.'; 8192]).expect("write");
    let (other, mut program) = (open(&there.at("f")), mapping(&here.at("f"), 8192));
    let lock = File::create(here.at("lock")).expect("create");
    assert_eq!(program.ask(&format!("open {}", source.at("f").display())), "ok 4");
    assert_eq!(program.ask("peek 4096"), "ok .");
    let release = hold_up(&slow, is_read, || program.tell("read-into 4 1"));
    for offset in [4096, 8192] {
        other.write_all_at(b"B", offset).expect("write");
        lock.lock().and_then(|()| lock.unlock()).expect("flock");
    }
    other.write_all_at(b"C", 4097).expect("write");
    let file = File::open(here.at("f")).expect("open");
    other.write_all_at(b"D", 4098).expect("write");
    assert_eq!(file.metadata().expect("stat").len(), 8193);
    drop(release);
    assert_eq!([program.answer(), program.ask("msync")], ["ok"; 2]);
    let seen = [4096, 4097, 4098].map(|at| program.ask(&format!("peek {at}")));
    assert_eq!(seen, ["ok B", "ok C", "ok D"]);
    assert_eq!(&fs::read(there.at("f")).expect("read")[..3], b".R.");
}

#[test]
fn a_lock_shows_changes_all_over_a_large_mapping() {
    const SIZE: u64 = 6 << 20;
    need_fuse!();
    let double = Double::default();
    let ((here, _), there) = (Mounted::by_default(&double), Mounted::new(&double, Mode::Relatime));
    File::create(there.at("f")).expect("create").set_len(SIZE).expect("grow");
    let (other, mut program) = (open(&there.at("f")), mapping(&here.at("f"), 6 << 20));
    let places = [0, SIZE / 2, SIZE - 4097, SIZE - 1];
    for byte in ['A', 'B'] {
        assert_eq!(program.ask("scan 0"), "ok");
        for at in places {
            other.write_all_at(&[byte as u8], at).expect("write");
        }
        assert_eq!(program.ask("flock 3 1"), "ok");
        assert_eq!(
            places.map(|at| program.ask(&format!("peek {at}"))),
            [&*format!("ok {byte}"); 4]
        );
    }
}

#[test]
fn a_lock_shows_that_a_file_has_shrunk() {
    need_fuse!();
    let double = Double::default();
    let ((here, _), there) = (Mounted::by_default(&double), Mounted::new(&double, Mode::Relatime));
    fs::write(here.at("f"), [b'o'; 20]).expect("write");
    // Both have one inode number.
    let (file, other) = (open(&here.at("f")), open(&there.at("f")));
    other.set_len(2).expect("cut");
    file.lock().expect("flock");
    assert_eq!(pwritev2(&file, &[IoSlice::new(b"new")], 0, ReadWriteFlags::APPEND), Ok(3));
    assert_eq!(fs::read(there.at("f")).expect("read"), b"oonew");
}

/// The reply to the read waits for the page, which the second mmap(2) has locked to write it back.
#[test]
fn an_asynchronous_read_into_a_page_that_is_being_dropped_stops_nothing() {
    need_fuse!();
    let double = Double::default();
    let (mount, _) = Mounted::by_default(&double);
    for name in ["f", "source"] {
        fs::write(mount.at(name), b"...").expect("write");
    }
    let (mut reader, mut other) = (mapping(&mount.at("f"), 3), Locker::with(&mount.at("f")));
    assert_eq!(reader.ask(&format!("open {}", mount.at("source").display())), "ok 4");
    assert_eq!(reader.ask("poke 0 A"), "ok");
    let read = hold_up(&double, is_read, || reader.tell("aio-into 4 1"));
    let is_write_back = |it: &_| matches!(it, Operation::WriteBack { .. });
    let write_back = hold_up(&double, is_write_back, || other.tell("map 3 3"));
    drop(read);
    thread::sleep(BRIEFLY);
    drop(write_back);
    assert_eq!([reader.answer(), other.answer()], ["ok"; 2]);
}

/// The list of the process's files waits for its epoll, which waits for a page.
#[test]
fn a_lock_of_a_process_whose_epoll_waits_for_a_page_stops_nothing() {
    need_fuse!();
    let double = Double::default();
    let (mount, _) = Mounted::by_default(&double);
    fs::write(mount.at("f"), [0; 64]).expect("write");
    let mut program = mapping(&mount.at("f"), 64);
    assert_eq!(program.ask(&format!("open {}", mount.at("lock").display())), "ok 4");
    let read = hold_up(&double, is_read, || assert_eq!(program.ask("epoll-into"), "ok"));
    program.tell("flock 4 1");
    thread::sleep(BRIEFLY);
    drop(read);
    assert_eq!([program.answer(), program.ask("wait-for-child")], ["ok"; 2]);
}

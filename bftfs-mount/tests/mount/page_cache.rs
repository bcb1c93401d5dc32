//! Files that use the page cache (`-o page_cache`), beside a second mount.

use std::cell::RefCell;
use std::fs::{self, File, FileTimes};
use std::io::{Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::FileExt as _;

use bftfs_fs::Operation as O;
use bftfs_mount::session::Mode;
use bftfs_mount::stats::Kind;
use rustix::fs::{FallocateFlags, fallocate};

use crate::kernel::eventually;
use crate::locker::Locker;
use crate::mounted::{Mounted, has_fuse};
use crate::setting::Setting;

/// Two mounts, and a file with these contents.
fn two(contents: &[u8]) -> Option<[Mounted; 2]> {
    let double = Setting::PageCache.double();
    let mounts = has_fuse().then(|| [(); 2].map(|()| Mounted::new(&double, Mode::Relatime)))?;
    fs::write(mounts[1].at("f"), contents).expect("write");
    Some(mounts)
}

fn writer(mount: &Mounted) -> File {
    File::options().write(true).open(mount.at("f")).expect("open")
}

fn contents(file: &File) -> Vec<u8> {
    let mut bytes = vec![0; 2 << 20];
    let length = file.read_at(&mut bytes, 0).expect("read");
    bytes[..length].to_vec()
}

#[test]
fn a_read_shows_what_another_mount_has_changed() {
    let Some([here, there]) = two(b"first") else { return };
    let (mut file, other) = (File::open(here.at("f")).expect("open"), writer(&there));
    assert_eq!(contents(&file), b"first");
    let reads = here.stats.count(Kind::Read);
    assert_eq!((contents(&file), here.stats.count(Kind::Read)), (b"first".to_vec(), reads));

    other.write_all_at(b"FIRST", 0).expect("write");
    assert_eq!(contents(&file), b"FIRST");
    other.write_all_at(b" and more", 5).expect("write");
    assert_eq!(contents(&file), b"FIRST and more");
    other.set_len(3).expect("cut");
    assert_eq!(contents(&file), b"FIR");
    for size in [10_000, 2, 2] {
        other.set_len(size).expect("cut");
        assert_eq!(file.seek(SeekFrom::End(0)).ok(), Some(size));
    }

    assert_eq!(contents(&file), b"FI");
    let modified = other.metadata().and_then(|seen| seen.modified()).expect("mtime");
    other.write_all_at(b"fi", 0).expect("write");
    other.set_times(FileTimes::new().set_modified(modified)).expect("futimens");
    assert_eq!(fs::read(here.at("f")).expect("read"), b"fi", "an open shows all changes");
}

#[test]
fn a_mapping_writes_only_what_it_changed_after_a_write_through_its_pages() {
    let Some([here, there]) = two(&[b'.'; 8192]) else { return };
    let mut program = Locker::with(&here.at("f"));
    let file = File::options().read(true).write(true).open(here.at("f")).expect("open");
    assert_eq!(["map 3 8192", "peek 0"].map(|order| program.ask(order)), ["ok", "ok ."]);
    file.write_all_at(b"ab", 0).expect("write");
    writer(&there).write_all_at(b"B", 1).expect("write");
    assert_eq!(["poke 0 .", "msync"].map(|order| program.ask(order)), ["ok", "ok"]);
    assert_eq!(&fs::read(there.at("f")).expect("read")[..3], b".B.");

    writer(&here).write_all(b"d").expect("write");
    assert_eq!(program.ask("peek 0"), "ok d", "and shows a write");
}

#[test]
fn no_reader_sees_a_change_that_has_failed() {
    let Some(double) = has_fuse().then(|| Setting::Uncached.double()) else { return };
    let here = Mounted::with_option(&double, Mode::Relatime, "page_cache");
    fs::write(here.at("f"), [b'.'; 10_000]).expect("write");
    let program = RefCell::new(Locker::with(&here.at("f")));
    let file = File::options().read(true).write(true).open(here.at("f")).expect("open");
    assert_eq!(program.borrow_mut().ask("map 3 10000"), "ok");
    let changes: [&dyn Fn() -> bool; 5] = [
        &|| file.write_at(b"no", 0).is_ok(),
        &|| file.write_at(&[b'n'; 9000], 0).is_ok(),
        &|| file.set_len(0).is_ok(),
        &|| fallocate(&file, FallocateFlags::ZERO_RANGE, 0, 9000).is_ok(),
        // The kernel has not read this page, and keeps it locked during the write.
        &|| file.write_at(b"no", 20_000).is_ok(),
    ];
    let is_intact =
        || ["peek 0", "peek 8999"].map(|order| program.borrow_mut().ask(order)) == ["ok ."; 2];
    for (index, change) in changes.into_iter().enumerate() {
        assert!(is_intact());
        let replicas = double.clone();
        let is_change =
            |it: &_| matches!(it, O::Write { .. } | O::Setattr { .. } | O::Allocate { .. });
        double.before(is_change, move || replicas.set_dead(true));
        assert!(!change(), "{index}");
        double.set_dead(false);
        eventually("the mapping shows what is stored", is_intact);
        assert!(contents(&file) == [b'.'; 10_000], "{index}");
    }
}

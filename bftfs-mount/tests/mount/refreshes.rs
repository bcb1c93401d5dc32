//! What the mount does to the kernel's pages and sizes takes nothing from programs.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::thread;

use bftfs_fs::Operation;
use bftfs_mount::session::Mode;
use rustix::fs::{AtFlags, StatxFlags, statx};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use crate::double::Double;
use crate::kernel::eventually;
use crate::locker::Locker;
use crate::mappings::{BRIEFLY, hold_up, is_read, mapping, open};
use crate::mounted::{Mounted, need_fuse};

/// A fault at the old end holds the check up when it has stored the last byte.
#[test]
fn a_store_at_the_new_end_survives_the_check_that_raises_the_size() {
    const OLD: u64 = 2 << 20;
    const NEW: u64 = 4 << 20;
    need_fuse!();
    let double = Double::default();
    let ((here, _), there) = (Mounted::by_default(&double), Mounted::new(&double, Mode::Relatime));
    let other = File::create_new(there.at("f")).expect("create");
    other.set_len(OLD + 1).expect("grow");
    let [mut writer, mut reader, mut holder] = [(); 3].map(|()| mapping(&here.at("f"), 4 << 20));
    assert_eq!(writer.ask("poke 0 A"), "ok");
    other.set_len(NEW).expect("grow");
    let compares = |it: &_| matches!(it, Operation::Read { length: 2.., .. });
    let check = hold_up(&double, compares, || holder.tell("flock 3 1"));
    let fault = hold_up(&double, is_read, || reader.tell(&format!("poke {OLD} B")));
    drop(check);
    thread::sleep(BRIEFLY);
    let orders = [format!("aio-write 3 {} 1", NEW - 1), format!("poke {} C", NEW - 1)];
    orders.iter().map(String::as_str).chain(["msync"]).for_each(|order| writer.tell(order));
    thread::sleep(BRIEFLY);
    drop(fault);
    assert_eq!([&writer, &writer, &writer, &reader, &holder].map(Locker::answer), ["ok"; 5]);
    let mut last = [0];
    other.read_exact_at(&mut last, NEW - 1).expect("read");
    assert_eq!(&last, b"C");
}

#[test]
fn an_unlock_writes_a_leased_mapping_back_and_leaves_the_lease_alone() {
    need_fuse!();
    let double = Double::default();
    let ((here, _), there) = (Mounted::by_default(&double), Mounted::new(&double, Mode::Relatime));
    let lock = File::create(here.at("lock")).expect("create");
    // The mapping keeps the lease after the close.
    for (name, order) in [("open", "dup 3"), ("closed", "close 3")] {
        fs::write(there.at(name), b".").expect("write");
        let mut program = mapping(&here.at(name), 1);
        assert!(["lease 3", order, "poke 0 A"].iter().all(|it| program.ask(it).starts_with("ok")));
        lock.lock().and_then(|()| lock.unlock()).expect("flock");
        assert_eq!(fs::read(there.at(name)).expect("read"), b"A");
        assert_eq!(program.ask("peek 0"), "ok A", "no SIGIO has ended it");
    }
}

/// The mount cannot wait for this read, as it cannot for the next of a steady stream.
#[test]
fn a_read_into_a_mapping_survives_a_chmod_and_a_stat_that_shows_a_longer_file() {
    need_fuse!();
    let (double, slow) = (Double::default(), Double::default());
    let ((here, _), there) = (Mounted::by_default(&double), Mounted::new(&double, Mode::Relatime));
    let source = Mounted::new(&slow, Mode::Relatime);
    fs::write(source.at("f"), b"R").expect("write");
    for name in ["chmod", "fstat", "stat"] {
        fs::write(here.at(name), [b'.'; 4096]).expect("write");
        let (file, mut program) = (open(&here.at(name)), mapping(&here.at(name), 8192));
        assert_eq!(program.ask(&format!("open {}", source.at("f").display())), "ok 4");
        assert_eq!(program.ask("peek 0"), "ok .");
        let release = hold_up(&slow, is_read, || program.tell("read-into 4 1"));
        open(&there.at(name)).write_all_at(b"B", 4096).expect("write");
        if name == "chmod" {
            file.set_permissions(Permissions::from_mode(0o400)).expect("chmod");
        } else {
            let found = if name == "stat" { fs::metadata(here.at(name)) } else { file.metadata() };
            assert_eq!(found.expect("stat").len(), 4097);
        }
        drop(release);
        assert_eq!([program.answer(), program.ask("msync")], ["ok"; 2]);
        assert_eq!(&fs::read(there.at(name)).expect("read")[..3], b".R.", "{name}");
        assert_eq!(program.ask("peek 4096"), "ok B");
    }
}

#[test]
fn without_a_lock_a_size_is_lowered_although_the_mount_point_is_covered() {
    need_fuse!();
    let double = Double::default();
    let [here, there] = [(); 2].map(|()| Mounted::new(&double, Mode::Relatime));
    fs::write(here.at("f"), b"...").expect("write");
    let file = open(&here.at("f"));
    mount("none", here.point(), "tmpfs", MountFlags::empty(), None).expect("tmpfs");
    open(&there.at("f")).set_len(1).expect("cut");
    let how = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let is_lowered = || statx(&file, "", how, StatxFlags::SIZE).expect("statx").stx_size == 1;
    let waited =
        thread::scope(|scope| scope.spawn(|| eventually("it is lowered", is_lowered)).join());
    unmount(here.point(), UnmountFlags::DETACH).expect("umount");
    waited.expect("the kernel has the size");
}

//! Directories that another mount has moved to another parent.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirEntryExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use bftfs_mount::session::Mode;
use rustix::fs::{AtFlags, CWD, FlockOperation, RenameFlags, flock, renameat_with, statat};
use rustix::io::Errno;

use crate::double::Double;
use crate::locker::Locker;
use crate::mounted::{Mounted, has_fuse};
use crate::script;

/// Two mounts. The kernel of the first knows these directories.
fn two_mounts(double: &Double, directories: &[&str]) -> Option<[Mounted; 2]> {
    let mounts = has_fuse().then(|| [(); 2].map(|()| Mounted::new(double, Mode::Relatime)))?;
    directories.iter().try_for_each(|name| fs::create_dir_all(mounts[0].at(name))).expect("mkdir");
    Some(mounts)
}

fn rename(mount: &Mounted, from: &str, to: &str) {
    fs::rename(mount.at(from), mount.at(to)).expect(from);
}

fn ino(path: &Path) -> u64 {
    fs::metadata(path).expect("stat").ino()
}

fn own_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

#[test]
fn a_directory_is_moved_on_and_keeps_its_number() {
    let all = ["new/job/part", "new/other", "work", "done"];
    let Some([here, there]) = two_mounts(&Double::default(), &all) else { return };
    let (job, open) = (ino(&here.at("new/job")), File::open(here.at("new/job")).expect("open"));
    for name in ["job", "other"] {
        rename(&there, &format!("new/{name}"), &format!("work/{name}"));
    }
    // A rename between directories holds the lock that the kernel would need to move its entry.
    rename(&here, "work/other", "done/other");
    rename(&here, "work/job/part", "done/part");
    rename(&here, "work/job", "done/job");
    let listed = fs::read_dir(here.at("done")).expect("opendir").map(|it| it.expect("readdir"));
    let listed: Vec<_> = listed.filter(|it| it.file_name() == "job").map(|it| it.ino()).collect();
    assert_eq!((listed, ino(&here.at("done/job"))), (vec![job], job));

    fs::write(own_path(&open).join("f"), "text").expect("through the former node");
    assert_eq!(fs::read(here.at("done/job/f")).expect("read"), b"text");
    fs::remove_dir_all(here.at("done/job")).expect("rm");
    assert_eq!(open.metadata().map(|seen| (seen.ino(), seen.nlink())).ok(), Some((job, 0)));
}

#[test]
fn a_directory_is_found_below_its_former_child() {
    let Some([here, there]) = two_mounts(&Double::default(), &["p/q"]) else { return };
    let (p, q) = (ino(&here.at("p")), File::open(here.at("p/q")).expect("open"));
    rename(&there, "p/q", "q");
    rename(&there, "p", "q/p");
    assert_eq!(statat(&q, "p", AtFlags::empty()).map(|seen| seen.st_ino), Ok(p));
}

#[test]
fn every_call_works_in_a_directory_that_was_moved() {
    let Some([here, there]) = two_mounts(&Double::default(), &["a/d", "b", "e"]) else { return };
    let _known = File::open(here.at("a/d")).expect("open");
    rename(&there, "a/d", "b/d");
    assert_eq!(script::run(&here.at("b/d")), script::run(&here.at("e")));
}

#[test]
fn an_open_directory_follows_renames_of_its_own_mount_and_within_its_parent() {
    let Some([here, there]) = two_mounts(&Double::default(), &["a/x", "b/y", "c"]) else { return };
    let [x, y] = ["a/x", "b/y"].map(|name| File::open(here.at(name)).expect("open"));
    let is_at = |open: &File, name| {
        ino(&here.at(name));
        assert_eq!(fs::read_link(own_path(open)).expect("readlink"), here.at(name));
    };
    renameat_with(CWD, here.at("a/x"), CWD, here.at("b/y"), RenameFlags::EXCHANGE).expect("swap");
    is_at(&x, "b/y");
    is_at(&y, "a/x");
    rename(&there, "b/y", "b/z");
    is_at(&x, "b/z");
    rename(&here, "b/z", "c/z");
    is_at(&x, "c/z");
}

#[test]
fn a_lock_of_a_directory_excludes_after_moves_of_it_and_of_its_parent() {
    let Some([here, there]) = two_mounts(&Double::default(), &["a/d/e", "b"]) else { return };
    let lock = |name: &str| {
        let open = File::open(here.at(name)).expect("open");
        flock(&open, FlockOperation::NonBlockingLockExclusive).map(|()| open)
    };
    let _former = File::open(here.at("a/d/e")).expect("open");
    rename(&there, "a/d", "b/d");
    let locked = lock("b/d/e").expect("flock");
    for (from, to, path) in [("b/d", "a/d", "a/d/e"), ("a/d/e", "b/e", "b/e")] {
        rename(&there, from, to);
        assert_eq!(lock(path).err(), Some(Errno::WOULDBLOCK), "{path}");
    }
    flock(&locked, FlockOperation::Unlock).expect("unlock");
    lock("b/e").expect("it is released");
}

#[test]
fn a_lock_by_the_new_path_excludes_although_the_old_one_was_looked_up_last() {
    let Some([here, there]) = two_mounts(&Double::default(), &["a/d/e", "b"]) else { return };
    let former = File::open(here.at("a/d")).expect("open");
    statat(&former, "e", AtFlags::empty()).expect("stat");
    rename(&there, "a/d", "b/d");
    let first = File::open(here.at("b/d/e")).expect("open");
    statat(&former, "e", AtFlags::empty()).expect("stat");
    flock(&first, FlockOperation::NonBlockingLockExclusive).expect("flock");
    let second = File::open(here.at("b/d/e")).expect("open");
    assert_eq!(flock(&second, FlockOperation::NonBlockingLockExclusive), Err(Errno::WOULDBLOCK));
}

#[test]
fn handles_from_before_and_after_a_move_find_the_directory() {
    let double = Double::default();
    let Some([here, there]) = two_mounts(&double, &["a/d", "b"]) else { return };
    let handle_of = |name| {
        let mut program = Locker::start();
        assert_eq!(program.ask(&format!("handle-of {}", here.at(name).display())), "ok");
        program
    };
    let (before, _known) = (handle_of("a/d"), File::open(here.at("a/d")).expect("open"));
    rename(&there, "a/d", "b/d");
    fs::write(here.at("b/d/f"), "").expect("create");
    // Where the kernel has looked up nothing, and then has the directory under the other node.
    let third = Mounted::new(&double, Mode::Relatime);
    let mut programs = [handle_of("b/d"), before];
    for program in &mut programs {
        assert_eq!(program.ask(&format!("by-handle {}", third.path().display())), "ok 4");
        assert_eq!(program.ask("fstat 4"), "ok 1");
    }
    programs.iter_mut().for_each(Locker::kill);
}

//! Files that are opened with `O_TMPFILE`.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::thread;
use std::time::Duration;

use bftfs_fs::Ino;
use bftfs_mount::session::{Completion, Mode};
use rustix::fs::{AtFlags, CWD, OFlags, linkat, statvfs};
use rustix::io::{Errno, Result};

use crate::double::Double;
use crate::kernel::eventually;
use crate::mounted::{Mounted, need_fuse};
use crate::setting::{Setting, in_every_setting};
use crate::unlinked::outlives_its_removal;
use crate::volume::call;

in_every_setting! {
    a_temporary_file_is_freed_at_its_last_close,
    a_temporary_file_that_got_a_name_is_like_any_other,
}

fn temporary(directory: &Path, more: OFlags) -> Result<File> {
    rustix::fs::open(directory, OFlags::TMPFILE | OFlags::RDWR | more, 0o600.into()).map(File::from)
}

fn own_path(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

fn name(file: &File, path: &Path) -> Result<()> {
    linkat(CWD, own_path(file), CWD, path, AtFlags::SYMLINK_FOLLOW)
}

fn a_temporary_file_is_freed_at_its_last_close(setting: Setting) {
    let mount = Mounted::new(&setting.double(), Mode::Relatime);
    let free = || statvfs(mount.path()).expect("statvfs").f_ffree;
    let before = free();
    let file = temporary(&mount.at(""), OFlags::EXCL).expect("open");
    file.write_all_at(b"contents", 0).expect("write");
    assert_eq!(file.metadata().map(|seen| (seen.nlink(), seen.len())).ok(), Some((0, 8)));
    assert_eq!(name(&file, &mount.at("f")), Err(Errno::NOENT), "not with O_EXCL");
    assert_eq!(fs::read_dir(mount.path()).expect("list").count(), 0);
    let again = File::open(own_path(&file)).expect("open");
    drop(file);
    assert_eq!(fs::read(own_path(&again)).expect("read"), b"contents");
    assert_eq!(free(), before - 1);
    drop(again);
    eventually("it is freed", || free() == before);
}

fn a_temporary_file_that_got_a_name_is_like_any_other(setting: Setting) {
    let double = setting.double();
    let [here, there] = [(); 2].map(|()| Mounted::new(&double, Mode::Relatime));
    let renew = |then: Completion<()>| here.volume.session().keep(Duration::from_millis(20), then);
    call(renew).expect("it subscribes");
    let [closed, open] = ["closed", "open"].map(|named| {
        let file = temporary(&here.at(""), OFlags::empty()).expect("open");
        file.write_all_at(named.as_bytes(), 0).expect("write");
        assert_eq!(fs::read(own_path(&file)).expect("read"), named.as_bytes());
        name(&file, &here.at(named)).expect("linkat");
        file
    });
    drop(closed);
    assert_eq!(fs::read(there.at("closed")).expect("read"), b"closed");

    // When the second is gone, the mount has heard of both.
    let free = || statvfs(there.path()).expect("statvfs").f_ffree;
    let before = free();
    ["open", "closed"]
        .into_iter()
        .try_for_each(|name| fs::remove_file(there.at(name)))
        .expect("rm");
    eventually("one is freed", || free() > before);
    assert_eq!(fs::read(own_path(&open)).expect("read"), b"open");
}

#[test]
fn a_temporary_file_whose_name_is_lost_is_freed() {
    need_fuse!();
    let double = Double::default();
    let (mount, _) = Mounted::writing_behind(&double);
    let directory = mount.at("new");
    let free = || statvfs(mount.path()).expect("statvfs").f_ffree;
    let (before, top) = (free(), fs::metadata(&directory).expect("stat").ino());
    let file = temporary(&directory, OFlags::empty()).expect("open");
    file.sync_all().expect("fsync");
    name(&file, &directory.join("f")).expect("linkat");
    double.reclaim(Ino(top));
    assert!(file.sync_all().is_err());
    drop(file);
    eventually("it is freed", || free() == before);
}

#[test]
fn a_published_file_that_is_opened_just_after_its_close_is_kept() {
    need_fuse!();
    let double = Double::default();
    let mount = Mounted::new(&double, Mode::Relatime);
    let (file, path) = (temporary(mount.path(), OFlags::empty()).expect("open"), mount.at("f"));
    file.write_all_at(b"text", 0).expect("write");
    name(&file, &path).expect("linkat");
    // Another thread has found it, so the release is put off, until statfs asks for it.
    thread::scope(|scope| drop(scope.spawn(|| assert!(path.exists()))));
    drop(file);
    eventually("it is closed", || mount.volume.session().open_files() == 0);
    let reader = File::open(&path).expect("open");
    statvfs(mount.path()).expect("statvfs");
    outlives_its_removal(&double, &mount, "f", &reader);
}

/// Publishes a file in a delegation, and opens it again while its release is in the log.
fn reopened(double: &Double, is_name_sent: bool) -> (Mounted, u64, File) {
    let (mount, behind) = Mounted::writing_behind(double);
    let top = fs::metadata(mount.at("new")).expect("stat").ino();
    let file = temporary(&mount.at("new"), OFlags::empty()).expect("open");
    file.write_all_at(b"text", 0).expect("write");
    file.sync_all().expect("fsync");
    name(&file, &mount.at("new/f")).expect("linkat");
    if is_name_sent {
        file.sync_all().expect("fsync");
    }
    let unsent = behind.status().unsent;
    drop(file);
    eventually("the release is logged", || behind.status().unsent > unsent);
    let reader = File::open(mount.at("new/f")).expect("open");
    double.reclaim(Ino(top));
    (mount, top, reader)
}

fn is_readable(mount: &Mounted, reader: &File) {
    // It follows the releases so far.
    statvfs(mount.path()).expect("statvfs");
    reader.read_exact_at(&mut [0; 4], 0).expect("read");
}

#[test]
fn a_lost_release_spares_an_open_file_whose_name_was_lost_too() {
    need_fuse!();
    let (mount, _, reader) = reopened(&Double::default(), false);
    assert!(reader.sync_all().is_err());
    is_readable(&mount, &reader);
    drop(reader);
}

#[test]
fn a_lost_release_spares_an_open_file_that_is_unlinked_meanwhile() {
    need_fuse!();
    let (mount, top, reader) = reopened(&Double::default(), true);
    let root = bftfs_mount::calls::Requester { pid: 0, uid: 0, gid: 0 };
    call(|then| mount.volume.unlink(root, top, b"f", then)).expect("unlink");
    is_readable(&mount, &reader);
    drop(reader);
}

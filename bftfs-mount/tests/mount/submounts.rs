//! File systems that are mounted on a mount, and users of one in the kernel: overlayfs, NFS
//! servers.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use bftfs_mount::session::Mode;
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_bind, unmount};

use crate::locker::Locker;
use crate::mounted::Mounted;
use crate::setting::{Setting, in_every_setting};

in_every_setting! {
    overlayfs_keeps_its_changes_on_a_mount,
    files_are_found_by_handles_that_the_kernel_forgot,
    mounts_on_a_mount_survive_an_outage,
}

/// A mount point that is unmounted when this is dropped.
struct Submount(PathBuf);

impl Drop for Submount {
    fn drop(&mut self) {
        // The test may have failed because it is gone.
        let _unmounted = unmount(&self.0, UnmountFlags::DETACH);
    }
}

fn overlayfs_keeps_its_changes_on_a_mount(setting: Setting) {
    let local = tempfile::tempdir().expect("temporary directory");
    fs::create_dir_all(local.path().join("lower/dir")).expect("mkdir");
    fs::create_dir(local.path().join("merged")).expect("mkdir");
    for name in ["kept", "removed", "moved", "dir/inside"] {
        fs::write(local.path().join("lower").join(name), name).expect("write");
    }
    let here = Mounted::new(&setting.double(), Mode::Relatime);
    for name in ["upper", "work"] {
        fs::create_dir(here.at(name)).expect("mkdir");
    }
    let options = format!(
        "lowerdir={0}/lower,upperdir={1}/upper,workdir={1}/work",
        local.path().display(),
        here.path().display()
    );
    let merged = Submount(local.path().join("merged"));
    let options = std::ffi::CString::new(options).expect("no NUL");
    mount("overlay", &merged.0, "overlay", MountFlags::empty(), Some(options.as_c_str()))
        .expect("it takes the mount for its upper directory");
    fs::remove_file(merged.0.join("removed")).expect("unlink");
    fs::rename(merged.0.join("moved"), merged.0.join("new")).expect("rename");
    fs::write(merged.0.join("dir/inside"), "changed").expect("write");
    let names = || {
        let listed =
            fs::read_dir(&merged.0).expect("list").map(|entry| entry.expect("list").file_name());
        let mut names: Vec<_> = listed.map(|name| name.into_string().expect("text")).collect();
        names.sort();
        names
    };
    assert_eq!(names(), ["dir", "kept", "new"]);
    assert_eq!(fs::read(merged.0.join("dir/inside")).expect("read"), b"changed");
    assert_eq!(fs::read(local.path().join("lower/dir/inside")).expect("read"), b"dir/inside");
}

fn files_are_found_by_handles_that_the_kernel_forgot(setting: Setting) {
    let double = setting.double();
    let here = Mounted::new(&double, Mode::Relatime);
    fs::create_dir_all(here.at("a/b")).expect("mkdir");
    fs::write(here.at("a/b/f"), "text").expect("write");
    for (name, found) in [("a/b/f", 4), ("a/b", 1)] {
        let mut program = Locker::start();
        let named = program.ask(&format!("handle-of {}", here.at(name).display()));
        assert_eq!(named, "ok");
        // On another mount, where the kernel has not looked up anything.
        let there = Mounted::new(&double, Mode::Relatime);
        let open = program.ask(&format!("by-handle {}", there.path().display()));
        assert_eq!(open, "ok 4", "{name}");
        assert_eq!(program.ask("fstat 4"), format!("ok {found}"), "{name}");
        program.kill();
    }
}

fn mounts_on_a_mount_survive_an_outage(setting: Setting) {
    let double = setting.double();
    let here = Mounted::new(&double, Mode::Relatime);
    fs::create_dir_all(here.at("a/memory")).expect("mkdir");
    fs::write(here.at("a/file"), "hidden").expect("write");
    fs::write(here.at("bound"), "bound").expect("write");
    let error = || fs::metadata(here.at("a")).expect_err("no replica answers").kind();
    double.set_dead(true);
    assert_eq!(error(), ErrorKind::TimedOut, "nothing is mounted there");
    double.set_dead(false);

    let (memory, file) = (Submount(here.at("a/memory")), Submount(here.at("a/file")));
    mount("none", &memory.0, "tmpfs", MountFlags::empty(), None).expect("tmpfs");
    mount_bind(here.at("bound"), &file.0).expect("bind mount");
    fs::write(memory.0.join("inner"), "inner").expect("write");
    double.set_dead(true);
    // After ENOMEM and EINTR, and no other error, the kernel keeps what is mounted below a name.
    assert_eq!(error(), ErrorKind::OutOfMemory);
    fs::read(&file.0).expect_err("no replica answers");
    double.set_dead(false);
    assert_eq!(fs::read(memory.0.join("inner")).expect("still mounted"), b"inner");
    assert_eq!(fs::read(&file.0).expect("still mounted"), b"bound");
}

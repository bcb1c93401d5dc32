//! File systems that are mounted on a mount, and users of one in the kernel: overlayfs, NFS
//! servers.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::thread;

use bftfs_mount::session::Mode;
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_bind, unmount};

use crate::double::Double;
use crate::kernel::eventually;
use crate::locker::Locker;
use crate::mounted::{Mounted, need_fuse};
use crate::setting::{Setting, in_every_setting};

in_every_setting! {
    overlayfs_keeps_its_changes_on_a_mount,
    files_are_found_by_handles_that_the_kernel_forgot,
    mounts_on_a_mount_survive_an_outage,
    mounts_follow_a_directory_that_another_mount_renames,
    mounts_on_a_removed_directory_are_unmounted,
    a_mount_on_a_file_stays_until_the_file_is_removed,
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
    // A check of permissions would time out before any lookup.
    let here = Mounted::with_option(&double, Mode::Relatime, "nodefault_permissions");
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

/// Mounts a tmpfs that has the file `inner`.
fn in_memory(point: PathBuf) -> Submount {
    fs::create_dir_all(&point).expect("mkdir");
    mount("none", &point, "tmpfs", MountFlags::empty(), None).expect("tmpfs");
    fs::write(point.join("inner"), "inner").expect("write");
    Submount(point)
}

fn mounts_follow_a_directory_that_another_mount_renames(setting: Setting) {
    let double = setting.double();
    let [here, there] = [(); 2].map(|()| Mounted::new(&double, Mode::Relatime));
    let mut memory = in_memory(here.at("a/b/memory"));
    let found = |name| fs::metadata(here.at(name)).map(drop).map_err(|error| error.kind());
    let rename = |from, to| fs::rename(there.at(from), there.at(to)).expect("rename");
    let mut is_at = |name| {
        memory.0 = here.at(name);
        assert_eq!(fs::read(memory.0.join("inner")).ok().as_deref(), Some(&b"inner"[..]), "{name}");
    };
    // Within its parent.
    rename("a", "c");
    assert_eq!(found("a"), Err(ErrorKind::OutOfMemory));
    is_at("c/b/memory");
    // To another parent, and a new directory takes its name.
    rename("c/b", "b");
    fs::create_dir(there.at("c/b")).expect("mkdir");
    assert_eq!(found("c/b"), Err(ErrorKind::OutOfMemory));
    is_at("b/memory");
    // The mount point itself, and its former parent is removed.
    rename("b/memory", "c/point");
    fs::remove_dir(there.at("b")).expect("rmdir");
    assert_eq!(found("b"), Err(ErrorKind::OutOfMemory));
    is_at("c/point");
    eventually("the old names work again", || {
        ["a", "b", "c/b"].map(found) == [Err(ErrorKind::NotFound), Err(ErrorKind::NotFound), Ok(())]
    });
    is_at("c/point");
    assert_eq!(fs::read_dir(there.at("c/point")).expect("list").count(), 0);
}

fn mounts_on_a_removed_directory_are_unmounted(setting: Setting) {
    let double = setting.double();
    let [here, there] = [(); 2].map(|()| Mounted::new(&double, Mode::Relatime));
    let _memory = in_memory(here.at("a/memory"));
    fs::remove_dir_all(there.at("a")).expect("rm");
    assert_eq!(fs::metadata(here.at("a")).expect_err("removed").kind(), ErrorKind::NotFound);
    fs::create_dir_all(here.at("a/memory")).expect("mkdir");
    assert_eq!(fs::read_dir(here.at("a/memory")).expect("list").count(), 0);
}

fn a_mount_on_a_file_stays_until_the_file_is_removed(setting: Setting) {
    let double = setting.double();
    let [here, there] = [(); 2].map(|()| Mounted::new(&double, Mode::Relatime));
    let local = tempfile::NamedTempFile::new().expect("temporary file");
    fs::write(&local, "local").expect("write");
    let read = |name| fs::read_to_string(here.at(name)).map_err(|error| error.kind());
    let bind = |name| {
        fs::write(here.at("made"), "cluster").expect("write");
        fs::rename(here.at("made"), here.at(name)).expect("rename");
        mount_bind(local.path(), here.at(name)).expect("bind mount");
        Submount(here.at(name))
    };
    let [unmounted, _removed] = ["f", "g"].map(bind);
    for (name, new_name) in [("f", "f.1"), ("g", "g.1")] {
        fs::rename(there.at(name), there.at(new_name)).expect("rename");
        assert_eq!([name, new_name].map(read), [Ok("local".into()), Ok("cluster".into())]);
    }
    fs::write(there.at("g"), "next").expect("write");
    assert_eq!(read("g"), Ok("local".into()));
    drop(unmounted);
    fs::remove_file(there.at("g.1")).expect("unlink");
    assert_eq!(["f", "g"].map(read), [Err(ErrorKind::NotFound), Ok("next".into())]);
}

#[test]
fn mounts_follow_renames_while_a_program_looks_for_the_old_name() {
    need_fuse!();
    let double = Double::default();
    let [here, there] = [(); 2].map(|()| Mounted::new(&double, Mode::Relatime));
    let mut memory = in_memory(here.at("0/memory"));
    for round in 0..100 {
        let [old, new] = [round, round + 1].map(|name: u32| name.to_string());
        fs::rename(there.at(&old), there.at(&new)).expect("rename");
        memory.0 = here.at(&new).join("memory");
        thread::scope(|scope| {
            scope.spawn(|| (0..20).for_each(|_| assert!(!here.at(&old).exists())));
            assert!(memory.0.join("inner").exists(), "round {round}");
        });
    }
}

//! A real mount in the kernel, over a test double of the replicas.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use bftfs_mount::mountpoint::{self, MountPointError};
use bftfs_mount::session::Mode;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};

use crate::double::Double;
use crate::mounted::{Mounted, need_fuse};
use crate::script;
use crate::setting::{Setting, in_every_setting};
use crate::timing::bound;

in_every_setting! {
    every_call_does_what_it_does_on_a_local_file_system,
    permissions_of_others_are_those_of_a_local_file_system,
    changes_of_one_mount_are_seen_by_another_at_once,
    a_program_that_another_mount_replaced_runs_in_its_new_version,
    the_earliest_and_the_latest_times_are_kept,
    appends_of_two_mounts_do_not_overwrite_each_other,
    appends_of_two_mounts_are_whole,
    atime_moves_as_the_mode_says,
    nodiratime_leaves_the_atime_of_directories,
    nothing_changes_through_a_read_only_mount,
    programs_are_compiled_run_and_map_files,
    unlinked_files_are_released_at_the_last_close,
    calls_time_out_without_replicas_and_work_again_afterwards,
    a_mount_point_in_use_is_refused_and_unmounted_lazily,
}

fn every_call_does_what_it_does_on_a_local_file_system(setting: Setting) {
    let expected = script::run_locally();
    for (mode, option) in setting.variants(&[
        (Mode::Strict, "rw"),
        (Mode::Relatime, "rw"),
        (Mode::RoLookup, "rw"),
        (Mode::RoLookup, "rdirplus"),
        (Mode::RoLookup, "nodefault_permissions"),
    ]) {
        let mount = Mounted::with_option(&setting.double(), mode, option);
        let seen = script::run(mount.path());
        for (expected, seen) in expected.iter().zip(&seen) {
            assert_eq!(expected, seen, "left: local file system, right: {mode} mount, {option}");
        }
        assert_eq!(expected.len(), seen.len());
        eventually("everything is closed", || mount.volume.session().open_files() == 0);
    }
}

/// Runs a shell script in `directory` as user and group 1001, with the supplementary group 2002.
pub(crate) fn as_user(directory: &Path, script: &str) -> String {
    let output = Command::new("setpriv")
        .args(["--reuid=1001", "--regid=1001", "--groups=2002", "sh", "-c", script])
        .current_dir(directory)
        .env("LC_ALL", "C")
        .output()
        .expect("setpriv (util-linux) runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

const PERMISSIONS: &str = r#"
    try() { "$@" >/dev/null 2>&1; echo "$*: $?"; }
    try cat private; try cat group; try cat other; try sh -c 'echo x >> group'
    try sh -c 'echo x >> other'; try touch new; try touch open/new; try mkdir open/dir
    try ls locked; try cat locked/inside; try ls list; try cat list/inside
    try cat search/inside; try ls search; try chmod 777 other; try chown 0 open/new
    try chgrp 2002 open/new; try chgrp 3003 open/new; try chmod 4755 open/new
    try rm sticky/root; try touch sticky/mine; try rm sticky/mine; try mv other open/other
    try touch -d 2001-01-01 other; try touch group
    try test -r group; try test -w group; try test -x group; try test -r private
    try ./program; try ./script; try cat ./program; try cd locked
    try sh -c 'echo x >> suid'; try truncate -s 1 suid-cut; stat -c '%n %a' suid suid-cut
    try truncate -s 1 group; try truncate -s 1 other
    stat -c '%n %a %u %g' open/* group; umask 077; mkdir open/masked; stat -c '%a' open/masked
"#;

/// Checks that only the kernel can do.
const KERNEL_PERMISSIONS: &str = r#"
    ls -d locked/. >/dev/null 2>&1; echo "walk through dot: $?"
    ln other open/ln >/dev/null 2>&1; echo "protected hard links: $?"
"#;

fn lay_out(root: &Path) {
    let dir = |name: &str, mode| {
        fs::create_dir_all(root.join(name)).expect("mkdir");
        fs::write(root.join(name).join("inside"), b"inside").expect("write");
        chmod(&root.join(name), mode);
    };
    let file = |name: &str, mode, gid| {
        fs::write(root.join(name), b"#!/bin/sh\nexit 7\n").expect("write");
        std::os::unix::fs::chown(root.join(name), None, Some(gid)).expect("chgrp");
        chmod(&root.join(name), mode);
    };
    chmod(root, 0o755);
    file("private", 0o600, 0);
    file("group", 0o660, 2002);
    file("other", 0o604, 0);
    file("script", 0o755, 0);
    file("suid", 0o6777, 0);
    file("suid-cut", 0o6777, 0);
    fs::copy("/bin/true", root.join("program")).expect("copy");
    chmod(&root.join("program"), 0o711);
    for (name, mode) in [("open", 0o777), ("locked", 0o700), ("list", 0o744), ("search", 0o711)] {
        dir(name, mode);
    }
    dir("sticky", 0o1777);
    fs::write(root.join("sticky/root"), b"").expect("write");
}

fn permissions_of_others_are_those_of_a_local_file_system(setting: Setting) {
    let both = [PERMISSIONS, KERNEL_PERMISSIONS].concat();
    for (mode, (script, option)) in setting.variants(&[
        (Mode::Strict, (&both[..], "rw")),
        (Mode::RoLookup, (&both, "rw")),
        (Mode::RoLookup, (PERMISSIONS, "nodefault_permissions")),
    ]) {
        let local = tempfile::tempdir().expect("temporary directory");
        let mount = Mounted::with_option(&setting.double(), mode, option);
        lay_out(local.path());
        lay_out(mount.path());
        let (expected, seen) = (as_user(local.path(), script), as_user(mount.path(), script));
        assert!(expected.lines().count() > 30, "{expected}");
        for (expected, seen) in expected.lines().zip(seen.lines()) {
            assert_eq!(expected, seen, "left: local file system, right: {mode} mount, {option}");
        }
        assert_eq!(expected.lines().count(), seen.lines().count(), "{seen}");
    }
}

pub(crate) fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("chmod");
}

fn changes_of_one_mount_are_seen_by_another_at_once(setting: Setting) {
    for mode in setting.modes() {
        let double = setting.double();
        let (here, there) = (Mounted::new(&double, mode), Mounted::new(&double, mode));
        fs::write(here.at("file"), [0; 8192]).expect("write");
        let writer = OpenOptions::new().write(true).open(here.at("file")).expect("open");
        let reader = File::open(there.at("file")).expect("open");
        for round in 1..=200_u8 {
            writer.write_at(&[round; 8192], 0).expect("write");
            let mut seen = [0; 8192];
            assert_eq!(reader.read_at(&mut seen, 0).expect("read"), 8192);
            assert!(seen.iter().all(|byte| *byte == round), "{mode}: stale read, round {round}");
            assert_eq!(fs::read(there.at("file")).expect("read")[8191], round);
            let name = format!("name-{round}");
            fs::write(here.at(&name), vec![0; round.into()]).expect("create");
            assert_eq!(fs::metadata(there.at(&name)).expect("stat").len(), u64::from(round));
            fs::rename(there.at(&name), there.at("moved")).expect("rename");
            assert!(!here.at(&name).exists(), "{mode}: stale name, round {round}");
            let listed = fs::read_dir(here.path()).expect("list").count();
            assert_eq!(listed, 2, "{mode}: stale listing, round {round}");
        }
    }
}

mod a_listing_ends_while_its_entries_are_renamed {
    use super::*;

    #[test]
    fn new_directory() {
        a_listing_ends_while_its_entries_are_renamed(Setting::New);
    }

    #[test]
    fn existing_directory() {
        a_listing_ends_while_its_entries_are_renamed(Setting::Existing);
    }

    mod long {
        use super::*;

        #[test]
        fn uncached() {
            a_listing_ends_while_its_entries_are_renamed(Setting::Uncached);
        }

        #[test]
        fn page_cache() {
            a_listing_ends_while_its_entries_are_renamed(Setting::PageCache);
        }
    }
}

fn a_listing_ends_while_its_entries_are_renamed(setting: Setting) {
    // More names than the mount fetches at once.
    const NAMES: usize = 5000;
    need_fuse!();
    for mode in setting.modes() {
        let mount = Mounted::new(&setting.double(), mode);
        for i in 0..NAMES {
            fs::write(mount.at(&format!("old-{i}")), b"").expect("create");
        }
        let mut seen = 0;
        for entry in fs::read_dir(mount.path()).expect("open") {
            let name = entry.expect("list").file_name().into_string().expect("text");
            assert!(name.starts_with("old-"), "{mode}: {name} is new");
            fs::rename(mount.at(&name), mount.at(&format!("new-{seen}"))).expect("rename");
            seen += 1;
        }
        assert_eq!(seen, NAMES, "{mode}");
        assert_eq!(
            fs::read_dir(mount.path()).expect("open").count(),
            NAMES,
            "{mode}: listed again"
        );
    }
}

fn a_program_that_another_mount_replaced_runs_in_its_new_version(setting: Setting) {
    for mode in setting.modes() {
        let double = setting.double();
        let (here, there) = (Mounted::new(&double, mode), Mounted::new(&double, mode));
        for round in 0..6 {
            let program = if round % 2 == 0 { "/bin/true" } else { "/bin/false" };
            // Written in place: the pages that were executed before belong to the same inode.
            fs::write(here.at("program"), fs::read(program).expect("read")).expect("write");
            chmod(&here.at("program"), 0o755);
            let status = Command::new(there.at("program")).status().expect("runs");
            assert_eq!(status.success(), round % 2 == 0, "{mode}: an old program ran");
        }
    }
}

fn the_earliest_and_the_latest_times_are_kept(setting: Setting) {
    let mount = Mounted::new(&setting.double(), Mode::RoLookup);
    fs::write(mount.at("f"), b"x").expect("write");
    for tv_sec in [i64::MIN, i64::MIN + 1, i64::MAX] {
        let time = Timespec { tv_sec, tv_nsec: 999_999_999 };
        let times = Timestamps { last_access: time, last_modification: time };
        rustix::fs::utimensat(CWD, mount.at("f"), &times, AtFlags::empty()).expect("utimens");
        let seen = fs::metadata(mount.at("f")).expect("the mount still works");
        assert_eq!(seen.mtime() < 0, tv_sec < 0);
    }
}

fn appends_of_two_mounts_do_not_overwrite_each_other(setting: Setting) {
    let double = setting.double();
    let mounts = [Mode::Strict, Mode::RoLookup].map(|mode| Mounted::new(&double, mode));
    fs::write(mounts[0].at("log"), b"").expect("create");
    thread::scope(|scope| {
        for (mount, letter) in mounts.iter().zip(*b"ab") {
            scope.spawn(move || {
                let open = OpenOptions::new().append(true).open(mount.at("log"));
                let mut file = open.expect("open");
                for _ in 0..100 {
                    file.write_all(&[letter; 10]).expect("append");
                }
            });
        }
    });
    let log = fs::read(mounts[0].at("log")).expect("read");
    assert_eq!(log.len(), 2000);
    assert!(log.chunks(10).all(|line| line.iter().all(|byte| *byte == line[0])));
}

fn appends_of_two_mounts_are_whole(setting: Setting) {
    // Whatever its alignment, it covers no more pages than fit into one request.
    const RECORD: usize = 255 * 4096;
    let double = setting.double();
    let mounts = [Mode::Relatime, Mode::RoLookup].map(|mode| Mounted::new(&double, mode));
    fs::write(mounts[0].at("log"), b"").expect("create");
    thread::scope(|scope| {
        for (mount, letter) in mounts.iter().zip(*b"ab") {
            scope.spawn(move || {
                let open = OpenOptions::new().append(true).open(mount.at("log"));
                let (mut file, record) = (open.expect("open"), vec![letter; RECORD + 1]);
                for _ in 0..10 {
                    file.write_all(&record[1..]).expect("append");
                }
            });
        }
    });
    let log = fs::read(mounts[0].at("log")).expect("read");
    assert_eq!(log.len(), 20 * RECORD);
    assert!(log.chunks(RECORD).all(|record| record.iter().all(|byte| *byte == record[0])));
}

fn atime_moves_as_the_mode_says(setting: Setting) {
    for mode in setting.modes() {
        let mount = Mounted::new(&setting.double(), mode);
        fs::create_dir(mount.at("d")).expect("mkdir");
        fs::write(mount.at("d/f"), b"x").expect("write");
        std::os::unix::fs::symlink("f", mount.at("d/l")).expect("symlink");
        let long_ago = Timespec { tv_sec: 1_000_000, tv_nsec: 5 };
        let times = Timestamps { last_access: long_ago, last_modification: long_ago };
        for name in ["d/f", "d/l", "d"] {
            let path = mount.at(name);
            rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW).expect("utimens");
        }
        let atime = |name: &str| fs::symlink_metadata(mount.at(name)).expect("stat").atime();
        assert_eq!(
            [atime("d/f"), atime("d/l"), atime("d")],
            [1_000_000; 3],
            "stat updates nothing"
        );
        let read = || {
            fs::read(mount.at("d/f")).expect("read");
            fs::read_link(mount.at("d/l")).expect("readlink");
            assert_eq!(fs::read_dir(mount.at("d")).expect("open").count(), 2);
        };
        read();
        for name in ["d/f", "d/l", "d"] {
            assert_eq!(atime(name) > 1_000_000, mode != Mode::RoLookup, "{mode} {name}");
        }
        let precise = |name: &str| {
            let file = fs::symlink_metadata(mount.at(name)).expect("stat");
            (file.atime(), file.atime_nsec())
        };
        let before = ["d/f", "d/l", "d"].map(precise);
        read();
        for (name, before) in ["d/f", "d/l", "d"].into_iter().zip(before) {
            let updated = precise(name) != before;
            assert_eq!(updated, mode == Mode::Strict, "{mode} {name}: nothing changed in between");
        }
    }
}

fn nodiratime_leaves_the_atime_of_directories(setting: Setting) {
    let mount = Mounted::with_option(&setting.double(), Mode::Strict, "nodiratime");
    fs::create_dir(mount.at("d")).expect("mkdir");
    fs::write(mount.at("d/f"), b"x").expect("write");
    let atime = |name: &str| {
        let seen = fs::metadata(mount.at(name)).expect("stat");
        (seen.atime(), seen.atime_nsec())
    };
    let before = ["d", "d/f"].map(atime);
    assert_eq!(fs::read_dir(mount.at("d")).expect("open").count(), 1);
    fs::read(mount.at("d/f")).expect("read");
    assert_eq!(atime("d"), before[0]);
    assert!(atime("d/f") > before[1]);
}

fn nothing_changes_through_a_read_only_mount(setting: Setting) {
    for mode in setting.modes() {
        nothing_changes_through_a_read_only_mount_in(&setting.double(), mode);
    }
}

fn nothing_changes_through_a_read_only_mount_in(double: &Double, mode: Mode) {
    let writable = Mounted::new(double, Mode::Strict);
    fs::write(writable.at("f"), b"x").expect("write");
    let mount = Mounted::with_option(double, mode, "ro");
    let atime = || fs::metadata(mount.at("f")).map(|m| (m.atime(), m.atime_nsec())).expect("stat");
    let before = atime();
    assert_eq!(fs::read(mount.at("f")).expect("read"), b"x");
    assert_eq!(atime(), before);
    let refused = [
        fs::write(mount.at("f"), b"y").err(),
        fs::remove_file(mount.at("f")).err(),
        fs::create_dir(mount.at("d")).err(),
        fs::set_permissions(mount.at("f"), fs::Permissions::from_mode(0o600)).err(),
    ];
    for error in refused {
        assert_eq!(error.map(|e| e.kind()), Some(io::ErrorKind::ReadOnlyFilesystem));
    }
}

const PROGRAM: &str = r#"
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>
int main(void) {
    int fd = open("mapped", O_RDWR | O_CREAT, 0644);
    if (fd < 0 || ftruncate(fd, 8192)) return 1;
    char *map = mmap(0, 8192, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (map == MAP_FAILED) return 2;
    strcpy(map + 5000, "through the mapping");
    char seen[32] = "";
    if (pread(fd, seen, sizeof seen - 1, 5000) < 0) return 3;
    if (strcmp(seen, "through the mapping")) return 4;
    if (msync(map, 8192, MS_SYNC) || munmap(map, 8192) || close(fd)) return 5;
    puts("compiled, linked, run and mapped");
    return 0;
}
"#;

fn programs_are_compiled_run_and_map_files(setting: Setting) {
    for mode in setting.modes() {
        let mount = Mounted::new(&setting.double(), mode);
        fs::write(mount.at("p.c"), PROGRAM).expect("write");
        let run = |program: &str, arguments: &[&str]| {
            let output = Command::new(program).args(arguments).current_dir(mount.path()).output();
            let output = output.expect("runs");
            assert!(output.status.success(), "{mode} {program}: {output:?}");
            String::from_utf8(output.stdout).expect("text")
        };
        run("cc", &["-c", "p.c", "-o", "p.o"]);
        run("cc", &["p.o", "-o", "p"]);
        let program = mount.at("p");
        assert_eq!(run(program.to_str().expect("path"), &[]), "compiled, linked, run and mapped\n");
        let mapped = fs::read(mount.at("mapped")).expect("read");
        assert_eq!(&mapped[5000..5019], b"through the mapping");
        assert_eq!(mapped.len(), 8192);
    }
}

fn unlinked_files_are_released_at_the_last_close(setting: Setting) {
    let mount = Mounted::new(&setting.double(), Mode::RoLookup);
    let used = || rustix::fs::statvfs(mount.path()).map(|s| s.f_files - s.f_ffree).expect("statfs");
    let before = used();
    let keep_open = File::create(mount.at("open")).expect("create");
    for i in 0..50 {
        fs::write(mount.at(&format!("f{i}")), b"contents").expect("write");
        fs::remove_file(mount.at(&format!("f{i}"))).expect("unlink");
    }
    let mut orphan = File::create_new(mount.at("orphan")).expect("create");
    fs::remove_file(mount.at("orphan")).expect("unlink");
    orphan.write_all(b"still there").expect("write");
    eventually("the orphan and the open file are left", || used() == before + 2);
    drop(orphan);
    fs::remove_file(mount.at("open")).expect("unlink");
    assert_eq!(keep_open.metadata().expect("stat").nlink(), 0);
    drop(keep_open);
    eventually("nothing is left", || used() == before);
}

pub(crate) fn eventually(what: &str, holds: impl Fn() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < bound(Duration::from_secs(10)), "not in time: {what}");
        thread::sleep(Duration::from_millis(5));
    }
}

fn calls_time_out_without_replicas_and_work_again_afterwards(setting: Setting) {
    let double = setting.double();
    let mount = Mounted::new(&double, Mode::RoLookup);
    fs::write(mount.at("f"), b"kept").expect("write");
    let mut file = File::open(mount.at("f")).expect("open");
    double.set_dead(true);
    let errors = [
        fs::metadata(mount.at("f")).err(),
        file.read(&mut [0; 4]).err(),
        fs::write(mount.at("g"), b"x").err(),
        fs::read_dir(mount.path()).err(),
    ];
    // One deadline for each call, and one for what a mount that writes behind still has to send.
    let deadlines = double.failed();
    assert!(deadlines < 2 * errors.len() as u64, "{deadlines} deadlines passed: calls tried again");
    for error in errors {
        assert_eq!(error.map(|e| e.kind()), Some(io::ErrorKind::TimedOut));
    }
    double.set_dead(false);
    assert_eq!(fs::read(mount.at("f")).expect("read"), b"kept");
}

fn a_mount_point_in_use_is_refused_and_unmounted_lazily(setting: Setting) {
    let mount = Mounted::new(&setting.double(), Mode::RoLookup);
    let taken = mountpoint::check(mount.point()).expect_err("taken");
    assert!(matches!(taken, MountPointError::AlreadyMounted(_)), "{taken}");
    fs::write(mount.at("f"), b"in use").expect("write");
    let mut file = File::open(mount.at("f")).expect("open");
    let path = mount.path().to_owned();
    let dropped = thread::spawn(move || drop(mount));
    eventually("it has no path any more", || !path.join("f").exists());
    let mut text = String::new();
    file.read_to_string(&mut text).expect("the open file still works");
    assert_eq!(text, "in use");
    drop(file);
    dropped.join().expect("the session ends after the last close");
}

//! Mounts with `-o actimeo`: what they save, and what they show at once all the same.

use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::thread;
use std::time::Duration;

use bftfs_mount::session::Mode;
use bftfs_mount::stats::Kind;
use rustix::fd::{AsRawFd as _, OwnedFd};
use rustix::fs::{FallocateFlags, OFlags, XattrFlags};

use crate::locker::Locker;
use crate::mounted::{KEPT_BYTES, Mounted, need_fuse};
use crate::script;
use crate::setting::{Setting, in_every_setting};

/// Longer than any test.
const OPTION: &str = "actimeo=86400";

in_every_setting! {
    every_call_does_what_it_does_on_a_local_file_system,
    own_changes_show_at_once_while_another_thread_looks,
    a_repeated_stat_does_not_reach_the_mount,
    changes_of_others_show_when_the_time_is_over,
    an_open_shows_new_contents_and_attributes,
    an_open_or_a_chmod_finds_what_has_replaced_a_file,
    a_file_that_is_replaced_again_and_again_can_always_be_opened,
    empty_files_are_never_stale_nor_are_new_names_with_a_cache,
    a_lock_shows_new_contents_and_attributes,
    appends_go_to_the_true_end,
}

/// Two mounts that both have read the file `f`.
fn two_with(setting: Setting, option: &str) -> [Mounted; 2] {
    let double = setting.double();
    let mount = |mode| Mounted::with_option(&double, mode, option);
    let mounts = [Mode::RoLookup, Mode::Strict].map(mount);
    fs::write(mounts[0].at("f"), "first").expect("write");
    for mount in &mounts {
        assert_eq!((read(&mount.at("f")), size(&mount.at("f"))), ("first".to_owned(), 5));
    }
    mounts
}

fn two(setting: Setting) -> [Mounted; 2] {
    two_with(setting, OPTION)
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).expect("read")
}

fn size(path: &Path) -> u64 {
    fs::metadata(path).expect("stat").len()
}

fn contents(file: &File) -> String {
    let mut bytes = [0; 100];
    let length = file.read_at(&mut bytes, 0).expect("read");
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}

/// Keeps the kernel from evicting a name, which it may do at any time. This opens no file.
fn pin(path: &Path) -> OwnedFd {
    rustix::fs::open(path, OFlags::PATH, rustix::fs::Mode::empty()).expect("open")
}

fn writer(path: &Path) -> File {
    File::options().write(true).open(path).expect("open")
}

fn replace(path: &Path, contents: &str) {
    fs::write(path.with_extension("new"), contents).expect("write");
    fs::rename(path.with_extension("new"), path).expect("rename");
}

/// Calls `look` again and again while `work` runs.
fn meanwhile(work: impl FnOnce() + Send, look: impl Fn()) {
    thread::scope(|scope| {
        let worker = scope.spawn(work);
        while !worker.is_finished() {
            look();
            thread::yield_now();
        }
    });
}

fn every_call_does_what_it_does_on_a_local_file_system(setting: Setting) {
    let expected = script::run_locally();
    for (mode, more) in [(Mode::Strict, "rw"), (Mode::RoLookup, "nodefault_permissions")] {
        let mount = Mounted::with_option(&setting.double(), mode, &format!("{OPTION},{more}"));
        let seen = script::run(mount.path());
        expected.iter().zip(&seen).for_each(|(local, seen)| assert_eq!(local, seen, "{more}"));
        assert_eq!(expected.len(), seen.len());
    }
}

fn own_changes_show_at_once_while_another_thread_looks(setting: Setting) {
    let [here, _] = two(setting);
    let (path, link, directory) = (here.at("f"), here.at("g"), here.at("d"));
    let (reader, file) = (File::open(&path).expect("open"), writer(&path));
    let stat = |path: &Path| fs::metadata(path).expect("stat");
    let shows = |text: &str| {
        assert_eq!((size(&path), contents(&reader)), (text.len() as u64, text.to_owned()));
    };
    let mut program = Locker::with(&path);
    assert_eq!(program.ask("map 3 5"), "ok");
    let mut round = || {
        fs::write(&path, "abc").expect("write");
        shows("abc");
        file.write_all_at(b"CD", 2).expect("write");
        shows("abCD");
        assert_eq!(program.ask("poke 0 m"), "ok");
        shows("mbCD");
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        rustix::fs::fallocate(&file, punch, 1, 1).expect("fallocate");
        shows("m\0CD");
        file.set_len(1).expect("cut");
        shows("m");
        let before = stat(&path);
        rustix::fs::fsetxattr(&file, "user.a", b"b", XattrFlags::empty()).expect("setxattr");
        assert_ne!(stat(&path).ctime_nsec(), before.ctime_nsec());
        fs::hard_link(&path, &link).expect("link");
        fs::create_dir(&directory).expect("mkdir");
        assert_eq!([stat(&path).nlink(), stat(here.path()).nlink()], [2, 3]);
        fs::remove_file(&link).expect("unlink");
        assert_eq!(stat(&path).nlink(), 1);
        fs::remove_dir(&directory).expect("rmdir");
        assert_eq!(stat(here.path()).nlink(), 2);
    };
    meanwhile(
        || (0..10).for_each(|_| round()),
        || assert!(stat(&path).ino() != stat(here.path()).ino()),
    );
}

fn a_repeated_stat_does_not_reach_the_mount(setting: Setting) {
    let [here, there] = two(setting);
    let requests = || [Kind::Lookup, Kind::Getattr].map(|kind| here.stats.count(kind));
    let _pinned = pin(&here.at("f"));
    assert_eq!(size(&here.at("f")), 5);
    let before = requests();
    fs::write(there.at("f"), "second").expect("write");
    assert_eq!((size(&here.at("f")), requests()), (5, before));
}

fn changes_of_others_show_when_the_time_is_over(setting: Setting) {
    let [here, there] = two_with(setting, "actimeo=0.2");
    let file = File::open(here.at("f")).expect("open");
    assert_eq!(contents(&file), "first");
    assert!(!here.at("g").exists());
    fs::write(there.at("f"), "second").expect("write");
    fs::rename(there.at("f"), there.at("g")).expect("rename");
    thread::sleep(Duration::from_millis(250));
    assert_eq!(contents(&file), "second");
    assert_eq!(file.metadata().expect("fstat").len(), 6);
    assert!(!here.at("f").exists() && here.at("g").exists());
}

fn an_open_shows_new_contents_and_attributes(setting: Setting) {
    let [here, there] = two(setting);
    let (path, other) = (here.at("f"), writer(&there.at("f")));
    let modified = other.metadata().and_then(|seen| seen.modified()).expect("mtime");
    other.write_all_at(b"FIRST", 0).expect("write");
    other.set_modified(modified).expect("futimens");
    assert_eq!((read(&path), size(&path)), ("FIRST".to_owned(), 5));

    other.set_permissions(Permissions::from_mode(0o600)).expect("chmod");
    let mode = File::open(&path).and_then(|file| file.metadata()).expect("fstat").mode();
    assert_eq!(mode & 0o777, 0o600);

    other.write_all_at(b"z", 9000).expect("write");
    let mut program = Locker::with(&path);
    assert_eq!(["map 3 9001", "peek 9000"].map(|order| program.ask(order)), ["ok", "ok z"]);
}

fn an_open_or_a_chmod_finds_what_has_replaced_a_file(setting: Setting) {
    let [here, there] = two(setting);
    let (path, other) = (here.at("f"), there.at("f"));
    // The replicas keep the old file while it is open.
    let replaced =
        |contents| File::open(&other).inspect(|_| replace(&other, contents)).expect("open");
    let _old = replaced("again");
    assert_eq!(read(&path), "again");

    let old = replaced("third");
    fs::write(&path, "fourth").expect("write");
    let by_descriptor = format!("/proc/self/fd/{}", old.as_raw_fd());
    assert_eq!([read(by_descriptor.as_ref()), read(&other)], ["again", "fourth"]);

    let _old = replaced("fifth");
    fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("chmod");
    let last = File::open(&other).expect("open");
    assert_eq!(last.metadata().expect("fstat").mode() & 0o777, 0o600);

    fs::remove_file(&other).expect("unlink");
    assert_eq!(File::open(&path).expect_err("removed").kind(), ErrorKind::NotFound);

    fs::create_dir(here.at("d")).expect("mkdir");
    let renew = || {
        fs::remove_dir_all(there.at("d")).expect("remove");
        fs::create_dir(there.at("d")).expect("mkdir");
        fs::write(there.at("d/f"), "new").expect("write");
    };
    renew();
    assert_eq!(read(&here.at("d/f")), "new");
    renew();
    assert_eq!(fs::read_dir(here.at("d")).expect("opendir").count(), 1);
}

fn a_file_that_is_replaced_again_and_again_can_always_be_opened(setting: Setting) {
    let [here, _] = two(setting);
    let path = here.at("f");
    meanwhile(
        || (0..50).for_each(|_| replace(&path, "first")),
        || assert_eq!(read(&path), "first"),
    );
}

fn empty_files_are_never_stale_nor_are_new_names_with_a_cache(setting: Setting) {
    let [here, there] = two(setting);
    let (path, other) = (here.at("journal"), there.at("journal"));
    assert!(!path.exists());
    let _old = File::create(&other).expect("create");
    assert_eq!(path.exists(), setting != Setting::Uncached);
    assert_eq!(fs::read_dir(here.path()).expect("opendir").count(), 2);
    assert_eq!(size(&path), 0);
    replace(&other, "hot");
    assert_eq!(size(&path), 3);
    writer(&path).set_len(0).expect("cut");
    assert_eq!(size(&path), 0);
    fs::write(&other, "hot").expect("write");
    assert_eq!(size(&path), 3);
}

fn a_lock_shows_new_contents_and_attributes(setting: Setting) {
    for [take, leave, share] in [
        ["set 3 w 0 0", "set 3 u 0 0", "set 3 r 0 0"],
        ["ofd-wait 3 w 0 0", "ofd-set 3 r 0 0", "ofd-wait 3 r 0 0"],
        ["flock 3 2", "flock 3 8", "flock 3 1"],
    ] {
        let [here, there] = two(setting);
        let file = File::open(here.at("f")).expect("open");
        let [mut reader, mut other] = [&here, &there].map(|mount| Locker::with(&mount.at("f")));
        assert_eq!([contents(&file), reader.ask("fstat 3")], ["first", "ok 5"]);
        assert_eq!([take, "cut 3 4"].map(|order| other.ask(order)), ["ok"; 2]);
        writer(&there.at("f")).write_all_at(b"F", 0).expect("write");
        assert_eq!(other.ask(leave), "ok");
        assert_eq!([share, "fstat 3"].map(|order| reader.ask(order)), ["ok", "ok 4"], "{take}");
        assert_eq!(contents(&file), "Firs");
    }
}

fn appends_go_to_the_true_end(setting: Setting) {
    let mounts = two(setting);
    let open = |mount: &Mounted| File::options().read(true).append(true).open(mount.at("f"));
    let files = mounts.each_ref().map(|mount| open(mount).expect("open"));
    let mut expected = "first".to_owned();
    for (mut file, text) in files.iter().cycle().zip(["a", "bb", "c", "dd"]) {
        file.write_all(text.as_bytes()).expect("append");
        expected += text;
        assert_eq!(contents(file), expected);
        assert_eq!(file.metadata().expect("fstat").len(), expected.len() as u64);
    }
}

#[test]
fn contents_are_stale_only_without_a_cache_and_without_o_direct() {
    need_fuse!();
    for (setting, flags, expected) in [
        (Setting::Uncached, OFlags::empty(), "first"),
        (Setting::Uncached, OFlags::DIRECT, "second"),
        (Setting::New, OFlags::empty(), "second"),
    ] {
        let [here, there] = two(setting);
        let file = rustix::fs::open(here.at("f"), flags, rustix::fs::Mode::empty()).expect("open");
        fs::write(there.at("f"), "second").expect("write");
        assert_eq!(contents(&file.into()), expected);
    }
}

#[test]
fn without_a_cache_reading_a_small_file_again_costs_only_the_open() {
    need_fuse!();
    for mode in Setting::Uncached.modes() {
        let double = Setting::Uncached.double();
        let mount = Mounted::with_option(&double, mode, OPTION);
        let text = "x".repeat(KEPT_BYTES / 2);
        let operations = || <[u64; 2]>::from(double.counts()).iter().sum::<u64>();
        let cost = |name| {
            let before = operations();
            assert!(read(&mount.at(name)) == text);
            operations() - before
        };
        fs::create_dir(mount.at("d")).expect("mkdir");
        let _pinned = ["d/a", "d/b", "d/c"].map(|name| {
            fs::write(mount.at(name), &text).expect("write");
            pin(&mount.at(name))
        });
        assert_eq!(["d/b", "d/c"].map(cost), [1, 1], "{mode}");
        let atime = || fs::metadata(mount.at("d/a")).and_then(|seen| seen.accessed()).ok();
        let before = atime();
        assert!(cost("d/a") > 1, "{mode}: there is memory for two");
        assert_eq!(atime() == before, mode == Mode::RoLookup);
        assert_eq!(cost("d/a"), 1, "{mode}");
    }
}

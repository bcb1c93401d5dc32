//! A mount that caches updates atime after a read. No later change may show that.

use std::fs::{self, File, FileTimes};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bftfs_mount::session::Mode;
use rustix::fs::{Dir, OFlags, copy_file_range};

use crate::double::Double;
use crate::mounted::{Mounted, need_fuse};
use crate::setting::{Setting, in_every_setting};

fn long_ago() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1000)
}

fn set_atime(path: &Path) {
    let times = FileTimes::new().set_accessed(long_ago());
    File::open(path).and_then(|file| file.set_times(times)).expect("futimens");
}

/// The times of last access and modification.
fn times(path: &Path) -> (SystemTime, SystemTime) {
    let seen = fs::metadata(path).expect("stat");
    (seen.accessed().expect("atime"), seen.modified().expect("mtime"))
}

fn append(path: &Path) {
    File::options().append(true).open(path).and_then(|mut it| it.write_all(b"x")).expect("append");
}

fn make_private(path: &Path) {
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).expect("chmod");
}

#[test]
fn a_read_is_older_than_the_changes_that_follow_it() {
    need_fuse!();
    let (mount, _) = Mounted::by_default(&Double::default());
    for directory in [mount.at(""), mount.at("new")] {
        let file = directory.join("f");
        fs::write(&file, b"x").expect("write");
        fs::read(&file).expect("read");
        set_atime(&file);
        assert_eq!(times(&file).0, long_ago(), "{file:?}");
        let changes: [(&Path, &dyn Fn()); 5] = [
            (&file, &|| append(&file)),
            (&file, &|| fs::write(&file, b"x").expect("write")),
            (&directory, &|| fs::write(directory.join("g"), b"").expect("create")),
            (&directory, &|| fs::rename(directory.join("g"), directory.join("h")).expect("rename")),
            (&directory, &|| fs::remove_file(directory.join("h")).expect("unlink")),
        ];
        for (number, (path, change)) in changes.into_iter().enumerate() {
            set_atime(path);
            let read = fs::read(path).map(drop);
            read.or_else(|_| fs::read_dir(path).map(|names| names.for_each(drop))).expect("read");
            change();
            let (atime, mtime) = times(path);
            assert!(long_ago() < atime && atime < mtime, "{path:?}, change {number}");
        }
    }
}

#[test]
fn a_read_is_older_than_the_changes_of_names_that_follow_it() {
    need_fuse!();
    let (mount, _) = Mounted::by_default(&Double::default());
    for directory in [mount.at(""), mount.at("new")] {
        let [first, second, other] = ["first", "second", "other"].map(|it| directory.join(it));
        fs::write(&first, b"x").expect("write");
        let file = File::open(&first).expect("open");
        let changes: [&dyn Fn() -> std::io::Result<()>; 5] = [
            &|| fs::rename(&first, &second),
            &|| fs::hard_link(&second, &first),
            &|| fs::remove_file(&second),
            &|| fs::hard_link(&first, &second),
            &|| fs::write(&other, b"").and_then(|()| fs::rename(&other, &second)),
        ];
        for (number, change) in changes.into_iter().enumerate() {
            file.set_times(FileTimes::new().set_accessed(long_ago())).expect("futimens");
            file.read_exact_at(&mut [0], 0).expect("read");
            change().expect("change");
            let seen = file.metadata().expect("fstat");
            let is_older = (seen.atime(), seen.atime_nsec()) < (seen.ctime(), seen.ctime_nsec());
            assert!(seen.atime() > 1000 && is_older, "{directory:?}, change {number}");
        }
    }
}

#[test]
fn a_read_does_not_undo_what_another_mount_does_to_the_times_afterwards() {
    need_fuse!();
    let double = Double::default();
    let ((here, _), there) = (Mounted::by_default(&double), Mounted::new(&double, Mode::Relatime));
    for change in [set_atime, append, make_private] {
        fs::write(here.at("f"), b"x").expect("write");
        fs::read(here.at("f")).expect("read");
        // Its answer follows that to the question whether an update is due.
        fs::metadata(here.path()).expect("stat");
        change(&there.at("f"));
        let expected = times(&there.at("f"));
        assert_eq!(times(&here.at("f")), expected);
    }
}

in_every_setting! {
    o_noatime_leaves_the_time_of_last_access,
    a_file_keeps_its_birth_time,
}

fn o_noatime_leaves_the_time_of_last_access(setting: Setting) {
    for mode in setting.modes().into_iter().filter(|mode| *mode != Mode::RoLookup) {
        let mount = Mounted::new(&setting.double(), mode);
        let (file, directory) = (mount.at("f"), mount.at("d"));
        fs::write(&file, b"contents").and_then(|()| fs::create_dir(&directory)).expect("make");
        let copy = File::create(mount.at("copy")).expect("create");
        let uses: [(&Path, &dyn Fn(File)); 3] = [
            (&file, &|file| file.read_exact_at(&mut [0; 8], 0).expect("read")),
            (&file, &|file| assert_eq!(copy_file_range(file, None, &copy, None, 8), Ok(8))),
            (&directory, &|directory| assert_eq!(Dir::new(directory).expect("list").count(), 2)),
        ];
        for (number, (path, read)) in uses.into_iter().enumerate() {
            for flags in [OFlags::NOATIME, OFlags::empty()] {
                set_atime(path);
                read(rustix::fs::open(path, flags, 0.into()).expect("open").into());
                assert_eq!(times(path).0 == long_ago(), !flags.is_empty(), "{mode} {number}");
            }
        }
        set_atime(&file);
        let later = File::open(&file).expect("open");
        rustix::fs::fcntl_setfl(&later, OFlags::NOATIME).expect("fcntl");
        uses[0].1(later);
        assert_eq!(times(&file).0, long_ago(), "{mode}");
    }
}

fn a_file_keeps_its_birth_time(setting: Setting) {
    let double = setting.double();
    let [here, there] = [(); 2].map(|()| Mounted::new(&double, Mode::Relatime));
    let made = File::create(here.at("f")).and_then(|file| file.metadata()).expect("create");
    append(&here.at("f"));
    assert_eq!(made.created().ok(), made.modified().ok(), "it needs Linux 6.6");
    let seen = fs::metadata(there.at("f")).expect("stat");
    assert!(seen.created().expect("btime") < seen.modified().expect("mtime"));
}

//! A mount that caches updates atime after a read. No later change may show that.

use std::fs::{self, File, FileTimes};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bftfs_mount::session::Mode;

use crate::double::Double;
use crate::mounted::{Mounted, has_fuse};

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
    if !has_fuse() {
        return;
    }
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
    if !has_fuse() {
        return;
    }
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
    if !has_fuse() {
        return;
    }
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

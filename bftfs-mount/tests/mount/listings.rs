//! Directories that are opened some time before they are listed.

use std::fs::{self, File, FileTimes};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bftfs_mount::session::Mode;
use rustix::fs::Dir;

use crate::double::Double;
use crate::mounted::{Mounted, need_fuse};

fn files(directory: &mut Dir) -> Vec<String> {
    directory.rewind();
    let names = directory.map(|entry| entry.expect("readdir").file_name().to_owned());
    let names = names.map(|name| name.into_string().expect("UTF-8"));
    names.filter(|name| name.starts_with("file")).collect()
}

/// Opens a directory as `listed`, and changes it as `changed` before each listing.
fn list_after_changes(listed: &Path, changed: &Path) {
    fs::write(changed.join("file0"), b"").expect("create");
    let mut directory = Dir::new(File::open(listed).expect("open")).expect("a directory");
    for (old, new) in [("file0", "file1"), ("file1", "file2")] {
        fs::rename(changed.join(old), changed.join(new)).expect("rename");
        assert_eq!(files(&mut directory), [new], "{listed:?} {changed:?}");
    }
    fs::remove_file(changed.join("file2")).expect("unlink");
}

#[test]
fn a_listing_is_not_older_than_its_start() {
    need_fuse!();
    let double = Double::default();
    let (mount, _) = Mounted::by_default(&double);
    let other = Mounted::new(&double, Mode::RoLookup);
    for place in ["", "new"] {
        list_after_changes(&mount.at(place), &mount.at(place));
    }
    list_after_changes(mount.path(), other.path());
    list_after_changes(other.path(), mount.path());
}

#[test]
fn only_listing_a_directory_moves_its_atime() {
    need_fuse!();
    let (mount, _) = Mounted::by_default(&Double::default());
    for place in ["new", ""] {
        let path = mount.at(place);
        let atime = || fs::metadata(&path).expect("stat").atime();
        let long_ago = FileTimes::new().set_accessed(UNIX_EPOCH + Duration::from_secs(1000));
        File::open(&path).expect("open").set_times(long_ago).expect("futimens");
        drop(File::open(&path).expect("open"));
        assert_eq!(atime(), 1000, "{place}");
        fs::read_dir(&path).expect("open").for_each(drop);
        assert!(atime() > 1000, "{place}");
    }
}

#[test]
fn a_listing_has_the_directories_that_another_mount_holds_also_with_rdirplus() {
    need_fuse!();
    let double = Double::default();
    let (_holder, behind) = Mounted::by_default(&double);
    let other = Mounted::with_option(&double, Mode::Relatime, "rdirplus");
    let listed = fs::read_dir(other.path()).expect("opendir");
    let names: Vec<_> = listed.map(|entry| entry.expect("readdir").file_name()).collect();
    assert_eq!(names, ["new"]);
    assert_eq!(behind.status().delegations, 1);
}

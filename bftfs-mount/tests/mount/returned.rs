//! What the replicas have when a call in a delegated directory returns, without `-o write_behind`.

use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{
    FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown, symlink,
};
use std::time::SystemTime;
use std::{io, thread};

use bftfs_fs::Ino;
use bftfs_mount::session::Mode;
use rustix::fs::{OFlags, XattrFlags, fremovexattr, fsetxattr};

use crate::double::Double;
use crate::locker::Locker;
use crate::mounted::{Mounted, need_fuse};
use crate::syncs::{CHANGES, open};
use crate::volume::{BOTH, ROOT, call};

/// A call that changes an attribute other than the size.
type Attribute = (&'static str, fn(&File) -> io::Result<()>);

const ATTRIBUTES: [Attribute; 5] = [
    ("chmod", |file| file.set_permissions(Permissions::from_mode(0o640))),
    ("chown", |file| fchown(file, Some(0), Some(7))),
    ("utimens", |file| file.set_modified(SystemTime::UNIX_EPOCH)),
    ("setxattr", |file| Ok(fsetxattr(file, "user.a", b"b", XattrFlags::empty())?)),
    ("removexattr", |file| Ok(fremovexattr(file, "user.a")?)),
];

/// For each of [`ATTRIBUTES`], whether it is unsent when it has returned.
fn are_unsent(mount: &Mounted, file: &File) -> [bool; 5] {
    ATTRIBUTES.map(|(what, change)| {
        let before = mount.behind.status().unsent;
        change(file).expect(what);
        mount.behind.status().unsent > before
    })
}

#[test]
fn of_the_changes_of_names_and_contents_only_a_write_is_unsent() {
    need_fuse!();
    let (mount, behind) = Mounted::by_default(&Double::default());
    let [d, f, g, h, s] = ["d", "f", "g", "h", "s"].map(|name| mount.at(&format!("new/{name}")));
    let is_sent = |what: &str| assert_eq!(behind.status().unsent, 0, "{what}");
    let file = open(&f, OFlags::empty());
    is_sent("create");
    for (what, change) in CHANGES {
        change(&file).expect(what);
        assert_eq!(behind.status().unsent > 0, what == "write", "{what}");
    }
    let synced = open(&f, OFlags::SYNC);
    synced.write_all_at(b"text", 0).expect("write");
    is_sent("write with O_SYNC");
    let calls: [(&str, &dyn Fn() -> io::Result<()>); 8] = [
        ("close", &|| file.try_clone().map(drop)),
        ("open with O_TRUNC", &|| File::create(&f).map(drop)),
        ("link", &|| fs::hard_link(&f, &g)),
        ("rename", &|| fs::rename(&g, &h)),
        ("unlink", &|| fs::remove_file(&h)),
        ("symlink", &|| symlink("f", &s)),
        ("mkdir", &|| fs::create_dir(&d)),
        ("rmdir", &|| fs::remove_dir(&d)),
    ];
    for (at, (what, call)) in calls.into_iter().enumerate() {
        // These concern the file, so they send its earlier writes too.
        if at < 5 {
            file.write_all_at(b"text", 0).expect("write");
            assert!(behind.status().unsent > 0, "the write before {what}");
        }
        call().expect(what);
        is_sent(what);
    }
    assert_eq!(behind.status().delegations, 1);
}

#[test]
fn a_thread_does_not_wait_for_the_attributes_of_its_new_file_until_it_closes_a_descriptor() {
    need_fuse!();
    let (mount, behind) = Mounted::by_default(&Double::default());
    let mut unnamed = File::options();
    unnamed.write(true).custom_flags(OFlags::TMPFILE.bits().cast_signed());
    for file in [File::create(mount.at("new/f")), unnamed.open(mount.at("new"))] {
        let file = file.expect("create");
        assert_eq!(are_unsent(&mount, &file), [true; 5]);
        drop(file.try_clone().expect("dup"));
        assert_eq!(behind.status().unsent, 0);
        assert_eq!(are_unsent(&mount, &file), [false; 5]);
    }
}

#[test]
fn all_other_changes_of_attributes_wait() {
    need_fuse!();
    let (mount, behind) = Mounted::by_default(&Double::default());
    let file = File::create(mount.at("new/f")).expect("create");
    let of_other = thread::scope(|scope| scope.spawn(|| are_unsent(&mount, &file)).join());
    assert_eq!(of_other.expect("no panic"), [false; 5], "another thread");
    assert_eq!(are_unsent(&mount, &file), [true; 5], "its creator, still");
    drop(file);
    let file = File::create(mount.at("new/f")).expect("open");
    assert_eq!(are_unsent(&mount, &file), [false; 5], "it is not new");

    // Threads outside the PID namespace all have the number 0.
    let (volume, parent) = (&mount.volume, fs::metadata(mount.at("new")).expect("stat").ino());
    let (made, _) =
        call(|then| volume.create(ROOT, parent, b"g", 0o644, BOTH, then)).expect("create");
    let set = bftfs_fs::SetAttributes { mode: Some(0o600), ..Default::default() };
    call(|then| volume.setattr(ROOT, made.ino.0, None, set, then)).expect("chmod");
    assert_eq!(behind.status().unsent, 0);
}

#[test]
fn pages_of_a_mapping_are_sent_when_the_kernel_has_written_them_back() {
    need_fuse!();
    let (mount, behind) = Mounted::by_default(&Double::default());
    fs::write(mount.at("new/f"), b"....").expect("write");
    let mut program = Locker::with(&mount.at("new/f"));
    let before = behind.status().local;
    // A read has the page written back, and unlike msync(2) asks for no sync.
    for order in ["map 3 4", "poke 0 A", "read 3"] {
        assert_eq!(program.ask(order), "ok", "{order}");
    }
    assert!(behind.status().local > before);
    assert_eq!(behind.status().unsent, 0);
    assert_eq!(fs::read(mount.at("new/f")).expect("read"), b"A...");
}

#[test]
fn a_write_through_the_page_cache_is_sent_by_the_close() {
    need_fuse!();
    let (mount, behind) = Mounted::delegating(&Double::default(), "page_cache");
    let mut file = File::create(mount.at("new/f")).expect("create");
    file.write_all(b"text").expect("write");
    assert!(behind.status().unsent > 0);
    drop(file);
    assert_eq!(behind.status().unsent, 0);
}

#[test]
fn after_the_end_of_a_delegation_writes_are_sent_again_but_not_over_newer_data() {
    need_fuse!();
    let double = Double::default();
    let (mount, behind) = Mounted::by_default(&double);
    let directory = Ino(fs::metadata(mount.at("new")).expect("stat").ino());
    let mut log = open(&mount.at("new/log"), OFlags::APPEND);
    let [own, shared] = ["new/own", "new/shared"].map(|it| open(&mount.at(it), OFlags::empty()));
    log.write_all(b"late ").expect("append");
    own.write_all_at(b"late", 0).and_then(|()| shared.write_all_at(b"late", 0)).expect("write");
    assert_eq!(behind.status().unsent, 3);
    double.reclaim(directory);
    let there = Mounted::new(&double, Mode::Relatime);
    fs::write(there.at("new/log"), b"other ").expect("write");
    fs::write(there.at("new/shared"), b"other").expect("write");
    // A sync fails if anything is lost while it waits.
    rustix::fs::statvfs(mount.path()).expect("statfs waits for the log");
    let errors = [log, own, shared].map(|file| rustix::fs::fsync(file).err());
    assert_eq!(errors, [None, None, Some(rustix::io::Errno::IO)]);
    let read = |name| fs::read_to_string(there.at(name)).expect("read");
    assert_eq!(["new/log", "new/own", "new/shared"].map(read), ["other late ", "late", "other"]);
    assert_eq!(behind.status().lost, 1);
}

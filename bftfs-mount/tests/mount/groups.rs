//! Callers that change their supplementary groups, or whose groups the mount cannot see.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::Path;
use std::process::Command;

use bftfs_fs::{GROUPS_MAX, ROOT, SetAttributes, SetTime, XattrMode, access};
use bftfs_mount::calls::{OpenHow, Requester};
use bftfs_mount::session::{Error, Mode};
use rustix::fs::{XattrFlags, setxattr};

use crate::double::Double;
use crate::kernel::chmod;
use crate::mounted::{Mounted, need_fuse};
use crate::script::xattr::acl;
use crate::volume::call;

const GROUP: u32 = 2002;
/// A process of another PID namespace.
const UNSEEN: Requester = Requester { pid: 0, uid: 1001, gid: 1001 };

/// Makes a file of root and [`GROUP`], or a directory if `name` ends with a slash.
fn make(mount: &Mounted, name: &str, mode: u32) -> u64 {
    let path = mount.at(name);
    if name.ends_with('/') { fs::create_dir(&path) } else { fs::write(&path, "") }.expect(name);
    chown(&path, None, Some(GROUP)).expect("chown");
    chmod(&path, mode);
    fs::metadata(path).expect("stat").ino()
}

/// Runs a script as user 1001 with these groups, and with the right to change them.
fn run(directory: &Path, groups: &str, script: &str) -> String {
    let output = Command::new("setpriv")
        .args(["--reuid=1001", "--regid=1001", "--groups", groups])
        .args(["--inh-caps=+setgid", "--ambient-caps=+setgid", "sh", "-c", script])
        .current_dir(directory)
        .output()
        .expect("setpriv (util-linux) runs");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn each_call_has_the_groups_that_its_thread_has_then() {
    need_fuse!();
    let (mount, _) = Mounted::by_default(&Double::default());
    for place in ["", "new/"] {
        for (name, mode) in [("for", 0o640), ("against", 0o604), ("d/", 0o750), ("d/f", 0o644)] {
            make(&mount, &format!("{place}{name}"), mode);
        }
        // Without a new process, and the lookup first.
        let tries =
            "test -e d/f && echo search; for f in for against; do true <$f && echo $f; done";
        let script = format!("{tries}; echo -; exec setpriv --clear-groups sh -c '{tries}'");
        assert_eq!(run(&mount.at(place), "2002", &script), "search\nfor\n-\nagainst\n", "{place}");
    }
}

#[test]
fn a_group_beyond_those_that_a_call_can_carry_still_denies() {
    need_fuse!();
    let mount = Mounted::new(&Double::default(), Mode::Relatime);
    make(&mount, "against", 0o604);
    make(&mount, "all", 0o644);
    let groups: Vec<_> = (0..=GROUP).rev().take(GROUPS_MAX + 1).map(|it| it.to_string()).collect();
    let script = "for f in against all; do true <$f && echo $f; done";
    assert_eq!(run(mount.path(), &groups.join(","), script), "all\n");
}

/// Each call that needs a permission, on files whose group may do all or nothing. Others may do
/// all.
fn try_all(mount: &Mounted, who: Requester, is_denied: bool) -> Vec<Result<(), Error>> {
    let (volume, top) = (&mount.volume, format!("{}-{is_denied}/", who.pid));
    let mode = if is_denied { 0o707 } else { 0o777 };
    let make = |name: &str, mode| make(mount, &format!("{top}{name}"), mode);
    let (open, d, f) = (make("", 0o777), make("d/", mode), make("f", mode));
    for name in ["d/a", "d/b", "d/c", "d/e/", "g", "to/"] {
        make(name, 0o777);
    }
    let to = make("to/to/", 0o777);
    make("moved/", mode);
    make("swapped/", mode);
    make("to/to/file", 0o777);
    let how = |mask, truncate| OpenHow { mask, truncate, ..OpenHow::default() };
    let (read, now, none) =
        (how(access::READ, false), Some(SetTime::Now), SetAttributes::default());
    let set = |set| call(|then| volume.setattr(who, f, None, set, then)).map(drop);
    vec![
        call(|then| volume.lookup(who, d, b"a", then)).map(drop),
        call(|then| volume.opendir(who, d, read, then)).map(drop),
        call(|then| volume.open(who, f, read, then)).map(drop),
        call(|then| volume.open(who, f, how(0, true), then)).map(drop),
        call(|then| volume.access(who, f, access::WRITE, then)),
        call(|then| volume.create(who, d, b"new", 0o644, read, then)).map(drop),
        call(|then| volume.create(who, open, b"f", 0o644, read, then)).map(drop),
        call(|then| volume.tmpfile(who, d, 0o644, read, then)).map(drop),
        call(|then| volume.mknod(who, d, b"node", (bftfs_fs::FileType::Regular, 0o644), 0, then))
            .map(drop),
        call(|then| volume.mkdir(who, d, b"dir", 0o755, then)).map(drop),
        call(|then| volume.symlink(who, d, b"symlink", b"target", then)).map(drop),
        call(|then| volume.link(who, f, d, b"link", then)).map(drop),
        call(|then| volume.unlink(who, d, b"a", then)),
        call(|then| volume.rmdir(who, d, b"e", then)),
        call(|then| volume.rename(who, (d, b"b"), (d, b"b2"), 0, then)),
        call(|then| volume.rename(who, (d, b"c"), (open, b"c"), 0, then)),
        call(|then| volume.rename(who, (open, b"g"), (d, b"g"), 0, then)),
        call(|then| volume.rename(who, (open, b"moved"), (to, b"moved"), 0, then)),
        call(|then| volume.rename(who, (to, b"file"), (open, b"swapped"), 2, then)),
        set(SetAttributes { size: Some(1), ..none }),
        set(SetAttributes { atime: now, mtime: now, ..none }),
        call(|then| volume.setxattr(who, f, b"user.a", b"b", XattrMode::Set, then)),
        call(|then| volume.getxattr(who, f, b"user.a", then)).map(drop),
        call(|then| volume.removexattr(who, f, b"user.a", then)),
    ]
}

#[test]
fn a_caller_with_unknown_groups_gets_nothing_that_a_group_could_deny() {
    need_fuse!();
    let mount = Mounted::with_option(&Double::default(), Mode::Relatime, "nodefault_permissions");
    // The kernel acts for another user than `/proc` shows, as in a thread of its NFS server.
    let lent = Requester { pid: std::process::id(), ..UNSEEN };
    for who in [UNSEEN, lent] {
        for (is_denied, expected) in [(true, Err(Error::ACCESS)), (false, Ok(()))] {
            let results = try_all(&mount, who, is_denied);
            assert_eq!(results, vec![expected; results.len()], "{who:?}");
        }
    }
}

#[test]
fn nor_what_an_entry_of_an_acl_could_deny() {
    const NO_ID: u32 = u32::MAX;
    need_fuse!();
    let (mount, _) = Mounted::delegating(&Double::default(), "nodefault_permissions");
    let ino = make(&mount, "new/f", 0o644);
    // An entry for a user, one for a group, the mask, and whether the file may be read.
    for (user, group, mask, expected) in [
        ((7, 0), (8, 4), 4, Ok(())),
        ((7, 4), (8, 0), 4, Err(Error::ACCESS)),
        ((7, 4), (8, 4), 2, Err(Error::ACCESS)),
        ((UNSEEN.uid, 4), (8, 0), 4, Ok(())),
        ((7, 0), (UNSEEN.gid, 4), 4, Ok(())),
    ] {
        let entries = [
            (0x01, 6, NO_ID),
            (0x02, user.1, user.0),
            (0x04, if group.0 == UNSEEN.gid { 0 } else { 4 }, NO_ID),
            (0x08, group.1, group.0),
            (0x10, mask, NO_ID),
            (0x20, 4, NO_ID),
        ];
        setxattr(mount.at("new/f"), "system.posix_acl_access", &acl(&entries), XattrFlags::empty())
            .expect("setfacl");
        let seen = call(|then| mount.volume.access(UNSEEN, ino, access::READ, then));
        assert_eq!(seen, expected, "{entries:?}");
    }
}

/// The kernel checks only the directories that are above it now.
#[test]
fn nor_the_snapshots_of_a_directory_below_the_root() {
    need_fuse!();
    let mount = Mounted::new(&Double::default(), Mode::Relatime);
    mount.behind.files(|files| files.show_snapshots("past".into()));
    let find = |parent, name: &[u8]| call(|then| mount.volume.lookup(UNSEEN, parent, name, then));
    for (directory, error) in [(ROOT.0, Error::NOENT), (make(&mount, "d/", 0o755), Error::ACCESS)] {
        let list = find(directory, b"past").expect("it always exists");
        assert_eq!(find(list.ino.0, b"first").err(), Some(error));
    }
}

//! Programs lose set-ID bits and capabilities, and open files keep their rights, as on a local file
//! system.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;

use bftfs_fs::{Allocation, SetAttributes, access};
use bftfs_mount::calls::{OpenHow, Requester, WriteTo};
use bftfs_mount::session::{Error, Mode};
use rustix::fs::{XattrFlags, getxattr, setxattr};

use crate::kernel::{as_user, chmod};
use crate::mounted::Mounted;
use crate::setting::{Setting, in_every_setting};
use crate::volume::call;

in_every_setting! {
    programs_lose_their_rights_as_on_a_local_file_system,
    an_owner_lists_only_what_it_may_read,
    an_open_file_keeps_its_rights,
}

const CAPABILITY: &str = "security.capability";
/// CAP_NET_RAW, permitted and effective (`struct vfs_cap_data`).
const NET_RAW: [u8; 20] = [1, 0, 0, 2, 0, 32, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// Changes that user 1001 makes to programs that it owns or may write.
const CHANGES: [&str; 7] = [
    "echo x >> program",
    "echo x > program",
    "truncate -s 1 program",
    "fallocate -l 9 program",
    "fallocate -p -l 4096 program",
    "cp source program",
    "chgrp 2002 program",
];

/// The result of a change to a program in `root`: whether it succeeded, the mode of the program,
/// and whether it has a capability.
fn lose(root: &Path, owner: u32, mode: u32, change: &str) -> (String, u32, bool) {
    let program = root.join("program");
    fs::write(&program, vec![b'x'; 65536]).expect("write");
    chown(&program, Some(owner), Some(owner)).expect("chown");
    chmod(&program, mode);
    setxattr(&program, CAPABILITY, &NET_RAW, XattrFlags::empty()).expect("setcap");
    let said = if change.is_empty() {
        format!("{:?}", chown(&program, None, None))
    } else {
        as_user(root, &format!("({change}) 2>/dev/null; echo $?"))
    };
    let has = getxattr(&program, CAPABILITY, &mut [0; 64]).is_ok();
    let after = fs::metadata(&program).expect("stat").mode();
    fs::remove_file(program).expect("unlink");
    (said, after, has)
}

fn programs_lose_their_rights_as_on_a_local_file_system(setting: Setting) {
    let local = tempfile::tempdir().expect("temporary directory");
    let mount = Mounted::new(&setting.double(), Mode::Relatime);
    let roots = [local.path(), mount.path()];
    for root in roots {
        chmod(root, 0o777);
        fs::write(root.join("source"), "source").expect("write");
        chmod(&root.join("source"), 0o644);
    }
    for change in CHANGES.into_iter().chain([""]) {
        for (owner, mode) in [(1001, 0o755), (1001, 0o6755), (0, 0o777), (0, 0o6777), (0, 0o755)] {
            let [expected, seen] = roots.map(|root| lose(root, owner, mode, change));
            assert_eq!(expected, seen, "left: local; {change:?}, owner {owner}, mode {mode:o}");
        }
    }
}

fn an_owner_lists_only_what_it_may_read(setting: Setting) {
    let double = setting.double();
    let (maker, mount) =
        (Mounted::new(&double, Mode::Strict), Mounted::new(&double, Mode::Relatime));
    for (mode, status) in [(0o300, "2"), (0o000, "2"), (0o500, "0")] {
        let dir = maker.at(&mode.to_string());
        fs::create_dir(&dir).expect("mkdir");
        chown(&dir, Some(1001), Some(1001)).expect("chown");
        chmod(&dir, mode);
        let said = as_user(mount.path(), &format!("ls {mode} 2>/dev/null; echo $?"));
        assert_eq!(said.trim(), status, "mode {mode:o}");
    }
}

fn an_open_file_keeps_its_rights(setting: Setting) {
    let mount = Mounted::new(&setting.double(), Mode::Relatime);
    fs::create_dir(mount.at("d")).expect("mkdir");
    let (path, user) = (mount.at("d/f"), Requester { pid: 0, uid: 7, gid: 7 });
    fs::write(&path, "text").expect("write");
    chmod(&path, 0o666);
    let (volume, ino) = (&mount.volume, fs::metadata(&path).expect("stat").ino());
    let how = OpenHow { mask: access::READ | access::WRITE, ..OpenHow::default() };
    let open = || call(|then| volume.open(user, ino, how, then));
    let handle = open().expect("open");
    chmod(&path, 0o4700);
    assert_eq!(open(), Err(Error::ACCESS));

    call(|then| volume.write(handle, WriteTo::Offset(0), b"n", then)).expect("write");
    let cut = SetAttributes { size: Some(3), ..SetAttributes::default() };
    call(|then| volume.setattr(user, ino, Some(handle), cut, then)).expect("ftruncate");
    let reserve = Allocation::Reserve { keep_size: false };
    call(|then| volume.allocate(handle, 0, 4, reserve, then)).expect("fallocate");
    assert_eq!(call(|then| volume.read(handle, 0, 9, then)), Ok("nex\0".into()));
    assert_eq!(call(|then| volume.getattr(user, ino, then)).expect("stat").mode, 0o700);
}

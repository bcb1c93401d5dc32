//! Programs lose set-ID bits and capabilities as on a local file system.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;

use bftfs_mount::session::Mode;
use rustix::fs::{XattrFlags, getxattr, setxattr};

use crate::kernel::{as_user, chmod};
use crate::mounted::Mounted;
use crate::setting::{Setting, in_every_setting};

in_every_setting! {
    programs_lose_their_rights_as_on_a_local_file_system,
    an_owner_lists_only_what_it_may_read,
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
            let [mut expected, seen] = roots.map(|root| lose(root, owner, mode, change));
            // Linux's FUSE removes the capability before it requests the change of the group.
            expected.2 &= !(change.starts_with("chgrp") && mode & 0o002 != 0);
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

//! The kernel's own checks of permissions.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use bftfs_mount::session::Mode;

use crate::double::Double;
use crate::kernel::chmod;
use crate::mounted::{Mounted, need_fuse};
use crate::setting::{Setting, in_every_setting};

in_every_setting! {
    the_kernel_guards_files_as_on_a_local_file_system,
    a_guest_can_use_a_working_directory_that_another_mount_removed,
    a_chmod_of_another_mount_counts_at_once,
}

const PRELUDE: &str = r#"
    try() { "$@" >/dev/null 2>&1; echo "$*: $?"; }
    as() { setpriv --reuid "$1" --regid "$1" --clear-groups "${@:2}"; }
"#;

/// Links and files in `sticky` depend on the machine's `fs.protected_*`.
const GUARDS: &str = "
    weak() { setpriv --bounding-set=-all --inh-caps=-all \"$@\"; }
    mkdir -m 1777 sticky; install -o 1001 -m 600 /dev/null private; echo text >public
    mkfifo -m 600 pipe; mknod -m 600 null c 1 3
    as 1001 ln -s ../public sticky/link; as 1001 touch sticky/file
    try weak cat private; try weak chmod 644 private; try weak chown 0 private; try weak cat public
    try as 1002 ln private sticky/hard; try cat sticky/link; try tee sticky/file </dev/null
    try as 1002 sh -c ': <>pipe'; try as 1002 cat null
";

fn run(directory: &Path, script: &str) -> String {
    let mut bash = Command::new("bash");
    let output = bash.args(["-c", &[PRELUDE, script].concat()]).current_dir(directory).output();
    let output = output.expect("bash runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn the_kernel_guards_files_as_on_a_local_file_system(setting: Setting) {
    let local = tempfile::tempdir().expect("temporary directory");
    let mount = Mounted::new(&setting.double(), Mode::Relatime);
    let [expected, seen] = [local.path(), mount.path()].map(|root| {
        chmod(root, 0o755);
        run(root, GUARDS)
    });
    assert!(expected.contains("cat private: 1") && expected.contains("public: 0"), "{expected}");
    assert_eq!(expected, seen);
}

fn a_guest_can_use_a_working_directory_that_another_mount_removed(setting: Setting) {
    let double = setting.double();
    let [here, there] = [(); 2].map(|()| Mounted::new(&double, Mode::Relatime));
    fs::create_dir(here.at("d")).expect("mkdir");
    let script = format!("rmdir {}; try as 1001 ls -a", there.at("d").display());
    assert_eq!(run(&here.at("d"), &script), "as 1001 ls -a: 0\n");
}

fn a_chmod_of_another_mount_counts_at_once(setting: Setting) {
    let double = setting.double();
    let [here, there] = [(); 2].map(|()| Mounted::new(&double, Mode::Relatime));
    fs::create_dir(here.at("d")).expect("mkdir");
    fs::write(here.at("d/f"), "").expect("write");
    for (change, status) in [
        ("chmod 700 .", 1),
        ("setfacl -m u:1001:x .", 0),
        ("chmod 600 f", 1),
        ("setfacl -m u:1001:r f", 0),
        ("setfacl -x u:1001 .", 1),
        ("chown 1001 .", 0),
    ] {
        let script = format!("(cd {} && {change}); try as 1001 cat f", there.at("d").display());
        assert_eq!(run(&here.at("d"), &script), format!("as 1001 cat f: {status}\n"), "{change}");
    }
}

#[test]
fn a_check_of_permissions_does_not_wait_for_an_update_of_atime() {
    const FILES: u64 = 20;
    need_fuse!();
    let double = Double::default();
    let mount = Mounted::with_option(&double, Mode::Relatime, "cache=read");
    let paths = Vec::from_iter((0..FILES).map(|name| mount.at(&name.to_string())));
    paths.iter().for_each(|path| fs::write(path, "text").expect("write"));
    let mut waited = 0;
    for path in &paths {
        fs::read(path).expect("read");
        let before = double.counts().0;
        fs::File::open(path).expect("open");
        waited += u64::from(double.counts().0 > before);
    }
    // The mount cannot always tell what a thread waits for.
    assert!(waited <= FILES / 2, "{waited} opens");
    for found in paths.iter().map(|path| fs::metadata(path).expect("stat")) {
        assert!((found.atime(), found.atime_nsec()) > (found.mtime(), found.mtime_nsec()));
    }
}

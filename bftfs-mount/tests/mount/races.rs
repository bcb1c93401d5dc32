//! Names that several processes create, replace and remove at the same time, through one mount and
//! through two.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::thread;

use bftfs_mount::session::{Completion, Mode};
use rustix::io::Errno;

use crate::effort::rounds;
use crate::mounted::Mounted;
use crate::setting::{Setting, in_every_setting};

in_every_setting! {
    no_handle_is_stale_when_names_change_on_one_mount,
    no_handle_is_stale_when_names_change_on_two_mounts,
    two_mounts_remove_one_tree_at_once,
    a_removed_directory_that_is_open_is_empty,
    a_removed_working_directory_is_empty,
    a_removed_pipe_has_no_links,
}

/// How often each thread repeats its action.
const ROUNDS: u32 = 400;

type Act = fn(&Path, usize) -> io::Result<()>;

/// Runs all `acts` in parallel, through both mounts. None may get ESTALE, or fail to find a name
/// that is replaced but never removed.
fn race(what: &str, mounts: [&Path; 2], acts: &[Act]) {
    thread::scope(|scope| {
        for (act, mount) in acts.iter().flat_map(|act| mounts.map(|mount| (act, mount))) {
            scope.spawn(move || {
                for round in 0..rounds(ROUNDS) as usize {
                    if let Err(error) = act(mount, round) {
                        let stale = error.raw_os_error() == Some(Errno::STALE.raw_os_error());
                        assert!(!stale, "{what}: {error} in round {round}");
                    }
                }
            });
        }
    });
}

/// A name that only this thread uses.
fn own(mount: &Path) -> std::path::PathBuf {
    mount.join(format!("{:?}", thread::current().id()))
}

fn there(result: io::Result<()>) -> io::Result<()> {
    result.inspect_err(|error| {
        assert_ne!(error.kind(), ErrorKind::NotFound, "the name always exists");
    })
}

fn race_all(mounts: [&Path; 2]) {
    race(
        "files made and removed",
        mounts,
        &[
            |mount, _| {
                let mut open = OpenOptions::new();
                open.read(true)
                    .write(true)
                    .create(true)
                    .truncate(false)
                    .open(mount.join("f"))
                    .map(drop)
            },
            |mount, _| fs::remove_file(mount.join("f")),
            |mount, _| fs::metadata(mount.join("f")).map(drop),
        ],
    );
    fs::write(mounts[0].join("v"), "text").expect("write");
    race(
        "a file replaced",
        mounts,
        &[
            |mount, _| there(File::open(mount.join("v")).map(drop)),
            |mount, _| there(fs::metadata(mount.join("v")).map(drop)),
            |mount, _| {
                fs::write(own(mount), "text")?;
                fs::rename(own(mount), mount.join("v"))
            },
        ],
    );
    for name in ["r0", "r1"] {
        fs::create_dir(mounts[0].join(name)).expect("mkdir");
        fs::write(mounts[0].join(name).join("i"), "text").expect("write");
    }
    symlink("r0", mounts[0].join("l")).expect("symlink");
    race(
        "a link swapped",
        mounts,
        &[
            |mount, _| there(fs::read_link(mount.join("l")).map(drop)),
            |mount, _| there(fs::read(mount.join("l/i")).map(drop)),
            |mount, round| {
                symlink(format!("r{}", round % 2), own(mount))?;
                fs::rename(own(mount), mount.join("l"))
            },
        ],
    );
    race(
        "directories made and removed",
        mounts,
        &[
            |mount, _| {
                fs::create_dir_all(mount.join("t/u"))?;
                fs::write(mount.join("t/u/x"), "")?;
                fs::remove_file(mount.join("t/u/x"))?;
                fs::remove_dir(mount.join("t/u"))?;
                fs::remove_dir(mount.join("t"))
            },
            |mount, _| fs::metadata(mount.join("t/u/x")).map(drop),
            |mount, _| fs::read_dir(mount.join("t/u"))?.try_for_each(|entry| entry.map(drop)),
        ],
    );
}

fn no_handle_is_stale_when_names_change_on_one_mount(setting: Setting) {
    let mount = Mounted::new(&setting.double(), Mode::Relatime);
    race_all([mount.path(); 2]);
}

fn no_handle_is_stale_when_names_change_on_two_mounts(setting: Setting) {
    let double = setting.double();
    let [here, there] = [(); 2].map(|()| {
        let mount = Mounted::new(&double, Mode::Relatime);
        mount.volume.session().keep(std::time::Duration::from_secs(1), Completion::new(drop));
        mount
    });
    race_all([here.path(), there.path()]);
}

fn two_mounts_remove_one_tree_at_once(setting: Setting) {
    let double = setting.double();
    let (here, there) =
        (Mounted::new(&double, Mode::Relatime), Mounted::new(&double, Mode::RoLookup));
    for round in 0..5 {
        for i in 0..12 {
            fs::create_dir_all(here.at(&format!("t/{i}/a/b"))).expect("mkdir");
            for name in ["x", "y", "a/b/z"] {
                fs::write(here.at(&format!("t/{i}/{name}")), "").expect("write");
            }
        }
        let remove = |mount: &Mounted| {
            let mut rm = Command::new("rm");
            rm.args(["-rf", "t"]).current_dir(mount.path()).output().expect("rm runs")
        };
        let both = thread::scope(|scope| {
            let running = [&here, &there].map(|mount| scope.spawn(move || remove(mount)));
            running.map(|one| one.join().expect("no panic"))
        });
        for output in both {
            assert!(
                output.status.success() && output.stderr.is_empty(),
                "round {round}: {output:?}"
            );
        }
        assert!(!here.at("t").exists());
    }
}

fn a_removed_directory_that_is_open_is_empty(setting: Setting) {
    let double = setting.double();
    let (here, there) =
        (Mounted::new(&double, Mode::Relatime), Mounted::new(&double, Mode::RoLookup));
    fs::create_dir(here.at("d")).expect("mkdir");
    let open = File::open(here.at("d")).expect("open");
    fs::remove_dir(there.at("d")).expect("rmdir");
    let flags = rustix::fs::OFlags::RDWR | rustix::fs::OFlags::CREATE;
    let made = rustix::fs::openat(&open, "f", flags, 0o600.into()).map(drop);
    assert_eq!(made, Err(Errno::NOENT));
    assert_eq!(rustix::fs::mkdirat(&open, "f", 0o700.into()), Err(Errno::NOENT));
    assert_eq!(rustix::fs::fstat(&open).expect("fstat").st_nlink, 0);
    let mut listing = rustix::fs::Dir::read_from(&open).expect("opened again by itself");
    assert!(listing.next().is_none_or(|entry| entry.is_err_and(|errno| errno == Errno::NOENT)));
}

fn a_removed_pipe_has_no_links(setting: Setting) {
    let double = setting.double();
    let [here, there] = [(); 2].map(|()| Mounted::new(&double, Mode::Relatime));
    for remover in [&here, &there] {
        rustix::fs::mkfifoat(rustix::fs::CWD, here.at("p"), 0o600.into()).expect("mkfifo");
        let pipe = OpenOptions::new().read(true).write(true).open(here.at("p")).expect("open");
        fs::remove_file(remover.at("p")).expect("unlink");
        let links = rustix::fs::fstat(&pipe).map(|seen| seen.st_nlink);
        assert!(matches!(links, Ok(0) | Err(Errno::STALE)), "{links:?}");
    }
}

fn a_removed_working_directory_is_empty(setting: Setting) {
    let double = setting.double();
    let [here, there] = [(); 2].map(|()| Mounted::new(&double, Mode::Relatime));
    for remover in [&here, &there] {
        fs::create_dir(here.at("d")).expect("mkdir");
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"rmdir "$0" && stat -c %h . && ls"#]).arg(remover.at("d"));
        let output = shell.current_dir(here.at("d")).output().expect("sh runs");
        assert!(output.status.success() && output.stdout == b"0\n", "{output:?}");
    }
}

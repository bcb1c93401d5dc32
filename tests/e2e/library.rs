//! The library for programs, beside a mount with the default options and a local directory.

mod costs;
mod large;
mod locks;
mod long;
mod open;
#[expect(dead_code, reason = "its main is not called")]
#[path = "../../bftfs-proto/client/examples/shared_log.rs"]
mod shared_log;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::Result;
use bftfs_client::{Cause, Credentials, Errno, FileError, Files, OpenOptions};
use bftfs_dev::MountMode;

use crate::lab::{Lab, with_cluster};

pub(crate) fn connect(lab: &Lab) -> Result<Files> {
    let [cluster, certificate, key] = lab.cluster.client_files("admin");
    Ok(Files::connect(cluster, certificate, key)?)
}

/// Opens or creates the file `f`, to read and write.
fn open(files: &Files) -> Result<bftfs_client::File, FileError> {
    files.open("f", OpenOptions::new().read(true).write(true).create(true))
}

fn cause<T>(result: Result<T, FileError>) -> Option<Cause> {
    result.err().map(|error| error.cause)
}

#[test]
fn a_program_and_a_mount_see_each_others_changes() {
    with_cluster(4, |lab| {
        let (mount, files) = (lab.mount("mnt", MountMode::Relatime)?, connect(lab)?);
        let (shared, large) = (mount.point().join("new/f"), (0..2_500_000_u32).map(|at| at % 251));
        let large: Vec<u8> = large.map(u8::try_from).collect::<Result<_, _>>()?;
        fs::create_dir(mount.point().join("new"))?;
        fs::write(&shared, "not sent yet")?;
        assert_eq!(files.read("/new/f")?, b"not sent yet");
        files.write("new/f", &large)?;
        assert!(fs::read(&shared)? == large && files.read("new/f")? == large);
        assert!(files.read_at("new/f", 7, 1 << 20)? == large[7..][..1 << 20]);
        fs::write(&shared, "a")?;
        files.append("new/f", "b")?;
        assert_eq!((files.read("new/f")?, fs::read(&shared)?), (b"ab".into(), b"ab".into()));

        let groups = (1 << 30..).take(1024).collect();
        files.as_user(Credentials { groups, ..Credentials::default() }).write("new/g", &large)?;
        let stranger = files.as_user(Credentials { uid: 7, gid: 7, groups: Vec::new() });
        let error = stranger.append("new/f", "c").expect_err("it is root's");
        assert_eq!(error.cause, Cause::Refused(Errno::EACCES));
        assert_eq!(error.to_string(), "cannot write \"new/f\": permission denied");
        Ok(())
    });
}

/// Paths in the tree of [`lay_out`].
const PATHS: [&str; 18] = [
    "f", "f/", "f/x", "d", "d/", "d/x", "d/x/", "d//./e", "d/e/../x", "ld", "ld/", "ld/x",
    "ld/../x", "lf", "loop", "none", "ls", "x/y",
];

fn lay_out(top: &Path) -> io::Result<()> {
    fs::create_dir_all(top.join("d/e"))?;
    fs::write(top.join("f"), "f")?;
    let links = [("ld", "d/e"), ("lf", "f"), ("loop", "loop"), ("none", "d/x"), ("ls", "f/")];
    links.into_iter().try_for_each(|(name, target)| symlink(target, top.join(name)))
}

/// Does one thing with the library and locally. Returns both results.
fn both(what: u8, files: &Files, local: &Path, [a, b]: [&str; 2]) -> [io::Result<String>; 2] {
    let (there, here) = ([a, b].map(|it| format!("/top/{it}")), [a, b].map(|it| local.join(it)));
    let (done, text) = (|()| String::new(), |bytes: Vec<u8>| format!("{bytes:?}"));
    let append = || File::options().create(true).append(true).open(&here[0])?.write_all(b"+");
    let (found, expected) = match what {
        0 => (files.read(&there[0]).map(text), fs::read(&here[0]).map(text)),
        1 => (files.write(&there[0], b).map(done), fs::write(&here[0], b).map(done)),
        2 => (files.append(&there[0], "+").map(done), append().map(done)),
        3 => (files.create_dir(&there[0]).map(done), fs::create_dir(&here[0]).map(done)),
        4 => (files.remove_file(&there[0]).map(done), fs::remove_file(&here[0]).map(done)),
        5 => (files.remove_dir(&there[0]).map(done), fs::remove_dir(&here[0]).map(done)),
        6 => {
            let found = files.rename(&there[0], &there[1]);
            (found.map(done), fs::rename(&here[0], &here[1]).map(done))
        }
        _ => (
            files.list(&there[0]).map(|entries| entries.len().to_string()),
            fs::read_dir(&here[0]).map(|entries| entries.count().to_string()),
        ),
    };
    [found.map_err(io::Error::from), expected]
}

#[test]
fn paths_lead_where_they_do_in_a_local_directory() {
    with_cluster(4, |lab| {
        let (mount, files) = (lab.mount("mnt", MountMode::Relatime)?, connect(lab)?);
        let (mut random, local) =
            (fastrand::Rng::with_seed(1), lab.directory("local")?.join("top"));
        for round in 0..20 {
            for top in [&local, &mount.point().join("top")] {
                lay_out(top)?;
            }
            for _ in 0..25 {
                let (what, paths) = (random.u8(..8), [(); 2].map(|()| PATHS[random.usize(..18)]));
                let results = both(what, &files, &local, paths);
                let [found, expected] = results.map(|result| result.map_err(|error| error.kind()));
                assert_eq!(found, expected, "round {round}, call {what} of {paths:?}");
            }
            files.rename("top", format!("old-{round}"))?;
            fs::remove_dir_all(&local)?;
        }
        Ok(())
    });
}

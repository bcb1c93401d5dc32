//! Open files of the library.

use std::fs;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt as _;
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use bftfs_client::{Cause, Credentials, Errno, Files, LockMode, OpenOptions, Operation, Response};
use bftfs_dev::{MountMode, wait_until};

use super::{PATHS, cause, connect, lay_out, open};
use crate::lab::with_cluster;
use crate::timing::bound;

/// More than two renewals of a session.
const PATIENCE: Duration = Duration::from_secs(60);

fn used_inodes(files: &Files) -> Result<u64> {
    let Response::Statistics(found) = files.ask(Operation::Statfs)? else { bail!("no statistics") };
    Ok(found.used_inodes)
}

#[test]
fn all_options_open_what_they_do_in_a_local_directory() {
    with_cluster(4, |lab| {
        let (mount, files) = (lab.mount("mnt", MountMode::Relatime)?, connect(lab)?);
        for bits in 0..64 {
            let [r, w, a, t, c, n] = [0, 1, 2, 3, 4, 5].map(|bit| bits >> bit & 1 == 1);
            let ours = OpenOptions::new().read(r).write(w).append(a).truncate(t).create(c);
            let mut theirs = fs::OpenOptions::new();
            theirs.read(r).write(w).append(a).truncate(t).create(c).create_new(n);
            let local = lab.directory(&bits.to_string())?;
            lay_out(&local)?;
            lay_out(&mount.point().join(bits.to_string()))?;
            // The dangling link comes before its target is created.
            for path in PATHS.into_iter().rev().chain(["d/."]) {
                let found = files.open(format!("{bits}/{path}"), ours.create_new(n));
                let found = found.and_then(|file| file.metadata()).map_err(io::Error::from);
                let expected = match theirs.open(local.join(path)).and_then(|it| it.metadata()) {
                    Ok(it) if it.is_dir() => Err(io::ErrorKind::IsADirectory),
                    other => other.map(|it| it.len()).map_err(|error| error.kind()),
                };
                let found = found.map(|it| it.size).map_err(|error| error.kind());
                assert_eq!(found, expected, "{path} with {theirs:?}");
            }
        }
        Ok(())
    });
}

/// Makes the call that `seed` chooses. Returns what was read, and the position afterwards.
fn step(mut file: impl Read + Write + Seek, seed: u64) -> Result<(Vec<u8>, u64), io::ErrorKind> {
    let (mut random, mut read) = (fastrand::Rng::with_seed(seed), Vec::new());
    let length = [0, 1, 5000, 70_000][random.usize(..4)];
    let done = match random.u8(..7) {
        0 | 1 => file.write_all(&vec![random.u8(1..); length]),
        2 | 3 => (&mut file).take(length as u64).read_to_end(&mut read).map(drop),
        4 => file.seek(SeekFrom::Start([0, 9000, u64::MAX][random.usize(..3)])).map(drop),
        5 => file.seek_relative(random.i64(-50_000..9000)),
        _ => file.seek(SeekFrom::End(random.i64(-50_000..9000))).map(drop),
    };
    done.and_then(|()| Ok((read, file.stream_position()?))).map_err(|error| error.kind())
}

#[test]
fn reads_writes_and_seeks_do_what_they_do_in_a_local_file() {
    with_cluster(4, |lab| {
        let (files, top) = (connect(lab)?, lab.directory("local")?);
        let mut large = vec![0; 2_500_000];
        fastrand::Rng::with_seed(1).fill(&mut large);
        for (name, append) in [("written", false), ("appended", true)] {
            let options = OpenOptions::new().read(true).write(true).append(append).create(true);
            let mut file = files.open(name, options)?;
            let mut options = fs::OpenOptions::new();
            let mut local =
                options.read(true).write(true).append(append).create(true).open(top.join(name))?;
            for seed in 0..200 {
                assert!(step(&mut file, seed) == step(&local, seed), "{name}, step {seed}");
                if seed % 25 == 0 {
                    file.set_len(300 * seed)?;
                    local.set_len(300 * seed)?;
                }
            }
            file.write_at(&large, 1_000_000)?;
            local.write_all_at(&large, 1_000_000)?;
            file.write_at(large.repeat(2), 3)?;
            local.write_all_at(&large.repeat(2), 3)?;
            file.write_all(&large)?;
            local.write_all(&large)?;
            file.sync_all()?;
            let (atime, mut all) = (file.metadata()?.atime, vec![0; 16 << 20]);
            let count = file.read_at(&mut all, 7)?;
            assert!(all[..count] == fs::read(top.join(name))?[7..], "{name}");
            assert_eq!(file.metadata()?.atime, atime);
            assert_eq!(file.read_at(&mut all, i64::MAX as u64)?, 0);
        }
        Ok(())
    });
}

#[test]
fn a_large_file_has_its_new_size_when_the_call_returns() {
    with_cluster(4, |lab| {
        let files = connect(lab)?;
        files.write("f", vec![1; 48 << 20])?;
        let file = open(&files)?;
        file.set_len(24 << 20)?;
        assert_eq!(file.metadata()?.size, 24 << 20);
        files.open("f", OpenOptions::new().write(true).truncate(true))?;
        assert_eq!(file.metadata()?.size, 0);
        Ok(())
    });
}

#[test]
fn a_file_allows_only_what_it_was_opened_for() {
    with_cluster(4, |lab| {
        let (files, reading) = (connect(lab)?, OpenOptions::new().read(true));
        let writer = files.open("f", OpenOptions::new().write(true).create(true).mode(0o600))?;
        let reader = files.open("f", reading)?;
        let lock = reader.lock_range(.., LockMode::Exclusive);
        for refused in [reader.write_at("x", 0), reader.append(""), reader.set_len(0), lock] {
            assert_eq!(cause(refused), Some(Cause::NotOpenForWriting));
        }
        assert_eq!(cause(writer.lock_range(.., LockMode::Shared)), Some(Cause::NotOpenForReading));
        let error = writer.read_at(&mut [0], 0).expect_err("it only writes");
        assert_eq!(error.to_string(), "cannot read \"f\": it is not open for reading");
        reader.try_lock()?;
        assert_eq!(cause(reader.read_at(&mut [0], u64::MAX)), Some(Errno::EINVAL.into()));
        assert_eq!(cause(writer.write_at("x", u64::MAX)), Some(Errno::EINVAL.into()));
        assert_eq!(cause(writer.write_at("x", i64::MAX as u64)), Some(Errno::EFBIG.into()));
        assert_eq!(cause(writer.set_len(u64::MAX)), Some(Errno::EFBIG.into()));
        let stranger = files.as_user(Credentials { uid: 7, gid: 7, groups: Vec::new() });
        assert_eq!(cause(stranger.open("f", reading)), Some(Errno::EACCES.into()));
        Ok(())
    });
}

#[test]
fn threads_share_the_position_of_a_file_that_outlives_its_files() {
    with_cluster(4, |lab| {
        let file = open(&connect(lab)?)?;
        thread::scope(|scope| {
            for byte in 0..4 {
                let mut file = &file;
                scope.spawn(move || (0..10).for_each(|_| file.write_all(&[byte]).expect("room")));
            }
        });
        let mut written = connect(lab)?.read("f")?;
        written.sort_unstable();
        assert_eq!(written, [[0; 10], [1; 10], [2; 10], [3; 10]].concat());
        Ok(())
    });
}

#[test]
fn a_removed_file_lasts_until_it_is_closed() {
    with_cluster(4, |lab| {
        let (files, other) = (connect(lab)?, connect(lab)?);
        let before = used_inodes(&other)?;
        files.write("g", "")?;
        other.remove_file("g")?;
        assert_eq!(used_inodes(&other)?, before, "programs that open nothing delay nothing");

        let unlinked = open(&files)?;
        files.remove_file("f")?;
        let replaced = open(&files)?;
        files.write("g", "")?;
        files.rename("g", "f")?;
        let unlinked_by_other = open(&files)?;
        other.remove_file("f")?;
        // Once this one is freed, the session has acknowledged all of them.
        other.write("g", "")?;
        other.remove_file("g")?;
        let are_left = |count| used_inodes(&other).is_ok_and(|used| used <= before + count);
        assert!(wait_until(bound(PATIENCE), || are_left(3)));
        for file in [unlinked, replaced, unlinked_by_other] {
            file.append("kept")?;
            assert_eq!((io::read_to_string(&file)?.as_str(), file.metadata()?.nlink), ("kept", 0));
        }
        assert!(wait_until(bound(PATIENCE), || are_left(0)));
        Ok(())
    });
}

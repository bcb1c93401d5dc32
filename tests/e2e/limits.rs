//! The limits of files in `docs/limits.md`, each at its value and just past it.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::MountMode;
use rustix::fs::{CWD, Mode, OFlags, XattrFlags};
use rustix::io::Errno;

use crate::lab::with_cluster;
use crate::locker::Locker;
use crate::memory::peak;

const PAGE: &str = include_str!("../../docs/limits.md");
/// No process needs more for any of this.
const MEMORY_BYTES_MAX: u64 = 256 << 20;
const ENOLCK: &str = "error 37";

/// Tries a limit with this value in an empty directory.
type Trial = fn(&Path, u64) -> Result<()>;

const SIZES: [(&str, Trial); 9] = [
    ("bytes of a name", name),
    ("bytes of a link target", target),
    ("size of a file", size),
    ("bytes of an attribute's name", attribute_name),
    ("bytes of an attribute's value", attribute_value),
    ("attributes of a file", attributes),
    ("entries of an ACL", acl),
    ("groups of a process", groups),
    ("locks of a file", file_locks),
];
const LINKS: [(&str, Trial); 2] =
    [("names of a file", links), ("depth to which a directory is moved", depth)];
const LOCKS: [(&str, Trial); 1] = [("locks of a mount", mount_locks)];

/// The limits of the table "Files", with their values.
fn rows() -> impl Iterator<Item = (&'static str, u64)> {
    let table = PAGE.split("\n## ").find(|section| section.starts_with("Files")).unwrap_or("");
    table.lines().filter_map(|row| {
        let mut cells = row.split('|').map(str::trim).skip(1);
        let (limit, value) = (cells.next()?, cells.next()?);
        let (number, shift) = value.strip_suffix(" KiB").map_or((value, 0), |number| (number, 10));
        Some((limit, number.replace(',', "").parse::<u64>().ok()? << shift))
    })
}

/// Afterwards another mount must see what the first one does.
fn try_limits(trials: &[(&str, Trial)], options: &[&str]) {
    with_cluster(4, |lab| {
        let mount = lab.mount_with("mnt", MountMode::default(), options)?;
        let other = lab.mount_with("other", MountMode::default(), &[])?;
        for (at, (limit, trial)) in trials.iter().enumerate() {
            let (_, most) = rows().find(|(name, _)| name == limit).context("not on the page")?;
            for (age, maker) in [("new", &mount), ("old", &other)] {
                let name = format!("{age}-{at}");
                fs::create_dir(maker.point().join(&name))?;
                let dir = mount.point().join(&name);
                trial(&dir, most).with_context(|| format!("{limit}, in the {age} directory"))?;
                fs::write(dir.join("after"), "written")?;
                File::open(mount.point())?.sync_all()?;
                let seen = other.point().join(&name);
                ensure!(fs::read(seen.join("after"))? == b"written");
                ensure!(seen.metadata()?.size() == dir.metadata()?.size(), "{limit}: other names");
            }
        }
        ensure!(mount.counters()?.other["behind"]["lost"] == 0);
        for pid in lab.cluster.pids().into_iter().chain(mount.process().pid()) {
            ensure!(peak(pid)? < MEMORY_BYTES_MAX, "{} bytes of memory", peak(pid)?);
        }
        Ok(())
    });
}

#[test]
fn every_limit_of_files_is_tried() {
    let mut tried: Vec<_> = SIZES.iter().chain(&LINKS).chain(&LOCKS).map(|it| it.0).collect();
    let mut listed: Vec<_> = rows().map(|(limit, _)| limit).collect();
    tried.sort_unstable();
    listed.sort_unstable();
    assert_eq!(tried, listed);
}

#[test]
fn sizes_and_counts_hold() {
    try_limits(&SIZES, &[]);
}

/// `call` succeeds with `most`, and gives `error` with one more.
fn holds(most: u64, error: Errno, call: impl Fn(usize) -> Result<(), Errno>) -> Result<()> {
    let most = usize::try_from(most)?;
    let results = [call(most), call(most + 1)];
    ensure!(results == [Ok(()), Err(error)], "{results:?}");
    Ok(())
}

fn set(path: &Path, name: &str, value: &[u8]) -> Result<(), Errno> {
    rustix::fs::setxattr(path, name, value, XattrFlags::empty())
}

fn name(dir: &Path, most: u64) -> Result<()> {
    holds(most, Errno::NAMETOOLONG, |n| rustix::fs::mkdir(dir.join("n".repeat(n)), Mode::RWXU))
}

fn target(dir: &Path, most: u64) -> Result<()> {
    holds(most, Errno::NAMETOOLONG, |n| rustix::fs::symlink("t".repeat(n), dir.join(n.to_string())))
}

fn size(dir: &Path, most: u64) -> Result<()> {
    let file = File::create(dir.join("f"))?;
    file.write_all_at(b"x", most - 1)?;
    let past = rustix::io::pwrite(&file, b"y", most);
    ensure!(matches!(past, Err(Errno::INVAL | Errno::FBIG)), "{past:?}");
    ensure!(file.metadata()?.len() == most);
    Ok(())
}

fn attribute_name(dir: &Path, most: u64) -> Result<()> {
    holds(most, Errno::RANGE, |n| set(dir, &format!("{:a<n$}", "user."), b""))
}

fn attribute_value(dir: &Path, most: u64) -> Result<()> {
    holds(most, Errno::TOOBIG, |n| set(dir, "user.a", &vec![7; n]))
}

fn attributes(dir: &Path, most: u64) -> Result<()> {
    (1..most).try_for_each(|n| set(dir, &format!("user.{n}"), b""))?;
    holds(most, Errno::NOSPC, |n| set(dir, &format!("user.{n}"), b""))
}

/// Entries for the owner, for further users, for the group, the mask and all others.
fn acl(dir: &Path, most: u64) -> Result<()> {
    let entry = |(tag, id): (u16, u32)| {
        [tag.to_le_bytes(), [7, 0]].into_iter().flatten().chain(id.to_le_bytes())
    };
    holds(most, Errno::TOOBIG, |n| {
        let users = (1..).take(n - 4).map(|uid| (2, uid));
        let entries = [(1, 0)].into_iter().chain(users).chain([(4, 0), (16, 0), (32, 0)]);
        let bytes: Vec<u8> = [2, 0, 0, 0].into_iter().chain(entries.flat_map(entry)).collect();
        set(dir, "system.posix_acl_access", &bytes)
    })
}

fn groups(dir: &Path, most: u64) -> Result<()> {
    let (most, file) = (u32::try_from(most)?, dir.join("f"));
    fs::write(&file, "")?;
    fs::set_permissions(&file, fs::Permissions::from_mode(0o040))?;
    let all: Vec<_> = (1..=most + 1).map(|gid| gid.to_string()).collect();
    for gid in [most, most + 1] {
        chown(&file, None, Some(gid))?;
        let mut cat = Command::new("setpriv");
        cat.args(["--reuid=5000", "--regid=5000", "--groups", &all.join(","), "cat"]).arg(&file);
        ensure!(cat.output()?.status.success() == (gid == most), "group {gid}");
    }
    Ok(())
}

fn links(dir: &Path, most: u64) -> Result<()> {
    let file = dir.join("1");
    fs::write(&file, "")?;
    let link = |n: usize| rustix::fs::link(&file, dir.join(n.to_string()));
    (2..usize::try_from(most)?).try_for_each(link)?;
    holds(most, Errno::MLINK, link)
}

/// The depth counts from the root, or in a delegation from its directory, so the two tries are
/// one level further apart.
fn depth(dir: &Path, most: u64) -> Result<()> {
    let open = |at: &OwnedFd| rustix::fs::openat(at, "d", OFlags::PATH, Mode::empty());
    let mut at = rustix::fs::open(dir, OFlags::PATH, Mode::empty())?;
    for depth in 2..=most + 1 {
        rustix::fs::mkdirat(&at, "d", Mode::RWXU)?;
        at = open(&at)?;
        if depth + 1 == most || depth == most + 1 {
            let moved = dir.join(depth.to_string());
            fs::create_dir(&moved)?;
            let result = rustix::fs::renameat(CWD, &moved, &at, "moved");
            let expected = if depth < most { Ok(()) } else { Err(Errno::LOOP) };
            ensure!(result == expected, "below a depth of {depth}: {result:?}");
        }
    }
    Ok(())
}

/// A process that holds so many locks of a file.
fn locker(file: &Path, count: u64) -> Result<Locker> {
    let mut locker = Locker::with(file);
    for n in 0..count {
        let answer = locker.ask(&format!("set 3 w {} 1", 2 * n + 2));
        ensure!(answer == "ok", "lock {n}: {answer}");
    }
    Ok(locker)
}

/// The next lock is refused, and granted once the last holder has released its own.
fn is_full(mut lockers: Vec<Locker>) -> Result<()> {
    let last = lockers.last_mut().context("somebody locks")?;
    ensure!(last.ask("set 3 w 0 1") == ENOLCK);
    ensure!(last.ask("set 3 u 0 0") == "ok" && last.ask("set 3 w 0 1") == "ok");
    ensure!(lockers.iter_mut().all(|locker| locker.ask("set 3 u 0 0") == "ok"));
    Ok(())
}

fn file_locks(dir: &Path, most: u64) -> Result<()> {
    is_full(vec![locker(&dir.join("f"), most)?])
}

fn mount_locks(dir: &Path, most: u64) -> Result<()> {
    const FILES: u64 = 32;
    let lockers = std::thread::scope(|scope| {
        let lock = |n: u64| scope.spawn(move || locker(&dir.join(n.to_string()), most / FILES));
        let threads: Vec<_> = (0..FILES).map(lock).collect();
        threads.into_iter().map(|it| it.join().expect("it does not panic")).collect::<Result<_>>()
    });
    is_full(lockers?)
}

mod long {
    use super::*;

    #[test]
    fn the_limits_of_links_and_depth_hold() {
        // Otherwise 130,000 links would wait for the replicas one by one.
        try_limits(&LINKS, &["-owrite_behind"]);
    }

    #[test]
    fn the_limit_of_locks_of_a_mount_holds() {
        try_limits(&LOCKS, &[]);
    }
}

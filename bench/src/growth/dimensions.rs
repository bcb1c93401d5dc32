//! What users scale. A dimension is a row of [`DIMENSIONS`] and a function, which has the same
//! phases at every size. A second mount recalls delegations, so it comes as late as it can.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use bftfs_fs::FILE_LOCKS_MAX;
use nix::libc::{F_UNLCK, F_WRLCK};
use rustix::fs::{Mode, SeekFrom, XattrFlags};

use super::trial::Trial;
use super::work::{self, contents, create, each, entry};
use crate::fill::{CHUNK_BYTES, mix};
use crate::program;

/// The size of a small write.
const PAGE_BYTES: usize = 4096;
/// The size of a record of a log, and of the value of an attribute.
const RECORD_BYTES: usize = 100;
/// The size of a file in a tree.
const FILE_BYTES: usize = 1000;
/// A directory that two mounts wanted may be delegated to nobody for 5 s, whatever its size. A
/// phase that began then would measure that pause.
const CALM: Duration = Duration::from_secs(6);

/// Does the work of a dimension at a size.
type Run = fn(&mut Trial, u64) -> Result<()>;

/// Something that users scale.
#[derive(Debug)]
pub(super) struct Dimension {
    pub name: &'static str,
    /// N, unless `--scale` changes it.
    pub size: u32,
    /// What the size counts.
    pub unit: &'static str,
    /// The largest size that the file system allows.
    pub size_max: u64,
    pub run: Run,
}

impl Dimension {
    const fn new(name: &'static str, size: u32, unit: &'static str, run: Run) -> Self {
        Self { name, size, unit, size_max: u64::MAX, run }
    }

    const fn up_to(self, size_max: u64) -> Self {
        Self { size_max, ..self }
    }
}

/// All dimensions, in the order of the report.
pub(super) const DIMENSIONS: &[Dimension] = &[
    Dimension::new("names", 2000, "names in one directory", names),
    Dimension::new("depth", 100, "nested directories", depth),
    Dimension::new("confined", 150, "nested directories in a client's subtree", confined),
    Dimension::new("files", 1000, "files of a tree", files),
    Dimension::new("sequential", 20, "MiB in one file", sequential),
    Dimension::new("overwrites", 500, "overwrites at random places", overwrites),
    Dimension::new("appends", 5000, "records of a log", appends),
    Dimension::new("sparse", 200, "pages of a sparse file", sparse),
    Dimension::new("locks", 100, "locks of one file", locks).up_to(FILE_LOCKS_MAX as u64),
    Dimension::new("open", 1000, "open files", open),
    Dimension::new("xattrs", 25, "extended attributes of each file", xattrs).up_to(256),
    Dimension::new("links", 2000, "names of one file", links).up_to(65_000),
    Dimension::new("delegations", 5, "delegated directories", delegations),
    Dimension::new("verify", 1000, "nested directories in a store", verify),
];

fn names(trial: &mut Trial, n: u64) -> Result<()> {
    let dir = &trial.new_directory()?;
    trial.phase("create", || each(n, |i| create(dir, i).map(drop)))?;
    trial.phase("list", || work::list(dir, 0..n))?;
    trial.phase("rename", || each(n, |i| Ok(fs::rename(entry(dir, i), entry(dir, n + i))?)))?;
    trial.phase("remove half", || each(n / 2, |i| Ok(fs::remove_file(entry(dir, n + i))?)))?;
    let other = trial.another_view()?;
    trial.phase("list, second mount", || work::list(&other, n + n / 2..2 * n))
}

fn depth(trial: &mut Trial, n: u64) -> Result<()> {
    let dir = trial.new_directory()?;
    trial.phase("mkdir", || work::make_chain(&dir, n))?;
    let other = trial.another_view()?;
    trial.phase("look up, second mount", || work::walk_chain(&other, n))?;
    trial.phase("rm -r", || work::remove_tree(&dir))
}

fn confined(trial: &mut Trial, n: u64) -> Result<()> {
    work::make_chain(&trial.new_directory()?, n)?;
    trial.confine()?;
    let root = trial.mount()?;
    trial.phase("look up", || work::walk_chain(&root, n))
}

fn files(trial: &mut Trial, n: u64) -> Result<()> {
    trial.require(n * u64::try_from(PAGE_BYTES)?)?;
    let dir = &trial.new_directory()?;
    trial.phase("write", || {
        each(n.div_ceil(work::DIRECTORY_FILES), |i| Ok(fs::create_dir(entry(dir, i))?))?;
        each(n, |i| Ok(fs::write(work::leaf(dir, i), contents(i, FILE_BYTES))?))
    })?;
    let other = &trial.another_view()?;
    let read = |i| work::read_pieces(&work::leaf(other, i), 1, FILE_BYTES, |_| i);
    trial.phase("read, second mount", || each(n, read))?;
    sleep(CALM);
    // No umask gives a new file this bit.
    trial.phase("chmod -R", || {
        program::run(Command::new("chmod").args(["-R", "u+x"]).arg(dir)).map(drop)
    })?;
    each(n, |i| {
        let mode = Mode::from_raw_mode(fs::metadata(work::leaf(other, i))?.mode());
        ensure!(mode.contains(Mode::XUSR), "the second mount shows the old mode");
        Ok(())
    })?;
    trial.unmount()?;
    let dir = trial.another_view()?;
    sleep(CALM);
    trial.phase("rm -r, new mount", || work::remove_tree(&dir))
}

fn sequential(trial: &mut Trial, n: u64) -> Result<()> {
    trial.require(n << 20)?;
    let dir = trial.new_directory()?;
    let mut file = create(&dir, 0)?;
    trial.phase("write", move || each(n, |i| Ok(file.write_all(&contents(i, CHUNK_BYTES))?)))?;
    let other = entry(&trial.another_view()?, 0);
    trial.phase("read, second mount", || work::read_pieces(&other, n, CHUNK_BYTES, |i| i))?;
    trial.phase("remove", || work::remove_tree(&dir))
}

/// The file grows with the number of overwrites, so that they hit the same share of it.
fn overwrites(trial: &mut Trial, n: u64) -> Result<()> {
    let (pages, step) = (4 * n, u64::try_from(PAGE_BYTES)?);
    trial.require(2 * pages * step)?;
    let file = create(&trial.new_directory()?, 0)?;
    let put = |page, number| Ok(file.write_all_at(&contents(number, PAGE_BYTES), page * step)?);
    each(pages, |page| put(page, page))?;
    trial.phase("write 4 KiB", || each(n, |i| put(mix(i) % pages, pages + i)))?;
    let last: BTreeMap<_, _> = (0..n).map(|i| (mix(i) % pages, pages + i)).collect();
    let other = entry(&trial.another_view()?, 0);
    let number = |page| last.get(&page).copied().unwrap_or(page);
    trial.phase("read, second mount", || work::read_pieces(&other, pages, PAGE_BYTES, number))
}

fn appends(trial: &mut Trial, n: u64) -> Result<()> {
    trial.require(n * u64::try_from(RECORD_BYTES)?)?;
    let path = entry(&trial.new_directory()?, 0);
    let mut log = File::options().create_new(true).append(true).open(path)?;
    trial.phase("append", move || each(n, |i| Ok(log.write_all(&contents(i, RECORD_BYTES))?)))?;
    let other = entry(&trial.another_view()?, 0);
    trial.phase("read, second mount", || work::read_pieces(&other, n, RECORD_BYTES, |i| i))
}

/// One page at the start of each GiB.
fn sparse(trial: &mut Trial, n: u64) -> Result<()> {
    const GAP_BYTES: u64 = 1 << 30;
    trial.require(n * u64::try_from(PAGE_BYTES)?)?;
    let file = create(&trial.new_directory()?, 0)?;
    let put = |i| Ok(file.write_all_at(&contents(i, PAGE_BYTES), i * GAP_BYTES)?);
    trial.phase("write", || each(n, put))?;
    let other = entry(&trial.another_view()?, 0);
    trial.phase("seek and read, second mount", || {
        let file = File::open(&other)?;
        each(n, |i| {
            let hole = (i * GAP_BYTES).saturating_sub(GAP_BYTES / 2);
            let found = rustix::fs::seek(&file, SeekFrom::Data(hole))?;
            ensure!(found == i * GAP_BYTES, "SEEK_DATA leads from {hole} to {found}");
            work::compare(&file, found, &contents(i, PAGE_BYTES))
        })
    })?;
    trial.phase("truncate", || Ok(file.set_len(0)?))?;
    work::read_pieces(&other, 0, PAGE_BYTES, |i| i)
}

fn locks(trial: &mut Trial, n: u64) -> Result<()> {
    let dir = trial.new_directory()?;
    create(&dir, 0)?;
    let file = File::options().read(true).write(true).open(entry(&dir, 0))?;
    trial.phase("lock, test, unlock", || {
        [F_WRLCK, F_UNLCK].into_iter().try_for_each(|kind| work::set_ranges(&file, kind, n))
    })
}

fn open(trial: &mut Trial, n: u64) -> Result<()> {
    work::allow_open_files(n)?;
    let (dir, opens) = (&trial.new_directory()?, trial.scaled(5000));
    create(dir, n)?;
    let mut files = Vec::new();
    trial.phase("create", || each(n, |i| create(dir, i).map(|file| files.push(file))))?;
    trial
        .same("open another file", || each(opens, |_| Ok(File::open(entry(dir, n)).map(drop)?)))?;
    trial.phase("unlink", || each(n, |i| Ok(fs::remove_file(entry(dir, i))?)))?;
    trial.phase("close", || {
        drop(files);
        Ok(())
    })?;
    work::list(&trial.another_view()?, n..=n)
}

fn xattrs(trial: &mut Trial, n: u64) -> Result<()> {
    let (dir, files) = (trial.new_directory()?, trial.scaled(20));
    each(files, |file| create(&dir, file).map(drop))?;
    let attribute = |dir: &Path, i: u64| (entry(dir, i / n), format!("user.{}", i % n));
    let set = |i| {
        let (path, name) = attribute(&dir, i);
        Ok(rustix::fs::setxattr(path, name, &contents(i, RECORD_BYTES), XattrFlags::CREATE)?)
    };
    let get = |dir: &Path, i| {
        let ((path, name), mut value) = (attribute(dir, i), [0; RECORD_BYTES]);
        let length = rustix::fs::getxattr(path, name, &mut value)?;
        ensure!(value[..length] == contents(i, RECORD_BYTES), "an attribute has another value");
        Ok(())
    };
    trial.phase("set", || each(files * n, set))?;
    trial.phase("get", || each(files * n, |i| get(&dir, i)))?;
    let other = trial.another_view()?;
    trial.phase("get, second mount", || each(files * n, |i| get(&other, i)))
}

fn links(trial: &mut Trial, n: u64) -> Result<()> {
    let dir = &trial.new_directory()?;
    create(dir, 0)?;
    trial
        .phase("link", || each(n - 1, |i| Ok(fs::hard_link(entry(dir, 0), entry(dir, i + 1))?)))?;
    trial.phase("unlink half", || each(n / 2, |i| Ok(fs::remove_file(entry(dir, i))?)))?;
    let other = trial.another_view()?;
    trial.phase("list, second mount", || work::list(&other, n / 2..n))?;
    let count = fs::metadata(entry(&other, n - 1))?.nlink();
    ensure!(count == n - n / 2, "the file has {count} links instead of {}", n - n / 2);
    Ok(())
}

/// Each directory that a mount makes in the root is a delegation of its own.
fn delegations(trial: &mut Trial, n: u64) -> Result<()> {
    let (root, files) = (&trial.mount()?, trial.scaled(1000));
    trial.phase("mkdir", || each(n, |i| Ok(fs::create_dir(entry(root, i))?)))?;
    let put = |i| create(&entry(root, i % n), i).map(drop);
    trial.same("create files in turn", || each(files, put))?;
    let (other, step) = (trial.mount()?, usize::try_from(n)?);
    let list = |i| work::list(&entry(&other, i), (i..files).step_by(step));
    trial.phase("list, second mount", || each(n, list))
}

fn verify(trial: &mut Trial, n: u64) -> Result<()> {
    work::make_chain(&trial.new_directory()?, n)?;
    trial.verify()
}

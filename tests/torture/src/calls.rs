//! The system calls behind each operation.

mod cases;
mod database;
mod large;

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use rustix::fs::{FallocateFlags, FlockOperation, XattrFlags};
use rustix::io::Errno;

use crate::contents::{self, Source, TREE_DIRECTORIES};
use crate::history::{Action, Attack, Clock, Failure, Kind, Op, Outcome, Span};
use database::{commit, sqlite};

const ATTRIBUTE: &str = "user.torture";
/// Lists and registers are shorter, so one read(2) returns them.
const READ_BYTES: usize = 256 << 10;
/// Bytes of a write, as cp(1) makes them.
const WRITE_BYTES: usize = 128 << 10;
/// How long a lock is kept after the work under it, so that others meet it.
const HOLD: Duration = Duration::from_millis(100);
const ROWS: &str = "SELECT id FROM t ORDER BY rowid;";

type Tried<T> = Result<T, Failure>;

/// Names the call that gave a result.
fn tried<T>(call: &str, result: Result<T, impl Into<io::Error>>) -> Tried<T> {
    result.map_err(|error| {
        let error = error.into();
        Failure { call: call.to_owned(), errno: error.raw_os_error(), text: error.to_string() }
    })
}

/// As [`tried`], for a file that need not exist.
fn found<T>(call: &str, result: io::Result<T>) -> Tried<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => tried(call, other).map(Some),
    }
}

/// A program that uses a mount.
pub(crate) struct Program {
    /// The directory that all mounts see.
    pub(crate) root: PathBuf,
    /// A local directory for copies.
    pub(crate) scratch: PathBuf,
    pub(crate) clock: Clock,
}

impl Program {
    pub(crate) fn perform(&self, op: &Op) -> Outcome {
        let snapshot = op.snapshot.as_ref().map(|name| self.root.join(".snapshots").join(name));
        let path = &snapshot.as_ref().unwrap_or(&self.root).join(&op.path);
        let done = |()| Outcome::Done;
        let outcome = match (op.action, op.kind) {
            (Action::Make, Kind::Database) => sqlite(path, "CREATE TABLE t(id UNIQUE, filler);"),
            (Action::Make, _) => tried("mkdir", fs::create_dir(path)).map(done),
            (Action::Change { .. }, Kind::Tree) => copy(path, &op.path).map(done),
            (Action::Change { sync, .. }, Kind::Large) => {
                large::write(path, &op.path, sync).map(done)
            }
            (Action::Change { id, .. }, Kind::Receipt) => cases::receipt(path, id).map(done),
            (Action::Change { id, .. }, Kind::Case) => cases::case(path, id).map(done),
            (Action::Change { id, .. }, Kind::Database) => commit(path, id, self.clock),
            (Action::Change { id, sync, wait }, Kind::Flocked | Kind::Locked) => {
                self.append_locked(path, op.kind, id, sync, wait)
            }
            (Action::Change { id, sync, .. }, Kind::Names | Kind::Replaced | Kind::Symlink) => {
                change_name(path, op.kind, id, sync).map(done)
            }
            (Action::Change { id, sync, .. }, kind) => change_file(path, kind, id, sync).map(done),
            (Action::Read, Kind::Large) => large::compare(path, &op.path),
            (Action::Read, Kind::Tree) => compare(path, &op.path, false),
            (Action::Inspect, Kind::Tree) => compare(path, &op.path, true),
            (Action::Inspect, Kind::Database) => self.inspect_database(path),
            (Action::Read | Action::Inspect, kind) => read(path, kind),
            (Action::Sync, _) => sync_directory(path).map(done),
            (Action::Lock, kind) => wait_for_lock(path, kind).map(done),
            (Action::Remove, _) => found("remove", fs::remove_dir_all(path)).map(|_| Outcome::Done),
            (Action::Describe, _) => describe(path, &op.path, false).map(Outcome::Files),
            (Action::Identify, _) => describe(path, &op.path, true).map(Outcome::Files),
            (Action::Hold | Action::Release | Action::EraseHeld, _) => {
                unreachable!("administrators use no mount")
            }
            (Action::Attack(how), _) => attack(path, how),
        };
        outcome.unwrap_or_else(Outcome::Failed)
    }

    fn append_locked(
        &self,
        path: &Path,
        kind: Kind,
        id: u32,
        sync: bool,
        wait: bool,
    ) -> Tried<Outcome> {
        let mut file = tried("open", OpenOptions::new().create(true).append(true).open(path))?;
        match lock(&file, kind, wait) {
            Err(Errno::AGAIN) if !wait => return Ok(Outcome::Busy),
            other => tried("lock", other)?,
        }
        let start = self.clock.now();
        tried("write", file.write_all(&contents::record(id)))?;
        thread::sleep(HOLD);
        let end = self.clock.now();
        finish(file, sync).map(|()| Outcome::Held(Span { start, end }))
    }

    /// Checks a copy, with its journal: a killed mount may still have the lock of the original.
    fn inspect_database(&self, path: &Path) -> Tried<Outcome> {
        let copy = self.scratch.join("database");
        for suffix in ["", "-journal"] {
            let to = with_suffix(&copy, suffix);
            found("unlink", fs::remove_file(&to))?;
            if let Some(bytes) = found("read", fs::read(with_suffix(path, suffix)))? {
                tried("write", fs::write(to, bytes))?;
            }
        }
        let checked = sqlite(&copy, &format!("PRAGMA integrity_check; {ROWS}"));
        Ok(checked.unwrap_or_else(|failure| Outcome::Garbled(failure.text)))
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn lock(file: &File, kind: Kind, wait: bool) -> Result<(), Errno> {
    use FlockOperation::{LockExclusive, NonBlockingLockExclusive};
    let how = if wait { LockExclusive } else { NonBlockingLockExclusive };
    match kind {
        Kind::Flocked => rustix::fs::flock(file, how),
        _ => rustix::fs::fcntl_lock(file, how),
    }
}

fn wait_for_lock(path: &Path, kind: Kind) -> Tried<()> {
    let file = found("open", OpenOptions::new().write(true).open(path))?;
    file.map_or(Ok(()), |file| tried("lock", lock(&file, kind, true)))
}

/// Closes a file, and does not ignore the result.
fn finish(file: File, sync: bool) -> Tried<()> {
    if sync {
        tried("fsync", file.sync_all())?;
    }
    tried("close", nix::unistd::close(file))
}

fn sync_directory(path: &Path) -> Tried<()> {
    finish(tried("open", File::open(path))?, true)
}

fn change_file(path: &Path, kind: Kind, id: u32, sync: bool) -> Tried<()> {
    let mut options = OpenOptions::new();
    options.create(true).write(true).append(matches!(kind, Kind::Log | Kind::Retained));
    let mut file = tried("open", options.open(path))?;
    match kind {
        Kind::Log | Kind::Retained => tried("write", file.write_all(&contents::record(id)))?,
        Kind::Size => tried("ftruncate", file.set_len(id.into()))?,
        Kind::Attribute => {
            let value = id.to_string();
            let set =
                rustix::fs::fsetxattr(&file, ATTRIBUTE, value.as_bytes(), XattrFlags::empty());
            tried("fsetxattr", set)?;
        }
        _ => tried("write", file.write_all(&contents::value(id)))?,
    }
    finish(file, sync)
}

fn change_name(path: &Path, kind: Kind, id: u32, sync: bool) -> Tried<()> {
    let directory = if kind == Kind::Names { path } else { path.parent().unwrap_or(path) };
    let directory = tried("open", File::open(directory))?;
    if kind == Kind::Names {
        tried("mkdir", fs::create_dir(path.join(id.to_string())))?;
    } else {
        let new = with_suffix(path, &format!(".{id}"));
        if kind == Kind::Symlink {
            tried("symlink", symlink(id.to_string(), &new))?;
        } else {
            // Without the fsync, a loss before the rename could publish an empty file.
            change_file(&new, Kind::Contents, id, true)?;
        }
        tried("rename", fs::rename(&new, path))?;
    }
    finish(directory, sync)
}

fn attack(path: &Path, how: Attack) -> Tried<Outcome> {
    let open = || OpenOptions::new().write(true).open(path);
    let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    let result = match how {
        Attack::Overwrite => open().and_then(|mut file| file.write_all(b"forged")),
        Attack::Truncate => open().and_then(|file| file.set_len(1)),
        Attack::Recreate => File::create(path).map(drop),
        Attack::Punch => open().and_then(|file| Ok(rustix::fs::fallocate(file, punch, 0, 8)?)),
        Attack::Rename => fs::rename(path, with_suffix(path, ".old")),
        Attack::Unlink => fs::remove_file(path),
        Attack::Map => OpenOptions::new().read(true).write(true).open(path).map(drop),
        Attack::Inflate => open().and_then(|file| file.set_len(2 << 30)),
        Attack::Extend => OpenOptions::new().append(true).open(path).map(drop),
    };
    match result {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::PERM) => Ok(Outcome::Refused),
        other => tried("attack", other).map(|()| Outcome::Done),
    }
}

fn read(path: &Path, kind: Kind) -> Tried<Outcome> {
    let number = |text: Option<String>| match text.as_deref().map(str::parse).transpose() {
        Ok(id) => Outcome::Value(id),
        Err(_) => Outcome::Garbled(format!("{text:?}")),
    };
    Ok(match kind {
        Kind::Database => sqlite(path, ROWS)?,
        Kind::Names => list(names(path)?.iter().map(String::as_str)),
        Kind::Contents | Kind::Replaced | Kind::Receipt | Kind::Case => {
            contents::parse_value(&read_once(path)?)
        }
        Kind::Symlink => {
            number(found("readlink", fs::read_link(path))?.map(|to| to.display().to_string()))
        }
        Kind::Size => {
            let size = found("stat", fs::metadata(path))?.map(|attributes| attributes.len());
            number(size.filter(|size| *size > 0).map(|size| size.to_string()))
        }
        Kind::Attribute => number(attribute(path)?),
        _ => contents::parse_log(&read_once(path)?),
    })
}

fn read_once(path: &Path) -> Tried<Vec<u8>> {
    let Some(mut file) = found("open", File::open(path))? else { return Ok(Vec::new()) };
    let mut bytes = vec![0; READ_BYTES];
    let length = tried("read", file.read(&mut bytes))?;
    bytes.truncate(length);
    Ok(bytes)
}

fn attribute(path: &Path) -> Tried<Option<String>> {
    let mut value = [0; 64];
    match rustix::fs::getxattr(path, ATTRIBUTE, &mut value) {
        Err(Errno::NOENT | Errno::NODATA) => Ok(None),
        other => Ok(Some(value[..tried("getxattr", other)?].escape_ascii().to_string())),
    }
}

/// The names in a directory, which lists them in the order of their creation.
fn names(path: &Path) -> Tried<Vec<String>> {
    let entries = found("opendir", fs::read_dir(path))?.into_iter().flatten();
    entries.map(|entry| Ok(tried("readdir", entry)?.file_name().display().to_string())).collect()
}

fn list<'a>(items: impl Iterator<Item = &'a str>) -> Outcome {
    let ids: Result<_, &str> = items.map(|item| item.parse::<u32>().map_err(|_| item)).collect();
    ids.map_or_else(|item| Outcome::Garbled(format!("{item:?}")), Outcome::List)
}

fn copy(top: &Path, tree: &str) -> Tried<()> {
    tried("mkdir", fs::create_dir(top))?;
    for directory in TREE_DIRECTORIES {
        tried("mkdir", fs::create_dir(top.join(directory)))?;
    }
    for source in Source::tree(tree) {
        let mut file = tried("open", File::create_new(top.join(&source.name)))?;
        for piece in source.bytes().chunks(WRITE_BYTES) {
            tried("write", file.write_all(piece))?;
        }
        finish(file, false)?;
    }
    Ok(())
}

/// Compares a tree with its source: names and sizes, as `ls -lR` shows them, or also the bytes.
fn compare(top: &Path, tree: &str, bytes: bool) -> Tried<Outcome> {
    let sources = Source::tree(tree);
    let mut listed = Vec::new();
    for directory in TREE_DIRECTORIES {
        listed
            .extend(names(&top.join(directory))?.iter().map(|name| format!("{directory}/{name}")));
    }
    listed.retain(|name| !TREE_DIRECTORIES.contains(&name.as_str()));
    if let Some(name) = listed.iter().find(|name| sources.iter().all(|s| s.name != **name)) {
        return Ok(Outcome::Garbled(format!("it has a file {name:?}")));
    }
    let mut short = Vec::new();
    for source in &sources {
        let (name, path) = (&source.name, top.join(&source.name));
        if !listed.contains(name) {
            short.push(format!("{name} is missing"));
            continue;
        }
        let mut size = tried("stat", fs::metadata(&path))?.len();
        if bytes {
            let read = tried("read", fs::read(&path))?;
            if !source.bytes().starts_with(&read) {
                return Ok(Outcome::Garbled(format!("{name} has bytes that its source has not")));
            }
            size = read.len() as u64;
        }
        if size != source.size as u64 {
            short.push(format!("{name} has {size} of {} bytes", source.size));
        }
    }
    let partial = |first| format!("{} of {} files differ; {first}", short.len(), sources.len());
    Ok(short.first().map_or(Outcome::Whole, |first| Outcome::Partial(partial(first))))
}

fn describe(path: &Path, name: &str, identifies: bool) -> Tried<Vec<String>> {
    let file = tried("stat", fs::symlink_metadata(path))?;
    let mut lines = vec![format!(
        "{name}: mode {:o}, owner {}:{}, {} links, {} bytes, mtime {}.{:09}",
        file.mode(),
        file.uid(),
        file.gid(),
        file.nlink(),
        file.len(),
        file.mtime(),
        file.mtime_nsec()
    )];
    if identifies {
        lines[0] += &format!(", inode {}", file.ino());
    }
    if file.is_dir() {
        for entry in names(path)? {
            lines.extend(describe(&path.join(&entry), &format!("{name}/{entry}"), identifies)?);
        }
    } else if file.is_symlink() {
        lines[0] += &format!(", target {:?}", tried("readlink", fs::read_link(path))?);
    } else {
        let hash = contents::hash(tried("read", fs::read(path))?);
        lines[0] += &format!(", hash {hash:016x}, attribute {:?}", attribute(path)?);
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_file_makes_a_tree_partial_and_zeros_garble_it() {
        let dir = tempfile::tempdir().expect("a folder");
        let top = dir.path().join("tree");
        let compared = || compare(&top, "tree", true).expect("it can be read");
        assert!(matches!(compared(), Outcome::Partial(_)));
        copy(&top, "tree").expect("it can be written");
        assert_eq!(compared(), Outcome::Whole);
        let file = OpenOptions::new().write(true).open(top.join("src/f0")).expect("it is there");
        file.set_len(10).expect("it can be cut");
        assert!(matches!(compared(), Outcome::Partial(_)));
        file.set_len(Source::tree("tree")[0].size as u64).expect("it can grow");
        assert!(matches!(compared(), Outcome::Garbled(_)));
    }
}

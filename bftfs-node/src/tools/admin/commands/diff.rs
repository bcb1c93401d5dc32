//! `bftfs-node admin snapshot diff`: the names that two snapshots differ in.

use std::cmp::Ordering;
use std::io::{self, Write as _};

use anyhow::{Context as _, bail};
use bftfs_fs::{Attributes, Errno, FileType, Operation, READ_BYTES_MAX, Response, Sought};
use clap::Args;
use indicatif::ProgressBar;
use serde_json::json;

use super::guard::is_restore;
use crate::tools::admin::connection::Session;
use crate::tools::admin::connection::past::{
    Names, Past, Pending, UNEXPECTED, absent, directory, refuse_link,
};
use crate::tools::admin::connection::walk::{Tree, Visit, Walk};
use crate::tools::progress::progress_names;
use crate::tools::text::shown;

#[derive(Args)]
#[command(after_help = "M means that the name belongs to another file, or that an attribute \
    other than atime differs. A rename shows as - and +. E marks an erased file whose contents \
    could not be compared. The exit code is 0 whether or not anything has changed.\n\n\
    --json prints the list `changes`, each with a `path` and a `change`: `added`, `removed`, \
    `changed` or `erased`.")]
pub(super) struct Diff {
    /// The earlier snapshot
    old: String,
    /// The later snapshot
    new: String,
    /// A file or directory, without the mount point. No symbolic link is followed
    #[arg(default_value = "/", value_parser = Names::parser())]
    path: Names,
    /// Also compare the bytes and extended attributes of files that seem unchanged. This is slow,
    /// and the default across a restore and below level 4. Give it if OLD is from below level 4
    #[arg(long)]
    contents: bool,
}

/// The sign of a change, and its word in JSON.
type Change = (char, &'static str);
const ADDED: Change = ('+', "added");
const REMOVED: Change = ('-', "removed");
const CHANGED: Change = ('M', "changed");
/// Its attributes are the same, and its contents cannot be compared.
const ERASED: Change = ('E', "erased");

pub(super) fn diff(session: &Session, diff: &Diff, as_json: bool) -> anyhow::Result<()> {
    let history = session.history()?;
    let [old, new] = [&diff.old, &diff.new].map(|name| Past::named(session, &history, name));
    let both = [old?, new?];
    let tops = [both[0].find(&diff.path)?, both[1].find(&diff.path)?];
    if tops == [None, None] {
        return Err(absent(&diff.path, "either snapshot"));
    }
    // Below level 4, a faulty client can change a file and keep its attributes.
    let compares_contents =
        diff.contents || session.retention()?.is_none() || is_restored_between(both)?;
    let is_tree = tops.iter().flatten().any(|top| directory(top).is_some());
    if let [Some(old), Some(new)] = &tops
        && old.kind == new.kind
    {
        refuse_link(new, &diff.path.absolute())?;
    }
    let name = if is_tree { b".".to_vec() } else { diff.path.last() };
    let walks = [0, 1].map(|side| Walk::new(Tree::Whole(both[side]), &name, tops[side]));
    let mut list = List { bar: progress_names("comparing"), as_json, is_empty: true };
    let done = compare(walks, |old, new| {
        list.bar.inc(1);
        match (old, new) {
            (Some(old), Some(new)) => {
                let is_same = if old.file == new.file && compares_contents {
                    has_same_contents(both, &new.file)
                } else {
                    Ok(old.file == new.file)
                };
                if is_same.is_err() && both[1].erased(new.file.ino).is_some() {
                    return Ok(list.add(ERASED, &new.path)?);
                }
                let is_same =
                    is_same.with_context(|| format!("cannot compare {}", shown(&new.path)))?;
                if is_same { Ok(()) } else { Ok(list.add(CHANGED, &new.path)?) }
            }
            (Some(old), None) => Ok(list.add(REMOVED, &old.path)?),
            (None, new) => new.map_or(Ok(()), |new| Ok(list.add(ADDED, &new.path)?)),
        }
    });
    list.bar.finish_and_clear();
    let is_unread = |error: &io::Error| error.kind() == io::ErrorKind::BrokenPipe;
    match done.and_then(|()| Ok(list.end()?)) {
        Err(error) if error.downcast_ref().is_some_and(is_unread) => Ok(()),
        other => other,
    }
}

/// Across a restore, equal attributes prove nothing. The log has the time of the backup.
pub(super) fn is_restored_between(both: [Past<'_>; 2]) -> anyhow::Result<bool> {
    let [old, new] = both.map(|past| past.snapshot);
    let between = old.time.min(new.time)..=old.time.max(new.time);
    let (_, log) = both[0].session.read_log(0)?.unwrap_or_default();
    Ok((old.number < new.number) != (old.time < new.time)
        || log.iter().any(|it| is_restore(&it.change) && between.contains(&it.time)))
}

/// Prints changes as they are found, so that their number takes no memory.
struct List {
    bar: ProgressBar,
    as_json: bool,
    is_empty: bool,
}

impl List {
    const START: &str = r#"{"changes":["#;

    fn add(&mut self, (sign, change): Change, path: &[u8]) -> io::Result<()> {
        let (path, is_first) = (shown(path), std::mem::take(&mut self.is_empty));
        if self.as_json {
            let before = if is_first { Self::START } else { "," };
            if io::IsTerminal::is_terminal(&io::stdout()) {
                // It would overwrite the unfinished line.
                std::mem::replace(&mut self.bar, ProgressBar::hidden()).finish_and_clear();
            }
            write!(io::stdout(), "{before}{}", json!({ "change": change, "path": path }))
        } else {
            self.bar.suspend(|| {
                if sign == ERASED.0 {
                    eprintln!("{path} was erased, so its contents were not compared");
                }
                writeln!(io::stdout(), "{sign} {path}")
            })
        }
    }

    fn end(&self) -> io::Result<()> {
        let before = if self.is_empty { Self::START } else { "" };
        if self.as_json { writeln!(io::stdout(), "{before}]}}") } else { Ok(()) }
    }
}

/// The order of a walk, in which `a/b` precedes `a.b`.
fn order(one: &Visit, other: &Visit) -> Ordering {
    let is_slash = |byte: &u8| *byte == b'/';
    one.path.split(is_slash).cmp(other.path.split(is_slash))
}

/// Calls `each` for every path, with what the old and the new tree have there.
pub(super) fn compare(
    [mut olds, mut news]: [Walk<'_>; 2],
    mut each: impl FnMut(Option<&Visit>, Option<&Visit>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (mut next_old, mut next_new) = (olds.step()?, news.step()?);
    loop {
        match (&next_old, &next_new) {
            (Some(old), Some(new)) if old.path == new.path => {
                each(Some(old), Some(new))?;
                (next_old, next_new) = (olds.step()?, news.step()?);
            }
            (Some(old), new) if new.as_ref().is_none_or(|new| order(old, new).is_lt()) => {
                each(Some(old), None)?;
                next_old = olds.step()?;
            }
            (_, Some(new)) => {
                each(None, Some(new))?;
                next_new = news.step()?;
            }
            (_, None) => return Ok(()),
        }
    }
}

/// For a file with the same attributes in both snapshots. The target of a link never changes.
pub(super) fn has_same_contents(both: [Past<'_>; 2], file: &Attributes) -> anyhow::Result<bool> {
    let common = |[old, new]: [Pending; 2]| {
        let old = old.bytes()?;
        anyhow::Ok((old == new.bytes()?).then_some(old))
    };
    let (ino, ask) = (file.ino, |read: Operation| both.map(|past| past.start(read.clone())));
    if file.has_xattrs {
        let Some(names) = common(ask(Operation::Listxattr { ino }))? else { return Ok(false) };
        for name in names.split(|&byte| byte == 0).filter(|name| !name.is_empty()) {
            if common(ask(Operation::Getxattr { ino, name: names.slice_ref(name) }))?.is_none() {
                return Ok(false);
            }
        }
    }
    let next_data = |seek: Pending| match seek.unless(Errno::ENXIO)? {
        Some(Response::Found(offset) | Response::Reached(offset)) => Ok(offset),
        None => Ok(file.size),
        Some(_) => bail!(UNEXPECTED),
    };
    let mut offset = 0;
    while file.kind == FileType::Regular && offset < file.size {
        let Some(piece) = common(both.map(|past| past.read(file, offset)))? else {
            return Ok(false);
        };
        offset += u64::from(READ_BYTES_MAX);
        // A hole can be too long to read.
        if offset < file.size && piece.last() == Some(&0) {
            let [old, new] = ask(Operation::Seek { ino, offset, sought: Sought::Data });
            offset = next_data(old)?.min(next_data(new)?);
        }
    }
    Ok(true)
}

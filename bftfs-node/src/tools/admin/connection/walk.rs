//! Walks a tree in a snapshot: depth first, with the names of each directory sorted by their bytes.

use std::collections::VecDeque;

use anyhow::{Context as _, bail, ensure};
use bftfs_fs::{Attributes, FileType, Ino, Operation, READDIR_BYTES_MAX, Response, Time, Touch};
use bytes::Bytes;

use super::past::{Past, Pending, UNEXPECTED};
use crate::tools::scratch::{Scratch, Values};

/// The cookie of `..`, after which the names of a directory begin.
const COOKIE_PARENT: u64 = 2;
/// Among so many next names of a directory, subdirectories are listed in advance.
const AHEAD_NAMES: usize = 16;
/// Larger or deeper directories are not, which bounds the memory for that.
const AHEAD_ENTRIES_MAX: u64 = 128;
const AHEAD_DEPTH_MAX: usize = 12;

/// A name in the tree.
pub(crate) struct Visit {
    pub(crate) path: Vec<u8>,
    /// Without an atime, which would only be the snapshot's time.
    pub(crate) file: Attributes,
}

struct Child {
    name: Bytes,
    file: Attributes,
    /// The beginning of its listing.
    listing: Option<Pending>,
}

/// A directory that is being walked.
struct Level {
    /// The length of its path, with the last `/`.
    path_bytes: usize,
    ahead: VecDeque<Child>,
    rest: Values<(Bytes, Attributes)>,
}

pub(crate) struct Walk<'a> {
    past: Past<'a>,
    path: Vec<u8>,
    levels: Vec<Level>,
}

impl<'a> Walk<'a> {
    /// Begins with `top` itself, under this name.
    pub(crate) fn new(past: Past<'a>, name: &[u8], top: Option<Attributes>) -> Self {
        let top = top.map(|file| Ok((Bytes::copy_from_slice(name), without_atime(file))));
        let level =
            Level { path_bytes: 0, ahead: VecDeque::new(), rest: Box::new(top.into_iter()) };
        Self { past, path: Vec::new(), levels: vec![level] }
    }

    pub(crate) fn step(&mut self) -> anyhow::Result<Option<Visit>> {
        let Some(Child { name, file, listing }) = self.next_child()? else { return Ok(None) };
        self.path.extend_from_slice(&name);
        let path = self.path.clone();
        if has_names(&file) {
            let rest = names(self.past, &file, listing);
            let rest = rest.with_context(|| self.past.cannot_read(&path))?;
            self.path.push(b'/');
            self.levels.push(Level { path_bytes: self.path.len(), ahead: VecDeque::new(), rest });
        }
        Ok(Some(Visit { path, file }))
    }

    /// Leaves the path at the child's directory.
    fn next_child(&mut self) -> anyhow::Result<Option<Child>> {
        loop {
            let is_shallow = self.levels.len() <= AHEAD_DEPTH_MAX;
            let Some(level) = self.levels.last_mut() else { return Ok(None) };
            for next in level.rest.by_ref().take(AHEAD_NAMES - level.ahead.len()) {
                let (name, file) = next?;
                let is_due = is_shallow && has_names(&file) && file.size <= AHEAD_ENTRIES_MAX;
                let listing = is_due.then(|| list(self.past, file.ino, COOKIE_PARENT));
                level.ahead.push_back(Child { name, file, listing });
            }
            if let Some(child) = level.ahead.pop_front() {
                self.path.truncate(level.path_bytes);
                return Ok(Some(child));
            }
            self.levels.pop();
        }
    }
}

fn has_names(file: &Attributes) -> bool {
    file.kind == FileType::Directory && file.size > 0
}

fn without_atime(file: Attributes) -> Attributes {
    Attributes { atime: Time::default(), ..file }
}

fn list(past: Past<'_>, ino: Ino, cookie: u64) -> Pending {
    let (bytes_max, touch) = (READDIR_BYTES_MAX, Touch::Never);
    past.start(Operation::Readdir { ino, cookie, bytes_max, plus: true, touch })
}

/// All names of a directory, sorted.
fn names(
    past: Past<'_>,
    directory: &Attributes,
    begun: Option<Pending>,
) -> anyhow::Result<Values<(Bytes, Attributes)>> {
    let (mut names, mut count) = (Scratch::new(), 0);
    let mut next = begun.or_else(|| Some(list(past, directory.ino, COOKIE_PARENT)));
    while let Some(part) = next {
        let (cookie, entries) = match part.wait()? {
            Response::Reached(cookie) => (Some(cookie), Vec::new()),
            Response::Entries { entries, end } => {
                (entries.last().filter(|_| !end).map(|last| last.cookie), entries)
            }
            _ => bail!(UNEXPECTED),
        };
        next = cookie.map(|cookie| list(past, directory.ino, cookie));
        for entry in entries {
            let file = entry.attributes.context("this administrator may not search it")?;
            names.set(&entry.name, &(entry.name.clone(), without_atime(file)))?;
            count += 1;
        }
    }
    ensure!(count == directory.size, "{count} of its {} names were listed", directory.size);
    Ok(Box::new(names.into_values()?.fuse()))
}

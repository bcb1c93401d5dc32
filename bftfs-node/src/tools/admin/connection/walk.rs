//! Walks a tree: depth first, with the names of each directory sorted by their bytes.

use std::collections::VecDeque;

use anyhow::{Context as _, bail, ensure};
use bftfs_fs::{
    Attributes, Errno, FileType, Ino, Operation, READDIR_BYTES_MAX, Response, Time, Touch,
};
use bytes::Bytes;

use super::Session;
use super::past::{Past, UNEXPECTED};
use crate::tools::scratch::{Scratch, Values};

/// No program can open a longer path (`PATH_MAX`).
pub(crate) const PATH_BYTES_MAX: usize = 4095;
/// The cookie of `..`, after which the names of a directory begin.
const COOKIE_PARENT: u64 = 2;
/// Among so many next names of a directory, subdirectories are listed in advance.
const AHEAD_NAMES: usize = 16;
/// Larger or deeper directories are not, which bounds the memory for that.
const AHEAD_ENTRIES_MAX: u64 = 128;
const AHEAD_DEPTH_MAX: usize = 12;

#[derive(Clone, Copy)]
pub(crate) enum Tree<'a> {
    /// The walk enters every directory, lists ahead, and checks that no name is missing.
    Whole(Past<'a>),
    /// The live files, or the snapshot with this number. Only [`Walk::enter`] asks the replicas.
    OnDemand(&'a Session, Option<u64>),
}

/// Waits for a part of a listing.
type Part<'a> = Box<dyn FnOnce() -> anyhow::Result<Response> + 'a>;

/// A name in the tree.
pub(crate) struct Visit {
    pub(crate) path: Vec<u8>,
    /// Without an atime, which would only be the snapshot's time.
    pub(crate) file: Attributes,
}

impl Visit {
    /// The length of a regular file, with its holes. Other kinds have no contents.
    pub(crate) fn content_bytes(&self) -> u64 {
        if self.file.kind == FileType::Regular { self.file.size } else { 0 }
    }
}

struct Child<'a> {
    name: Bytes,
    file: Attributes,
    /// The beginning of its listing.
    listing: Option<Part<'a>>,
}

/// A directory that is being walked.
struct Level<'a> {
    /// The length of its path, with the last `/`.
    path_bytes: usize,
    ahead: VecDeque<Child<'a>>,
    rest: Values<(Bytes, Attributes)>,
}

pub(crate) struct Walk<'a> {
    tree: Tree<'a>,
    path: Vec<u8>,
    levels: Vec<Level<'a>>,
}

impl<'a> Walk<'a> {
    /// Begins with `top` itself, under this name.
    pub(crate) fn new(tree: Tree<'a>, name: &[u8], top: Option<Attributes>) -> Self {
        let top = top.map(|file| Ok((Bytes::copy_from_slice(name), without_atime(file))));
        let level =
            Level { path_bytes: 0, ahead: VecDeque::new(), rest: Box::new(top.into_iter()) };
        Self { tree, path: Vec::new(), levels: vec![level] }
    }

    pub(crate) fn step(&mut self) -> anyhow::Result<Option<Visit>> {
        let Some(Child { name, file, listing }) = self.next_child()? else { return Ok(None) };
        self.path.extend_from_slice(&name);
        let path = self.path.clone();
        if let Tree::Whole(past) = self.tree
            && has_names(&file)
        {
            self.enter(&file, listing).with_context(|| past.cannot_read(&path))?;
        }
        Ok(Some(Visit { path, file }))
    }

    /// Lists the directory of the last step, so that its names come next.
    pub(crate) fn enter(&mut self, it: &Attributes, begun: Option<Part<'a>>) -> anyhow::Result<()> {
        let rest = names(self.tree, it, begun)?;
        self.path.push(b'/');
        self.levels.push(Level { path_bytes: self.path.len(), ahead: VecDeque::new(), rest });
        Ok(())
    }

    /// Leaves the path at the child's directory.
    fn next_child(&mut self) -> anyhow::Result<Option<Child<'a>>> {
        loop {
            let is_shallow = self.levels.len() <= AHEAD_DEPTH_MAX;
            let Some(level) = self.levels.last_mut() else { return Ok(None) };
            for next in level.rest.by_ref().take(AHEAD_NAMES - level.ahead.len()) {
                let (name, file) = next?;
                let is_due = is_shallow && has_names(&file) && file.size <= AHEAD_ENTRIES_MAX;
                let listing = is_due.then(|| list(self.tree, file.ino, COOKIE_PARENT));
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

fn list(tree: Tree<'_>, ino: Ino, cookie: u64) -> Part<'_> {
    let (bytes_max, touch) = (READDIR_BYTES_MAX, Touch::Never);
    let read = Operation::Readdir { ino, cookie, bytes_max, plus: true, touch };
    match tree {
        Tree::Whole(past) => {
            let started = past.start(read);
            Box::new(|| started.wait())
        }
        Tree::OnDemand(session, at) => Box::new(move || Ok(session.read_in(at, read)??)),
    }
}

/// All names of a directory, sorted.
fn names<'a>(
    tree: Tree<'a>,
    directory: &Attributes,
    begun: Option<Part<'a>>,
) -> anyhow::Result<Values<(Bytes, Attributes)>> {
    let (mut names, mut count, is_whole) = (Scratch::new(), 0, matches!(tree, Tree::Whole(_)));
    let mut next = begun.or_else(|| Some(list(tree, directory.ino, COOKIE_PARENT)));
    while let Some(part) = next {
        let (cookie, entries) = match part()? {
            Response::Reached(cookie) => (Some(cookie), Vec::new()),
            Response::Entries { entries, end } => {
                (entries.last().filter(|_| !end).map(|last| last.cookie), entries)
            }
            _ => bail!(UNEXPECTED),
        };
        next = cookie.map(|cookie| list(tree, directory.ino, cookie));
        for entry in entries {
            ensure!(is_whole || entry.attributes.is_some(), Errno::EACCES);
            let file = entry.attributes.context("this administrator may not search it")?;
            names.set(&entry.name, &(entry.name.clone(), without_atime(file)))?;
            count += 1;
        }
    }
    let size = directory.size;
    ensure!(!is_whole || count == size, "{count} of its {size} names were listed");
    Ok(Box::new(names.into_values()?.fuse()))
}

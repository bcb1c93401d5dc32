//! The known directories below which other file systems are mounted.
//!
//! The kernel keeps mounts with a node, so such a directory keeps its node wherever it is moved.
//! `submounts` gives their paths within this file system. It reads `/proc`, so it is called only
//! when a name has changed.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bftfs_fs::{Ino, ROOT};
use bytes::Bytes;

use super::{Known, Node, Place, Table};

/// For so long after a move, a lookup of the old name may still concern the entry that was moved.
const MOVE_TIME: Duration = Duration::from_secs(1);

/// A place from which the kernel was told to move a directory with mounts. It may have failed to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Left {
    pub(super) node: Node,
    since: Instant,
}

/// What the answer to a lookup would unmount.
#[derive(Debug)]
pub(crate) enum Stake {
    Nothing,
    /// Perhaps mounts that the kernel is just moving.
    Moving,
    /// The mounts on these directories, or on files in them.
    Mounts(Vec<Ino>),
    /// A mount on this file, which is no directory.
    File(Ino),
}

impl Table {
    fn place_of(&self, node: Node) -> Option<&Place> {
        let nodes = &self.directories.get(&node.ino())?.nodes;
        nodes.iter().find(|told| told.node == node)?.place.as_ref()
    }

    fn path<'a>(&'a self, mut place: &'a Place) -> Option<PathBuf> {
        let mut names = vec![OsStr::from_bytes(&place.1)];
        // After a move that the kernel has refused, the places may form a cycle.
        while place.0.ino() != ROOT {
            place = self.place_of(place.0).filter(|_| names.len() <= self.places.len())?;
            names.push(OsStr::from_bytes(&place.1));
        }
        Some([OsStr::new("/")].into_iter().chain(names.into_iter().rev()).collect())
    }

    fn node_at(&self, place: &Place) -> Option<Node> {
        self.places.get(place).copied().or_else(|| Some(self.left.get(place)?.node))
    }

    /// Whether a lookup that came at the time `asked` may concern an entry that was just moved.
    fn is_moving(&self, place: &Place, asked: Instant) -> bool {
        self.left.get(place).is_some_and(|left| asked < left.since + MOVE_TIME)
    }

    /// The last directory of a path that begins in `node`.
    fn deepest(&self, mut node: Node, path: &Path) -> Ino {
        for name in path {
            let place = (node, Bytes::copy_from_slice(name.as_bytes()));
            let Some(next) = self.node_at(&place) else { break };
            node = next;
        }
        node.ino()
    }
}

impl Known {
    /// The path of a name within the file system, as the kernel has it.
    pub(crate) fn path(&self, place: &Place) -> Option<PathBuf> {
        self.table.lock().path(place)
    }

    /// The same, unless it was the last to be refused.
    pub(crate) fn first_refusal(&self, place: &Place) -> Option<PathBuf> {
        let mut table = self.table.lock();
        let is_new = table.refused.replace(place.clone()).as_ref() != Some(place);
        table.path(place).filter(|_| is_new)
    }

    /// A lookup that came at the time `asked` has found this file in a place, or none.
    pub(crate) fn at_stake(
        &self,
        place: &Place,
        found: Option<Ino>,
        asked: Instant,
        submounts: impl Fn() -> Vec<PathBuf>,
    ) -> Stake {
        let mut table = self.table.lock();
        if let Some(file) = table.files.at(place).filter(|file| Some(*file) != found) {
            let path = table.path(place);
            drop(table);
            if path.is_some_and(|path| submounts().contains(&path)) {
                return Stake::File(file);
            }
            table = self.table.lock();
            table.files.put(place.clone(), None);
        }
        let former = table.node_at(place).filter(|node| Some(node.ino()) != found);
        let Some(former) = former else { return Stake::Nothing };
        if table.is_moving(place, asked) {
            return Stake::Moving;
        }
        let Some(path) = table.path(place) else { return Stake::Nothing };
        drop(table);
        let points = submounts();
        let mut table = self.table.lock();
        let below = points.iter().filter_map(|point| point.strip_prefix(&path).ok());
        let directories: Vec<_> = below.map(|rest| table.deepest(former, rest)).collect();
        if !directories.is_empty() {
            return Stake::Mounts(directories);
        }
        // Another lookup may have moved them meanwhile.
        if table.is_moving(place, asked) {
            return Stake::Moving;
        }
        table.left.remove(place);
        Stake::Nothing
    }

    /// The kernel is about to be told that this file is in a place. If it has mounts below the file
    /// elsewhere, the answer will have their node.
    pub(crate) fn bring_mounts(
        &self,
        place: Place,
        ino: Ino,
        submounts: impl FnOnce() -> Vec<PathBuf>,
    ) {
        let mut table = self.table.lock();
        table.left.remove(&place);
        let Some(known) = table.directories.get(&ino) else { return };
        if matches!(&place.1[..], b"." | b"..")
            || table.places.get(&place).is_some_and(|node| node.ino() == ino)
        {
            return;
        }
        let located = known.nodes.iter().filter_map(|told| {
            let former = told.place.clone()?;
            Some((told.node, table.path(&former)?, former))
        });
        let located: Vec<_> = located.collect();
        drop(table);
        let points = submounts();
        let holds_mounts = |path| points.iter().any(|point: &PathBuf| point.starts_with(path));
        if let Some((node, _, former)) = located.iter().find(|(_, path, _)| holds_mounts(path)) {
            let mut table = self.table.lock();
            if table.told(*node).is_some() {
                table.put(*node, Some(place));
                table.left.insert(former.clone(), Left { node: *node, since: Instant::now() });
            }
        }
    }
}

//! The directories that the kernel knows, and the numbers by which it knows them.
//!
//! The kernel has a directory in one place only. If a lookup gives it the same node under another
//! parent, it moves its entry, but merely tries the locks for that, and the call fails with ESTALE
//! if one is taken. So a directory that another mount has moved gets a further node for its new
//! parent. The former one works until the kernel forgets it (decision 0034).
//!
//! The kernel keeps the locks of a directory with its node, and does not tell the mount of them. So
//! a directory that is locked keeps its node, whatever its parent is. So does one with mounts below
//! it.
//!
//! A removed directory exists while it is open or a working directory. The replicas do not keep it,
//! so the mount remembers its attributes until the kernel forgets it.

mod files;
mod mounts;

use std::collections::HashMap;

use bftfs_fs::{Attributes, FileType, Ino};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::Volume;
use files::Files;
use mounts::Left;
pub(crate) use mounts::Stake;

/// The bits of a node that are its inode number. Bit 52 marks the files of snapshots. The lower
/// ones last for 2^31 directories that can be delegated, or 2^11 restores.
const INO_BITS: u32 = 56;

/// The kernel's number for a file: the inode number, and above it a count that tells the nodes of
/// one directory apart. So a handle of an NFS client finds its directory without any record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Node(pub(crate) u64);

impl Node {
    pub(crate) const fn ino(self) -> Ino {
        Ino(self.0 & ((1 << INO_BITS) - 1))
    }

    /// All nodes that a directory can have, the inode number itself first.
    fn all(ino: Ino) -> impl Iterator<Item = Self> {
        (0..1 << (u64::BITS - INO_BITS)).map(move |count: u64| Self(count << INO_BITS | ino.0))
    }
}

/// A name under the node of a directory.
pub(crate) type Place = (Node, Bytes);

/// See the module. It has one record for each node of a directory that the kernel has.
#[derive(Debug, Default)]
pub(crate) struct Known {
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    directories: HashMap<Ino, Directory>,
    /// The node that was last put in each place. A rename names only places.
    places: HashMap<Place, Node>,
    /// The nodes through which each directory is open, the latest last.
    open: HashMap<Ino, Vec<Node>>,
    files: Files,
    left: HashMap<Place, Left>,
    /// The place whose lookup was last refused for the sake of mounts.
    refused: Option<Place>,
}

#[derive(Debug)]
struct Directory {
    /// The latest that the kernel was told.
    attributes: Attributes,
    /// The one that was last put in a place, or found by a handle, is the last.
    nodes: Vec<Told>,
}

impl Directory {
    /// A lookup may have older times than a stat(2) before it.
    fn see(&mut self, found: &Attributes) {
        if (found.ctime, found.atime) >= (self.attributes.ctime, self.attributes.atime) {
            self.attributes = *found;
        }
    }
}

#[derive(Debug)]
struct Told {
    node: Node,
    /// How often the kernel was told of it.
    answers: u64,
    /// `None` if the kernel has found it by a handle, and has yet to look for its name.
    place: Option<Place>,
}

impl Table {
    /// The node for a directory that was found in a place.
    fn choose(&self, place: &Place, ino: Ino) -> Node {
        let nodes = self.directories.get(&ino).map_or(&[][..], |known| &known.nodes);
        let under = |parent: Option<Node>| {
            let told = nodes.iter().rfind(|told| told.place.as_ref().map(|it| it.0) == parent);
            told.map(|told| told.node)
        };
        // A handle works only if its node gets the name. Neither that nor a new name under the same
        // parent takes a lock in the kernel.
        under(None)
            .or_else(|| self.places.get(place).copied().filter(|node| node.ino() == ino))
            .or_else(|| under(Some(place.0)))
            .or_else(|| Node::all(ino).find(|free| nodes.iter().all(|told| told.node != *free)))
            .unwrap_or(Node(ino.0))
    }

    /// The node that would have a lock of this directory, if it is about to get another one than
    /// last time. `/proc/locks` does not tell the nodes apart, so it is the one opened last.
    fn left_open(&self, place: &Place, ino: Ino) -> Option<Node> {
        let open = *self.open.get(&ino)?.last()?;
        let (last, chosen) = (self.directories.get(&ino)?.nodes.last()?, self.choose(place, ino));
        (last.place.is_some() && last.node != chosen && open != chosen).then_some(open)
    }

    fn count(&mut self, node: Node, attributes: &Attributes) {
        let new = Directory { attributes: *attributes, nodes: Vec::new() };
        let known = self.directories.entry(node.ino()).or_insert(new);
        known.see(attributes);
        match known.nodes.iter_mut().find(|told| told.node == node) {
            Some(told) => told.answers += 1,
            None => known.nodes.push(Told { node, answers: 1, place: None }),
        }
    }

    fn told(&mut self, node: Node) -> Option<&mut Told> {
        self.directories.get_mut(&node.ino())?.nodes.iter_mut().find(|told| told.node == node)
    }

    fn put(&mut self, node: Node, place: Option<Place>) {
        let Some(known) = self.directories.get_mut(&node.ino()) else { return };
        known.nodes.sort_by_key(|told| told.node == node);
        let Some(told) = self.told(node) else { return };
        let former = std::mem::replace(&mut told.place, place.clone());
        if let Some(former) = former.filter(|former| self.places.get(former) == Some(&node)) {
            self.places.remove(&former);
        }
        self.places.extend(place.map(|place| (place, node)));
    }
}

impl Known {
    /// The kernel is about to be told what a name stands for. Returns the node to give it.
    /// `is_locked` is called only for an open directory that would get another node than last time.
    fn found(
        &self,
        place: Place,
        attributes: &Attributes,
        is_locked: impl FnOnce() -> bool,
    ) -> Node {
        let (mut table, ino) = (self.table.lock(), attributes.ino);
        if attributes.kind != FileType::Directory {
            table.places.remove(&place);
            table.files.found(ino, Some(place));
            return Node(ino.0);
        }
        let node = match &place.1[..] {
            b"." => place.0,
            b".." => {
                let newest = table.directories.get(&ino).and_then(|known| known.nodes.last());
                newest.map_or(Node(ino.0), |told| told.node)
            }
            _ => {
                let open = table.left_open(&place, ino);
                let locked = open.filter(|_| MutexGuard::unlocked(&mut table, is_locked));
                locked.unwrap_or_else(|| table.choose(&place, ino))
            }
        };
        table.count(node, attributes);
        if !matches!(&place.1[..], b"." | b"..") {
            table.files.put(place.clone(), None);
            table.put(node, Some(place));
        }
        node
    }

    /// The kernel is about to be told of a regular file that it has made.
    pub(crate) fn created(&self, ino: Ino, place: Option<Place>) {
        self.table.lock().files.found(ino, place);
    }

    /// The kernel is about to move or exchange whatever other files than directories it has there.
    pub(crate) fn renamed(&self, from: &Place, to: &Place, exchanges: bool) {
        let files = &mut self.table.lock().files;
        let moved = files.put(from.clone(), None);
        let replaced = files.put(to.clone(), moved);
        files.put(from.clone(), replaced.filter(|_| exchanges));
    }

    /// The kernel is about to be told the attributes of a file that it knows.
    pub(crate) fn seen(&self, found: &Attributes) {
        if found.kind == FileType::Directory
            && let Some(known) = self.table.lock().directories.get_mut(&found.ino)
        {
            known.see(found);
        }
    }

    /// The kernel is about to be told that it has opened a directory.
    pub(crate) fn opened(&self, node: Node) {
        self.table.lock().open.entry(node.ino()).or_default().push(node);
    }

    /// The kernel has closed a directory.
    pub(crate) fn closed(&self, node: Node) {
        let mut table = self.table.lock();
        let Some(open) = table.open.get_mut(&node.ino()) else { return };
        if let Some(at) = open.iter().rposition(|open| *open == node) {
            open.remove(at);
        }
        if open.is_empty() {
            table.open.remove(&node.ino());
        }
    }

    /// Whether the kernel has this file as a directory. The root does not count.
    pub(super) fn has(&self, ino: Ino) -> bool {
        self.table.lock().directories.contains_key(&ino)
    }

    /// The directory that the kernel has in a place.
    pub(crate) fn at(&self, place: &Place) -> Option<Node> {
        self.table.lock().places.get(place).copied()
    }

    /// The kernel is about to move a directory itself, because its rename has succeeded.
    pub(crate) fn moved(&self, node: Node, to: Place) {
        self.table.lock().put(node, Some(to));
    }

    /// The kernel forgets so many answers with this node.
    pub(crate) fn forget(&self, node: Node, answers: u64) {
        let mut table = self.table.lock();
        let Some(told) = table.told(node) else { return table.files.forget(node.ino(), answers) };
        told.answers = told.answers.saturating_sub(answers);
        if told.answers > 0 {
            return;
        }
        table.put(node, None);
        table.left.retain(|_, left| left.node != node);
        let Some(known) = table.directories.get_mut(&node.ino()) else { return };
        known.nodes.retain(|told| told.node != node);
        if known.nodes.is_empty() {
            table.directories.remove(&node.ino());
        }
    }

    /// The attributes of a removed directory: as they were last seen, but without entries.
    pub(super) fn removed(&self, ino: Ino) -> Option<Attributes> {
        let table = self.table.lock();
        table.directories.get(&ino).map(|known| Attributes { size: 0, ..known.attributes })
    }
}

impl Volume {
    /// The kernel is about to be told what a name stands for. Returns the node to give it.
    pub(crate) fn node(&self, place: Place, attributes: &Attributes) -> Node {
        self.inner.known.found(place, attributes, || has_flock(attributes.ino))
    }
}

/// Whether `/proc/locks` (proc(5)) shows a flock of this inode, by its number or by a node. One of
/// another file system counts too, which at worst leaves the move to the kernel.
fn has_flock(ino: Ino) -> bool {
    let locks = std::fs::read_to_string("/proc/locks").unwrap_or_default();
    let node = |line: &str| line.rsplit(':').next()?.split(' ').next()?.parse().ok().map(Node);
    let flocks = locks.lines().filter(|line| line.contains(" FLOCK "));
    flocks.filter_map(node).any(|node| node.ino() == ino)
}

#[cfg(test)]
mod tests {
    use bftfs_fs::Time;

    use super::*;

    fn directory(ino: u64) -> Attributes {
        let time = Time::default();
        Attributes {
            ino: Ino(ino),
            kind: FileType::Directory,
            mode: 0o755,
            nlink: 2,
            uid: 0,
            gid: 0,
            rdev: 0,
            size: 0,
            blocks: 0,
            atime: time,
            mtime: time,
            ctime: time,
            btime: time,
            has_xattrs: false,
        }
    }

    #[test]
    fn a_directory_has_a_node_for_each_parent_and_nothing_stays_when_they_are_forgotten() {
        let known = Known::default();
        let find = |parent, name: &'static str| {
            known.found((Node(parent), name.into()), &directory(1000), || false)
        };
        let mut answers: Vec<Node> = (1..=256).map(|parent| find(parent, "a")).collect();
        assert!(answers.iter().copied().eq(Node::all(Ino(1000))));
        assert!(answers.iter().all(|node| node.ino() == Ino(1000)));
        let later = [find(7, "a"), find(7, "b"), find(257, "a")];
        assert_eq!(later, [answers[6], answers[6], Node(1000)]);
        answers.extend(later);
        answers.into_iter().for_each(|node| known.forget(node, 1));
        let table = known.table.lock();
        assert!(table.directories.is_empty() && table.places.is_empty());
    }
}

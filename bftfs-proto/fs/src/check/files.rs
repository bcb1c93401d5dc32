//! Invariants of names, inodes, contents and extended attributes.

use alloc::format;

use bftfs_state::TreeEntry;

use super::view::{Note, View, decoded};
use super::{Tables, block_end, is_name};
use crate::attributes::{FileType, Ino, ROOT};
use crate::files::acl::{Acl, AclKind};
use crate::files::directory::entry_bytes;
use crate::files::xattr::{XATTRS_MAX, mark_of, xattr_bytes};
use crate::layout::{
    self, COOKIE_FIRST, Dentry, FILE_BYTES_MAX, Garbage, Inode, Slot, mark, table,
};

/// The extended attributes of an inode.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Xattrs {
    count: usize,
    /// Bytes that they take of the quota.
    held: u64,
    /// The marks that the inode must have.
    marks: u16,
    /// There are attributes without a mark.
    has_others: bool,
    /// The permission bits that correspond to the access ACL.
    mode: Option<u16>,
}

impl Xattrs {
    /// `None` if the attribute is malformed.
    pub(super) fn add(&mut self, key: &[u8], entry: TreeEntry<'_>) -> Option<()> {
        let (_, name) = layout::split_named(key)?;
        self.count += 1;
        self.held += xattr_bytes(name, entry.len());
        self.marks |= mark_of(name);
        self.has_others |= mark_of(name) == 0;
        if let Some(kind) = AclKind::of(name) {
            let bytes = entry.try_read().ok()?;
            let acl = Acl::decode(&bytes).ok().filter(|acl| acl.encode() == *bytes)?;
            if kind == AclKind::Access {
                self.mode = (!acl.is_minimal()).then(|| acl.mode());
                self.mode?;
            }
        }
        is_name(name).then_some(())
    }
}

impl Tables {
    /// Names and slots correspond to each other, and refer to existing directories and files.
    pub(super) fn check_names(&mut self, view: &View<'_>) {
        let mut names = 0;
        for (directory, name, dentry) in view.dentries() {
            names += 1;
            let slot = view.get::<Slot>(&layout::slot_key(directory, dentry.cookie));
            let matches = slot.is_some_and(|slot| {
                (slot.ino, slot.kind, slot.name.as_ref()) == (dentry.ino, dentry.kind, &name[..])
            });
            let parent = view.inode(directory);
            let cookies = COOKIE_FIRST..parent.map_or(0, |parent| parent.next_cookie);
            let kind = view.inode(dentry.ino).map(|inode| inode.kind);
            view.count(Note::Names, dentry.ino.0);
            if kind == Some(FileType::Directory) {
                view.note(Note::Parent, dentry.ino.0, directory.0);
            }
            let at = || format!("name \"{}\" in directory {directory}", name.escape_ascii());
            self.require(matches, || format!("{} has no matching slot", at()));
            self.require(cookies.contains(&dentry.cookie), || {
                format!("{} has an invalid cookie", at())
            });
            self.require(parent.is_some_and(|parent| parent.is_directory()), || {
                format!("{} has no directory", at())
            });
            self.require(kind == Some(dentry.kind), || format!("{} refers to no such file", at()));
        }
        let slots = self.slots;
        self.require(names == slots, || format!("there are {names} names but {slots} slots"));
    }

    pub(super) fn check_inodes(&mut self, view: &View<'_>) {
        let mut links = 0;
        for (ino, mut inode) in view.records::<Inode>(table::INODE) {
            let (names, mut xattrs) = (view.noted(Note::Names, ino.0), Xattrs::default());
            view.scan(layout::xattrs_key(ino), |key, entry| xattrs.add(key, entry)).for_each(drop);
            self.check_common(ino, &inode, names);
            self.check_marks(ino, &inode, xattrs);
            // The extended attributes are checked. The rest is what the contents take.
            self.require(inode.held >= xattrs.held, || {
                format!("inode {ino} counts fewer bytes than its attributes take")
            });
            inode.held = inode.held.saturating_sub(xattrs.held);
            match inode.kind {
                FileType::Directory => self.check_directory(view, ino, &inode, names),
                FileType::Symlink => {
                    links += 1;
                    let len = view.size(&layout::target_key(ino));
                    self.require(len == Some(inode.size) && inode.held == inode.size, || {
                        format!("link {ino} and its target differ in length")
                    });
                }
                FileType::Regular => self.check_file(view, ino, &inode),
                _ => self.require(inode.size == 0 && inode.held == 0, || {
                    format!("inode {ino} has contents but is not a regular file")
                }),
            }
        }
        let targets = self.targets;
        self.require(links == targets, || format!("there are {links} links, {targets} targets"));
    }

    fn check_common(&mut self, ino: Ino, inode: &Inode, names: u64) {
        let times = [inode.atime, inode.mtime, inode.ctime, inode.btime];
        self.require(times.iter().all(|time| time.nsec < 1_000_000_000), || {
            format!("inode {ino} has a malformed time")
        });
        let nlink = u64::from(inode.nlink);
        self.require(inode.is_directory() || nlink == names, || {
            format!("inode {ino} counts {nlink} names but has {names}")
        });
        self.require(nlink == 0 || !inode.is_temporary(), || {
            format!("inode {ino} has names, and is recorded as never having had one")
        });
    }

    fn check_marks(&mut self, ino: Ino, inode: &Inode, xattrs: Xattrs) {
        let Xattrs { count, marks, has_others, mode, .. } = xattrs;
        let is_bare = inode.mode & mark::BARE != 0;
        let marked = inode.mode & !0o7777 & !mark::BARE;
        self.require(marked == marks && !(is_bare && has_others), || {
            format!("inode {ino} has a malformed mode, or marks that contradict its attributes")
        });
        self.require(mode.is_none_or(|mode| mode == inode.mode & 0o777), || {
            format!("inode {ino} has a mode and an ACL that contradict each other")
        });
        self.require(count <= XATTRS_MAX, || format!("inode {ino} has {count} attributes"));
    }

    fn check_directory(&mut self, view: &View<'_>, ino: Ino, inode: &Inode, names: u64) {
        let (mut entries, mut held, mut links) = (0, 0, 2);
        let within = view.scan(layout::one(table::DENTRY, ino.0), |key, entry| {
            Some((entry_bytes(layout::split_named(key)?.1), decoded::<Dentry>(entry)?.kind))
        });
        for (bytes, kind) in within {
            entries += 1;
            held += bytes;
            links += u64::from(kind == FileType::Directory);
        }
        self.require((inode.size, inode.held) == (entries, held), || {
            format!("directory {ino} counts its entries wrongly: {entries} of {held} bytes")
        });
        let is_named = if inode.nlink == 0 || ino == ROOT {
            names == 0
        } else {
            names == 1 && view.noted(Note::Parent, ino.0) == inode.parent.0
        };
        self.require([0, links].contains(&inode.nlink.into()) && is_named, || {
            format!("directory {ino} counts its links wrongly or has another parent")
        });
        let leads_to_root = leads_to_root(view, ino);
        self.require(leads_to_root, || format!("directory {ino} does not lead to the root"));
    }

    fn check_file(&mut self, view: &View<'_>, ino: Ino, inode: &Inode) {
        if view.count(Note::Owners, inode.fork) > 1 {
            return self.damage(format!("fork {} belongs to several files", inode.fork));
        }
        let blocks = view.scan(layout::one(table::BLOCK, inode.fork), |key, entry| {
            Some((block_end(key, entry)?, entry.len() as u64))
        });
        let (end, held) = blocks.fold((0, 0), |(_, held), (end, len)| (end, held + len));
        self.require(end <= inode.size && inode.size <= FILE_BYTES_MAX, || {
            format!("file {ino} of {} bytes has a block up to {end}", inode.size)
        });
        self.require(inode.held == held, || {
            format!("file {ino} holds {held} bytes but counts {}", inode.held)
        });
    }

    /// Extended attributes belong to an inode, or are garbage.
    pub(super) fn check_xattrs(&mut self, view: &View<'_>) {
        for ino in view.owners(table::XATTR) {
            self.last_number = self.last_number.max(Some(ino.0));
            let garbage = view.is_garbage(Garbage::Xattrs(ino));
            self.require(view.inode(ino).is_some() != garbage, || {
                format!("attributes belong to no inode, or to {ino} although they are garbage")
            });
        }
    }

    /// Each fork belongs to one file, or is garbage.
    pub(super) fn check_forks(&mut self, view: &View<'_>) {
        for Ino(fork) in view.owners(table::BLOCK) {
            self.last_number = self.last_number.max(Some(fork));
            let garbage = view.is_garbage(Garbage::Fork(fork));
            self.require((view.noted(Note::Owners, fork) > 0) != garbage, || {
                format!("fork {fork} belongs to no file, or to one although it is garbage")
            });
        }
    }
}

/// Whether the parents of a directory lead to the root, or to a directory without name.
fn leads_to_root(view: &View<'_>, start: Ino) -> bool {
    const UNROOTED: u64 = 1;
    const ROOTED: u64 = 2;
    let (mut ino, mut steps) = (start, 0);
    let leads = loop {
        if let known @ UNROOTED.. = view.noted(Note::Way, ino.0) {
            break known == ROOTED;
        }
        // Whoever comes here again on this way is in a cycle.
        view.note(Note::Way, ino.0, UNROOTED);
        steps += 1;
        match view.inode(ino) {
            Some(inode) if inode.parent == ino => break ino == ROOT || inode.nlink == 0,
            Some(inode) => ino = inode.parent,
            None => break false,
        }
    };
    if leads {
        let way = core::iter::successors(Some(start), |ino| Some(view.inode(*ino)?.parent));
        way.take(steps).for_each(|ino| view.note(Note::Way, ino.0, ROOTED));
    }
    leads
}

//! What the rule of a client means for its delegations, from level 2 on.
//!
//! A holder applies the rule of the grant to each call, and the replicas do so again. All its
//! delegations have the same rule. When the rule changes, or a directory is moved out of the
//! client's subtree, the holder has to stop: it may only send what it has acknowledged.
//!
//! A holder can copy all records of its files, whatever their permissions are. So a client gets a
//! directory only if it could read all that by other operations, too.

use alloc::vec::Vec;

use bftfs_proto::types::SessionId;

use crate::attributes::Ino;
use crate::errno::Errno;
use crate::files::xattr::TRUSTED;
use crate::layout::{self, Dentry, Garbage, Inode, one, table};
use crate::level::{Feature, has};
use crate::operation::Rule;
use crate::sessions::delegation::of_file;
use crate::sessions::ranges::Ranges;
use crate::state::{Reader, Writer};

/// How far below the root of a confined client a delegated directory may be.
const DEPTH_MAX: usize = 64;
/// The most files, names and extended attributes of a directory that are looked at before a grant,
/// each, and the most files without a name among them.
const LOOKS_MAX: usize = 16 << 10;
const UNNAMED_MAX: usize = 1 << 10;

fn key(session: SessionId) -> [u8; 9] {
    one(table::GRANTED, session.0)
}

impl Reader<'_> {
    /// The rule under which the delegations of this session were granted.
    pub(crate) fn granted_rule(&self) -> Rule {
        layout::load(self.tree, &key(self.session)).unwrap_or_default()
    }

    /// Whether that is still the rule of its client.
    pub(crate) fn has_granted_rule(&self) -> bool {
        !has(self.tree, Feature::GrantedRules) || self.granted_rule().is_like(self.rule)
    }

    /// Whether the client can reach this directory or delegated file, and it is not its root.
    pub(crate) fn is_below_root(&self, directory: Ino) -> bool {
        let mut steps = DEPTH_MAX;
        self.rule.subtree.is_none_or(|root| {
            if of_file(self.tree, directory).is_some() {
                return self.anywhere().is_within(directory, root);
            }
            directory != root && self.anywhere().leads_to(directory, root, &mut steps)
        })
    }

    /// Whether this session may go on using a directory that it holds.
    pub(crate) fn is_entitled(&self, top: Ino) -> bool {
        !has(self.tree, Feature::GrantedRules) || self.has_granted_rule() && self.is_below_root(top)
    }

    /// Whether this session may go on using a file as its holder.
    pub(crate) fn holds_file(&self, ino: Ino) -> bool {
        let own = self.delegation(ino).filter(|(_, held)| held.session == self.session);
        own.is_some_and(|(_, held)| self.is_entitled(held.top))
    }

    /// Whether the client may see all records of a home whose directory is below its root. EFBIG
    /// if there are more files than `files_max`.
    pub(crate) fn may_copy(&self, ranges: &Ranges, files_max: u64) -> Result<bool, Errno> {
        let within = |table| ranges.records(self.tree, table);
        let most = usize::try_from(files_max).map_or(LOOKS_MAX, |most| most.min(LOOKS_MAX));
        let decode = |(key, inode)| -> (Ino, Inode) {
            (
                Ino(layout::number_of(key).expect("an inode's key has a number")),
                layout::decode(inode),
            )
        };
        let files: Vec<_> = within(table::INODE).take(most + 1).map(decode).collect();
        if files.len() > most {
            return Err(Errno::EFBIG);
        }
        // What is left of removed files tells nothing of whose they were.
        let is_swept = ranges.0.iter().all(|&(first, last)| {
            let [from, below] = [first, Ino(last.0 + 1)].map(|ino| Garbage::Xattrs(ino).key());
            self.tree.range(&from, &below).next().is_none()
        });
        // An owner can give itself any permission, but some attributes are for the superuser.
        let owns_all = || {
            let is_open =
                |key| layout::split_named(key).is_some_and(|it| !it.1.starts_with(TRUSTED));
            files.iter().all(|(_, inode)| self.rule.may_be(inode.uid))
                && within(table::XATTR)
                    .enumerate()
                    .all(|(at, (key, _))| at < LOOKS_MAX && is_open(key))
        };
        let is_enclosed = |root| {
            let is_own =
                |dentry: &Dentry| dentry.ino != ranges.top() && ranges.contains(dentry.ino);
            let inside = within(table::DENTRY).take(LOOKS_MAX).map(|(_, it)| layout::decode(it));
            let below = files.get(1..).unwrap_or_default();
            inside.filter(is_own).count() == below.iter().map(names).sum::<usize>()
                && self.were_within(below, root)
        };
        Ok(is_swept
            && (self.rule.may_be(0) || owns_all())
            && self.rule.subtree.is_none_or(is_enclosed))
    }

    /// Whether those of these files that have no name had their last one below `root`.
    fn were_within(&self, files: &[(Ino, Inode)], root: Ino) -> bool {
        let is_kept = |ino| self.tree.contains(&layout::orphan_key(self.session, ino));
        let mut unnamed = files.iter().filter(|(_, inode)| inode.nlink == 0).enumerate();
        unnamed
            .all(|(at, &(ino, _))| at < UNNAMED_MAX && (self.was_within(ino, root) || is_kept(ino)))
    }
}

/// The number of names of a file.
fn names((_, inode): &(Ino, Inode)) -> usize {
    (if inode.is_directory() { inode.nlink.min(1) } else { inode.nlink }) as usize
}

impl Writer<'_> {
    /// Notes the rule of a grant.
    pub(crate) fn note_granted_rule(&mut self) {
        if self.rule.is_free() {
            self.forget_granted_rule();
        } else {
            layout::store(self.tree, &key(self.session), self.rule);
        }
    }

    pub(crate) fn forget_granted_rule(&mut self) {
        self.tree.remove(&key(self.session));
    }
}

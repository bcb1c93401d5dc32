//! The delegation of one new file, which its create grants (decision 0076).
//!
//! Its range is the number of that file alone, and lies in no delegated directory. The file may be
//! retained. So its log is judged by the rules of retention at the agreed time, and is paid from
//! its reservation.

use alloc::vec::Vec;

use bftfs_proto::types::Wall;
use bftfs_state::Tree;
use bytes::Bytes;

use crate::attributes::{Attributes, Ino};
use crate::call::Call;
use crate::errno::Errno;
use crate::files::acl::AclKind;
use crate::files::xattr::xattr_bytes;
use crate::layout::{self, COOKIE_FIRST, Dentry, FILES_WANTED_KEY, Inode, Superblock, mark};
use crate::objects;
use crate::operation::{FileGrant, Operation, Outcome, Response};
use crate::sessions::delegation::{self, Delegation, new_top, recall, unmarked_file};
use crate::state::{Reader, Writer};

/// A file that inherits a longer ACL is not delegated, so that the answer stays small.
const ACL_BYTES_MAX: usize = 1 << 10;
/// How long no file is delegated after a change had to wait for such files, in nanoseconds.
const WANTED_NANOS: u64 = 5_000_000_000;
/// The most files that one operation recalls. One that waits for them is repeated.
const RECALLS_MAX: usize = 1024;

impl FileGrant {
    /// Puts the file and its name into the holder's tree.
    pub fn store(&self, tree: &mut Tree, (parent, name): (Ino, &[u8])) {
        let Attributes { ino, kind, mode, .. } = self.attributes;
        let (mode, made) = (mode | mark::BARE, new_top(&self.attributes, Ino(0)));
        let mut inode = Inode { mode, fork: ino.0, next_cookie: 0, ..made };
        if let Some(acl) = &self.acl {
            inode.mode |= mark::ACCESS_ACL;
            inode.held = xattr_bytes(AclKind::Access.name(), acl.len());
            tree.insert(&layout::xattr_key(ino, AclKind::Access.name()), acl.to_vec());
        }
        layout::store(tree, &layout::inode_key(ino), &inode);
        let dentry = Dentry { ino, kind, cookie: COOKIE_FIRST };
        layout::store(tree, &layout::dentry_key(parent, name), &dentry);
        let superblock = Superblock { used_bytes: inode.held, ..Superblock::of(tree) };
        layout::store(tree, layout::SUPERBLOCK_KEY, &superblock);
    }
}

impl Operation {
    /// The getattr whose answer is `closed` in [`Response::LaneReplayed`].
    pub(crate) fn stat_after_close(&self) -> Option<Call> {
        let Self::LaneLog { entries, returned, data, .. } = self else { return None };
        let start = data.len().checked_sub(entries.last()?.bytes as usize)?;
        let Call { credentials, operation } = Call::decode(&data.slice(start..)).ok()?;
        let ino = unmarked_file(operation.resendable_file().filter(|it| returned.contains(it))?)?;
        Some(Call { credentials, operation: Self::Getattr { ino } })
    }
}

impl Reader<'_> {
    /// The delegated files, or only those below this retained directory.
    pub(crate) fn delegated_files(&self, below: Option<Ino>) -> Vec<Delegation> {
        let is_meant = |it: &Delegation| {
            it.is_file() && below.is_none_or(|top| self.retained_top(it.top) == Some(top))
        };
        let all = || delegation::all(self.tree).map(|(_, it)| it).filter(is_meant).collect();
        self.tree.uncounted(all)
    }

    /// EBUSY unless there are none of these files. Their holders are then asked for them.
    pub(crate) fn refuse_for(&self, files: &[Delegation]) -> Result<(), Errno> {
        let recalled = files.iter().take(RECALLS_MAX);
        recalled.for_each(|file| self.tree.note_read(objects::refusal(file.top).0));
        if files.is_empty() { Ok(()) } else { Err(Errno::EBUSY) }
    }
}

impl Writer<'_> {
    /// Has a file created in `parent`, and delegates it if it is new. Its reservation pays only for
    /// the file: nothing would give back what the records of the delegation take.
    pub(crate) fn create_delegated(
        &mut self,
        parent: Ino,
        create: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        let before = self.reader().superblock().used_inodes;
        match self.charged(Some(parent), create)? {
            Response::Attributes(made) if self.reader().superblock().used_inodes > before => {
                self.delegate_file(made)
            }
            opened => Ok(opened),
        }
    }

    /// Delegates a new file, if there is room for what may follow.
    fn delegate_file(&mut self, attributes: Attributes) -> Outcome {
        let (reader, ino) = (self.reader(), attributes.ino);
        let holder = reader.holder().unwrap_or_default();
        let acl = reader.value(&layout::xattr_key(ino, AclKind::Access.name()))?;
        let acl = acl.map(|acl| Bytes::copy_from_slice(&acl));
        if layout::load(self.tree, FILES_WANTED_KEY) > Some(self.now.to_wall())
            || acl.as_ref().is_some_and(|acl| acl.len() > ACL_BYTES_MAX)
            || !self.may_hold(holder)
            || !reader.can_pay_for_log(self.client, ino)
        {
            return Ok(Response::Attributes(attributes));
        }
        let top = reader.retained_top(ino);
        let is_append_only = top.is_some_and(|top| reader.is_append_only(top));
        let (rule, is_retained) = (self.rule.clone(), top.is_some());
        self.grant(ino, ino, Delegation::NO_NUMBERS, holder);
        let grant = FileGrant { attributes, acl, rule, is_retained, is_append_only };
        Ok(Response::DelegatedFile(grant.into()))
    }

    /// EBUSY until no file is delegated, or none below this retained directory. No other file is
    /// delegated meanwhile, or the change might wait for ever.
    pub(crate) fn await_files(&mut self, below: Option<Ino>) -> Result<(), Errno> {
        let reader = self.reader();
        let awaited = reader.refuse_for(&reader.delegated_files(below));
        if awaited.is_err() {
            let until = Wall(self.now.to_wall().0.saturating_add(WANTED_NANOS));
            layout::store(self.tree, FILES_WANTED_KEY, &until);
        } else if self.tree.uncounted(|| self.tree.contains(FILES_WANTED_KEY)) {
            self.tree.remove(FILES_WANTED_KEY);
        }
        awaited
    }

    /// Asks for the files below a retained directory, without waiting for them.
    pub(crate) fn recall_files(&mut self, below: Ino) {
        for file in self.reader().delegated_files(Some(below)).into_iter().take(RECALLS_MAX) {
            recall(self.tree, file.top, file, Some(self.now), self.nudges);
        }
    }
}

//! Extended attributes (xattr(7)).

mod acl;

use alloc::vec::Vec;

use bytes::Bytes;

use crate::attributes::{FileType, Ino};
use crate::errno::Errno;
use crate::files::acl::AclKind;
use crate::files::directory::entry_bytes;
use crate::files::permissions::S_ISVTX;
use crate::layout::{self, Inode, NAME_BYTES_MAX, mark};
use crate::level::{Feature, has};
use crate::operation::{Outcome, Response, XattrMode, access};
use crate::state::{Reader, Writer};

/// The extended attribute that only retained files have. It is not listed. Setting it is a seal.
pub const RETENTION_XATTR: &str = "system.bftfs.retention";
/// Maximum length of a value in bytes (`XATTR_SIZE_MAX`).
pub(crate) const VALUE_BYTES_MAX: usize = 64 << 10;
/// Maximum number of attributes of a file. Their names always fit into the list that listxattr(2)
/// can return (`XATTR_LIST_MAX`).
pub(crate) const XATTRS_MAX: usize = 256;
/// Gives a program rights of the superuser (capabilities(7)).
const CAPABILITY: &[u8] = b"security.capability";

/// The namespace of an attribute, which determines who may access it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Namespace {
    User,
    Trusted,
    Security,
    Acl(AclKind),
}

pub(crate) const USER: &[u8] = b"user.";
pub(crate) const TRUSTED: &[u8] = b"trusted.";
pub(crate) const SECURITY: &[u8] = b"security.";

impl Namespace {
    fn of(name: &[u8]) -> Result<Self, Errno> {
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return Err(Errno::ERANGE);
        }
        if name.contains(&0) {
            return Err(Errno::EINVAL);
        }
        if let Some(kind) = AclKind::of(name) {
            return Ok(Self::Acl(kind));
        }
        let all = [(USER, Self::User), (TRUSTED, Self::Trusted), (SECURITY, Self::Security)];
        let known = all.into_iter().find(|(prefix, _)| name.starts_with(prefix));
        let (prefix, namespace) = known.ok_or(Errno::EOPNOTSUPP)?;
        if name == prefix { Err(Errno::EINVAL) } else { Ok(namespace) }
    }
}

/// The bit that marks an inode that has the attribute; 0 for most.
pub(crate) fn mark_of(name: &[u8]) -> u16 {
    let capability = if name == CAPABILITY { mark::CAPABILITY } else { 0 };
    AclKind::of(name).map_or(capability, AclKind::mark)
}

/// Bytes that an attribute takes of the quota.
pub(crate) fn xattr_bytes(name: &[u8], len: usize) -> u64 {
    entry_bytes(name) + len as u64
}

/// Whether files of this type can have `user.` attributes. For other types, permission bits do not
/// control access to contents (xattr(7)).
fn has_user_attributes(inode: &Inode) -> bool {
    matches!(inode.kind, FileType::Regular | FileType::Directory)
}

impl Reader<'_> {
    pub(crate) fn getxattr(&self, ino: Ino, name: &[u8]) -> Outcome {
        let inode = self.inode(ino)?;
        if name == RETENTION_XATTR.as_bytes() {
            return self.retention_xattr(ino, &inode);
        }
        match Namespace::of(name)? {
            Namespace::User if !has_user_attributes(&inode) => return Err(Errno::ENODATA),
            Namespace::User => self.check(ino, &inode, access::READ)?,
            Namespace::Trusted if !self.who.is_root() => return Err(Errno::ENODATA),
            Namespace::Acl(_) if inode.kind == FileType::Symlink => return Err(Errno::EOPNOTSUPP),
            Namespace::Trusted | Namespace::Security | Namespace::Acl(_) => {}
        }
        if AclKind::of(name).is_none() && self.erased(ino).is_some() {
            return Err(Errno::ENODATA);
        }
        let value = self.value(&layout::xattr_key(ino, name))?.ok_or(Errno::ENODATA)?;
        Ok(Response::Data(Bytes::copy_from_slice(&value).into()))
    }

    /// Lists the names of all attributes that the caller may see, each followed by a NUL.
    pub(crate) fn listxattr(&self, ino: Ino) -> Outcome {
        self.inode(ino)?;
        let (mut names, is_erased) = (Vec::new(), self.erased(ino).is_some());
        let [from, below] = [ino, Ino(ino.0 + 1)].map(layout::xattrs_key);
        for (key, _) in self.scan(&from, &below).filter(|(_, value)| value.is_some()) {
            let (_, name) = layout::split_named(key).expect("an attribute's key has a name");
            let is_visible = self.who.is_root() || !name.starts_with(TRUSTED);
            if is_visible && (!is_erased || AclKind::of(name).is_some()) {
                names.extend_from_slice(name);
                names.push(0);
            }
        }
        Ok(Response::Data(names.into()))
    }

    /// Whether the caller may set and remove attributes of this namespace.
    fn check_xattr_change(
        &self,
        ino: Ino,
        inode: &Inode,
        namespace: Namespace,
    ) -> Result<(), Errno> {
        let owns = self.who.owns(inode);
        let sticky = inode.is_directory() && inode.mode & S_ISVTX != 0;
        match namespace {
            Namespace::User if !has_user_attributes(inode) => Err(Errno::EPERM),
            Namespace::User if sticky && !owns => Err(Errno::EPERM),
            Namespace::User => self.check(ino, inode, access::WRITE),
            Namespace::Trusted | Namespace::Security if !self.who.is_root() => Err(Errno::EPERM),
            Namespace::Acl(_) if inode.kind == FileType::Symlink => Err(Errno::EOPNOTSUPP),
            Namespace::Acl(AclKind::Default) if !inode.is_directory() => Err(Errno::EACCES),
            Namespace::Acl(_) if !owns => Err(Errno::EPERM),
            Namespace::Trusted | Namespace::Security | Namespace::Acl(_) => Ok(()),
        }
    }

    /// Bytes that an attribute takes of the quota; 0 if it does not exist.
    fn held_by_xattr(&self, ino: Ino, name: &[u8]) -> u64 {
        let entry = self.tree.entry(&layout::xattr_key(ino, name));
        entry.map_or(0, |value| xattr_bytes(name, value.len()))
    }

    /// Bytes that all attributes of an inode take of the quota.
    pub(crate) fn held_by_xattrs(&self, ino: Ino) -> u64 {
        let xattrs = self.tree.prefix(&layout::xattrs_key(ino));
        let size = |(key, value): (&[u8], bftfs_state::TreeEntry<'_>)| {
            let (_, name) = layout::split_named(key).expect("an attribute's key has a name");
            xattr_bytes(name, value.len())
        };
        xattrs.map(size).sum()
    }

    /// ENOSPC if there is no room for an attribute with a value of this length.
    pub(crate) fn check_xattr_room(&self, ino: Ino, name: &[u8], len: usize) -> Result<(), Errno> {
        let old = self.held_by_xattr(ino, name);
        let last = self.tree.prefix(&layout::xattrs_key(ino)).nth(XATTRS_MAX - 1);
        if old == 0 && last.is_some() {
            return Err(Errno::ENOSPC);
        }
        self.check_room(xattr_bytes(name, len).saturating_sub(old), 0)
    }
}

impl Writer<'_> {
    pub(crate) fn setxattr(
        &mut self,
        ino: Ino,
        name: &[u8],
        value: &Bytes,
        mode: XattrMode,
    ) -> Outcome {
        let reader = self.reader();
        let mut inode = reader.inode(ino)?;
        if name == RETENTION_XATTR.as_bytes()
            && let Some(retained) = reader.retained(ino).filter(|_| inode.nlink > 0)
            && has(self.tree, Feature::Seals)
        {
            return self.seal((ino, &inode), retained, value);
        }
        let namespace = Namespace::of(name)?;
        if value.len() > VALUE_BYTES_MAX {
            return Err(Errno::E2BIG);
        }
        reader.check_xattr_change(ino, &inode, namespace)?;
        match (mode, reader.held_by_xattr(ino, name)) {
            (XattrMode::Create, 1..) => return Err(Errno::EEXIST),
            (XattrMode::Replace, 0) => return Err(Errno::ENODATA),
            _ => {}
        }
        self.check_room_to_keep(ino, value.len() as u64)?;
        if let Namespace::Acl(kind) = namespace {
            return self.set_acl(ino, inode, kind, value);
        }
        reader.check_xattr_room(ino, name, value.len())?;
        self.put_xattr(ino, &mut inode, name, Some(Vec::from(&value[..])));
        inode.ctime = self.now;
        self.save(ino, &inode);
        Ok(Response::Done)
    }

    pub(crate) fn removexattr(&mut self, ino: Ino, name: &[u8]) -> Outcome {
        let reader = self.reader();
        let mut inode = reader.inode(ino)?;
        let namespace = Namespace::of(name)?;
        // Linux removes it on behalf of a user who changes a program or its owner, before that
        // change.
        if name != CAPABILITY || !reader.may_change(ino, &inode) {
            reader.check_xattr_change(ino, &inode, namespace)?;
        }
        match (namespace, reader.held_by_xattr(ino, name)) {
            // Removing an ACL that does not exist succeeds.
            (Namespace::Acl(_), 0) => return Ok(Response::Done),
            (_, 0) => return Err(Errno::ENODATA),
            _ => {}
        }
        self.check_room_to_keep(ino, 0)?;
        self.put_xattr(ino, &mut inode, name, None);
        inode.ctime = self.now;
        self.save(ino, &inode);
        Ok(Response::Done)
    }

    /// Sets or removes an attribute. The caller has checked that there is room, and saves the
    /// inode.
    pub(crate) fn put_xattr(
        &mut self,
        ino: Ino,
        inode: &mut Inode,
        name: &[u8],
        value: Option<Vec<u8>>,
    ) {
        let old = self.reader().held_by_xattr(ino, name);
        let new = value.as_ref().map_or(0, |value| xattr_bytes(name, value.len()));
        let key = layout::xattr_key(ino, name);
        if let Some(value) = value {
            match mark_of(name) {
                0 => inode.mode &= !mark::BARE,
                mark => inode.mode |= mark,
            }
            self.set_value(&key, value);
        } else {
            inode.mode &= !mark_of(name);
            self.unset(&key);
        }
        self.resize_held(inode, new, old);
    }

    /// Removes the capabilities of a program that changes or gets another owner, whoever does it.
    pub(crate) fn lose_capability(&mut self, ino: Ino, inode: &mut Inode) {
        if inode.mode & mark::CAPABILITY != 0 && !inode.is_directory() {
            self.put_xattr(ino, inode, CAPABILITY, None);
        }
    }
}

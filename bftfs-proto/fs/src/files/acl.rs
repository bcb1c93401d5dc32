//! POSIX access control lists (acl(5)): their encoding, and what they grant.
//!
//! ACLs are stored as the extended attributes in which Linux shows them. The permission bits of a
//! file always agree with its access ACL about owner, mask and others: changing either changes the
//! other. An ACL that permission bits can express is not stored.
//!
//! Hidden bits of the mode say whether an inode has an ACL, so other files pay nothing.

use alloc::vec::Vec;

use crate::attributes::Ino;
use crate::call::Credentials;
use crate::errno::Errno;
use crate::layout::{self, mark};
use crate::state::Reader;

/// Version of the encoding (`linux/posix_acl_xattr.h`): a version and then entries, little-endian.
const VERSION: u32 = 2;
/// Bytes of an entry: tag, permissions, and the id of a user or group.
const ACE_BYTES: usize = 8;
/// Maximum number of entries. The kernel does not pass longer ACLs to a FUSE file system: they
/// exceed 4 KiB.
const ACES_MAX: usize = 511;
/// Tags: whom an entry is for. Entries are sorted by tag.
mod tag {
    pub(super) const USER_OBJ: u16 = 0x01;
    pub(super) const USER: u16 = 0x02;
    pub(super) const GROUP_OBJ: u16 = 0x04;
    pub(super) const GROUP: u16 = 0x08;
    pub(super) const MASK: u16 = 0x10;
    pub(super) const OTHER: u16 = 0x20;
}
/// The id of entries that name no user or group.
const NO_ID: u32 = u32::MAX;
/// All permissions that an entry can have.
const RWX: u16 = 0o7;

/// The two kinds of ACL of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclKind {
    /// Determines who may access the file.
    Access,
    /// Inherited by files that are created in the directory.
    Default,
}

impl AclKind {
    /// The name of the extended attribute.
    pub const fn name(self) -> &'static [u8] {
        match self {
            Self::Access => b"system.posix_acl_access",
            Self::Default => b"system.posix_acl_default",
        }
    }

    pub(crate) fn of(name: &[u8]) -> Option<Self> {
        [Self::Access, Self::Default].into_iter().find(|kind| kind.name() == name)
    }

    /// The bit that marks an inode that has such an ACL.
    pub(crate) const fn mark(self) -> u16 {
        match self {
            Self::Access => mark::ACCESS_ACL,
            Self::Default => mark::DEFAULT_ACL,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Ace {
    tag: u16,
    id: u32,
    permissions: u16,
}

impl Ace {
    fn decode(bytes: [u8; ACE_BYTES]) -> Option<Self> {
        let [t0, t1, p0, p1, id @ ..] = bytes;
        let (tag, permissions) = (u16::from_le_bytes([t0, t1]), u16::from_le_bytes([p0, p1]));
        let id = match tag {
            tag::USER | tag::GROUP => Some(u32::from_le_bytes(id)).filter(|id| *id != NO_ID)?,
            tag::USER_OBJ | tag::GROUP_OBJ | tag::MASK | tag::OTHER => NO_ID,
            _ => return None,
        };
        (permissions <= RWX).then_some(Self { tag, id, permissions })
    }

    fn encode(self) -> [u8; ACE_BYTES] {
        let Self { tag, id, permissions } = self;
        let [[t0, t1], [p0, p1]] = [tag, permissions].map(u16::to_le_bytes);
        let [i0, i1, i2, i3] = id.to_le_bytes();
        [t0, t1, p0, p1, i0, i1, i2, i3]
    }
}

/// An access control list. Its entries are sorted, so that replicas store the same bytes whatever
/// the order in which a client sent them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acl(Vec<Ace>);

impl Acl {
    /// Decodes an ACL from a client.
    pub fn decode(bytes: &[u8]) -> Result<Self, Errno> {
        let (version, aces) = bytes.split_first_chunk().ok_or(Errno::EINVAL)?;
        if u32::from_le_bytes(*version) != VERSION {
            return Err(Errno::EOPNOTSUPP);
        }
        let (aces, []) = aces.as_chunks() else { return Err(Errno::EINVAL) };
        if aces.len() > ACES_MAX {
            return Err(Errno::E2BIG);
        }
        let aces: Option<Vec<_>> = aces.iter().copied().map(Ace::decode).collect();
        let mut acl = Self(aces.ok_or(Errno::EINVAL)?);
        acl.0.sort_unstable();
        if acl.is_valid() { Ok(acl) } else { Err(Errno::EINVAL) }
    }

    /// Whether the required entries exist, no user or group has two, and there is a mask if needed.
    fn is_valid(&self) -> bool {
        let has = |tag| self.0.iter().any(|ace| ace.tag == tag);
        let whole = [tag::USER_OBJ, tag::GROUP_OBJ, tag::OTHER].into_iter().all(has);
        let masked = has(tag::MASK) || !has(tag::USER) && !has(tag::GROUP);
        let same = |pair: &[Ace]| (pair[0].tag, pair[0].id) == (pair[1].tag, pair[1].id);
        whole && masked && !self.0.windows(2).any(same)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let aces = self.0.iter().flat_map(|ace| ace.encode());
        VERSION.to_le_bytes().into_iter().chain(aces).collect()
    }

    /// Whether permission bits can express the ACL.
    pub(crate) fn is_minimal(&self) -> bool {
        self.0.iter().all(|ace| [tag::USER_OBJ, tag::GROUP_OBJ, tag::OTHER].contains(&ace.tag))
    }

    /// The tag of the entry that the group permission bits stand for: the mask, or without one the
    /// owning group.
    fn group_class(&self) -> u16 {
        if self.permissions(tag::MASK, NO_ID).is_some() { tag::MASK } else { tag::GROUP_OBJ }
    }

    fn permissions(&self, tag: u16, id: u32) -> Option<u16> {
        self.0.iter().find(|ace| (ace.tag, ace.id) == (tag, id)).map(|ace| ace.permissions)
    }

    /// The permission bits that correspond to the ACL.
    pub fn mode(&self) -> u16 {
        let classes = [tag::USER_OBJ, self.group_class(), tag::OTHER];
        let bits = classes.map(|tag| self.permissions(tag, NO_ID).unwrap_or(0));
        bits[0] << 6 | bits[1] << 3 | bits[2]
    }

    /// Changes the entries that correspond to the permission bits.
    pub(crate) fn set_mode(&mut self, mode: u16) {
        let group_class = self.group_class();
        for ace in &mut self.0 {
            match ace.tag {
                tag::USER_OBJ => ace.permissions = mode >> 6 & RWX,
                tag::OTHER => ace.permissions = mode & RWX,
                tag if tag == group_class => ace.permissions = mode >> 3 & RWX,
                _ => {}
            }
        }
    }

    /// Whether the ACL grants all of `mask` to a user who does not own the file. `gid` is the group
    /// of the file.
    pub(crate) fn grants(&self, who: &Credentials, gid: u32, mask: u8) -> bool {
        let all = |permissions: u16| permissions & u16::from(mask) == u16::from(mask);
        let limit = self.permissions(tag::MASK, NO_ID).unwrap_or(RWX);
        if let Some(permissions) = self.permissions(tag::USER, who.uid) {
            return all(permissions & limit);
        }
        let mut groups = self.0.iter().filter(|ace| match ace.tag {
            tag::GROUP_OBJ => who.is_in(gid),
            tag::GROUP => who.is_in(ace.id),
            _ => false,
        });
        match groups.next() {
            Some(first) => {
                all(first.permissions & limit) || groups.any(|ace| all(ace.permissions & limit))
            }
            None => self.permissions(tag::OTHER, NO_ID).is_some_and(all),
        }
    }
}

impl Reader<'_> {
    /// Reads an ACL. The inode is marked as having it.
    pub(crate) fn acl(&self, ino: Ino, kind: AclKind) -> Acl {
        match self.value(&layout::xattr_key(ino, kind.name())) {
            Ok(stored) => stored.and_then(|bytes| Acl::decode(&bytes).ok()).unwrap_or_default(),
            // The replica discards an operation that misses a block: any ACL will do.
            Err(_) => Acl::default(),
        }
    }
}

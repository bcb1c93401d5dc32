//! Changes of ACLs: setting, chmod(2), and inheritance.

use alloc::vec::Vec;

use crate::attributes::{FileType, Ino};
use crate::files::acl::{Acl, AclKind};
use crate::files::permissions;
use crate::layout::{Inode, mark};
use crate::operation::{Outcome, Response};
use crate::state::{Reader, Writer};

impl Reader<'_> {
    /// The mode and ACLs of a new file with permission bits `mode`, in a directory that has a
    /// default ACL.
    pub(crate) fn inherit_acls(
        &self,
        directory: Ino,
        kind: FileType,
        mode: u16,
    ) -> (u16, Vec<(AclKind, Vec<u8>)>) {
        let default = self.acl(directory, AclKind::Default);
        let mut access = default.clone();
        access.set_mode(access.mode() & mode);
        let mut acls = Vec::new();
        if !access.is_minimal() {
            acls.push((AclKind::Access, access.encode()));
        }
        if kind == FileType::Directory {
            acls.push((AclKind::Default, default.encode()));
        }
        (mode & !0o777 | access.mode(), acls)
    }
}

impl Writer<'_> {
    /// setxattr(2) of an ACL. The permissions of the caller are checked.
    pub(crate) fn set_acl(
        &mut self,
        ino: Ino,
        mut inode: Inode,
        kind: AclKind,
        value: &[u8],
    ) -> Outcome {
        let acl = Acl::decode(value)?;
        let kept = (kind == AclKind::Default || !acl.is_minimal()).then(|| acl.encode());
        if let Some(value) = &kept {
            self.reader().check_xattr_room(ino, kind.name(), value.len())?;
        }
        if kind == AclKind::Access {
            let mode = inode.mode & !0o777 | acl.mode();
            inode.mode = permissions::mode_after_chmod(self.who, inode.gid, mode);
            self.retain_mode(ino, &inode);
        }
        self.put_xattr(ino, &mut inode, kind.name(), kept);
        inode.ctime = self.now;
        self.save(ino, &inode);
        Ok(Response::Done)
    }

    /// Updates the access ACL after a change of the mode.
    pub(crate) fn fit_acl(&mut self, ino: Ino, inode: &mut Inode) {
        if inode.mode & mark::ACCESS_ACL != 0 {
            let mut acl = self.reader().acl(ino, AclKind::Access);
            acl.set_mode(inode.mode);
            self.put_xattr(ino, inode, AclKind::Access.name(), Some(acl.encode()));
        }
    }
}

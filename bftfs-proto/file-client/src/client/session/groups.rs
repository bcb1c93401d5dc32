//! Checks permissions for callers whose supplementary groups are not known.
//!
//! The replicas take such a caller for a member of no further group. That can allow too much, since
//! a group may have fewer rights than others: by mode 604, or by an ACL. So the client first looks
//! at the files of the operation, and refuses it if any group could take away a right that it
//! needs. As on a local file system, a chmod between the check and the operation comes too late for
//! it.

use alloc::vec;
use alloc::vec::Vec;

use bftfs_fs::access::{EXECUTE, READ, WRITE};
use bftfs_fs::{
    Attributes, Call, Credentials, Errno, FileType, GROUPS_MAX, Ino, Operation, RenameMode,
    Response, SetTime,
};
use bytes::Bytes;

use crate::client::calls::UNKNOWN_GROUPS;

use super::{Answer, IO_ERROR, call_of};

const ACCESS_ACL: Bytes = Bytes::from_static(b"system.posix_acl_access");
/// The tags of entries of an ACL (`linux/posix_acl.h`).
const USER: u16 = 0x02;
const OWNING_GROUP: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;

/// Rights to a file that an operation needs.
#[derive(Debug)]
struct Need {
    /// The read that gives the attributes of the file.
    find: Operation,
    /// They are needed only for a file of this kind.
    kind: Option<FileType>,
    mask: u8,
}

impl Need {
    fn of(ino: Ino, mask: u8) -> Self {
        Self { find: Operation::Getattr { ino }, kind: None, mask }
    }

    fn named(parent: Ino, name: &Bytes, kind: FileType, mask: u8) -> Self {
        Self { find: Operation::Lookup { parent, name: name.clone() }, kind: Some(kind), mask }
    }
}

/// Whether all groups of a caller are known. A full list may have been cut.
pub(super) fn are_known(who: &Credentials) -> bool {
    who.groups != [UNKNOWN_GROUPS] && who.groups.len() < GROUPS_MAX
}

/// What has to be checked before a call is sent. Nothing if the groups of its caller are known.
#[expect(clippy::too_many_lines, reason = "a table: one line for each operation")]
fn needs(Call { credentials, operation }: &Call) -> Vec<Need> {
    if are_known(credentials) {
        return Vec::new();
    }
    let change = |directory| Need::of(directory, WRITE | EXECUTE);
    let only_if = |is_needed: bool, need| is_needed.then_some(need).into_iter();
    let of_xattr = |ino, name: &Bytes, mask| {
        only_if(name.starts_with(b"user."), Need::of(ino, mask)).collect()
    };
    let to_open = |mask, truncate| if truncate { mask | WRITE } else { mask };
    match *operation {
        Operation::Lookup { parent, .. } => vec![Need::of(parent, EXECUTE)],
        Operation::Access { ino, mask } => vec![Need::of(ino, mask)],
        Operation::Readdir { ino, .. } => vec![Need::of(ino, READ)],
        Operation::Open { ino, mask, truncate } => vec![Need::of(ino, to_open(mask, truncate))],
        Operation::Create { parent, ref name, exclusive, mask, truncate, .. } => {
            let existing = Need::named(parent, name, FileType::Regular, to_open(mask, truncate));
            only_if(!exclusive, existing).chain([change(parent)]).collect()
        }
        Operation::Mknod { parent, .. }
        | Operation::Mkdir { parent, .. }
        | Operation::CreateDelegated { parent, .. }
        | Operation::MkdirDelegated { parent, .. }
        | Operation::Symlink { parent, .. }
        | Operation::Link { parent, .. }
        | Operation::Unlink { parent, .. }
        | Operation::Rmdir { parent, .. }
        | Operation::Tmpfile { parent, .. } => vec![change(parent)],
        Operation::Rename { parent, new_parent, .. } if parent == new_parent => {
            vec![change(parent)]
        }
        Operation::Rename { parent, ref name, new_parent, ref new_name, mode, .. } => {
            // Moving a directory changes its `..`.
            let moved = |parent, name| Need::named(parent, name, FileType::Directory, WRITE);
            let back = only_if(mode == RenameMode::Exchange, moved(new_parent, new_name));
            back.chain([moved(parent, name), change(new_parent), change(parent)]).collect()
        }
        Operation::Setattr { ino, set, open } => {
            let touches = [set.atime, set.mtime] == [Some(SetTime::Now); 2];
            only_if(touches || set.size.is_some() && !open, Need::of(ino, WRITE)).collect()
        }
        Operation::Getxattr { ino, ref name } => of_xattr(ino, name, READ),
        Operation::Setxattr { ino, ref name, .. } | Operation::Removexattr { ino, ref name } => {
            of_xattr(ino, name, WRITE)
        }
        // These need no right, or one that the open of their file has checked.
        Operation::Null
        | Operation::Getattr { .. }
        | Operation::Readlink { .. }
        | Operation::Read { .. }
        | Operation::Statfs
        | Operation::Write { .. }
        | Operation::Release { .. }
        | Operation::Listxattr { .. }
        | Operation::Seek { .. }
        | Operation::Allocate { .. }
        | Operation::Copy { .. }
        | Operation::SetLock { .. }
        | Operation::GetLock { .. }
        | Operation::CancelLock { .. }
        | Operation::ReleaseLocks { .. }
        | Operation::SetClient { .. }
        | Operation::RevokeClient { .. }
        | Operation::ListClients { .. }
        | Operation::SetReplica { .. }
        | Operation::ListReplicas
        | Operation::ReportVoting
        | Operation::SetApprovals { .. }
        | Operation::ListRequests
        | Operation::Withdraw
        | Operation::Subscribe { .. }
        | Operation::Hold { .. }
        | Operation::WriteBack { .. }
        | Operation::SetCapacity { .. }
        | Operation::ReportDisk { .. }
        | Operation::ReportLevel { .. }
        | Operation::Log { .. }
        | Operation::LaneLog { .. }
        | Operation::IfUnchanged { .. }
        | Operation::Holds { .. }
        | Operation::Reclaim { .. }
        | Operation::Delegate { .. }
        | Operation::Records { .. }
        | Operation::RaiseLevel { .. }
        | Operation::Budget
        | Operation::SetLockOf { .. }
        | Operation::GetLockOf { .. }
        | Operation::Accessed { .. }
        | Operation::Guard
        | Operation::AdminLog { .. }
        | Operation::CancelLockOf { .. }
        | Operation::DoubtLocks { .. }
        | Operation::ConfirmLocks { .. }
        | Operation::TakeCustody { .. }
        | Operation::ReclaimLocks { .. }
        | Operation::ReturnCustody { .. }
        | Operation::Redelegate { .. }
        | Operation::RedelegateRanges { .. }
        | Operation::Blocks { .. }
        | Operation::FullBlocks { .. }
        | Operation::At { .. }
        | Operation::Snapshots { .. }
        | Operation::RetainedTop { .. }
        | Operation::ListHistory
        | Operation::AskHistory(_)
        | Operation::Gather
        | Operation::WithdrawRequest { .. }
        | Operation::Gathered { .. }
        | Operation::ChangeHistory(_)
        | Operation::ReportHistory { .. }
        | Operation::ReclaimGrant { .. } => Vec::new(),
    }
}

/// The check of one operation.
#[derive(Debug)]
pub(super) struct Check {
    /// They are checked from the last to the first.
    needs: Vec<Need>,
    /// The file of the last one, while its ACL is fetched.
    file: Option<Attributes>,
}

impl Check {
    pub(super) fn of(call: &Call) -> Option<Self> {
        let needs = needs(call);
        (!needs.is_empty()).then_some(Self { needs, file: None })
    }

    /// What to read next. `None` if the operation may be sent.
    pub(super) fn question(&self, who: &Credentials) -> Option<Call> {
        let operation = match self.file {
            Some(file) => Operation::Getxattr { ino: file.ino, name: ACCESS_ACL },
            None => self.needs.last()?.find.clone(),
        };
        Some(call_of(who, operation))
    }

    /// Takes the answer to that. Returns the error with which the operation ends, if it does.
    pub(super) fn judge(&mut self, who: &Credentials, answer: Answer) -> Option<Answer> {
        let need = self.needs.pop()?;
        let by_mode = |file: Attributes| (file.gid, vec![(OWNING_GROUP, file.mode >> 3, 0)]);
        let (gid, entries) = match (self.file.take(), answer) {
            (None, Ok(Ok(Response::Attributes(file)))) => {
                if file.uid == who.uid || need.kind.is_some_and(|kind| kind != file.kind) {
                    return None;
                }
                if file.has_xattrs {
                    self.file = Some(file);
                    self.needs.push(need);
                    return None;
                }
                by_mode(file)
            }
            (None, Ok(Err(Errno::ENOENT))) => return None,
            (Some(file), Ok(Ok(Response::Data(acl)))) => (file.gid, entries(&acl.to_bytes())),
            (Some(file), Ok(Err(Errno::ENODATA))) => by_mode(file),
            (_, Ok(Ok(_))) => return Some(IO_ERROR),
            (_, error) => return Some(error),
        };
        may_deny(&entries, who, gid, need.mask.into()).then_some(Ok(Err(Errno::EACCES)))
    }
}

/// The tag, the permissions and the user or group of each entry of an ACL.
fn entries(acl: &[u8]) -> Vec<(u16, u16, u32)> {
    let after_version = acl.get(4..).unwrap_or_default();
    let decode = |entry: &[u8; 8]| {
        let half = |at: usize| u16::from_le_bytes([entry[at], entry[at + 1]]);
        (half(0), half(2), u32::from(half(4)) | u32::from(half(6)) << 16)
    };
    after_version.as_chunks().0.iter().map(decode).collect()
}

/// Whether a further group could take rights in `mask` from `who`, by the algorithm in acl(5). It
/// cannot if an entry matches already: one of a user comes first, and those of groups add up.
fn may_deny(entries: &[(u16, u16, u32)], who: &Credentials, gid: u32, mask: u16) -> bool {
    let is_in = |gid| who.gid == gid || who.groups.contains(&gid);
    let is_matched = entries.iter().any(|&(tag, _, id)| match tag {
        USER => id == who.uid,
        OWNING_GROUP => is_in(gid),
        GROUP => is_in(id),
        _ => false,
    });
    let lacks = |&(tag, permissions, _): &(u16, u16, u32)| {
        matches!(tag, OWNING_GROUP | GROUP | MASK) && permissions & mask != mask
    };
    !is_matched && entries.iter().any(lacks)
}

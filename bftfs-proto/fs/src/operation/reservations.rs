//! Reservations: what administrators ask for and are told, and which operations spend them.

use bftfs_proto::types::ClientId;
use serde::{Deserialize, Serialize};

use super::Operation;
use crate::attributes::Ino;

/// An amount of each part of the capacity. It is negative if it was overdrawn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balance {
    /// Bytes of contents, names and attributes, also those that snapshots keep.
    pub bytes: i64,
    /// Inodes.
    pub inodes: i64,
    /// Bytes of metadata.
    pub memory_bytes: i64,
}

impl Balance {
    /// The bytes, the inodes and the memory.
    #[must_use]
    pub const fn parts(self) -> [i64; 3] {
        [self.bytes, self.inodes, self.memory_bytes]
    }
}

/// Room in a retained directory that one client gets, and cannot exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// The retained directory.
    pub top: Ino,
    /// `None` for all clients together that have no reservation of their own there.
    pub client: Option<ClientId>,
    /// What the administrators have last set.
    pub set: Balance,
    /// What is left of that.
    pub left: Balance,
}

impl Operation {
    /// The file or directory to which this may add anything, if it is executed as a change.
    #[expect(clippy::too_many_lines, reason = "a table: one line for each operation")]
    pub(crate) const fn charged_file(&self) -> Option<Ino> {
        match *self {
            Self::Create { parent: ino, .. }
            | Self::Mknod { parent: ino, .. }
            | Self::Mkdir { parent: ino, .. }
            | Self::MkdirDelegated { parent: ino, .. }
            | Self::Symlink { parent: ino, .. }
            | Self::Link { parent: ino, .. }
            | Self::Rename { parent: ino, .. }
            | Self::Tmpfile { parent: ino, .. }
            | Self::Open { ino, .. }
            | Self::Setattr { ino, .. }
            | Self::Write { ino, .. }
            | Self::WriteBack { ino, .. }
            | Self::Setxattr { ino, .. }
            | Self::Removexattr { ino, .. }
            | Self::Allocate { ino, .. }
            | Self::Copy { target: ino, .. } => Some(ino),
            // It charges its create, but not its grant.
            Self::CreateDelegated { .. }
            | Self::Null
            | Self::Lookup { .. }
            | Self::Getattr { .. }
            | Self::Access { .. }
            | Self::Readlink { .. }
            | Self::Read { .. }
            | Self::Readdir { .. }
            | Self::Statfs
            | Self::Unlink { .. }
            | Self::Rmdir { .. }
            | Self::Release { .. }
            | Self::Getxattr { .. }
            | Self::Listxattr { .. }
            | Self::Seek { .. }
            | Self::SetLock { .. }
            | Self::GetLock { .. }
            | Self::CancelLock { .. }
            | Self::ReleaseLocks { .. }
            | Self::SetClient { .. }
            | Self::RevokeClient { .. }
            | Self::ListClients { .. }
            | Self::SetReplica { .. }
            | Self::ListReplicas
            | Self::ReportVoting
            | Self::SetApprovals { .. }
            | Self::ListRequests
            | Self::Withdraw
            | Self::Subscribe { .. }
            | Self::Hold { .. }
            | Self::SetCapacity { .. }
            | Self::ReportDisk { .. }
            | Self::ReportLevel { .. }
            | Self::Log { .. }
            | Self::LaneLog { .. }
            | Self::IfUnchanged { .. }
            | Self::Holds { .. }
            | Self::Reclaim { .. }
            | Self::Delegate { .. }
            | Self::Records { .. }
            | Self::Accessed { .. }
            | Self::RaiseLevel { .. }
            | Self::Budget
            | Self::SetLockOf { .. }
            | Self::GetLockOf { .. }
            | Self::Guard
            | Self::AdminLog { .. }
            | Self::CancelLockOf { .. }
            | Self::DoubtLocks { .. }
            | Self::ConfirmLocks { .. }
            | Self::Redelegate { .. }
            | Self::RedelegateRanges { .. }
            | Self::Blocks { .. }
            | Self::FullBlocks { .. }
            | Self::At { .. }
            | Self::Snapshots { .. }
            | Self::ListHistory
            | Self::AskHistory(_)
            | Self::Gather
            | Self::WithdrawRequest { .. }
            | Self::Gathered { .. }
            | Self::ChangeHistory(_)
            | Self::ReportHistory { .. }
            | Self::TakeCustody { .. }
            | Self::ReclaimLocks { .. }
            | Self::ReturnCustody { .. }
            | Self::RetainedTop { .. }
            | Self::ReclaimGrant { .. } => None,
        }
    }
}

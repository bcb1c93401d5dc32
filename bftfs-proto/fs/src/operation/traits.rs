//! Properties of operations. `execute.rs` has the effect of each on the state.

use alloc::vec::Vec;

use bytes::Bytes;

use super::{HistoryChange, HistoryQuestion, Operation};
use crate::attributes::Ino;

/// Size of a listing that is only read to update the time of last access. Any name fits.
const TOUCH_BYTES: u32 = 512;

impl Operation {
    /// Whether the operation looks up a name, or reads the contents of a file, directory or
    /// symbolic link. In strict mode, mounts have these operations ordered even though they only
    /// read.
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "a table: one line for each operation")]
    pub const fn reads_contents(&self) -> bool {
        match self {
            Self::Lookup { .. }
            | Self::Readlink { .. }
            | Self::Read { .. }
            | Self::Readdir { .. } => true,
            Self::Null
            | Self::Getattr { .. }
            | Self::Access { .. }
            | Self::Statfs
            | Self::Open { .. }
            | Self::Setattr { .. }
            | Self::Create { .. }
            | Self::Mknod { .. }
            | Self::Mkdir { .. }
            | Self::Symlink { .. }
            | Self::Link { .. }
            | Self::Unlink { .. }
            | Self::Rmdir { .. }
            | Self::Rename { .. }
            | Self::Write { .. }
            | Self::Release { .. }
            | Self::Setxattr { .. }
            | Self::Getxattr { .. }
            | Self::Listxattr { .. }
            | Self::Removexattr { .. }
            | Self::Seek { .. }
            | Self::Allocate { .. }
            | Self::Copy { .. }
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
            | Self::Guard
            | Self::AdminLog { .. }
            | Self::Withdraw
            | Self::RaiseLevel { .. }
            | Self::Budget
            | Self::SetLockOf { .. }
            | Self::GetLockOf { .. }
            | Self::CancelLockOf { .. }
            | Self::DoubtLocks { .. }
            | Self::ConfirmLocks { .. }
            | Self::Tmpfile { .. }
            | Self::Accessed { .. }
            | Self::Subscribe { .. }
            | Self::Hold { .. }
            | Self::WriteBack { .. }
            | Self::SetCapacity { .. }
            | Self::ReportDisk { .. }
            | Self::ReportLevel { .. }
            | Self::MkdirDelegated { .. }
            | Self::Log { .. }
            | Self::Holds { .. }
            | Self::ReclaimGrant { .. }
            | Self::Reclaim { .. }
            | Self::Delegate { .. }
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
            | Self::ReturnCustody { .. }
            | Self::RetainedTop { .. }
            | Self::Records { .. } => false,
        }
    }

    /// The data that the operation writes. [`crate::Call::encode`] appends it to the call.
    #[expect(clippy::too_many_lines, reason = "a table: one line for each operation")]
    pub(crate) const fn data(&self) -> Option<&Bytes> {
        match self {
            Self::Write { data, .. } | Self::WriteBack { data, .. } | Self::Log { data, .. } => {
                Some(data)
            }
            Self::Null
            | Self::Lookup { .. }
            | Self::Getattr { .. }
            | Self::Access { .. }
            | Self::Readlink { .. }
            | Self::Read { .. }
            | Self::Readdir { .. }
            | Self::Statfs
            | Self::Open { .. }
            | Self::Setattr { .. }
            | Self::Create { .. }
            | Self::Mknod { .. }
            | Self::Mkdir { .. }
            | Self::Symlink { .. }
            | Self::Link { .. }
            | Self::Unlink { .. }
            | Self::Rmdir { .. }
            | Self::Rename { .. }
            | Self::Release { .. }
            | Self::Setxattr { .. }
            | Self::Getxattr { .. }
            | Self::Listxattr { .. }
            | Self::Removexattr { .. }
            | Self::Seek { .. }
            | Self::Allocate { .. }
            | Self::Copy { .. }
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
            | Self::Guard
            | Self::AdminLog { .. }
            | Self::Withdraw
            | Self::RaiseLevel { .. }
            | Self::Budget
            | Self::SetLockOf { .. }
            | Self::GetLockOf { .. }
            | Self::CancelLockOf { .. }
            | Self::DoubtLocks { .. }
            | Self::ConfirmLocks { .. }
            | Self::Tmpfile { .. }
            | Self::Accessed { .. }
            | Self::Subscribe { .. }
            | Self::Hold { .. }
            | Self::SetCapacity { .. }
            | Self::ReportDisk { .. }
            | Self::ReportLevel { .. }
            | Self::MkdirDelegated { .. }
            | Self::Holds { .. }
            | Self::ReclaimGrant { .. }
            | Self::Reclaim { .. }
            | Self::Delegate { .. }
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
            | Self::ReturnCustody { .. }
            | Self::RetainedTop { .. }
            | Self::Records { .. } => None,
        }
    }

    /// The name of the operation, for counters and logs.
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "a table: one line for each operation")]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Lookup { .. } => "lookup",
            Self::Getattr { .. } => "getattr",
            Self::Access { .. } => "access",
            Self::Readlink { .. } => "readlink",
            Self::Read { .. } => "read",
            Self::Readdir { .. } => "readdir",
            Self::Statfs => "statfs",
            Self::Open { .. } => "open",
            Self::Setattr { .. } => "setattr",
            Self::Create { .. } => "create",
            Self::Mknod { .. } => "mknod",
            Self::Mkdir { .. } => "mkdir",
            Self::Symlink { .. } => "symlink",
            Self::Link { .. } => "link",
            Self::Unlink { .. } => "unlink",
            Self::Rmdir { .. } => "rmdir",
            Self::Rename { .. } => "rename",
            Self::Write { .. } => "write",
            Self::Release { .. } => "release",
            Self::Setxattr { .. } => "setxattr",
            Self::Getxattr { .. } => "getxattr",
            Self::Listxattr { .. } => "listxattr",
            Self::Removexattr { .. } => "removexattr",
            Self::Seek { .. } => "seek",
            Self::Allocate { .. } => "allocate",
            Self::Copy { .. } => "copy",
            Self::SetLock { .. } | Self::SetLockOf { .. } => "set-lock",
            Self::GetLock { .. } | Self::GetLockOf { .. } => "get-lock",
            Self::CancelLock { .. } | Self::CancelLockOf { .. } => "cancel-lock",
            Self::ReleaseLocks { .. } => "release-locks",
            Self::DoubtLocks { .. } => "doubt-locks",
            Self::ConfirmLocks { .. } => "confirm-locks",
            Self::TakeCustody { .. } => "take-lock-custody",
            Self::ReturnCustody { .. } => "return-lock-custody",
            Self::SetClient { .. } => "set client",
            Self::RevokeClient { .. } => "revoke client",
            Self::ListClients { .. } => "list clients",
            Self::Subscribe { .. } => "subscribe",
            Self::Hold { .. } => "hold",
            Self::WriteBack { .. } => "write back",
            Self::SetCapacity { .. } => "set capacity",
            Self::ReportDisk { .. } => "report disk",
            Self::ReportLevel { .. } => "report level",
            Self::SetReplica { .. } => "set replica",
            Self::ListReplicas => "list replicas",
            Self::ReportVoting => "report voting",
            Self::SetApprovals { .. } => "set approvals",
            Self::ListRequests => "list requests",
            Self::Guard => "guard",
            Self::AdminLog { .. } => "admin log",
            Self::Withdraw => "withdraw",
            Self::RaiseLevel { .. } => "raise level",
            Self::Budget => "budget",
            Self::Tmpfile { .. } => "tmpfile",
            Self::Accessed { .. } => "accessed",
            Self::MkdirDelegated { .. } => "mkdir-delegated",
            Self::Log { .. } => "log",
            Self::Holds { .. } => "holds",
            Self::Reclaim { .. } | Self::ReclaimGrant { .. } => "reclaim",
            Self::Delegate { .. } | Self::Redelegate { .. } | Self::RedelegateRanges { .. } => {
                "delegate"
            }
            Self::Records { .. } | Self::Blocks { .. } | Self::FullBlocks { .. } => "records",
            Self::At { .. } => "snapshot-read",
            Self::Snapshots { .. } => "snapshots",
            Self::RetainedTop { .. } => "retained-top",
            Self::ListHistory => "list history",
            Self::AskHistory(_) => "ask history",
            Self::Gather => "gather",
            Self::WithdrawRequest { .. } => "withdraw request",
            Self::Gathered { .. } => "gathered",
            Self::ChangeHistory(_) => "change history",
            Self::ReportHistory { .. } => "report history",
        }
    }

    /// The level at which the operation was added ([`crate::LEVEL`]). That of a new one is one more
    /// than the level of the last release. So is that of an old one with a new variant in it.
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "a table: one line for each operation")]
    pub const fn level(&self) -> u32 {
        match self {
            Self::Null
            | Self::Lookup { .. }
            | Self::Getattr { .. }
            | Self::Access { .. }
            | Self::Readlink { .. }
            | Self::Read { .. }
            | Self::Readdir { .. }
            | Self::Statfs
            | Self::Open { .. }
            | Self::Setattr { .. }
            | Self::Create { .. }
            | Self::Mknod { .. }
            | Self::Mkdir { .. }
            | Self::Symlink { .. }
            | Self::Link { .. }
            | Self::Unlink { .. }
            | Self::Rmdir { .. }
            | Self::Rename { .. }
            | Self::Write { .. }
            | Self::Release { .. }
            | Self::Setxattr { .. }
            | Self::Getxattr { .. }
            | Self::Listxattr { .. }
            | Self::Removexattr { .. }
            | Self::Seek { .. }
            | Self::Allocate { .. }
            | Self::Copy { .. }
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
            | Self::WriteBack { .. }
            | Self::SetCapacity { .. }
            | Self::ReportDisk { .. }
            | Self::ReportLevel { .. }
            | Self::MkdirDelegated { .. }
            | Self::Log { .. }
            | Self::Holds { .. }
            | Self::Reclaim { .. }
            | Self::Delegate { .. }
            | Self::Records { .. } => 1,
            Self::RaiseLevel { .. }
            | Self::Budget
            | Self::SetLockOf { .. }
            | Self::GetLockOf { .. }
            | Self::Accessed { .. }
            | Self::Guard
            | Self::AdminLog { .. }
            | Self::CancelLockOf { .. }
            | Self::DoubtLocks { .. }
            | Self::ConfirmLocks { .. }
            | Self::Tmpfile { .. }
            | Self::Redelegate { .. }
            | Self::Blocks { .. }
            | Self::ReclaimGrant { .. } => 2,
            Self::At { .. }
            | Self::Snapshots { .. }
            | Self::ListHistory
            | Self::ChangeHistory(
                HistoryChange::Take { .. }
                | HistoryChange::Remove { .. }
                | HistoryChange::Schedule { .. }
                | HistoryChange::Unschedule { .. }
                | HistoryChange::Retain { .. },
            )
            | Self::ReportHistory { .. }
            | Self::TakeCustody { .. }
            | Self::ReturnCustody { .. }
            | Self::RedelegateRanges { .. }
            | Self::RetainedTop { .. } => 3,
            Self::FullBlocks { .. }
            | Self::AskHistory(
                HistoryQuestion::Retention
                | HistoryQuestion::Find { .. }
                | HistoryQuestion::Keepers { .. }
                | HistoryQuestion::Authors { .. }
                | HistoryQuestion::Reservations
                | HistoryQuestion::Requests
                | HistoryQuestion::Paths { .. }
                | HistoryQuestion::Awaited,
            )
            | Self::Gather
            | Self::WithdrawRequest { .. }
            | Self::Gathered { .. }
            | Self::ChangeHistory(
                HistoryChange::RetainWith { .. }
                | HistoryChange::Reserve { .. }
                | HistoryChange::Hold { .. }
                | HistoryChange::Restored { .. }
                | HistoryChange::Release { .. }
                | HistoryChange::Erase { .. },
            ) => 4,
        }
    }

    /// Whether a holder may log the operation, if it uses only delegated files. Replicas execute
    /// this, so the answer for a released operation never changes: that for all of level 1 is yes.
    #[expect(clippy::too_many_lines, reason = "a table: one line for each operation")]
    pub(crate) const fn may_be_logged(&self) -> bool {
        match self {
            Self::Null
            | Self::Lookup { .. }
            | Self::Getattr { .. }
            | Self::Access { .. }
            | Self::Readlink { .. }
            | Self::Read { .. }
            | Self::Readdir { .. }
            | Self::Statfs
            | Self::Open { .. }
            | Self::Setattr { .. }
            | Self::Create { .. }
            | Self::Mknod { .. }
            | Self::Mkdir { .. }
            | Self::Symlink { .. }
            | Self::Link { .. }
            | Self::Unlink { .. }
            | Self::Rmdir { .. }
            | Self::Rename { .. }
            | Self::Write { .. }
            | Self::Release { .. }
            | Self::Setxattr { .. }
            | Self::Getxattr { .. }
            | Self::Listxattr { .. }
            | Self::Removexattr { .. }
            | Self::Seek { .. }
            | Self::Allocate { .. }
            | Self::Copy { .. }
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
            | Self::WriteBack { .. }
            | Self::SetCapacity { .. }
            | Self::ReportDisk { .. }
            | Self::ReportLevel { .. }
            | Self::MkdirDelegated { .. }
            | Self::Log { .. }
            | Self::Holds { .. }
            | Self::Reclaim { .. }
            | Self::Delegate { .. }
            | Self::Records { .. }
            | Self::Accessed { .. }
            | Self::Tmpfile { .. } => true,
            Self::RaiseLevel { .. }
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
            | Self::ReturnCustody { .. }
            | Self::RetainedTop { .. }
            | Self::ReclaimGrant { .. } => false,
        }
    }

    /// Whether clients cache its answer: it reads, and depends only on the objects that it notes.
    pub(crate) fn is_cached(&self) -> bool {
        let depends_on_more = matches!(
            self,
            Self::ListClients { .. }
                | Self::ListReplicas
                | Self::ListRequests
                | Self::AdminLog { .. }
                | Self::GetLock { .. }
                | Self::GetLockOf { .. }
                | Self::Accessed { .. }
                | Self::Statfs
                | Self::Records { .. }
                | Self::ListHistory
                | Self::AskHistory(_)
                | Self::RetainedTop { .. }
                | Self::Blocks { .. }
                | Self::FullBlocks { .. }
        );
        self.effect().allows_fast_read() && !depends_on_more
    }

    /// The inodes that the operation names and that must lie in the client's subtree.
    ///
    /// Operations that release what the session itself keeps or has locked give none. An operation
    /// without inodes is executed without credentials.
    #[expect(clippy::too_many_lines, reason = "a table: one line for each operation")]
    pub(crate) fn inos(&mut self) -> impl Iterator<Item = &mut Ino> {
        let (first, second) = match self {
            Self::Lookup { parent: ino, .. }
            | Self::Getattr { ino }
            | Self::Access { ino, .. }
            | Self::Readlink { ino, .. }
            | Self::Read { ino, .. }
            | Self::Readdir { ino, .. }
            | Self::Open { ino, .. }
            | Self::Setattr { ino, .. }
            | Self::Create { parent: ino, .. }
            | Self::Mknod { parent: ino, .. }
            | Self::Tmpfile { parent: ino, .. }
            | Self::Mkdir { parent: ino, .. }
            | Self::MkdirDelegated { parent: ino, .. }
            | Self::Symlink { parent: ino, .. }
            | Self::Unlink { parent: ino, .. }
            | Self::Rmdir { parent: ino, .. }
            | Self::Write { ino, .. }
            | Self::WriteBack { ino, .. }
            | Self::Setxattr { ino, .. }
            | Self::Getxattr { ino, .. }
            | Self::Listxattr { ino }
            | Self::Removexattr { ino, .. }
            | Self::Seek { ino, .. }
            | Self::Allocate { ino, .. }
            | Self::SetLock { ino, .. }
            | Self::SetLockOf { ino, .. }
            | Self::GetLockOf { ino, .. }
            | Self::Accessed { ino, .. }
            | Self::RetainedTop { ino }
            | Self::GetLock { ino, .. } => (Some(ino), None),
            Self::Copy { ino, target, .. } => (Some(ino), Some(target)),
            Self::Link { ino, parent, .. } => (Some(ino), Some(parent)),
            Self::Rename { parent, new_parent, .. } => (Some(parent), Some(new_parent)),
            Self::Null
            | Self::Statfs
            | Self::Release { .. }
            | Self::CancelLock { .. }
            | Self::CancelLockOf { .. }
            | Self::DoubtLocks { .. }
            | Self::ConfirmLocks { .. }
            | Self::ReleaseLocks { .. }
            | Self::SetClient { .. }
            | Self::RevokeClient { .. }
            | Self::ListClients { .. }
            | Self::SetReplica { .. }
            | Self::ListReplicas
            | Self::ReportVoting
            | Self::SetApprovals { .. }
            | Self::ListRequests
            | Self::Guard
            | Self::AdminLog { .. }
            | Self::Withdraw
            | Self::RaiseLevel { .. }
            | Self::Budget
            | Self::Subscribe { .. }
            | Self::Hold { .. }
            | Self::SetCapacity { .. }
            | Self::ReportDisk { .. }
            | Self::ReportLevel { .. }
            | Self::Log { .. }
            | Self::Holds { .. }
            | Self::ReclaimGrant { .. }
            | Self::Reclaim { .. }
            | Self::Delegate { .. }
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
            | Self::ReturnCustody { .. }
            | Self::Records { .. } => (None, None),
        };
        first.into_iter().chain(second)
    }

    /// All files that the operation names, if it uses no others but those in them. A session that
    /// holds them can execute it itself.
    pub(crate) fn files(&mut self) -> Option<Vec<Ino>> {
        if let Self::Release { inos } | Self::Hold { inos } = self {
            return Some(inos.clone());
        }
        if let Self::CancelLock { ino, .. }
        | Self::CancelLockOf { ino, .. }
        | Self::ReleaseLocks { ino, .. } = self
        {
            return Some([*ino].to_vec());
        }
        let named: Vec<Ino> = self.inos().map(|ino| *ino).collect();
        (!named.is_empty() && !matches!(self, Self::MkdirDelegated { .. })).then_some(named)
    }

    /// Leaves of an operation that reads only the update of the time of last access.
    pub(crate) fn only_touch(&mut self) {
        if let Self::Read { length, .. } = self {
            *length = (*length).min(1);
        } else if let Self::Readdir { bytes_max, .. } = self {
            *bytes_max = (*bytes_max).min(TOUCH_BYTES);
        } else if let Self::Accessed { ctime, .. } = self {
            // The holder has compared it, and the replicas may have corrected its times.
            *ctime = None;
        }
    }
}

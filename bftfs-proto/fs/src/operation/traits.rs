//! Properties of operations. `execute.rs` has the effect of each on the state.

use alloc::vec::Vec;

use bftfs_proto::types::ClientId;
use bytes::Bytes;

use super::{HistoryChange, HistoryQuestion, Operation, RegisteredClient, SetAttributes};
use crate::attributes::Ino;

/// Size of a listing that is only read to update the time of last access. Any name fits.
const TOUCH_BYTES: u32 = 512;

/// `Some` of a field, or `None` without one.
macro_rules! optional {
    () => {
        None
    };
    ($field:ident) => {
        Some($field)
    };
}

/// Makes a method of each column of the table below. Each is a `match` on all operations, so one
/// without a row does not compile. The last two columns name fields.
macro_rules! properties {
    ($(
        $variant:ident $(($inner:ident))?: $name:literal, $level:expr, $logged:literal,
        $reads:literal, [$($data:ident)?], [$($first:ident $(, $second:ident)?)?];
    )*) => {
        impl Operation {
            /// The name of the operation, for counters and logs.
            #[must_use]
            pub const fn name(&self) -> &'static str {
                match self { $(Self::$variant { .. } => $name,)* }
            }

            /// The level at which the operation was added ([`crate::LEVEL`]). That of a new one is
            /// one more than the level of the last release. So is that of an old one with a new
            /// variant in it.
            #[must_use]
            pub const fn level(&self) -> u32 {
                match self { $(Self::$variant { $(0: $inner,)? .. } => $level,)* }
            }

            /// Whether a holder may log the operation, if it uses only delegated files. Replicas
            /// execute this, so the answer for a released operation never changes: that for all of
            /// level 1 is yes.
            pub const fn may_be_logged(&self) -> bool {
                match self { $(Self::$variant { .. } => $logged,)* }
            }

            /// Whether the operation looks up a name, or reads the contents of a file, directory or
            /// symbolic link. In strict mode, mounts have these operations ordered even though they
            /// only read.
            #[must_use]
            pub const fn reads_contents(&self) -> bool {
                match self { $(Self::$variant { .. } => $reads,)* }
            }

            /// The data that the operation writes. [`crate::Call::encode`] appends it to the call.
            pub const fn data(&self) -> Option<&Bytes> {
                match self { $(Self::$variant { $($data,)? .. } => optional!($($data)?),)* }
            }

            /// The inodes that the operation names and that must lie in the client's subtree.
            ///
            /// Operations that release what the session itself keeps or has locked give none. An
            /// operation without inodes is executed without credentials.
            pub fn inos(&mut self) -> impl Iterator<Item = &mut Ino> {
                let (first, second) = match self {
                    $(Self::$variant { $($first, $($second,)?)? .. } => {
                        (optional!($($first)?), optional!($($($second)?)?))
                    })*
                };
                first.into_iter().chain(second)
            }
        }
    };
}

properties! {
    // operation       name                   level       logged reads  data    inos
    Null:              "null",                1,          true,  false, [],     [];
    Lookup:            "lookup",              1,          true,  true,  [],     [parent];
    Getattr:           "getattr",             1,          true,  false, [],     [ino];
    Access:            "access",              1,          true,  false, [],     [ino];
    Readlink:          "readlink",            1,          true,  true,  [],     [ino];
    Read:              "read",                1,          true,  true,  [],     [ino];
    Readdir:           "readdir",             1,          true,  true,  [],     [ino];
    Statfs:            "statfs",              1,          true,  false, [],     [];
    Open:              "open",                1,          true,  false, [],     [ino];
    Setattr:           "setattr",             1,          true,  false, [],     [ino];
    Create:            "create",              1,          true,  false, [],     [parent];
    Mknod:             "mknod",               1,          true,  false, [],     [parent];
    Mkdir:             "mkdir",               1,          true,  false, [],     [parent];
    Symlink:           "symlink",             1,          true,  false, [],     [parent];
    Link:              "link",                1,          true,  false, [],     [ino, parent];
    Unlink:            "unlink",              1,          true,  false, [],     [parent];
    Rmdir:             "rmdir",               1,          true,  false, [],     [parent];
    Rename:            "rename",              1,          true,  false, [], [parent, new_parent];
    Write:             "write",               1,          true,  false, [data], [ino];
    Release:           "release",             1,          true,  false, [],     [];
    Setxattr:          "setxattr",            1,          true,  false, [],     [ino];
    Getxattr:          "getxattr",            1,          true,  false, [],     [ino];
    Listxattr:         "listxattr",           1,          true,  false, [],     [ino];
    Removexattr:       "removexattr",         1,          true,  false, [],     [ino];
    Seek:              "seek",                1,          true,  false, [],     [ino];
    Allocate:          "allocate",            1,          true,  false, [],     [ino];
    Copy:              "copy",                1,          true,  false, [],     [ino, target];
    SetLock:           "set-lock",            1,          true,  false, [],     [ino];
    GetLock:           "get-lock",            1,          true,  false, [],     [ino];
    CancelLock:        "cancel-lock",         1,          true,  false, [],     [];
    ReleaseLocks:      "release-locks",       1,          true,  false, [],     [];
    SetClient:         "set client",          1,          true,  false, [],     [];
    RevokeClient:      "revoke client",       1,          true,  false, [],     [];
    ListClients:       "list clients",        1,          true,  false, [],     [];
    Subscribe:         "subscribe",           1,          true,  false, [],     [];
    Hold:              "hold",                1,          true,  false, [],     [];
    WriteBack:         "write back",          1,          true,  false, [data], [ino];
    SetCapacity:       "set capacity",        1,          true,  false, [],     [];
    ReportDisk:        "report disk",         1,          true,  false, [],     [];
    MkdirDelegated:    "mkdir-delegated",     1,          true,  false, [],     [parent];
    Log:               "log",                 1,          true,  false, [data], [];
    Holds:             "holds",               1,          true,  false, [],     [];
    Reclaim:           "reclaim",             1,          true,  false, [],     [];
    Delegate:          "delegate",            1,          true,  false, [],     [];
    Records:           "records",             1,          true,  false, [],     [];
    ReportLevel:       "report level",        1,          true,  false, [],     [];
    SetReplica:        "set replica",         1,          true,  false, [],     [];
    ListReplicas:      "list replicas",       1,          true,  false, [],     [];
    ReportVoting:      "report voting",       1,          true,  false, [],     [];
    SetApprovals:      "set approvals",       1,          true,  false, [],     [];
    ListRequests:      "list requests",       1,          true,  false, [],     [];
    Withdraw:          "withdraw",            1,          true,  false, [],     [];
    RaiseLevel:        "raise level",         2,          false, false, [],     [];
    Budget:            "budget",              2,          false, false, [],     [];
    SetLockOf:         "set-lock",            2,          false, false, [],     [ino];
    GetLockOf:         "get-lock",            2,          false, false, [],     [ino];
    ReclaimGrant:      "reclaim",             2,          false, false, [],     [];
    Accessed:          "accessed",            2,          true,  false, [],     [ino];
    Guard:             "guard",               2,          false, false, [],     [];
    AdminLog:          "admin log",           2,          false, false, [],     [];
    CancelLockOf:      "cancel-lock",         2,          false, false, [],     [];
    Tmpfile:           "tmpfile",             2,          true,  false, [],     [parent];
    Redelegate:        "delegate",            2,          false, false, [],     [];
    Blocks:            "records",             2,          false, false, [],     [];
    DoubtLocks:        "doubt-locks",         2,          false, false, [],     [];
    ConfirmLocks:      "confirm-locks",       2,          false, false, [],     [];
    At:                "snapshot-read",       3,          false, false, [],     [];
    Snapshots:         "snapshots",           3,          false, false, [],     [];
    RetainedTop:       "retained-top",        3,          false, false, [],     [ino];
    ListHistory:       "list history",        3,          false, false, [],     [];
    ChangeHistory(it): "change history",      it.level(), false, false, [],     [];
    ReportHistory:     "report history",      3,          false, false, [],     [];
    TakeCustody:       "take-lock-custody",   3,          false, false, [],     [];
    ReturnCustody:     "return-lock-custody", 3,          false, false, [],     [];
    RedelegateRanges:  "delegate",            3,          false, false, [],     [];
    AskHistory(it):    "ask history",         it.level(), false, false, [],     [];
    Gather:            "gather",              4,          false, false, [],     [];
    Gathered:          "gathered",            4,          false, false, [],     [];
    FullBlocks:        "records",             4,          false, false, [],     [];
    WithdrawRequest:   "withdraw request",    4,          false, false, [],     [];
    LaneLog:           "log",                 6,          false, false, [data], [];
    IfUnchanged:       "if-unchanged",        6,          false, false, [data], [];
    CreateDelegated:   "create",              6,          false, false, [],     [parent];
    ReclaimLocks:      "reclaim-locks",       6,          false, false, [],     [];
}

impl HistoryChange {
    const fn level(&self) -> u32 {
        match self {
            Self::Take { .. }
            | Self::Remove { .. }
            | Self::Schedule { .. }
            | Self::Unschedule { .. }
            | Self::Retain { .. } => 3,
            Self::RetainWith { .. }
            | Self::Reserve { .. }
            | Self::Hold { .. }
            | Self::Restored { .. }
            | Self::Release { .. }
            | Self::Erase { .. } => 4,
            Self::Close { .. } => 5,
            Self::Admit(_) | Self::Readmit { .. } | Self::EraseAll { .. } => 6,
        }
    }
}

impl HistoryQuestion {
    pub(crate) const fn level(&self) -> u32 {
        match self {
            Self::Retention
            | Self::Find { .. }
            | Self::Keepers { .. }
            | Self::Authors { .. }
            | Self::Reservations
            | Self::Requests
            | Self::Paths { .. }
            | Self::Awaited => 4,
            Self::RequestsUpTo(_) | Self::Expired { .. } => 5,
            Self::Succession { .. } | Self::Names { .. } | Self::Erasure { .. } => 6,
        }
    }
}

impl Operation {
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

    /// All files that the operation names, if it uses no others but those in them. A session that
    /// holds them can execute it itself.
    pub fn files(&mut self) -> Option<Vec<Ino>> {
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
        let delegates = matches!(self, Self::MkdirDelegated { .. } | Self::CreateDelegated { .. });
        (!named.is_empty() && !delegates).then_some(named)
    }

    /// The names that it looks up, makes, removes or moves, each with its directory.
    pub fn names(&self) -> impl Iterator<Item = (Ino, &Bytes)> {
        let (mut first, mut second) = (None, None);
        if let Self::Lookup { parent, name }
        | Self::Create { parent, name, .. }
        | Self::Mknod { parent, name, .. }
        | Self::Mkdir { parent, name, .. }
        | Self::Symlink { parent, name, .. }
        | Self::Link { parent, name, .. }
        | Self::Unlink { parent, name, .. }
        | Self::Rmdir { parent, name, .. }
        | Self::Rename { parent, name, .. } = self
        {
            first = Some((*parent, name));
        }
        if let Self::Rename { new_parent, new_name, .. } = self {
            second = Some((*new_parent, new_name));
        }
        first.into_iter().chain(second)
    }

    /// The client whose record it writes, and that record. One that is admitted together with its
    /// subtree does not name that yet.
    #[must_use]
    pub fn client_record(&self) -> Option<(ClientId, &RegisteredClient)> {
        if let Self::SetClient { client, record } = self {
            Some((*client, record))
        } else if let Self::ChangeHistory(HistoryChange::Admit(admission)) = self {
            Some((admission.client, &admission.record))
        } else {
            None
        }
    }

    /// The file of a write or of a change of attributes other than the size. Only these can be in
    /// an [`Self::IfUnchanged`].
    #[must_use]
    pub fn resendable_file(&self) -> Option<Ino> {
        let (Self::Write { ino, .. }
        | Self::Setattr { ino, set: SetAttributes { size: None, .. }, .. }
        | Self::Setxattr { ino, .. }
        | Self::Removexattr { ino, .. }) = *self
        else {
            return None;
        };
        Some(ino)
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

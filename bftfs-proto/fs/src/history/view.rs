//! The records of files as a reader sees them: live, or in its snapshot.

use core::iter::Peekable;

use bftfs_proto::types::Object;
use bftfs_state::{Found, MissingValue, Range, TreeEntry};
use bytes::Bytes;

use super::keys::Past;
use super::past;
use crate::layout::table;
use crate::operation::{OPERATION_STEPS_MAX, Operation, Touch, access};
use crate::state::Reader;

impl Operation {
    /// The same read in the snapshot with this number. `None` if no snapshot can answer it: it
    /// changes something, asks for the right to, or is about no file's records.
    #[must_use]
    pub fn at(self, snapshot: u64) -> Option<Self> {
        let read = postcard::to_vec(&self.for_snapshot()?).ok()?.into();
        Some(Self::At { snapshot, read })
    }

    /// The snapshot and the read in a well-formed [`Self::At`].
    #[must_use]
    pub fn split_at(&self) -> Option<(u64, Self)> {
        let Self::At { snapshot, read } = self else { return None };
        Some((*snapshot, decode(read)?.for_snapshot()?))
    }

    /// This read without an update of atime, if a snapshot can answer it.
    #[expect(clippy::too_many_lines, reason = "a table: one line for each operation")]
    pub(crate) fn for_snapshot(mut self) -> Option<Self> {
        let reads = match &mut self {
            Self::Readlink { touch, .. }
            | Self::Read { touch, .. }
            | Self::Readdir { touch, .. } => {
                *touch = Touch::Never;
                true
            }
            Self::Access { mask, .. } | Self::Open { mask, truncate: false, .. } => {
                *mask & access::WRITE == 0
            }
            Self::Lookup { .. }
            | Self::Getattr { .. }
            | Self::Getxattr { .. }
            | Self::Listxattr { .. }
            | Self::Seek { .. } => true,
            Self::Null
            | Self::Statfs
            | Self::Open { .. }
            | Self::Setattr { .. }
            | Self::Create { .. }
            | Self::CreateDelegated { .. }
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
            | Self::Removexattr { .. }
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
            | Self::LaneLog { .. }
            | Self::IfUnchanged { .. }
            | Self::Holds { .. }
            | Self::Reclaim { .. }
            | Self::Delegate { .. }
            | Self::Records { .. }
            | Self::Accessed { .. }
            | Self::Tmpfile { .. }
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
            | Self::ReclaimGrant { .. } => false,
        };
        reads.then_some(self)
    }
}

fn decode(read: &Bytes) -> Option<Operation> {
    let (operation, rest) = postcard::take_from_bytes(read).ok()?;
    rest.is_empty().then_some(operation)
}

impl<'a> Reader<'a> {
    /// Notes that a live object was read. No writer waits for the readers of a snapshot.
    pub(crate) fn note(&self, object: Object) {
        if self.at.is_none() {
            self.tree.note_read(object.0);
        }
    }

    pub(crate) fn entry(&self, key: &[u8]) -> Option<TreeEntry<'a>> {
        match self.at {
            Some(at) => past::entry(self.tree, key, at.number),
            None => self.tree.entry(key),
        }
    }

    pub(crate) fn value(&self, key: &[u8]) -> Result<Option<Found<'a>>, MissingValue> {
        self.entry(key).map(TreeEntry::try_read).transpose()
    }

    /// The keys of one file in a range. A snapshot also meets those that only exist at other times.
    /// They come without a value, so that the caller can stop after many of them.
    pub(crate) fn scan(&self, from: &[u8], below: &[u8]) -> Scan<'a> {
        let past = self.at.map(|at| {
            let [from, below] = [from, below].map(|key| [&[table::PAST], key].concat());
            (at.number, self.tree.range(&from, &below).peekable())
        });
        Scan { live: self.tree.range(from, below).peekable(), past }
    }

    /// Whether a scan of a snapshot has to stop. It began at this step of the tree.
    pub(crate) fn has_scanned_enough(&self, began: u64) -> bool {
        self.at.is_some() && self.tree.steps() - began > SCAN_STEPS_MAX
    }
}

const SCAN_STEPS_MAX: u64 = OPERATION_STEPS_MAX / 4;

/// See [`Reader::scan`].
pub(crate) struct Scan<'a> {
    live: Peekable<Range<'a>>,
    past: Option<(u64, Peekable<Range<'a>>)>,
}

impl<'a> Iterator for Scan<'a> {
    type Item = (&'a [u8], Option<TreeEntry<'a>>);

    fn next(&mut self) -> Option<Self::Item> {
        let Some((number, past)) = &mut self.past else {
            return self.live.next().map(|(key, entry)| (key, Some(entry)));
        };
        let split = |key: &'a [u8]| Past::decode(key).expect("it is a past record");
        let keys = [self.live.peek().map(|it| it.0), past.peek().map(|it| split(it.0).key)];
        let key = keys.into_iter().flatten().min()?;
        let live = self.live.next_if(|it| it.0 == key).map(|(_, entry)| entry);
        let mut kept = None;
        while let Some((found, entry)) = past.next_if(|it| split(it.0).key == key) {
            let found = split(found);
            if kept.is_none() && found.number >= *number {
                kept = Some(found.is_present.then_some(entry));
            }
        }
        Some((key, kept.unwrap_or(live)))
    }
}

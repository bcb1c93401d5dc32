//! The table of operations: the effect of each on the state, and the method that executes it.
//!
//! [`Operation::execute`] is the only place that decides whether an operation reads or changes, and
//! types enforce it: a reading operation gets a [`Reader`], which cannot change anything.

use crate::admin::approvals::withdraw;
use crate::admin::guard::guard;
use crate::admin::replicas::report_voting;
use crate::attributes::Ino;
use crate::errno::Errno;
use crate::operation::LockClass::Any;
use crate::operation::{Operation, Outcome, Response, Touch};
use crate::state::{Reader, Writer};

/// The effect of an operation on the state. Clients choose by it how to send the operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Changes nothing, whatever the state is. Replicas answer it without ordering.
    Reads,
    /// Reads, and updates the time of last access if that is due ([`Touch::Relative`]). Replicas
    /// answer it without ordering unless it is due; the client then sends it again to be ordered.
    ReadsAndMayTouch,
    /// May change the state. Replicas execute it in the agreed order only.
    Changes,
}

impl Effect {
    /// Whether a client may send the operation as a fast read (`bftfs_proto::client::How::Read`).
    #[must_use]
    pub const fn allows_fast_read(self) -> bool {
        match self {
            Self::Reads | Self::ReadsAndMayTouch => true,
            Self::Changes => false,
        }
    }
}

/// Handles an operation: executes it in order, answers it without ordering, or determines its
/// [`Effect`]. [`Operation::execute`] calls exactly one of the methods.
pub(crate) trait Executor: Sized {
    type Output;

    /// The operation only reads, and updates no time of last access.
    fn read(self, read: impl FnOnce(Reader<'_>) -> Outcome) -> Self::Output {
        self.access(None, Touch::Never, read)
    }

    /// The operation reads `file` and updates its time of last access as `touch` says. `None` if it
    /// asks for no bytes, which leaves atime unchanged.
    fn access(
        self,
        file: Option<Ino>,
        touch: Touch,
        read: impl FnOnce(Reader<'_>) -> Outcome,
    ) -> Self::Output;

    /// The operation may change the state, but stores no contents.
    fn change(self, change: impl FnOnce(&mut Writer<'_>) -> Outcome) -> Self::Output {
        self.store(false, change)
    }

    /// The operation may change the state. With `contents`, replicas write contents to their disks,
    /// even if these only replace others, so it is refused while disks are nearly full.
    fn store(self, contents: bool, change: impl FnOnce(&mut Writer<'_>) -> Outcome)
    -> Self::Output;
}

/// Determines the effect of an operation without executing it.
pub(crate) struct Classifier {
    /// The client may change nothing, so its reads never update atime.
    pub(crate) read_only: bool,
}

impl Executor for Classifier {
    type Output = Effect;

    fn access(
        self,
        _: Option<Ino>,
        touch: Touch,
        _: impl FnOnce(Reader<'_>) -> Outcome,
    ) -> Self::Output {
        match touch {
            _ if self.read_only => Effect::Reads,
            Touch::Never => Effect::Reads,
            Touch::Relative => Effect::ReadsAndMayTouch,
            Touch::Always => Effect::Changes,
        }
    }

    fn store(self, _: bool, _: impl FnOnce(&mut Writer<'_>) -> Outcome) -> Self::Output {
        Effect::Changes
    }
}

impl Operation {
    /// The effect of the operation on the state.
    #[must_use]
    pub fn effect(&self) -> Effect {
        self.execute(Classifier { read_only: false })
    }

    /// The table of operations. A new operation does not compile until its effect is decided here.
    #[expect(clippy::too_many_lines, reason = "a table: one arm for each operation")]
    pub(crate) fn execute<E: Executor>(&self, on: E) -> E::Output {
        match *self {
            Self::Null => on.change(|_| Ok(Response::Done)),
            Self::Lookup { parent, ref name } => on.read(|fs| fs.lookup(parent, name)),
            Self::Getattr { ino } => on.read(|fs| fs.getattr(ino)),
            Self::Access { ino, mask } => on.read(|fs| fs.access(ino, mask)),
            Self::Readlink { ino, touch } => on.access(Some(ino), touch, |fs| fs.readlink(ino)),
            Self::Read { ino, offset, length, touch } => {
                let file = (length > 0).then_some(ino);
                on.access(file, touch, |fs| fs.read(ino, offset, length))
            }
            Self::Readdir { ino, cookie, bytes_max, plus, touch } => {
                on.access(Some(ino), touch, |fs| fs.readdir(ino, cookie, bytes_max, plus))
            }
            Self::Statfs => on.read(|fs| fs.statfs()),
            Self::Open { ino, mask, truncate: false } => on.read(|fs| fs.open(ino, mask, false)),
            Self::Open { ino, mask, truncate: true } => {
                on.change(|fs| fs.where_named(ino, |fs| fs.open(ino, mask, true)))
            }
            Self::Setattr { ino, ref set, open } => on.store(set.size > Some(0), |fs| {
                fs.where_named(ino, |fs| fs.setattr(ino, set, open))
            }),
            Self::Create { parent, ref name, mode, exclusive, mask, truncate } => {
                on.change(|fs| fs.create(parent, name, mode, exclusive, mask, truncate))
            }
            Self::CreateDelegated { parent, ref name, mode, exclusive, mask, truncate } => {
                let create =
                    |fs: &mut Writer<'_>| fs.create(parent, name, mode, exclusive, mask, truncate);
                on.change(|fs| fs.create_delegated(parent, create))
            }
            Self::Mknod { parent, ref name, kind, mode, rdev } => {
                on.change(|fs| fs.mknod(parent, name, kind, mode, rdev))
            }
            Self::Mkdir { parent, ref name, mode } => on.change(|fs| fs.mkdir(parent, name, mode)),
            Self::MkdirDelegated { parent, ref name, mode } => {
                on.change(|fs| fs.mkdir_delegated(parent, name, mode))
            }
            Self::Log { first, ref entries, ref returned, ref data } => {
                on.change(|fs| fs.replay((None, first), entries, data, returned))
            }
            Self::LaneLog { lane, first, ref entries, ref returned, ref data } => {
                on.change(|fs| fs.replay((Some(lane), first), entries, data, returned))
            }
            // Its admission replaces a well-formed one by the change in it.
            Self::IfUnchanged { .. } => on.change(|_| Err(Errno::EINVAL)),
            Self::Holds { ino } => on.read(|fs| fs.holds(ino)),
            Self::Reclaim { ino } => on.change(|fs| fs.reclaim(ino, None)),
            Self::ReclaimGrant { ino, since } => on.change(|fs| fs.reclaim(ino, Some(since))),
            Self::Delegate { ino } => on.change(|fs| fs.delegate(ino)),
            Self::Redelegate { ino, files_max } => {
                on.change(|fs| fs.redelegate(ino, files_max, false))
            }
            Self::RedelegateRanges { ino, files_max } => {
                on.change(|fs| fs.redelegate(ino, files_max, true))
            }
            Self::Blocks { top, of, first, end } => on.read(|fs| fs.blocks(top, of, first..end)),
            Self::FullBlocks { top, of, first, end } => {
                on.read(|fs| fs.full_blocks(top, of, first..end))
            }
            Self::Records { top, of, ref after } => on.read(|fs| fs.records(top, of, after)),
            Self::Symlink { parent, ref name, ref target } => {
                on.change(|fs| fs.symlink(parent, name, target))
            }
            Self::Link { ino, parent, ref name } => on.change(|fs| fs.link(ino, parent, name)),
            Self::Unlink { parent, ref name, keep } => {
                on.change(|fs| fs.unlink(parent, name, keep))
            }
            Self::Rmdir { parent, ref name, keep } => on.change(|fs| fs.rmdir(parent, name, keep)),
            Self::Rename { parent, ref name, new_parent, ref new_name, mode, keep } => {
                on.change(|fs| fs.rename((parent, name), (new_parent, new_name), mode, keep))
            }
            Self::Write { ino, offset, append, ref data } => on.store(!data.is_empty(), |fs| {
                fs.where_named(ino, |fs| fs.write(ino, offset, append, data))
            }),
            Self::Release { ref inos } => on.change(|fs| fs.release(inos)),
            Self::Setxattr { ino, ref name, ref value, mode } => {
                on.store(true, |fs| fs.setxattr(ino, name, value, mode))
            }
            Self::Getxattr { ino, ref name } => on.read(|fs| fs.getxattr(ino, name)),
            Self::Listxattr { ino } => on.read(|fs| fs.listxattr(ino)),
            Self::Removexattr { ino, ref name } => on.change(|fs| fs.removexattr(ino, name)),
            Self::Seek { ino, offset, sought } => on.read(|fs| fs.seek(ino, offset, sought)),
            Self::Allocate { ino, offset, length, how } => on
                .store(true, |fs| fs.where_named(ino, |fs| fs.fallocate(ino, offset, length, how))),
            Self::Copy { ino, offset, target, target_offset, length, touch } => {
                on.store(true, |fs| {
                    fs.where_named(target, |fs| {
                        fs.copy((ino, offset), (target, target_offset), length, touch)
                    })
                })
            }
            Self::SetLock { ino, lock, wait } => {
                on.change(|fs| fs.set_lock(ino, (lock, Any), wait))
            }
            Self::GetLock { ino, lock } => on.read(|fs| fs.get_lock(ino, (lock, Any))),
            Self::CancelLock { ino, lock } => on.change(|fs| fs.cancel_lock(ino, (lock, Any))),
            Self::ReleaseLocks { ino, owner } => on.change(|fs| fs.release_locks(ino, owner)),
            Self::SetClient { client, ref record } => on.change(|fs| fs.set_client(client, record)),
            Self::RevokeClient { client } => on.change(|fs| fs.revoke_client(client)),
            Self::ListClients { after } => on.read(|fs| fs.list_clients(after)),
            Self::Subscribe { seen } => on.change(|fs| fs.subscribe(seen)),
            Self::Hold { ref inos } => on.change(|fs| fs.hold(inos)),
            Self::WriteBack { ino, offset, ref runs, ref data } => on
                .store(!data.is_empty(), |fs| {
                    fs.where_named(ino, |fs| fs.write_back(ino, offset, runs, data))
                }),
            Self::SetCapacity { bytes, inodes, memory_bytes } => {
                on.change(|fs| fs.set_capacity(bytes, inodes, memory_bytes))
            }
            Self::ReportDisk { space } => on.change(|fs| fs.report_disk(space)),
            Self::ReportLevel { level } => on.change(|fs| fs.report_level(level)),
            Self::SetReplica { replica, key, address, former } => {
                on.change(|fs| fs.set_replica(replica, key, address, former))
            }
            Self::ListReplicas => on.read(|fs| fs.list_replicas()),
            Self::ReportVoting => on.change(report_voting),
            Self::SetApprovals { needed } => on.change(|fs| fs.set_approvals(needed)),
            Self::ListRequests => on.read(|fs| fs.list_requests()),
            Self::Guard => on.change(guard),
            Self::AdminLog { after } => on.read(|fs| Ok(fs.admin_log(after))),
            Self::Withdraw => on.change(withdraw),
            Self::WithdrawRequest { change } => on.change(|fs| fs.withdraw_request(change)),
            Self::RaiseLevel { level } => on.change(|fs| fs.raise_level(level)),
            Self::Budget => on.change(|fs| Ok(fs.budget())),
            Self::SetLockOf { ino, lock, wait, class } => {
                on.change(|fs| fs.as_holder(ino, |fs| fs.set_lock(ino, (lock, class), wait)))
            }
            Self::GetLockOf { ino, lock, class } => {
                on.read(|fs| fs.as_holder(ino).get_lock(ino, (lock, class)))
            }
            Self::CancelLockOf { ino, lock, class } => {
                on.change(|fs| fs.cancel_lock(ino, (lock, class)))
            }
            Self::DoubtLocks { ino, owner } => on.change(|fs| fs.doubt_locks(ino, owner)),
            Self::ConfirmLocks { question } => on.change(|fs| fs.confirm_locks(question)),
            Self::TakeCustody { ino } => on.change(|fs| fs.take_custody(ino)),
            Self::ReclaimLocks { ino, ref sessions, is_custody } => {
                on.change(|fs| fs.reclaim_locks(ino, sessions, is_custody))
            }
            Self::ReturnCustody { ino, ref locks } => on.change(|fs| fs.return_custody(ino, locks)),
            Self::Tmpfile { parent, mode } => on.change(|fs| fs.tmpfile(parent, mode)),
            Self::Accessed { ino, ctime } => {
                on.access(Some(ino), Touch::Relative, |fs| fs.accessed(ino, ctime))
            }
            // Its admission replaces a well-formed one by the read in it.
            Self::At { .. } => on.read(|_| Err(Errno::EROFS)),
            Self::Snapshots { ino, ref name } => {
                on.read(|fs| fs.snapshots_of(ino, name.as_deref()))
            }
            Self::RetainedTop { ino } => on.read(|fs| {
                fs.note_unversioned();
                Ok(Response::RetainedTop(fs.retained_top(ino).map(|top| top.0)))
            }),
            Self::AskHistory(ref question) => on.read(|fs| fs.ask_history(question)),
            Self::Gather => on.change(|fs| Ok(fs.gather())),
            Self::Gathered { round } => on.change(|fs| Ok(fs.gathered(round))),
            Self::ListHistory => on.read(|fs| Ok(fs.list_history())),
            Self::ChangeHistory(ref change) => on.change(|fs| fs.change_history(change)),
            Self::ReportHistory { is_disk_short } => {
                on.change(|fs| fs.report_history(is_disk_short))
            }
        }
    }
}

//! The budget of a holder: what it may acknowledge before the replicas have it.
//!
//! The replicas set room aside for each holder, and renew it with each log while they have enough.
//! When they have not, they say so, and the holder returns its delegations. It hears that one log
//! late, so its budget is half of the room. Both count with [`execute_within`].

use alloc::vec::Vec;

use bftfs_proto::service::Nudge;
use bftfs_state::Tree;

use crate::apply::execute;
use crate::layout::Superblock;
use crate::operation::{COPY_BYTES_MAX, Operation, Outcome, RenameMode, Response};
use crate::rules::Admitted;
use crate::sessions::delegation::{UNSENT_BYTES_MAX, UNSENT_INODES_MAX};
use crate::state::{Circumstances, Delegated, Reach, Writer};

/// Bytes that a logged operation takes of the room set aside, in addition to its own.
const CHARGE_BYTES: u64 = 1 << 10;
/// Bytes that a new inode takes of it at least, so that no more are made than are set aside.
const INODE_BYTES: u64 = UNSENT_BYTES_MAX / UNSENT_INODES_MAX;

impl Writer<'_> {
    /// The answer to [`Operation::Budget`].
    pub(crate) fn budget(&self) -> Response {
        let (bytes, changes) = (UNSENT_BYTES_MAX / 2, UNSENT_INODES_MAX / 2);
        Response::Budget { bytes, changes, time: self.now }
    }
}

/// The least bytes that a logged operation takes of the room set aside.
pub fn charge(operation: &Operation, call_bytes: usize) -> u64 {
    let copied = if let Operation::Copy { length, .. } = operation { *length } else { 0 };
    CHARGE_BYTES + call_bytes as u64 + copied.min(COPY_BYTES_MAX)
}

fn may_make_inode(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::Create { .. }
            | Operation::Mknod { .. }
            | Operation::Tmpfile { .. }
            | Operation::Mkdir { .. }
            | Operation::Symlink { .. }
            | Operation::Rename { mode: RenameMode::Whiteout, .. }
    )
}

/// The least bytes that must be left of a budget for an operation with this charge.
pub fn needed(operation: &Operation, charge: u64) -> u64 {
    if may_make_inode(operation) { charge.max(INODE_BYTES) } else { charge }
}

/// Executes a change of delegated files for which `left` bytes of a budget are left. Returns the
/// bytes that it took of them: its `charge`, or more if it stored more.
/// What fits into the budget is never refused for the quota.
pub fn execute_within(
    tree: &mut Tree,
    circumstances: &Circumstances,
    mut admitted: Admitted,
    (charge, left): (u64, u64),
    nudges: &mut Vec<Nudge>,
) -> (Outcome, u64) {
    if let Reach::Delegated(delegated) = admitted.reach {
        let room = left.checked_sub(CHARGE_BYTES).map(|bytes| (bytes, left / INODE_BYTES));
        admitted.reach = Reach::Delegated(Delegated { room, ..delegated });
    }
    let (before, may_make) = (Superblock::of(tree), may_make_inode(&admitted.call.operation));
    let outcome = execute(tree, circumstances, admitted, nudges);
    let after = Superblock::of(tree);
    let stored = after.used_bytes.saturating_sub(before.used_bytes);
    let made = if may_make && outcome.is_ok() { INODE_BYTES } else { 0 };
    (outcome, charge.max(CHARGE_BYTES + stored).max(made))
}

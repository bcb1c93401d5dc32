//! Whether the approvals of a cluster bind as many as they should. `admin` refuses changes after
//! which they would not, but the replicas execute those.

use bftfs_fs::{approvals, is_guarded};
use bftfs_state::Tree;

/// The fewest approvals with which a joint cluster of so many replicas needs a correct
/// organisation for every change: f+1.
#[must_use]
pub fn joint_approvals(replicas: usize) -> u32 {
    u32::try_from(replicas.saturating_sub(1) / 3 + 1).unwrap_or(u32::MAX)
}

/// What to do, if they bind too few.
pub(super) fn advice(tree: &Tree, replicas: usize, is_joint: bool) -> Option<String> {
    let (needed, least) = (approvals::needed(tree), joint_approvals(replicas));
    if is_joint && needed < least {
        return Some(format!(
            "{replicas} replicas need {least} approvals, not {needed}, or faulty organisations can \
             approve a change by themselves: `bftfs-node admin approvals {least}`"
        ));
    }
    (needed > 1 && !is_guarded(tree)).then(|| {
        format!(
            "despite {needed} approvals, one administrator alone can admit a key: `bftfs-node \
             admin guard`"
        )
    })
}

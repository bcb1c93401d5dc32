//! In a *guarded* cluster, approvals also cover the access of clients and the capacity (decision
//! 0033). One administrator alone can only take access away.

use bftfs_state::Tree;

use crate::layout::GUARD_KEY;
use crate::operation::{RegisteredClient, Rule};

/// Whether the cluster is guarded. Asking takes no step, as in a program of level 1.
pub(crate) fn is_guarded(tree: &Tree) -> bool {
    tree.uncounted(|| tree.contains(GUARD_KEY))
}

/// Guards the cluster from now on.
pub(crate) fn begin(tree: &mut Tree) {
    tree.insert(GUARD_KEY, alloc::vec::Vec::new());
}

/// Removes all that this module has written.
pub(crate) fn forget(tree: &mut Tree) {
    tree.remove(GUARD_KEY);
}

/// Whether a new record revokes a client or makes it read-only, and is the same otherwise.
///
/// Other narrower rules are not harmless: another subtree shows other files under the same names.
pub(crate) fn only_takes_away(old: &RegisteredClient, new: &RegisteredClient) -> bool {
    let read_only = old.rule.clone().map(|rule| Rule { read_only: true, ..rule });
    (&new.name, new.key) == (&old.name, old.key) && (new.rule.is_none() || new.rule == read_only)
}

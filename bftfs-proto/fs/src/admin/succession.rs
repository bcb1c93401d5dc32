//! New administrators for a restored cluster whose former ones have lost their keys (decision
//! 0054). A tool prepares the initial state with this; no replica executes it.

use alloc::vec::Vec;

use bftfs_proto::types::{ClientId, Wall};
use bftfs_state::Tree;

use crate::admin::{approvals, guard, registry};
use crate::operation::{Operation, RegisteredClient, Rule};

/// Makes these clients the administrators, with their keys in the cluster file, and revokes all
/// other administrators. Changes need as many approvals as before, or all if these are fewer.
pub fn replace_administrators(tree: &mut Tree, new: &[ClientId], read_only: bool, time: Wall) {
    let former = registry::clients(tree).filter(|(id, it)| it.is_admin() && !new.contains(id));
    let revoked: Vec<_> =
        former.map(|(id, it)| (id, RegisteredClient { rule: None, ..it })).collect();
    let rule = Some(Rule { admin: true, read_only, ..Rule::default() });
    let appointed = RegisteredClient { rule, ..RegisteredClient::default() };
    for (client, record) in new.iter().map(|id| (*id, appointed.clone())).chain(revoked) {
        registry::put(tree, client, &record, time.into());
        let change = Operation::SetClient { client, record };
        guard::log(tree, time.into(), change, ClientId(0), Vec::new());
    }
    let all = u32::try_from(new.len()).unwrap_or(u32::MAX);
    approvals::begin_restored(tree, time.into());
    approvals::begin_with(tree, approvals::needed(tree).min(all));
}

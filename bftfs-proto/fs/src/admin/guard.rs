//! In a *guarded* cluster, approvals also cover the access of clients and the capacity (decision
//! 0033). One administrator alone can only take access away. Clients that only cluster files list
//! keep their access, so `admin guard` first gives each of them a record.
//!
//! It also has a log of the latest changes, with those who asked for them, as every cluster has
//! from level 4. Requests are not logged before they take effect, so nobody can push the past out
//! of it by asking.

use alloc::vec::Vec;

use bftfs_proto::Digest;
use bftfs_proto::types::ClientId;
use bftfs_state::Tree;
use serde::{Deserialize, Serialize};

use crate::admin::requests::Tally;
use crate::attributes::Time;
use crate::layout::{self, GUARD_KEY, LONE_KEY, UNGUARDED_KEY, table};
use crate::level::{Feature, has};
use crate::operation::{
    AdminLogEntry, HistoryChange, Operation, Outcome, RegisteredClient, Response, Rule,
};
use crate::state::{Reader, Writer};

/// Entries of the log that are kept. Each has less than 1 KiB, so one answer has room for all.
pub const ADMIN_LOG_ENTRIES_MAX: u64 = 1024;
/// Further entries, for snapshots that one administrator took alone. Each has less than 128 bytes.
const LOGGED_SNAPSHOTS_MAX: u64 = 400;

/// The entries for those snapshots.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Lone {
    /// How many there have been.
    count: u64,
    /// The numbers of those that are kept, ascending.
    kept: Vec<u64>,
}

fn entry_key(number: u64) -> [u8; 9] {
    layout::one(table::GUARD, number)
}

/// Whether the cluster is guarded. Asking takes no step, as in a program of level 1.
#[must_use]
pub fn is_guarded(tree: &Tree) -> bool {
    tree.uncounted(|| tree.contains(GUARD_KEY))
}

/// Guards the cluster from now on.
pub(crate) fn begin(tree: &mut Tree) {
    let logged = tree.uncounted(|| layout::load::<u64>(tree, UNGUARDED_KEY));
    if logged.is_some() {
        tree.remove(UNGUARDED_KEY);
    }
    layout::store(tree, GUARD_KEY, &logged.unwrap_or(0));
}

/// Removes all that this module has written.
pub(crate) fn forget(tree: &mut Tree) {
    let keys: Vec<_> = tree.prefix(GUARD_KEY).map(|(key, _)| key.to_vec()).collect();
    for key in keys {
        tree.remove(&key);
    }
}

/// Whether a new record revokes a client or makes it read-only, and is the same otherwise.
///
/// Other narrower rules are not harmless: another subtree shows other files under the same names.
pub(crate) fn only_takes_away(old: &RegisteredClient, new: &RegisteredClient) -> bool {
    let read_only = old.rule.clone().map(|rule| Rule { read_only: true, ..rule });
    (&new.name, new.key) == (&old.name, old.key) && (new.rule.is_none() || new.rule == read_only)
}

impl Reader<'_> {
    /// The entries of the log after this number. For administrators.
    pub(crate) fn admin_log(&self, after: u64) -> Response {
        let entries = entries(self.tree, after).collect();
        Response::AdminLog { guarded: is_guarded(self.tree), entries }
    }
}

/// Guards the cluster, if enough administrators ask for that.
pub(crate) fn guard(fs: &mut Writer<'_>) -> Outcome {
    if is_guarded(fs.tree) {
        return Ok(Response::Done);
    }
    match fs.count_request(&Operation::Guard)? {
        Tally::Enough(others) => {
            begin(fs.tree);
            fs.log_change(&Operation::Guard, others);
            Ok(Response::Done)
        }
        Tally::Waits { asked, needed } => Ok(Response::Requested { asked, needed }),
    }
}

impl Writer<'_> {
    /// Logs a change that this administrator makes, and for which these others asked before.
    pub(crate) fn log_change(&mut self, change: &Operation, mut others: Vec<ClientId>) {
        others.push(self.client);
        let asked_by = others.remove(0);
        log(self.tree, self.now, change.clone(), asked_by, others);
    }
}

/// Logs a restore, if the level of the backup has that.
pub(crate) fn log_restore(tree: &mut Tree, time: Time, backup: Digest) {
    if has(tree, Feature::LoggedPast) {
        let change = Operation::ChangeHistory(HistoryChange::Restored { backup });
        log(tree, time, change, ClientId(0), Vec::new());
    }
}

pub(super) fn log(
    tree: &mut Tree,
    time: Time,
    change: Operation,
    by: ClientId,
    approved_by: Vec<ClientId>,
) {
    let counter = if is_guarded(tree) {
        GUARD_KEY
    } else if has(tree, Feature::UnguardedLog) {
        UNGUARDED_KEY
    } else {
        return;
    };
    let last = tree.uncounted(|| layout::load::<u64>(tree, counter));
    let number = last.unwrap_or(0).saturating_add(1);
    let entry = AdminLogEntry { number, time, change, asked_by: by, approved_by };
    layout::store(tree, counter, &number);
    layout::store(tree, &entry_key(number), &entry);
    if let Some(oldest) = displace(tree, &entry) {
        tree.remove(&entry_key(oldest));
    }
}

/// The number of the entry that makes way for a new one. Snapshots without approvals displace only
/// each other, or one administrator could push everything out of the log.
fn displace(tree: &mut Tree, new: &AdminLogEntry) -> Option<u64> {
    if !has(tree, Feature::LoggedPast) {
        return new.number.checked_sub(ADMIN_LOG_ENTRIES_MAX);
    }
    let mut lone: Lone = layout::load(tree, LONE_KEY).unwrap_or_default();
    let takes = matches!(new.change, Operation::ChangeHistory(HistoryChange::Take { .. }));
    if takes && new.approved_by.is_empty() {
        lone.count = lone.count.saturating_add(1);
        lone.kept.push(new.number);
        let oldest = (lone.count > LOGGED_SNAPSHOTS_MAX).then(|| lone.kept.remove(0));
        layout::store(tree, LONE_KEY, &lone);
        return oldest;
    }
    if new.number.saturating_sub(lone.count) <= ADMIN_LOG_ENTRIES_MAX {
        return None;
    }
    let keys = tree.range(&entry_key(1), &[table::GUARD + 1]);
    keys.filter_map(|(key, _)| layout::number_of(key))
        .find(|it| lone.kept.binary_search(it).is_err())
}

fn entries(tree: &Tree, after: u64) -> impl Iterator<Item = AdminLogEntry> {
    let later = tree.range(&entry_key(after.saturating_add(1)), &[table::GUARD + 1]);
    later.map(|(_, entry)| layout::decode(entry))
}

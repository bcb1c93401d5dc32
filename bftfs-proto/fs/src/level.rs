//! Levels: what all replicas can do, while some run a newer version than others (decision 0019).
//!
//! A newer program may know operations that an older one refuses. If each replica did what it can,
//! their states would differ. So every operation has the level at which it was added, and replicas
//! refuse it until the agreed level reaches that, with the answer of a program that cannot decode
//! it. Each replica reports the level of its program in order; the agreed level is the lowest,
//! unless administrators raise it (`raise.rs`).

use alloc::collections::BTreeMap;

pub(crate) use bftfs_proto::level::Feature;
use bftfs_proto::level::LEVEL_MIN;
use bftfs_proto::types::{Object, ReplicaId};
use bftfs_state::Tree;
use serde::{Deserialize, Serialize};

use crate::attributes::{ROOT, Time};
use crate::errno::Errno;
use crate::layout::{self, LEVEL_KEY, OLD_NUMBERS_KEY, Superblock};
use crate::objects;
use crate::operation::Operation;

/// The level of this program.
pub const LEVEL: u32 = bftfs_proto::level::LEVEL;

/// Returns the level at which an operation was added: [`Operation::level`], except in tests.
pub type LevelOf = fn(&Operation) -> u32;

/// The levels that the replicas reported, and the agreed one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Levels {
    pub(crate) agreed: u32,
    /// When that was reached.
    since: Time,
    /// By replica; [`LEVEL_MIN`] if it reported none.
    pub(crate) reported: BTreeMap<u32, u32>,
}

impl Default for Levels {
    fn default() -> Self {
        Self { agreed: LEVEL_MIN, since: Time::default(), reported: BTreeMap::new() }
    }
}

impl Levels {
    pub(crate) fn load(tree: &Tree) -> Self {
        tree.note_read(objects::LEVEL.0);
        let levels = Self::peek(tree);
        tree.note_version(levels.since.to_wall().0);
        levels
    }

    /// For a reader whose answer no client caches.
    pub(crate) fn peek(tree: &Tree) -> Self {
        layout::load(tree, LEVEL_KEY).unwrap_or_default()
    }

    pub(crate) fn store(&self, tree: &mut Tree) {
        layout::store(tree, LEVEL_KEY, self);
    }

    pub(crate) fn raise(&mut self, tree: &mut Tree, level: u32, now: Time) {
        note_old_numbers(tree, self.agreed, level);
        (self.agreed, self.since) = (level, now);
        tree.note_changed(objects::LEVEL.0);
        // An answer that a new rule changes cannot name the level: those of older replicas do not.
        if Feature::RecallingRise.holds_at(level) {
            tree.note_changed(Object::ALL.0);
        }
    }

    pub(crate) fn of(&self, ReplicaId(replica): ReplicaId) -> u32 {
        self.reported.get(&replica).copied().unwrap_or(LEVEL_MIN)
    }

    /// The lowest level of so many replicas.
    pub(crate) fn lowest(&self, replicas: usize) -> u32 {
        (0_u32..).take(replicas).map(|id| self.of(ReplicaId(id))).min().unwrap_or(LEVEL_MIN)
    }
}

/// Notes which numbers may be of homes that were used up for good, when that can happen no more.
fn note_old_numbers(tree: &mut Tree, from: u32, to: u32) {
    if Feature::LaterRanges.holds_at(to) && !Feature::LaterRanges.holds_at(from) {
        let next = Superblock::of(tree).next_number;
        if next > ROOT.0 + 1 {
            layout::store(tree, OLD_NUMBERS_KEY, &next);
        }
    }
}

/// The agreed level. It never becomes lower. A program of a lower level must not execute anything
/// on this state.
#[must_use]
pub fn agreed_level(tree: &Tree) -> u32 {
    Levels::load(tree).agreed
}

/// The same for a state that is not checked yet, and may be of a later release. `None` if it has no
/// record of a level that can be read.
#[must_use]
pub fn claimed_level(tree: &Tree) -> Option<u32> {
    let record = tree.try_get(LEVEL_KEY).ok()??;
    postcard::take_from_bytes(&record).ok().map(|(agreed, _)| agreed)
}

/// The agreed level, without a note in the tree.
pub(crate) fn peek(tree: &Tree) -> u32 {
    Levels::peek(tree).agreed
}

/// Whether a rule holds. Asking takes no step, as in a program that does not know it.
pub(crate) fn has(tree: &Tree, feature: Feature) -> bool {
    feature.holds_at(tree.uncounted(|| peek(tree)))
}

/// The same for an operation.
pub(crate) fn has_operation(tree: &Tree, operation: &Operation) -> bool {
    operation.level() <= tree.uncounted(|| peek(tree))
}

/// Writes the level of a new cluster. Its replicas need not report it: no older program takes
/// part. An archive may bring a higher level, and the reports of other replicas.
pub(crate) fn begin(tree: &mut Tree, level: u32, founders: usize) {
    let before = peek(tree);
    let agreed = before.max(level);
    note_old_numbers(tree, before, agreed);
    let reported = (0_u32..).take(founders).map(|id| (id, agreed)).collect();
    Levels { agreed, since: Time::default(), reported }.store(tree);
}

/// The report that a replica owes the others, if its program has another level than they know.
#[must_use]
pub fn level_report(tree: &Tree, replica: ReplicaId, level: u32) -> Option<Operation> {
    (Levels::load(tree).of(replica) != level).then_some(Operation::ReportLevel { level })
}

/// Refuses an operation of a higher level than the agreed one.
pub(crate) fn check_level(tree: &Tree, operation: &Operation, level: u32) -> Result<(), Errno> {
    // The refusal of a read may be cached, until the level rises. That of a change never is, and
    // stays exactly the answer of a program that cannot decode it.
    let agreed = || {
        let levels = if operation.is_cached() { Levels::load(tree) } else { Levels::peek(tree) };
        if level <= levels.agreed && Feature::VersionedRise.holds_at(levels.agreed) {
            tree.note_version(levels.since.to_wall().0);
        }
        levels.agreed
    };
    // Such a program takes no step for it, and steps decide how much of a log is executed.
    if level <= LEVEL_MIN || level <= tree.uncounted(agreed) {
        Ok(())
    } else {
        Err(Errno::EOPNOTSUPP)
    }
}

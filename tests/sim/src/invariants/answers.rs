//! Answers before a decision: what clients believe is decided in the end.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_proto::Digest;
use bftfs_proto::message::{Basis, Phase, Reply, Tag};
use bftfs_proto::types::{ReplicaId, Seq};

use super::lineage::history_after;
use super::{RunHistory, Violation};

/// Correct replicas that answered, and what their answers depend on.
type Witnesses = Vec<(ReplicaId, Basis)>;

/// What clients heard and believed.
#[derive(Debug, Default)]
pub(super) struct Beliefs {
    heard: BTreeMap<Tag, Witnesses>,
    /// Completed operations, each with the number of witnesses that it needs.
    believed: Vec<(Tag, usize, Witnesses)>,
}

/// What identifies the batches up to each of these.
pub(super) fn histories(decided: &[Digest]) -> impl Iterator<Item = Digest> {
    decided.iter().scan(Digest::ZERO, |history, digest| {
        *history = history_after(history, digest);
        Some(*history)
    })
}

impl RunHistory {
    /// A reply of a correct replica reached its client.
    pub fn heard(&mut self, from: ReplicaId, reply: &Reply) {
        self.beliefs.heard.entry(reply.tag).or_default().push((from, reply.basis));
    }

    /// This reply completed an operation, for which so many correct replicas are `needed`.
    pub fn believed(&mut self, reply: &Reply, needed: usize) {
        let witnesses = self.beliefs.heard.remove(&reply.tag).unwrap_or_default();
        self.beliefs.believed.push((reply.tag, needed, witnesses));
    }

    /// I24 (section 5.1): for every believed answer, the correct replicas of a quorum had executed
    /// the batches that were decided in the end, in their order.
    ///
    /// # Errors
    /// The violation.
    pub fn beliefs_are_decided(&self, decided: &[Digest]) -> Result<(), Violation> {
        let histories: BTreeSet<Digest> = histories(decided).collect();
        // `replies_are_true` checks those that say so.
        let holds = |of: &Basis| of.phase == Phase::Decided || histories.contains(&of.history);
        for (tag, needed, witnesses) in &self.beliefs.believed {
            let right = witnesses.iter().filter(|(_, basis)| holds(basis)).map(|(id, _)| id);
            if right.collect::<BTreeSet<_>>().len() < *needed {
                return Err(format!("I24: {tag:?} rests on undone batches: {witnesses:?}"));
            }
        }
        Ok(())
    }

    /// I25 (undo): a replica that has returned to `reached` keeps no answer of a later batch.
    ///
    /// # Errors
    /// The violation.
    pub fn undone(&self, id: ReplicaId, reached: Seq, kept: Option<Seq>) -> Result<(), Violation> {
        kept.filter(|kept| *kept > reached).map_or(Ok(()), |kept| {
            Err(format!("I25: {id:?} returned to {reached:?}, and keeps an answer of {kept:?}"))
        })
    }
}

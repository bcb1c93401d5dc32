//! Answers before a decision: what clients believe is decided in the end.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_proto::Digest;
use bftfs_proto::config::RESULT_INLINE_BYTES_MAX;
use bftfs_proto::message::{Basis, Phase, Reply, Tag};
use bftfs_proto::types::{ReplicaId, Seq};

use super::{History, Violation};

/// Correct replicas that answered, and what their answers depend on.
type Witnesses = Vec<(ReplicaId, Basis)>;

/// What clients heard and believed.
#[derive(Debug, Default)]
pub(super) struct Beliefs {
    heard: BTreeMap<Tag, Witnesses>,
    /// Completed operations, each with the number of witnesses that it needs.
    believed: Vec<(Tag, usize, Witnesses)>,
    /// The last batch of histories that replicas were seen with.
    ends: BTreeMap<Digest, Seq>,
    /// For each replica, the last batch that a client believed because of its answer.
    vouched: BTreeMap<ReplicaId, Seq>,
}

/// What identifies the batches up to each of these.
pub(super) fn histories(decided: &[Digest]) -> impl Iterator<Item = Digest> {
    decided.iter().scan(Digest::ZERO, |history, digest| {
        *history = Digest::of(&[history.0, digest.0].concat());
        Some(*history)
    })
}

impl History {
    /// A replica has executed the batches of this history, which ends with `seq`.
    pub fn executed_to(&mut self, history: Digest, seq: Seq) {
        self.beliefs.ends.insert(history, seq);
    }

    /// A reply of a correct replica reached its client.
    pub fn heard(&mut self, from: ReplicaId, reply: &Reply) {
        self.beliefs.heard.entry(reply.tag).or_default().push((from, reply.basis));
    }

    /// This reply completed an operation, for which so many correct replicas are `needed`.
    pub fn believed(&mut self, from: ReplicaId, reply: &Reply, needed: usize) {
        let beliefs = &mut self.beliefs;
        let witnesses = beliefs.heard.remove(&reply.tag).unwrap_or_default();
        // A large answer may arrive after others have agreed on its digest.
        let has_counted = reply.size as usize <= RESULT_INLINE_BYTES_MAX
            && witnesses.last() == Some(&(from, reply.basis));
        if let Some(seq) = beliefs.ends.get(&reply.basis.history).filter(|_| has_counted) {
            let vouched = beliefs.vouched.entry(from).or_default();
            *vouched = *seq.max(vouched);
        }
        beliefs.believed.push((reply.tag, needed, witnesses));
    }

    /// The state before which this replica must answer no read (I26): a quorum of such answers
    /// would miss a completed operation.
    #[must_use]
    pub fn vouched(&self, id: ReplicaId) -> Seq {
        self.beliefs.vouched.get(&id).copied().unwrap_or_default()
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

//! I26: a replica vouches for no state older than one from which it has answered.
//!
//! It vouches with the answer to a fast read, and with a promise. A client needs a quorum of such
//! words, and a long, exact schedule, to see a stale answer. So each replica is judged alone,
//! whether or not any client has counted what it said.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_proto::Digest;
use bftfs_proto::message::{Reply, Tag};
use bftfs_proto::replica::Replica;
use bftfs_proto::service::Service;
use bftfs_proto::types::{ReplicaId, Seq};

use super::{RunHistory, Violation};

/// The states from which each replica has answered, in all its runs.
#[derive(Debug, Default)]
pub(super) struct Answered {
    /// The batches that its answers name, each with its history.
    named: BTreeMap<ReplicaId, BTreeSet<(Seq, Digest)>>,
    /// The last decided batch behind any answer, also one that names none.
    decided: BTreeMap<ReplicaId, Seq>,
    /// The same before its last start. The answers of this run may still be on their way out.
    before_start: BTreeMap<ReplicaId, Seq>,
}

impl Answered {
    /// A replica has answered after this decided batch, and its journal has all that led there.
    pub(super) fn note_decided(&mut self, id: ReplicaId, seq: Seq) {
        let last = self.decided.entry(id).or_default();
        *last = seq.max(*last);
    }

    pub(super) fn start(&mut self, id: ReplicaId) {
        self.before_start.extend(self.decided.get(&id).map(|seq| (id, *seq)));
    }
}

impl RunHistory {
    /// Whether a replica may answer a fast read now. Its state must also be of its epoch: other
    /// machines answer for those before and after.
    pub(crate) fn may_read<S: Service>(
        &self,
        id: ReplicaId,
        replica: &Replica<S>,
    ) -> Result<(), Violation> {
        let (seq, epoch) = (replica.reached(), replica.members().generation);
        let (first, next) = (self.begun(epoch), self.begun(epoch + 1));
        if first.is_some_and(|first| seq < first) || next.is_some_and(|next| seq >= next) {
            return Err(format!("I26: {id:?} reads at {seq:?}, outside of epoch {epoch}"));
        }
        let omitted = self.omitted(id, (seq, &replica.history()), replica.executed());
        omitted.map_or(Ok(()), |answered| {
            Err(format!("I26: {id:?} answered from a batch {answered:?}, and reads without it"))
        })
    }

    /// A replica sends a reply. It has executed the decided batches up to `settled`, and became a
    /// member with the checkpoint `joined`.
    pub(crate) fn answers(
        &mut self,
        id: ReplicaId,
        reply: &Reply,
        (joined, settled): (Seq, Seq),
    ) -> Result<(), Violation> {
        let history = reply.basis.history;
        let Some(seq) = self.lineage.get(&history).map(|batch| batch.seq) else { return Ok(()) };
        if matches!(reply.tag, Tag::Ordered(..)) && !reply.promise.known.is_empty() {
            let omitted = self.omitted(id, (seq, &history), settled);
            if let Some(answered) = omitted.or_else(|| (seq < joined).then_some(joined)) {
                return Err(format!("I26: {id:?} promises at {seq:?}, without {answered:?}"));
            }
        }
        self.answered.named.entry(id).or_default().insert((seq, history));
        Ok(())
    }

    /// A batch from which a replica has answered, and which this state lacks although it may be
    /// decided. Up to `settled`, the state has what was.
    fn omitted(&self, id: ReplicaId, (seq, history): (Seq, &Digest), settled: Seq) -> Option<Seq> {
        let earlier = self.answered.before_start.get(&id).copied().filter(|last| *last > seq);
        let lacks = |(at, answered): &&(Seq, Digest)| {
            let mut own = self.lineage.back_from(history);
            *at > seq || own.find(|own| own.seq == *at).is_some_and(|own| own.history != *answered)
        };
        let open = (seq.min(settled).next(), Digest::ZERO)..;
        earlier.or_else(|| Some(self.answered.named.get(&id)?.range(open).find(lacks)?.0))
    }
}

//! The checks at the end of a run, against the decided order.

use bftfs_proto::Digest;
use bftfs_proto::config::{SESSION_LEAP_NANOS, TIME_BOUND_NANOS};
use bftfs_proto::message::Batch;
use bftfs_proto::replica::Replica;
use bftfs_proto::types::{ReplicaId, Seq};

use super::World;
use super::machines::SIZES;
use crate::invariants::Violation;
use crate::order::{Order, Replay};
use crate::workload::Workload;

impl<W: Workload> World<W> {
    /// Compares what a correct replica has that executed up to `goal`, what clients got, and what
    /// replicas said, with the execution on one server.
    pub(super) fn judge_order(&self, goal: Seq) -> Result<(), Violation> {
        let Some(witness) = self.witness(goal) else {
            return Err("I13: no replica is up".into());
        };
        let (decided, replay) = self.replay(witness.executed())?;
        self.history.beliefs_are_decided(&decided)?;
        let order = &replay.order;
        if witness.sessions_opened() != order.opened {
            let (opened, submitted) = (witness.sessions_opened(), order.opened);
            return Err(format!("I4: {opened} sessions were opened, {submitted} were requested"));
        }
        self.judge_sessions(order)?;
        self.judge_revocation(order)?;
        self.machines().try_for_each(|id| self.judge_rejects(id))?;
        self.workload.judge(order, witness.tree())?;
        if witness.tree().digest_from_scratch() != replay.tree().digest_from_scratch() {
            return Err("I7: the state is not that of one server after the decided order".into());
        }
        self.history.replies_are_true(&self.cluster.id, &decided, &replay)?;
        self.history.none_is_dated_back()
    }

    /// Whether the replica that would be judged has executed more than the history knows. That
    /// learns of a decision only when the journal is synced.
    pub(super) fn is_witness_ahead(&self, goal: Seq) -> bool {
        let last = self.witness(goal).map(Replica::executed);
        last.is_some_and(|last| last > Seq(0) && self.decision(last).is_none())
    }

    fn witness(&self, goal: Seq) -> Option<&Replica<W::Service>> {
        let mut replicas = self.correct().filter_map(|id| self.node(id).replica());
        replicas.find(|replica| replica.executed() >= goal)
    }

    fn decision(&self, seq: Seq) -> Option<Digest> {
        self.history.decided(seq).or_else(|| self.alone(seq))
    }

    /// I18 (sessions): whatever agreed time primaries propose, it ages sessions by little more than
    /// real time does. Each restart may add a little.
    fn judge_sessions(&self, order: &Order) -> Result<(), Violation> {
        let most = SESSION_LEAP_NANOS + self.counts.crashes * TIME_BOUND_NANOS;
        if order.leap.unsigned_abs() <= most {
            return Ok(());
        }
        Err(format!("I18: sessions aged by {} ns more than real time", order.leap))
    }

    /// Returns all decisions, and executes them. Every executed batch is on a disk with its bodies,
    /// by its digest.
    fn replay(&self, last: Seq) -> Result<(Vec<Digest>, Replay<W::Service>), Violation> {
        let first = self.epochs().next().unwrap_or(&self.cluster);
        let mut replay = Replay::new(self.workload.service(), first.clone());
        let replicas = (0..).take(first.n().max(*SIZES.end())).map(|id| ReplicaId(id).as_client());
        replay.order.strangers.extend(replicas.chain(self.rogue_ids()));
        let null = Batch::null().digest(&self.cluster.id);
        let mut decided = Vec::new();
        for seq in (1..=last.0).map(Seq) {
            let Some(digest) = self.decision(seq) else {
                return Err(format!("I5: no replica knows the decision for {seq:?}"));
            };
            decided.push(digest);
            let at = self.history.decided_at(seq).unwrap_or(self.now);
            match self.nodes.iter().find_map(|node| node.disk().batch(&digest)) {
                Some((batch, requests)) => replay.append(batch, requests, at),
                None if digest == null => replay.append(&Batch::null(), &[], at),
                None => return Err(format!("I5: no replica has the batch decided for {seq:?}")),
            }
        }
        Ok((decided, replay))
    }

    /// A cluster of one decides by writing to its disk and discards the decision at once, because
    /// its checkpoints are stable immediately.
    fn alone(&self, seq: Seq) -> Option<Digest> {
        let [node] = &self.nodes[..] else { return None };
        node.disk().accepted(seq)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Choices;
    use crate::workload::ListsLoad;

    #[test]
    fn a_record_of_an_expired_session_that_differs_from_the_replay_is_noticed() {
        let found = (1..=300).find_map(|seed| {
            let mut world = World::with_handles(seed, &Choices::honest(Some(1)));
            world.run_to_end().unwrap();
            let last = world.witness(Seq(0)).unwrap().executed();
            let (decided, mut replay) = world.replay(last).unwrap();
            replay.empty_records();
            world.history.replies_are_true(&world.cluster.id, &decided, &replay).err()
        });
        let found = found.expect("a mount reads the record of its session");
        assert!(found.starts_with("I24") && found.contains("; b\"\" came after"), "{found}");
    }

    /// Byzantine clients have more batches decided after the others have finished.
    #[test]
    fn a_run_is_judged_only_when_its_last_decision_is_durable() {
        let choices = Choices { rogues: Some(2), ..Choices::honest(Some(4)) };
        let ahead = (1..=20).find_map(|seed| {
            let mut world = World::new(seed, &choices, ListsLoad::default());
            world.run_to_end().unwrap();
            let goal = world.history.last();
            let is_ahead = (0..20_000).any(|_| {
                world.step().unwrap();
                world.is_witness_ahead(goal)
            });
            is_ahead.then_some((world, goal))
        });
        let (mut world, goal) = ahead.expect("a replica executes before its journal is synced");
        assert!(world.judge_order(goal).unwrap_err().starts_with("I5"));
        assert_eq!(world.judge_end(goal, world.now + crate::world::LIVENESS_NANOS), Ok(()));
    }
}

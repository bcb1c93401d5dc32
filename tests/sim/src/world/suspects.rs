//! I19 (suspects): no correct member is accused, looks faulty, or halts.

use bftfs_proto::config::Cluster;
use bftfs_proto::evidence::Evidence;
use bftfs_proto::types::{Principal, ReplicaId, View};

use crate::coverage::Branch;
use crate::invariants::Violation;
use crate::workload::Workload;

use super::World;

/// Reasons for which no message of a correct replica is rejected. `bftfs-node` takes those that
/// send such messages for faulty.
const NEVER_OF_CORRECT: &[&str] =
    &["Shape", "Size", "Role", "Conflict", "Hash", "Testimony", "Choice"];
/// For so long requests must be late before a primary counts as slow.
const SLOW_NANOS: u64 = 2_000_000_000;

impl<W: Workload> World<W> {
    /// A correct replica has rejected no message of another one for a reason that only faults have.
    /// It counts these until it stops.
    pub(super) fn judge_rejects(&self, id: ReplicaId) -> Result<(), Violation> {
        let Some(replica) = self.node(id).replica().filter(|_| self.is_correct(id)) else {
            return Ok(());
        };
        let status = replica.status();
        let peers = self.machines.of(replica.members().generation);
        for peer in peers.iter().filter(|peer| self.is_correct(**peer)) {
            let name = Principal::Replica(self.node(*peer).name());
            let mut reasons = status.rejects_by.get(&name.to_string()).into_iter().flatten();
            if let Some((why, _)) =
                reasons.find(|(why, _)| NEVER_OF_CORRECT.contains(&why.as_str()))
            {
                return Err(format!("I19: {why} of replica {peer} at replica {id}"));
            }
        }
        Ok(())
    }

    /// What I14 allows for former keys.
    ///
    /// One view change for each key without a barrier, once more than f backups have refused a
    /// request of the first primary for its signature (`docs/protocol.md`, a new key). Byzantine
    /// backups may refuse anything, but a correct one has to be among them.
    pub(super) fn views_for_former_keys(&self) -> u64 {
        let primary = Principal::Replica(self.cluster.primary(View(0))).to_string();
        let has_refused = |id: &ReplicaId| {
            let replica = self.node(*id).replica().filter(|_| self.is_correct(*id));
            let reasons = replica.and_then(|it| it.status().rejects_by.remove(&primary));
            reasons.is_some_and(|reasons| reasons.contains_key("Signature"))
        };
        let refusing = self.cluster.ids().filter(has_refused).count();
        let is_blocked = refusing > 0 && refusing + self.cast.liars.len() > self.cluster.f();
        if is_blocked { self.operator.omitted_barriers } else { 0 }
    }

    /// What I14 allows for Byzantine clients, which can make requests late under any primary
    /// (`docs/protocol.md`, the view timeout).
    ///
    /// Each view change needs a correct replica that has found its primary slow, and the time that
    /// this takes. No other reason for a suspicion is excused.
    pub(super) fn views_for_late_requests(&self) -> u64 {
        let most = if self.rogues.is_empty() { 0 } else { u64::MAX };
        let correct = self.cluster.ids().filter(|id| self.is_correct(*id));
        let replicas = correct.filter_map(|id| self.node(id).replica());
        let suspicions = replicas.filter_map(|replica| replica.status().suspicions.remove("Slow"));
        suspicions.max().unwrap_or(0).min(self.now / SLOW_NANOS).min(most)
    }

    /// Evidence of a correct replica holds against a key that a Byzantine member has or had. That
    /// another machine lied in the same place is no excuse.
    pub(super) fn judge_accusation(
        &mut self,
        id: ReplicaId,
        accused: Principal,
        evidence: &Evidence,
    ) -> Result<(), Violation> {
        let replica = match accused {
            Principal::Replica(name) => Some(name),
            Principal::Client(name) => name.as_replica(),
        };
        let lied_in = |epoch: &Cluster| {
            let places = self.machines.of(epoch.members.generation);
            let machine = replica.and_then(|name| places.get(name.0 as usize));
            machine.map_or_else(|| self.is_rogue(accused), |machine| !self.is_correct(*machine))
        };
        let holds = self.epochs().any(|epoch| lied_in(epoch) && evidence.holds(epoch));
        if self.is_correct(id) && !holds {
            return Err(format!("I19: {id:?} accuses {accused:?}: {evidence:?}"));
        }
        self.counts.proven.insert(evidence.name());
        self.reach_by(id, Branch::Accusation);
        Ok(())
    }

    /// A correct replica halts only if its key has lost its place.
    pub(super) fn judge_halt(&self, id: ReplicaId) -> Result<(), Violation> {
        let node = self.node(id);
        let Some(replica) = node.replica() else { return Ok(()) };
        if replica.is_diverged() {
            return Err(format!("I7: {id:?} found that its state differs from a quorum's"));
        }
        if replica.is_replaced() && !self.cluster.members.is_former(node.name(), &node.key()) {
            return Err(format!("I19: {id:?} has halted, although nobody has its place"));
        }
        Ok(())
    }
}

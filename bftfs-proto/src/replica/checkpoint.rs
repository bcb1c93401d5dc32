//! Checkpoints, their stability, and the truncation of the log (OSDI'99 section 4.3).

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use bftfs_state::Snapshot;

use crate::auth::Reject;
use crate::config::Cluster;
use crate::engine::{Output, Record, Snapshots};
use crate::evidence::Evidence;
use crate::message::{Checkpoint, Message, StateRoot};
use crate::service::Service;
use crate::types::{ReplicaId, Seq};

use super::budget::Work;
use super::tail::Tail;
use super::{Halt, Replica};

/// Unstable checkpoints that are kept for each other replica.
const CLAIMS_MAX: usize = 4;

/// The checkpoints of all replicas.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// Signed checkpoints that are not stable yet, by sender.
    claims: BTreeMap<ReplicaId, BTreeMap<Seq, Checkpoint>>,
    /// This replica's own unstable checkpoints, and the last stable one.
    own: BTreeMap<Seq, StateRoot>,
    /// The certificate of the last stable checkpoint: q matching signed ones.
    pub(super) stable: Vec<Checkpoint>,
    /// Own unstable checkpoints. They are written to disk once they are stable. Until then they
    /// must not replace the last stable one there: they may never become stable, and others may
    /// still have to fetch that one.
    unstored: BTreeMap<Seq, Snapshots>,
    /// The last checkpoint on this replica's disk.
    durable: Seq,
    /// The sequence number up to which the journal was last truncated.
    truncated: Seq,
}

impl Checkpoints {
    pub(super) fn starting_at(root: Option<StateRoot>) -> Self {
        let mut checkpoints = Self::default();
        if let Some(root) = root {
            checkpoints.own.insert(root.seq, root);
            checkpoints.durable = root.seq;
            checkpoints.truncated = root.seq;
        }
        checkpoints
    }

    /// Installs a fetched checkpoint as the last stable one.
    pub(super) fn install(&mut self, root: StateRoot, certificate: Vec<Checkpoint>) {
        self.own.insert(root.seq, root);
        self.stable = certificate;
        self.unstored.clear();
        self.forget_up_to(root.seq);
    }

    /// Restores the last stable checkpoint after a restart.
    pub(super) fn restore(&mut self, root: StateRoot, certificate: Vec<Checkpoint>) {
        self.own.insert(root.seq, root);
        self.stable = certificate;
    }

    /// Drops the pages of the checkpoints that are not stored yet.
    pub(super) fn unload(&mut self) {
        self.unstored.values_mut().flat_map(|own| &mut own.trees).for_each(Snapshot::unload);
    }

    /// The number of unstable checkpoints held.
    pub(super) fn claims(&self) -> usize {
        self.claims.values().map(BTreeMap::len).sum()
    }

    /// The parts of this replica's own checkpoint at `seq`.
    pub(super) fn own(&self, seq: Seq) -> Option<&StateRoot> {
        self.own.get(&seq)
    }

    /// Adds a checkpoint of this replica. Unlike those of others, all of them are kept: the journal
    /// may contain many after a restart, and the first of them must become stable first.
    pub(super) fn add(&mut self, claim: Checkpoint) {
        self.claims.entry(claim.replica).or_default().insert(claim.seq, claim);
    }

    /// Adds a checkpoint of another replica and keeps its latest few.
    fn add_foreign(&mut self, claim: Checkpoint) {
        let claims = self.claims.entry(claim.replica).or_default();
        claims.insert(claim.seq, claim);
        while claims.len() > CLAIMS_MAX {
            claims.pop_first();
        }
    }

    fn claims_at(&self, seq: Seq) -> Vec<Checkpoint> {
        self.claims.values().filter_map(|of| of.get(&seq).cloned()).collect()
    }

    /// The certificate of `seq`, if there are q matching checkpoints.
    fn certificate(&self, seq: Seq, cluster: &Cluster) -> Option<Vec<Checkpoint>> {
        let claims = self.claims_at(seq);
        claims.iter().find_map(|claim| {
            let matching = claims.iter().filter(|other| other.state == claim.state);
            let matching: Vec<_> = matching.cloned().collect();
            (matching.len() >= cluster.quorum_at(seq)).then_some(matching)
        })
    }

    /// The latest unstable checkpoint of `replica`.
    pub(super) fn claimed(&self, replica: ReplicaId) -> Option<Checkpoint> {
        let (_, claim) = self.claims.get(&replica)?.last_key_value()?;
        Some(claim.clone())
    }

    /// Forgets what these replicas signed.
    pub(super) fn forget_claims(&mut self, replicas: &[ReplicaId]) {
        self.claims.retain(|id, _| !replicas.contains(id));
    }

    fn forget_up_to(&mut self, seq: Seq) {
        for claims in self.claims.values_mut() {
            *claims = claims.split_off(&seq.next());
        }
        self.own = self.own.split_off(&seq);
    }
}

/// Whether `certificate` proves its state: it has valid signatures of q distinct replicas for the
/// same checkpoint, with the keys and the quorum of its time.
pub(crate) fn is_certificate(certificate: &[Checkpoint], cluster: &Cluster) -> bool {
    let Some(first) = certificate.first() else { return false };
    let mut seen: Vec<ReplicaId> = certificate.iter().map(|claim| claim.replica).collect();
    seen.sort_unstable();
    seen.dedup();
    seen.len() == certificate.len()
        && seen.len() >= cluster.quorum_at(first.seq)
        && certificate.iter().all(|claim| {
            (claim.seq, claim.state) == (first.seq, first.state)
                && cluster.verify_checkpoint(claim).is_ok()
        })
}

impl<S: Service> Replica<S> {
    /// Freezes the state after a batch, and sends its signed digest to the others.
    ///
    /// The state itself is written to disk once it is stable. The signed digest need not wait for
    /// that, since the journal contains everything since the previous checkpoint. But after a crash
    /// this replica must remember having signed it: a new view may begin from the signatures of a
    /// quorum.
    pub(super) fn take_checkpoint(&mut self) {
        let snapshots = self.state.seal();
        let (root, seq) = (snapshots.root, snapshots.root.seq);
        self.checkpoints.own.insert(seq, root);
        self.checkpoints.unstored.insert(seq, snapshots);
        if let Some(claim) = self.claim_checkpoint(&root) {
            self.outputs.append(Record::Claimed(claim.clone(), self.execution.since));
            self.broadcast(Message::Checkpoint(claim));
        }
        // A cluster of one may have certified a state with a block that was damaged since. It signs
        // the present state again.
        if self.lag.ahead() == Some(seq) && self.cluster.n() > 1 {
            let certificate = self.lag.take_certificate();
            self.on_stable(certificate);
        } else {
            self.try_stable(seq);
        }
    }

    /// Signs a checkpoint of this replica, unless it had another key at that time, or none. Such a
    /// signature would make its certificate invalid.
    pub(super) fn claim_checkpoint(&mut self, root: &StateRoot) -> Option<Checkpoint> {
        let is_listed = self.cluster.key_at(self.me, root.seq) == Some(&self.signer.public());
        // It lists its own key before that is agreed on.
        let had_key = is_listed && !self.epochs.awaits_key;
        if !had_key && !self.faults.ignores_base_of_epoch() {
            return None;
        }
        let state = root.digest(&self.cluster.id);
        let claim = Checkpoint::sign(&self.cluster.id, &self.signer, self.me, root.seq, state);
        self.checkpoints.add(claim.clone());
        Some(claim)
    }

    /// Resends the checkpoints of this replica that the other has not seen become stable.
    pub(super) fn resend_claims(&mut self, to: ReplicaId, stable: Seq) {
        let own = self.checkpoints.claims.get(&self.me).into_iter().flatten();
        let claims: Vec<_> =
            own.filter(|(seq, _)| **seq > stable).map(|(_, c)| c.clone()).collect();
        claims.into_iter().for_each(|claim| self.outputs.send_to(to, Message::Checkpoint(claim)));
    }

    /// Stores a checkpoint iff its sequence number is a multiple of K above the stable one and its
    /// signature is valid. The signature of a known one is not checked again.
    pub(super) fn on_checkpoint(&mut self, claim: Checkpoint) -> Result<(), Reject> {
        if claim.seq <= self.log.low() {
            self.judge_claim(&claim)?;
            return Err(Reject::Stale);
        }
        if !claim.seq.0.is_multiple_of(self.cluster.checkpoint_interval) {
            return Err(Reject::Watermark);
        }
        let known = self.checkpoints.claims.get(&claim.replica).and_then(|of| of.get(&claim.seq));
        let known = known.cloned();
        if known.as_ref().is_some_and(|known| known.state == claim.state) {
            self.try_stable(claim.seq);
            return Ok(());
        }
        self.charge(claim.replica, Work::Signatures(1))?;
        self.cluster.verify_checkpoint(&claim)?;
        if let Some(known) = known {
            self.accuse(Evidence::State(claim.clone(), vec![known]));
        }
        let seq = claim.seq;
        self.checkpoints.add_foreign(claim);
        self.try_stable(seq);
        Ok(())
    }

    fn try_stable(&mut self, seq: Seq) {
        if seq <= self.log.low() || self.membership().is_beyond_epoch(seq) {
            return;
        }
        if let Some(certificate) = self.checkpoints.certificate(seq, &self.cluster) {
            self.on_stable(certificate);
        }
    }

    /// A checkpoint is proven stable. Truncates the log there if this replica has reached the same
    /// state. Otherwise remembers the checkpoint, and fetches its state if the log does not lead
    /// there.
    pub(super) fn on_stable(&mut self, certificate: Vec<Checkpoint>) {
        let Some(first) = certificate.first() else { return };
        let (seq, state) = (first.seq, first.state);
        if seq <= self.log.low() {
            return;
        }
        let Some(own) = self.checkpoints.own(seq) else {
            self.transfer().learn_of_stable(certificate);
            return;
        };
        if own.digest(&self.cluster.id) != state {
            // A quorum has another state: this replica is faulty.
            self.halt();
            return;
        }
        let root = *own;
        // Before the log and the journal are truncated: the certificate replaces what they drop.
        self.record_stable(certificate.clone(), root);
        self.checkpoints.stable = certificate;
        for claim in self.checkpoints.claims_at(seq) {
            // Whoever has used up its budget is judged another time.
            let _ = self.judge_claim(&claim);
        }
        self.checkpoints.forget_up_to(seq);
        self.store_checkpoints(seq);
        self.cut_log(seq);
        self.truncate_journal();
        self.membership().follow_stable(seq);
        // The window has moved: it may contain more of what the view chose, and room to propose.
        self.adopt_choice();
        self.pipeline.propose_next = true;
    }

    /// Writes a stable checkpoint to the journal, unless that has a later one. The journal keeps
    /// only the last such record, which must cover all votes that were dropped.
    pub(super) fn record_stable(&mut self, certificate: Vec<Checkpoint>, root: StateRoot) {
        if root.seq >= self.start.votes_dropped_to {
            self.outputs.append(Record::Stable(certificate, root));
        }
    }

    /// Has this replica's checkpoints up to `stable` written in the background, each with the
    /// blocks that it added.
    fn store_checkpoints(&mut self, stable: Seq) {
        let later = self.checkpoints.unstored.split_off(&stable.next());
        let now = core::mem::replace(&mut self.checkpoints.unstored, later);
        now.into_values().for_each(|own| self.outputs.push(Output::Checkpoint(Box::new(own))));
    }

    /// Stops permanently, because the state of this replica cannot be correct.
    pub(super) fn halt(&mut self) {
        self.halted = Some(Halt::Diverged);
    }

    pub(super) fn cut_log(&mut self, seq: Seq) {
        self.tail = Tail::up_to(seq, &self.log, &self.pool);
        self.log.truncate(seq);
        self.pool.release(seq);
        self.enforce_quotas();
        self.fetching().forget_up_to(seq);
        self.pipeline.next_seq.skip(seq);
    }

    pub(super) fn on_checkpoint_durable(&mut self, seq: Seq) {
        self.checkpoints.durable = self.checkpoints.durable.max(seq);
        self.truncate_journal();
    }

    /// Lets the journal drop records up to the stable checkpoint or the one on disk, whichever is
    /// lower. Neither a restart nor a view change needs them.
    fn truncate_journal(&mut self) {
        let seq = self.log.low().min(self.checkpoints.durable);
        if seq <= self.checkpoints.truncated {
            return;
        }
        self.checkpoints.truncated = seq;
        // These records have no sequence number. They must be written again before the journal
        // drops the segment that contains them.
        self.outputs.append(Record::View(self.view));
        if let Some(new_view) = self.views.new_view.clone() {
            self.outputs.append(Record::NewView(new_view));
        }
        if let Some(claim) = self.checkpoints.claimed(self.me) {
            self.outputs.append(Record::Claimed(claim, self.execution.since));
        }
        if let Some(root) = self.checkpoints.own(self.log.low()).copied() {
            self.record_stable(self.checkpoints.stable.clone(), root);
        }
        self.outputs.push(Output::Truncate(seq));
    }
}

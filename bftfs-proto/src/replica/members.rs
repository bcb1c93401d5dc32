//! Replicas that come, go, or get another key or address while the cluster runs
//! (`docs/protocol.md`, members).
//!
//! A change ends an epoch. Nothing is ordered past the checkpoint with which it takes effect before
//! that checkpoint is stable. Then a view begins among the new members. Their votes cannot meet any
//! of the old ones: these concern earlier batches, in earlier views.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bftfs_state::Tree;

use crate::auth::Reject;
use crate::codec;
use crate::config::MESSAGE_STEPS_MAX;
use crate::engine::Record;
use crate::message::{Checkpoint, Message, StateRoot, Succession};
use crate::service::Service;
use crate::types::{Principal, ReplicaId, Seq};

use super::budget::Work;
use super::checkpoint::is_certificate;
use super::{Halt, Replica};

/// What this replica has of the next epoch.
#[derive(Debug, Default)]
pub(super) struct NextEpoch {
    /// The last VIEW-CHANGE or NEW-VIEW of a later epoch from each replica. They need not send it
    /// again when this one follows, perhaps a moment later.
    early: BTreeMap<ReplicaId, Message>,
    /// The last batch of this epoch, if the state has later members, and after which batch that was
    /// determined.
    last: (Option<Seq>, Option<Seq>),
    /// How often others were asked for earlier members.
    asked: usize,
}

impl<S: Service> Replica<S> {
    /// Takes over the members of a stable checkpoint at the end of this step. Its certificate can
    /// convince every replica that missed the change, so none is left behind, however few know of
    /// it.
    pub(super) fn follow_stable(&mut self, seq: Seq) {
        let members = self.state.members(self.cluster.members.generation);
        let members = members.filter(|members| self.cluster.is_followed_by(members, seq));
        if let Some(members) = members
            && let Some(root) = self.checkpoints.own(seq)
        {
            // A machine that is new may have signed this with a key that counts from now on. Then
            // the others send it their proof.
            let _ = self.chain.prove(&self.cluster, &members, &self.checkpoints.stable, *root);
        }
    }

    /// Whether the members of a fetched state are proven here, and its certificate is valid among
    /// them. If not, the state is not used: nobody else would accept the certificate.
    pub(super) fn knows_members_of(
        &mut self,
        state: &Tree,
        certificate: &[Checkpoint],
        root: StateRoot,
    ) -> bool {
        let members = self.state.members_of(state, self.cluster.members.generation);
        match members.filter(|members| self.cluster.is_followed_by(members, root.seq)) {
            Some(members) => self.chain.prove(&self.cluster, &members, certificate, root).is_ok(),
            None => {
                is_certificate(certificate, &self.cluster) || self.faults.accepts_any_certificate()
            }
        }
    }

    /// Stops if this replica has another key now, on this machine or another one, or was removed. A
    /// key that the state does not know yet is the next one.
    pub(super) fn check_own_key(&mut self) {
        let own = self.signer.public();
        if self.cluster.members.is_former(self.me, &own) {
            self.halted = Some(Halt::Replaced);
        } else if self.is_member() {
            self.cluster.set_key(self.me, Some(own));
            let listed = self.cluster.members.replicas.contains_key(&self.me);
            self.cluster.unlisted = (!listed).then_some(self.me);
        }
    }

    /// Whether this replica belongs to the cluster. One that will be added does not yet.
    pub(super) fn is_member(&self) -> bool {
        self.is_replica(self.me)
    }

    /// Whether there is a replica with this id.
    pub(super) fn is_replica(&self, id: ReplicaId) -> bool {
        (id.0 as usize) < self.cluster.n()
    }

    /// Whether this replica has the state with which the present epoch began. An older one may lack
    /// what was answered before, by replicas that are gone.
    pub(super) fn has_begun(&self) -> bool {
        self.is_member() && self.state.executed() >= self.cluster.begun()
    }

    /// Begins the next epoch if it is due. As long as it waits for a checkpoint, this becomes
    /// stable although nobody has requests.
    pub(super) fn begin_epoch(&mut self) {
        if self.chain.members().generation > self.cluster.members.generation {
            self.follow_chain();
        }
        if self.last_of_epoch().is_some() {
            self.propose_empty_batches();
        }
    }

    fn follow_chain(&mut self) {
        let members = self.chain.members().clone();
        let Some(changed) = self.cluster.follow(members) else { return };
        // Before anything that this replica says in the new epoch.
        self.append_members();
        self.check_own_key();
        if self.halted.is_some() {
            return;
        }
        self.next_epoch.last = (None, None);
        if !self.faults.counts_former_votes() {
            self.forget_former(&changed.into_keys().collect::<Vec<_>>());
        }
        let last = self.cluster.members.generation - 1;
        for client in self.state.clients() {
            self.outputs.send(Principal::Client(client), Message::Members(self.chain.after(last)));
        }
        self.enter_epoch();
        for (from, message) in core::mem::take(&mut self.next_epoch.early) {
            // Nobody waits for a reply.
            let _ = self.on_message(Principal::Replica(from), message);
        }
    }

    fn append_members(&mut self) {
        self.outputs.append(Record::Members(self.cluster.members.clone(), self.chain.steps()));
    }

    /// Keeps a message of a later epoch until this replica follows.
    pub(super) fn keep_early(&mut self, from: ReplicaId, message: Message) -> Result<(), Reject> {
        self.next_epoch.early.insert(from, message);
        Err(Reject::Stale)
    }

    /// Forgets what counted in the former epoch, and everything that these replicas said. A new
    /// machine may be correct, and the old one is not one of the f replicas any more that may lie.
    fn forget_former(&mut self, changed: &[ReplicaId]) {
        self.log.forget_votes(self.cluster.first_view(), changed);
        self.checkpoints.forget_claims(changed);
        self.lag.forget_unproven(&self.cluster);
        self.views.forget_changes();
        for id in changed {
            self.peers.forget(*id);
            self.offences.forget(Principal::Replica(*id));
            self.pool.discard_if(|request| request.client == id.as_client());
        }
    }

    /// Leaves the views of the former epoch.
    pub(super) fn enter_epoch(&mut self) {
        let first = self.cluster.first_view();
        if self.view.epoch() < first.epoch() {
            self.leave_view(first);
        }
    }

    /// The last batch of this epoch, if the state has members that are not in effect yet.
    pub(super) fn last_of_epoch(&mut self) -> Option<Seq> {
        let executed = Some(self.state.executed());
        if self.next_epoch.last.1 != executed {
            let members = self.state.members(self.cluster.members.generation);
            let last = members.and_then(|members| self.cluster.last_before(members));
            self.next_epoch.last = (last, executed);
        }
        self.next_epoch.last.0
    }

    /// Whether this batch belongs to the next epoch, among other members.
    pub(super) fn is_beyond_epoch(&mut self, seq: Seq) -> bool {
        self.last_of_epoch().is_some_and(|last| seq > last) && !self.faults.ignores_end_of_epoch()
    }

    /// Another replica sent changes of the members with their proofs. Those that lead on from here
    /// take effect at the end of this step, and those that led here are kept for others.
    pub(super) fn on_members(
        &mut self,
        from: ReplicaId,
        steps: Vec<Succession>,
    ) -> Result<(), Reject> {
        let signatures = steps.iter().map(|step| step.certificate.len()).sum();
        self.charge(from, Work::Signatures(signatures))?;
        let (is_full, lacked) = (steps.len() == MESSAGE_STEPS_MAX, self.chain.lacks());
        self.chain.add(&self.cluster, steps)?;
        let (last, lacks) = (self.chain.members().generation, self.chain.lacks());
        if lacked.is_some() && lacks.is_none() {
            self.append_members();
        }
        let follows = last > self.cluster.members.generation;
        if let Some(next) = if follows { Some(last) } else { lacks }
            && is_full
        {
            self.outputs.send_to(from, Message::AskMembers(next));
        }
        Ok(())
    }

    /// Asks for changes of the members from before this machine came. Those who slept may need them
    /// when nobody else is left who was there. Each time it asks another replica.
    pub(super) fn complete_chain(&mut self) {
        let Some(lacks) = self.chain.lacks() else { return };
        let others = self.cluster.ids().filter(|id| *id != self.me);
        let others: Vec<ReplicaId> = others.collect();
        self.next_epoch.asked += 1;
        if let Some(to) = others.get(self.next_epoch.asked % others.len().max(1)) {
            self.outputs.send_to(*to, Message::AskMembers(lacks));
        }
    }

    /// Shows a client or replica what followed the members that it knows.
    pub(super) fn on_ask_members(
        &mut self,
        from: Principal,
        generation: u64,
    ) -> Result<(), Reject> {
        let steps = self.chain.after(generation);
        if steps.is_empty() {
            return Err(Reject::Stale);
        }
        let message = Message::Members(steps);
        if let Principal::Replica(id) = from {
            self.charge(id, Work::Answer(codec::size(&message)))?;
        }
        self.outputs.send(from, message);
        Ok(())
    }
}

//! Replicas that come, go, or get another key or address while the cluster runs
//! (`docs/protocol.md`, members).
//!
//! A change ends an epoch. Nothing is ordered past the checkpoint with which it takes effect before
//! that checkpoint is stable. Then a view begins among the new members. Their votes cannot meet any
//! of the old ones: these concern earlier batches, in earlier views.
//!
//! A client must learn of a new epoch from a replica before it counts that replica again. So the
//! proofs are sent first, without waiting for the journal. The links ask for them on each new
//! connection, send them on both streams, and close rather than drop them.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem;

use bftfs_state::{Digest, Tree};

use crate::auth::{PublicKey, Reject};
use crate::chain::Chain;
use crate::codec;
use crate::config::{Cluster, MESSAGE_STEPS_MAX};
use crate::engine::Record;
use crate::members::Members;
use crate::message::{Checkpoint, Message, StateRoot, Succession};
use crate::service::Service;
use crate::types::{ClientId, Lsn, Mono, Principal, ReplicaId, Seq};

use super::budget::{Budgets, Work};
use super::checkpoint::{Checkpoints, is_certificate};
use super::faults::Faults;
use super::outputs::Outputs;
use super::restart::Proven;
use super::state::State;

/// What this replica has of earlier epochs and of the next one.
#[derive(Debug)]
pub(super) struct Epochs {
    /// The members with the proofs of their changes.
    chain: Chain,
    /// The last VIEW-CHANGE or NEW-VIEW of a later epoch from each replica. They need not send it
    /// again when this one follows, perhaps a moment later.
    early: BTreeMap<ReplicaId, Message>,
    /// The last batch of this epoch, if the state has later members, and after which batches that
    /// was determined.
    last: (Option<Seq>, Option<Digest>),
    /// The replica that loses its key with that batch.
    leaving: Option<ReplicaId>,
    /// How often others were asked for earlier members.
    asked: usize,
    /// The clients that asked for steps which are missing here, and the generation that they know.
    unshown: BTreeMap<ClientId, u64>,
    /// The last generation of members that a stable checkpoint had and did not prove.
    pub(super) unproven: u64,
    /// When this replica entered its epoch, or started.
    pub(super) entered: Mono,
    /// Whether this replica has a key that is to replace the agreed one.
    pub(super) awaits_key: bool,
}

impl Epochs {
    pub(super) fn new(cluster: &Cluster, entered: Mono) -> Self {
        let chain = Chain::new(cluster, Vec::new());
        let (early, last) = (BTreeMap::new(), (None, None));
        Self {
            chain,
            early,
            last,
            leaving: None,
            asked: 0,
            unshown: BTreeMap::new(),
            unproven: 0,
            entered,
            awaits_key: false,
        }
    }

    /// Whether a client waits for a part of the chain that this replica has yet to fetch, and would
    /// count its answers and leases among former members. One that does not know its key cannot.
    pub(super) fn owes_chain(&self, me: ReplicaId, client: ClientId) -> bool {
        self.unshown.contains_key(&client) && !self.chain.gave_key(me)
    }

    /// The latest members that are proven. They are in effect by the end of this step.
    pub(super) fn proven(&self) -> &Members {
        self.chain.members()
    }

    /// The latest changes of the members with their proofs, the oldest first.
    pub(super) fn steps(&self) -> Vec<Succession> {
        self.chain.steps()
    }

    /// The certificate of the checkpoint with which the latest epoch began. Empty if there is none.
    /// It may be the only one that there will ever be: a signer may be gone, and another faulty.
    pub(super) fn base(&self) -> Vec<Checkpoint> {
        let last = self.chain.after(self.chain.members().generation.saturating_sub(1)).pop();
        last.map(|step| step.certificate).unwrap_or_default()
    }
}

/// Whether there is a replica with this id.
pub(super) fn is_replica(cluster: &Cluster, id: ReplicaId) -> bool {
    (id.0 as usize) < cluster.n()
}

/// The batch in which a replica got its key in place of another.
pub(super) fn succeeded_in(members: &Members, id: ReplicaId) -> Option<Seq> {
    let own = members.replicas.get(&id)?;
    let other = own.former.iter().rfind(|former| former.key.is_some() && former.key != own.key);
    other.map(|former| former.until)
}

/// The part that follows changes of the members. Nothing else changes the replicas of the cluster.
/// It forgets no vote, and leaves no view.
pub(super) struct Membership<'a, S> {
    pub(super) me: ReplicaId,
    pub(super) faults: Faults,
    pub(super) state: &'a State<S>,
    pub(super) checkpoints: &'a Checkpoints,
    pub(super) budgets: Budgets<'a>,
    pub(super) cluster: &'a mut Cluster,
    pub(super) epochs: &'a mut Epochs,
    pub(super) outputs: &'a mut Outputs,
}

impl<S: Service> Membership<'_, S> {
    /// Takes the members from the last record of them. The state may have later ones, if the record
    /// of these was lost in a crash.
    pub(super) fn restore(&mut self, records: &[Record], stable: Option<&Proven>) {
        let known = records.iter().rev().find_map(|record| match record {
            Record::Members(members, steps) => Some((members.clone(), steps.clone())),
            _ => None,
        });
        let (members, steps) = known.unwrap_or_default();
        self.cluster.follow(members);
        self.epochs.chain = Chain::new(self.cluster, steps);
        let executed = self.state.executed();
        let state = self.state.members(self.cluster.members.generation);
        if let Some(members) = state.filter(|of| self.cluster.is_followed_by(of, executed)) {
            let proven = stable.is_some_and(|(certificate, root)| {
                self.epochs.chain.prove(self.cluster, &members, certificate, *root).is_ok()
            });
            self.cluster.follow(members);
            if !proven {
                self.epochs.chain = Chain::new(self.cluster, Vec::new());
            }
        }
    }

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
            let certificate = &self.checkpoints.stable;
            if self.epochs.chain.prove(self.cluster, &members, certificate, *root).is_err() {
                self.epochs.unproven = members.generation;
            }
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
            Some(members) => {
                self.epochs.chain.prove(self.cluster, &members, certificate, root).is_ok()
            }
            None => {
                is_certificate(certificate, self.cluster) || self.faults.accepts_any_certificate()
            }
        }
    }

    /// Takes this replica's key into the cluster. Returns false instead if it has another key now,
    /// on this machine or another one, or was removed. A key that the state does not know yet is
    /// the next one.
    #[must_use]
    pub(super) fn keep_key(&mut self, own: PublicKey) -> bool {
        if self.cluster.members.is_former(self.me, &own) {
            return false;
        }
        if let Some(known) = self.cluster.replicas.get(self.me.0 as usize) {
            let listed = self.cluster.members.replicas.get(&self.me);
            let is_agreed = listed.is_some_and(|listed| listed.key == Some(own));
            self.epochs.awaits_key = !is_agreed && (self.epochs.awaits_key || *known != own);
            self.cluster.unlisted = (!is_agreed).then_some(self.me);
            self.cluster.set_key(self.me, Some(own));
        }
        true
    }

    /// Takes over later members, if they are proven. Returns the replicas that came, went or have
    /// another key then.
    pub(super) fn follow_chain(&mut self) -> Option<Vec<ReplicaId>> {
        if self.epochs.chain.members().generation <= self.cluster.members.generation {
            return None;
        }
        let changed = self.cluster.follow(self.epochs.chain.members().clone())?;
        // Before anything that this replica says in the new epoch.
        self.append_members();
        Some(changed.into_keys().collect())
    }

    /// Whether the key of a replica does not outlast the present epoch.
    pub(super) fn is_leaving(&mut self, id: ReplicaId) -> bool {
        self.last_of_epoch().is_some() && self.epochs.leaving == Some(id)
    }

    /// Begins the epoch of the members that were taken over, and shows the clients how they follow
    /// from generation `known`. A replica that lags does not know who has a session.
    pub(super) fn open_epoch(&mut self, known: u64) {
        self.epochs.last = (None, None);
        let steps = self.epochs.chain.after(known);
        for client in self.cluster.clients.keys().filter(|id| id.as_replica().is_none()) {
            self.outputs.send(Principal::Client(*client), Message::Members(steps.clone()));
        }
    }

    fn append_members(&mut self) {
        let steps = self.epochs.chain.steps();
        self.outputs.append(Record::Members(self.cluster.members.clone(), steps));
    }

    /// Keeps a message of a later epoch until this replica follows.
    pub(super) fn keep_early(&mut self, from: ReplicaId, message: Message) -> Result<(), Reject> {
        self.epochs.early.insert(from, message);
        Err(Reject::Stale)
    }

    /// The messages that were kept for this epoch or a later one.
    pub(super) fn take_early(&mut self) -> BTreeMap<ReplicaId, Message> {
        mem::take(&mut self.epochs.early)
    }

    /// The last batch of this epoch, if the state has members that are not in effect yet.
    pub(super) fn last_of_epoch(&mut self) -> Option<Seq> {
        let executed = Some(self.state.history());
        if self.epochs.last.1 != executed {
            let members = self.state.members(self.cluster.members.generation);
            let change = members.as_ref().and_then(Members::last_change);
            let ends_key = change.filter(|change| change.key != change.former.key);
            self.epochs.leaving = ends_key.map(|change| change.replica);
            let last = members.and_then(|members| self.cluster.last_before(members));
            self.epochs.last = (last, executed);
        }
        self.epochs.last.0
    }

    /// Whether this batch belongs to the next epoch, among other members.
    pub(super) fn is_beyond_epoch(&mut self, seq: Seq) -> bool {
        self.last_of_epoch().is_some_and(|last| seq > last) && !self.faults.ignores_end_of_epoch()
    }

    /// Whether this replica has executed all of its epoch. The next one may be under way among
    /// others, and change what it takes for the present state.
    pub(super) fn has_ended(&mut self) -> bool {
        self.last_of_epoch().is_some_and(|last| self.state.executed() >= last)
    }

    /// Another replica sent changes of the members with their proofs. Those that lead on from here
    /// take effect at the end of this step, and those that led here are kept for others.
    pub(super) fn on_members(
        &mut self,
        from: ReplicaId,
        steps: Vec<Succession>,
    ) -> Result<(), Reject> {
        let signatures = steps.iter().map(|step| step.certificate.len()).sum();
        self.budgets.charge(from, Work::Signatures(signatures))?;
        let (is_full, lacked) = (steps.len() == MESSAGE_STEPS_MAX, self.epochs.chain.lacks());
        // Valid steps may have come with an invalid one.
        let added = self.epochs.chain.add(self.cluster, steps);
        let (last, lacks) = (self.epochs.chain.members().generation, self.epochs.chain.lacks());
        if lacked.is_some() && lacks.is_none() {
            self.append_members();
        }
        added?;
        self.show_fetched_chain();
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
        // Later steps may have filled the chain.
        self.show_fetched_chain();
        let Some(lacks) = self.epochs.chain.lacks() else { return };
        let others = self.cluster.ids().filter(|id| *id != self.me);
        let others: Vec<ReplicaId> = others.collect();
        self.epochs.asked += 1;
        if let Some(to) = others.get(self.epochs.asked % others.len().max(1)) {
            self.outputs.send_to(*to, Message::AskMembers(lacks));
        }
    }

    /// Answers the clients that asked for steps which have arrived since.
    fn show_fetched_chain(&mut self) {
        for (client, generation) in mem::take(&mut self.epochs.unshown) {
            // It is noted again if steps are still missing.
            let _ = self.on_ask_members(Principal::Client(client), generation);
        }
    }

    /// Shows a client or replica what followed the members that it knows.
    pub(super) fn on_ask_members(
        &mut self,
        from: Principal,
        generation: u64,
    ) -> Result<(), Reject> {
        if let Principal::Client(client) = from
            && self.epochs.chain.lacks_after(generation)
        {
            // Several mounts may share a certificate.
            let oldest = self.epochs.unshown.entry(client).or_insert(generation);
            *oldest = generation.min(*oldest);
            return Ok(());
        }
        let mut steps = self.epochs.chain.after(generation);
        if steps.is_empty() {
            return Err(Reject::Stale);
        }
        if let Principal::Replica(id) = from {
            let message = Message::Members(steps);
            self.budgets.charge(id, Work::Answer(codec::size(&message)))?;
            self.outputs.send(from, message);
            return Ok(());
        }
        // Answers and leases must neither come between two pieces, nor overtake one that waits for
        // the journal.
        while let Some(last) = steps.last().map(|step| step.generation) {
            self.outputs.send_after(Lsn(0), from, Message::Members(steps));
            steps = self.epochs.chain.after(last);
        }
        Ok(())
    }
}

//! The chain of members: how those who slept find the present ones (`docs/protocol.md`, members).
//!
//! An epoch ends with a checkpoint that a quorum of its members has signed. What they sign contains
//! the history of the members, and so names those that follow. Whoever knows the members of one
//! epoch can therefore be shown all later ones, by anybody.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::auth::{PublicKey, Reject};
use crate::config::{CHAIN_STEPS_MAX, Cluster, MESSAGE_STEPS_MAX, quorum};
use crate::members::{Members, place};
use crate::message::{Checkpoint, StateRoot, Succession};
use crate::types::ReplicaId;

/// The latest members that are proven.
#[derive(Clone, Debug)]
pub(crate) struct Proven {
    pub(crate) members: Members,
    /// Their keys. That of the replica that uses this may be newer.
    pub(crate) keys: Vec<PublicKey>,
}

impl Proven {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        Self { members: cluster.members.clone(), keys: cluster.replicas.clone() }
    }

    /// Whether this step comes next.
    pub(crate) fn leads_to(&self, step: &Succession) -> bool {
        step.generation.checked_sub(1) == Some(self.members.generation)
            && step.before == self.members.history
    }

    /// Takes the next step.
    pub(crate) fn follow(&mut self, step: &Succession) {
        place(&mut self.keys, step.change.replica, step.change.key);
        self.members.change(&step.change);
    }
}

/// What a replica knows of the chain.
#[derive(Debug)]
pub(crate) struct Chain {
    last: Proven,
    /// The latest steps. The last one leads to `last`.
    steps: VecDeque<Succession>,
}

impl Chain {
    /// Continues with the members of `cluster`. Steps that do not lead to them are dropped.
    pub(crate) fn new(cluster: &Cluster, steps: Vec<Succession>) -> Self {
        let last = Proven::of(cluster);
        let leads = steps.last().is_some_and(|step| step.history() == last.members.history);
        Self { last, steps: if leads { steps.into() } else { VecDeque::new() } }
    }

    /// The latest members that are proven.
    pub(crate) fn members(&self) -> &Members {
        &self.last.members
    }

    /// The steps after this generation, as many as fit a message.
    pub(crate) fn after(&self, generation: u64) -> Vec<Succession> {
        let later = self.steps.iter().filter(|step| step.generation > generation);
        later.take(MESSAGE_STEPS_MAX).cloned().collect()
    }

    /// All steps that are known.
    pub(crate) fn steps(&self) -> Vec<Succession> {
        self.steps.iter().cloned().collect()
    }

    /// The generation of the oldest members that are known.
    fn first(&self) -> u64 {
        let first = self.steps.front().map(|step| step.generation.saturating_sub(1));
        first.unwrap_or(self.last.members.generation)
    }

    /// After which generation steps are missing. A machine that is new has none of the former ones.
    pub(crate) fn lacks(&self) -> Option<u64> {
        let lacks = self.first() > 0 && self.steps.len() < CHAIN_STEPS_MAX;
        lacks.then(|| self.first().saturating_sub(MESSAGE_STEPS_MAX as u64))
    }

    /// Whether steps after this generation are missing, and will be fetched.
    pub(crate) fn lacks_after(&self, generation: u64) -> bool {
        generation < self.first() && self.lacks().is_some()
    }

    /// Whether one of the known steps gave this replica another key.
    pub(crate) fn gave_key(&self, replica: ReplicaId) -> bool {
        let mut changes = self.steps.iter().rev().map(|step| &step.change);
        changes.any(|change| change.replica == replica && change.key != change.former.key)
    }

    /// A checkpoint is stable whose state has these members.
    ///
    /// # Errors
    /// [`Reject::Testimony`] if it does not prove that they follow.
    pub(crate) fn prove(
        &mut self,
        cluster: &Cluster,
        members: &Members,
        certificate: &[Checkpoint],
        root: StateRoot,
    ) -> Result<(), Reject> {
        let change = members.last_change().ok_or(Reject::Testimony)?;
        let (generation, before) = (members.generation, self.last.members.history);
        let certificate = certificate.iter().take(quorum(self.last.keys.len())).cloned().collect();
        self.follow(cluster, Succession { generation, before, change, root, certificate })
    }

    fn follow(&mut self, cluster: &Cluster, step: Succession) -> Result<(), Reject> {
        if !self.last.leads_to(&step) {
            return Err(Reject::Testimony);
        }
        step.check(cluster, &self.last.keys)?;
        self.last.follow(&step);
        if self.steps.len() >= CHAIN_STEPS_MAX {
            self.steps.pop_front();
        }
        self.steps.push_back(step);
        Ok(())
    }

    /// Adds steps that another replica has sent, at either end.
    ///
    /// # Errors
    /// [`Reject::Stale`] if none is missing here, or [`Reject::Testimony`].
    pub(crate) fn add(&mut self, cluster: &Cluster, steps: Vec<Succession>) -> Result<(), Reject> {
        let (known, first) = (self.last.members.generation, self.first());
        let (earlier, later): (Vec<_>, Vec<_>) =
            steps.into_iter().partition(|step| step.generation <= first);
        self.add_earlier(cluster, earlier)?;
        for step in later {
            if step.generation == self.last.members.generation + 1 {
                self.follow(cluster, step)?;
            }
        }
        let added = (known, first) != (self.last.members.generation, self.first());
        if added { Ok(()) } else { Err(Reject::Stale) }
    }

    /// The history of the members that are known proves the steps before, and so the keys of those
    /// times.
    fn add_earlier(&mut self, cluster: &Cluster, steps: Vec<Succession>) -> Result<(), Reject> {
        let mut keys = self.last.keys.clone();
        for step in self.steps.iter().rev() {
            place(&mut keys, step.change.replica, step.change.former.key);
        }
        for step in steps.into_iter().rev() {
            if step.generation != self.first() || self.lacks().is_none() {
                return Ok(());
            }
            let known = self.steps.front().map(|next| next.before);
            if step.history() != known.unwrap_or(self.last.members.history) {
                return Err(Reject::Testimony);
            }
            place(&mut keys, step.change.replica, step.change.former.key);
            step.check(cluster, &keys)?;
            self.steps.push_front(step);
        }
        Ok(())
    }
}

//! Replicas that come, go, or get another key or address while the cluster runs
//! (`docs/protocol.md`, members).

use crate::chain::Proven;
use crate::config::MESSAGE_STEPS_MAX;
use crate::engine::To;
use crate::members::Members;
use crate::message::{Basis, Message, Reply, Succession, Tag};
use crate::replica::{Fault, is_certificate};
use crate::types::{Principal, ReplicaId};

use super::{Client, ClientOutput};

impl Client {
    /// The last members that this client knows to be in effect.
    #[must_use]
    pub fn members(&self) -> &Members {
        &self.cluster.members
    }

    /// Asks for the members, if they changed since this client learnt them.
    pub(super) fn ask_members(&mut self, to: To) {
        let message = Message::AskMembers(self.cluster.members.generation);
        self.outputs.push_back(ClientOutput::Send { to, message });
    }

    /// Whether an answer with this basis counts: what was prepared in another epoch needs the
    /// quorum of that one.
    pub(super) fn is_of_epoch(&self, basis: &Basis) -> bool {
        let known = self.cluster.members.generation;
        basis.phase.view().is_none_or(|view| view.epoch() == known)
            || self.has_fault(Fault::MixEpochs)
    }

    /// Such a reply is no vote. It may still bring the ordered answer that a quorum has agreed on.
    pub(super) fn on_reply_of_other_epoch(&mut self, Reply { tag, answer, .. }: Reply) {
        let call = self.calls.get(&tag).filter(|_| matches!(tag, Tag::Ordered(..)));
        match call.and_then(|call| call.answer).zip(answer) {
            Some((agreed, answer)) if answer.digest(&self.cluster.id) == agreed => {
                self.finish(tag, answer);
            }
            _ => self.retry_soon(tag),
        }
    }

    /// Takes over later members that are proven. Answers of the former epoch do not count any more,
    /// nor do promises and nudges of replicas that were replaced or removed.
    pub(super) fn on_members(&mut self, from: ReplicaId, steps: &[Succession]) {
        let mut proven = Proven::of(&self.cluster);
        for step in steps {
            if proven.leads_to(step) && self.believes(step, &proven) {
                proven.follow(step);
            }
        }
        let Some(changed) = self.cluster.follow(proven.members) else { return };
        self.calls.start_again(self.now);
        changed.keys().for_each(|id| self.calls.forget_votes(*id));
        changed.keys().for_each(|id| self.nudges.forget(*id));
        changed.keys().for_each(|id| self.repliers.forget(*id));
        if let Some(cache) = &mut self.cache {
            changed.keys().for_each(|id| cache.forget(*id));
        }
        // A former machine does not speak for its successor. The others say it again.
        self.refusing.clear();
        self.outputs.push_back(ClientOutput::Members(self.cluster.members.clone()));
        if steps.len() == MESSAGE_STEPS_MAX {
            self.ask_members(To::One(Principal::Replica(from)));
        }
    }

    fn believes(&self, step: &Succession, before: &Proven) -> bool {
        step.check(&self.cluster, &before.keys).is_ok()
            || self.has_fault(Fault::UnprovenMembers)
            || self.has_fault(Fault::FormerMembers)
                && is_certificate(&step.certificate, &self.cluster)
    }
}

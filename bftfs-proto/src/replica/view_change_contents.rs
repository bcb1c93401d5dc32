//! The contents of VIEW-CHANGE messages, and what a replica may forget.
//!
//! For each sequence number, a replica remembers the batch that it accepted last, the one that it
//! prepared last, and the one that the last view chose. This is enough for every later view to
//! begin: a batch that prepared in some view was accepted in it by w correct replicas, and each of
//! them
//! - has accepted nothing else since; or
//! - began a later view that chose the batch, and reports it (Q includes what the last view chose);
//!   or
//! - began a later view that did not choose it.
//!
//! In the last case, the NEW-VIEW proves that the batch was never decided ([`disproves`]). The
//! replica sends it to those who still report the batch as prepared, and they withdraw it.

use alloc::vec::Vec;

use crate::auth::Signature;
use crate::message::{Message, NewView, ViewChange, Vote};
use crate::service::Service;
use crate::types::{ReplicaId, Seq};

use super::Replica;
use super::choice::disproves;
use super::views::Proof;

impl<S: Service> Replica<S> {
    /// Sends a view change, after the promise to leave the view is durable.
    pub(super) fn send_view_change(&mut self) {
        let change = self.view_change();
        self.views.store(change.clone());
        self.broadcast(Message::ViewChange(change));
    }

    /// The view change of this replica for the present view.
    fn view_change(&self) -> ViewChange {
        // The certificate of a later checkpoint than the own one is equally valid: the state is
        // agreed.
        let ahead = self.lag.certificate();
        let certificate = if ahead.is_empty() { &self.checkpoints.stable } else { ahead };
        let stable = certificate.first().map_or(Seq(0), |claim| claim.seq);
        let open = stable.next()..=Seq(stable.0 + self.cluster.window);
        let (mut prepared, mut accepted) = (Vec::new(), Vec::new());
        for (seq, slot) in self.log.iter().filter(|(seq, _)| open.contains(seq)) {
            let vote = slot.prepared.map(|(view, digest)| Vote { view, seq, digest });
            let begun = self.views.new_view.as_ref().filter(|_| !self.faults.reports_disproved());
            let disproved = |vote: &Vote| begun.is_some_and(|begun| self.disproves(begun, vote));
            prepared.extend(vote.filter(|vote| !disproved(vote)));
            let last = slot.accepted.as_ref();
            accepted.extend(last.map(|a| Vote { view: a.view, seq, digest: a.digest }));
        }
        let chosen = self.chosen_by_last_view().filter(|vote| open.contains(&vote.seq)).collect();
        prepared.retain(|_| !self.faults.omits_prepared());
        accepted.retain(|_| !self.faults.omits_accepted());
        let (certificate, signature) = (certificate.to_vec(), Signature::NONE);
        let change = ViewChange {
            replica: self.me,
            view: self.view,
            stable,
            certificate,
            prepared,
            accepted,
            chosen,
            signature,
        };
        change.sign(&self.cluster.id, &self.signer)
    }

    /// The batches that the last view chose. A quorum of view changes supports them.
    fn chosen_by_last_view(&self) -> impl Iterator<Item = Vote> + '_ {
        self.views.new_view.iter().flat_map(|begun| {
            let seqs = (begun.stable.0 + 1..).map(Seq);
            seqs.zip(&begun.chosen).map(|(seq, digest)| Vote {
                view: begun.view,
                seq,
                digest: *digest,
            })
        })
    }

    fn disproves(&self, new_view: &NewView, vote: &Vote) -> bool {
        disproves(new_view, vote, self.cluster.window)
    }

    /// Sends the last view that began to a replica that still reports what it disproves.
    pub(super) fn send_refutation(&mut self, from: ReplicaId, change: &ViewChange) {
        let Some(begun) = &self.views.new_view else { return };
        let wrong = change.prepared.iter().any(|vote| self.disproves(begun, vote));
        let shows = wrong && !self.faults.hides_disproof();
        if shows && self.views.admit(from, Proof::Refutation, self.now.mono).is_ok() {
            self.send_new_view(from);
        }
    }

    /// The sequence numbers of the batches that this replica prepared and that the new view proves
    /// were never decided.
    pub(super) fn disproved_by(&self, new_view: &NewView) -> Vec<Seq> {
        let disproved = self.log.iter().filter(|(seq, slot)| {
            let vote = slot.prepared.map(|(view, digest)| Vote { view, seq: *seq, digest });
            vote.is_some_and(|vote| self.disproves(new_view, &vote))
        });
        disproved.map(|(seq, _)| seq).collect()
    }

    /// Withdraws prepared batches that were never decided. That need not be durable: after a
    /// restart they are disproved again.
    pub(super) fn withdraw_prepared(&mut self, disproved: &[Seq]) {
        for seq in disproved {
            if let Some(slot) = self.log.get_mut(*seq) {
                slot.prepared = None;
            }
        }
        self.send_view_change();
        self.advance_view_change();
    }
}

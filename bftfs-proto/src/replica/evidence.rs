//! Finds evidence against members, and judges it.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use bftfs_state::Digest;

use crate::auth::Reject;
use crate::config::Cluster;
use crate::evidence::Evidence;
use crate::message::{Body, Checkpoint, NewView, Request, ViewChange};
use crate::service::Service;
use crate::types::{ReplicaId, Seq};

use super::Replica;
use super::budget::Work;
use super::checkpoint::is_certificate;
use super::choice::{check_change, check_new_view, choose};
use super::keys::Signatures;
use super::pool::Pool;

impl Evidence {
    /// Whether it holds among the members of any epoch that the cluster still knows. The accused
    /// may have another key now.
    #[must_use]
    pub fn held(&self, cluster: &Cluster) -> bool {
        cluster.epochs().any(|cluster| self.holds(&cluster))
    }

    /// Whether the signatures are valid and no correct member signs this.
    #[must_use]
    pub fn holds(&self, cluster: &Cluster) -> bool {
        match self {
            Self::State(claim, others) => {
                let other = |c: &Checkpoint| c.seq == claim.seq && c.state != claim.state;
                let signed = |c: &Checkpoint| cluster.verify_checkpoint(c).is_ok();
                let own = |c: &Checkpoint| c.replica == claim.replica && signed(c);
                others.first().is_some_and(other)
                    && signed(claim)
                    && (others.iter().all(own) || is_certificate(others, cluster))
            }
            Self::ViewChanges(changes) => match &changes[..] {
                // Its signature is checked first.
                [change] => check_change(change, cluster) == Err(Reject::Testimony),
                [one, other] => {
                    contradict(one, other)
                        && changes.iter().all(|change| check_change(change, cluster).is_ok())
                }
                _ => false,
            },
            Self::NewViews(new_views) => {
                let signed = |new_view: &NewView| {
                    let key = key_of(cluster, cluster.primary(new_view.view));
                    key.is_some_and(|key| new_view.verify(cluster, key).is_ok())
                };
                let wrong = match &new_views[..] {
                    [new_view] => {
                        let choice_from = |changes: &[ViewChange]| choose(cluster, changes);
                        let checked = check_new_view(new_view, cluster, |_| false, choice_from);
                        !matches!(checked, Ok(()) | Err(Reject::Stale))
                    }
                    [one, other] => one.view == other.view && one != other,
                    _ => false,
                };
                wrong && new_views.iter().all(signed)
            }
            Self::Requests(requests) => {
                let [one, other] = &**requests;
                let signed = |request: &Request| {
                    let digest = request.digest(&cluster.id);
                    Signatures::default().is_signed(cluster, &digest, request)
                };
                // Two mounts with one certificate may open their sessions with the same number.
                !matches!(one.body, Body::Open(..))
                    && !requests.iter().any(Request::is_empty)
                    && (one.client, one.tag()) == (other.client, other.tag())
                    && one.digest(&cluster.id) != other.digest(&cluster.id)
                    && requests.iter().all(signed)
            }
        }
    }
}

fn key_of(cluster: &Cluster, replica: ReplicaId) -> Option<&crate::auth::PublicKey> {
    cluster.replicas.get(replica.0 as usize)
}

/// Whether two VIEW-CHANGEs of one replica contradict each other: it accepted two batches in one
/// view under one sequence number. Correct replicas may omit what they reported earlier, because it
/// was disproved or has become stable.
fn contradict(one: &ViewChange, other: &ViewChange) -> bool {
    let votes = |change: &ViewChange| {
        let votes = change.votes().into_iter().flatten();
        let mut votes: Vec<(Seq, _, Digest)> = votes.map(|v| (v.seq, v.view, v.digest)).collect();
        votes.sort_unstable();
        votes
    };
    let (one_votes, other_votes) = (votes(one), votes(other));
    one.replica == other.replica
        && one_votes.iter().any(|(seq, view, digest)| {
            let from = other_votes.partition_point(|(s, v, _)| (s, v) < (seq, view));
            let same = other_votes.get(from..).unwrap_or_default().iter();
            same.take_while(|(s, v, _)| (s, v) == (seq, view)).any(|(.., d)| d != digest)
        })
}

/// This request waits although its number was executed: its client may have signed two.
pub(super) fn twins(pool: &Pool, digest: &Digest) -> Option<Evidence> {
    let one = &pool.get(digest)?.request;
    let same = |other: &Request| (other.client, other.tag()) == (one.client, one.tag());
    let (_, other) = pool.requests().find(|(other, request)| *other != digest && same(request))?;
    Some(Evidence::Requests(Box::new([one.clone(), other.clone()])))
}

impl<S: Service> Replica<S> {
    pub(super) fn accuse(&mut self, evidence: Evidence) {
        self.offences.accuse(evidence, &self.cluster, &mut self.outputs);
    }

    /// Compares a checkpoint with the last stable one.
    pub(super) fn judge_claim(&mut self, claim: &Checkpoint) -> Result<(), Reject> {
        let stable = &self.checkpoints.stable;
        let differs = |c: &Checkpoint| c.seq == claim.seq && c.state != claim.state;
        if stable.first().is_some_and(differs) {
            let certificate = stable.clone();
            self.charge(claim.replica, Work::Signatures(1 + certificate.len()))?;
            self.accuse(Evidence::State(claim.clone(), certificate));
        }
        Ok(())
    }

    /// Compares valid VIEW-CHANGEs with the last ones that their senders sent to this replica.
    pub(super) fn judge_changes(&mut self, changes: &[ViewChange]) {
        for change in changes {
            let known = self.views.change_of(change.replica);
            if let Some(known) = known.filter(|known| contradict(known, change)) {
                let both = vec![known.clone(), change.clone()];
                self.accuse(Evidence::ViewChanges(both));
            }
        }
    }

    /// Compares a NEW-VIEW with the one with which the same view began here.
    pub(super) fn judge_new_view(&mut self, from: ReplicaId, new_view: &NewView) {
        let begun = self.views.new_view.as_ref();
        let begun = begun.filter(|begun| begun.view == new_view.view && *begun != new_view);
        if let Some(begun) = begun.cloned()
            && self.charge(from, Work::Signatures(2)).is_ok()
        {
            self.accuse(Evidence::NewViews(vec![begun, new_view.clone()]));
        }
    }
}

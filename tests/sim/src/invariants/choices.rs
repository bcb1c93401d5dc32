//! What a Byzantine primary could make of the VIEW-CHANGEs of correct replicas.
//!
//! The harmful lie depends on what the others report, so a liar that draws at random hardly ever
//! tells it. This tries every lie that could matter, whoever is primary.
//!
//! It does so only in the first epoch, and with the same lie for all liars.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_proto::Digest;
use bftfs_proto::config::Cluster;
use bftfs_proto::message::{ViewChange, Vote};
use bftfs_proto::replica::{Fault, choose_breaking};
use bftfs_proto::types::{ReplicaId, Seq, View};

use super::{RunHistory, Violation};

/// The VIEW-CHANGEs of the first epoch, in which the same replicas are correct throughout.
#[derive(Debug)]
pub(super) struct Testimony {
    /// With a window of one sequence number.
    cluster: Cluster,
    liars: usize,
    fault: Option<Fault>,
    changes: BTreeMap<View, BTreeMap<ReplicaId, ViewChange>>,
}

impl Testimony {
    pub(super) fn new(cluster: &Cluster, liars: usize, fault: Option<Fault>) -> Self {
        let cluster = Cluster { window: 1, ..cluster.clone() };
        Self { cluster, liars, fault, changes: BTreeMap::new() }
    }

    /// Returns VIEW-CHANGEs from which a view begins without `digest`: all that were `said` or all
    /// but one, and one lie of all Byzantine replicas.
    fn attack(&self, said: &[ViewChange], digest: Digest) -> Option<Vec<ViewChange>> {
        let lies = if self.liars > 0 { lies(said) } else { vec![said.first()?.clone()] };
        let sets = lies.iter().flat_map(|lie| (0..=said.len()).map(move |omitted| (lie, omitted)));
        let mut sets = sets.map(|(lie, omitted)| {
            let others = said.iter().enumerate().filter(|(at, _)| *at != omitted);
            let lies = std::iter::repeat_n(lie, self.liars);
            others.map(|(_, change)| change).chain(lies).cloned().collect::<Vec<_>>()
        });
        sets.find(|changes| {
            let choice = choose_breaking(&self.cluster, changes, |fault| self.fault == Some(fault));
            choice.is_some_and(|choice| choice.chosen != [digest])
        })
    }
}

/// The part of a VIEW-CHANGE that concerns `seq`.
fn about(change: &ViewChange, seq: Seq) -> ViewChange {
    let only = |votes: &Vec<Vote>| votes.iter().filter(|vote| vote.seq == seq).copied().collect();
    let (prepared, accepted) = (only(&change.prepared), only(&change.accepted));
    let (chosen, stable) = (only(&change.chosen), Seq(seq.0 - 1));
    ViewChange { prepared, accepted, chosen, stable, certificate: Vec::new(), ..*change }
}

/// Claims to have prepared and accepted nothing, or what somebody reports, then or in the last
/// view.
fn lies(said: &[ViewChange]) -> Vec<ViewChange> {
    let Some(first) = said.first() else { return Vec::new() };
    let last = View(first.view.0 - 1);
    let reported = said.iter().flat_map(|change| change.prepared.iter().chain(&change.accepted));
    let claims = reported.flat_map(|vote| [vec![*vote], vec![Vote { view: last, ..*vote }]]);
    let claims: BTreeSet<Vec<Vote>> = claims.chain([Vec::new()]).collect();
    let pairs = claims.iter().flat_map(|one| claims.iter().map(|two| (one.clone(), two.clone())));
    let blank = ViewChange { chosen: Vec::new(), ..first.clone() };
    pairs.map(|(prepared, accepted)| ViewChange { prepared, accepted, ..blank.clone() }).collect()
}

impl RunHistory {
    /// I6 (section 4.4): no valid NEW-VIEW can be made without a batch that a client may have
    /// believed.
    pub(super) fn any_choice(&mut self, change: &ViewChange) -> Result<(), Violation> {
        if change.view.epoch() > 0 || self.testimony.liars > self.testimony.cluster.f() {
            return Ok(());
        }
        let changes = self.testimony.changes.entry(change.view).or_default();
        let is_known = changes.insert(change.replica, change.clone()).as_ref() == Some(change);
        if is_known || changes.len() + self.testimony.liars < self.testimony.cluster.quorum() {
            return Ok(());
        }
        let changes = self.testimony.changes[&change.view].values();
        let stable = changes.clone().map(|change| change.stable).max().unwrap_or_default();
        for (seq, digest) in self.bound_before(change.view, stable) {
            let said: Vec<_> = changes.clone().map(|change| about(change, seq)).collect();
            // Most numbers are like this, and too many to try them all.
            let has_prepared = |c: &ViewChange| c.prepared.iter().any(|vote| vote.digest == digest);
            if said.iter().all(has_prepared) {
                continue;
            }
            if let Some(attack) = self.testimony.attack(&said, digest) {
                return Err(format!("I6: {digest:?} is not chosen for {seq:?} from {attack:?}"));
            }
        }
        Ok(())
    }
}

//! View changes: possible decisions are preserved, and Byzantine backups cannot force a view
//! change.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_proto::Digest;
use bftfs_proto::config::Cluster;
use bftfs_proto::message::{NewView, Vote};
use bftfs_proto::types::{ReplicaId, Seq, View};

use crate::disk::DurableVote;

use super::{RunHistory, Violation};

/// Possible decisions, and the new views that must respect them.
#[derive(Debug)]
pub(super) struct Views {
    /// By epoch, how many correct replicas must have accepted a batch, or else prepared it, for a
    /// client to believe it.
    enough: BTreeMap<u64, [usize; 2]>,
    voters: BTreeMap<DurableVote, BTreeSet<ReplicaId>>,
    /// The batch that may have been decided for each sequence number, and the first view in which.
    bound: BTreeMap<Seq, (View, Digest)>,
    accepted: BTreeMap<(View, Seq, Vec<Digest>), NewView>,
}

impl Views {
    pub(super) fn new(cluster: &Cluster, liars: usize) -> Self {
        Self {
            enough: [(0, enough(cluster, liars))].into(),
            voters: BTreeMap::new(),
            bound: BTreeMap::new(),
            accepted: BTreeMap::new(),
        }
    }
}

fn enough(cluster: &Cluster, liars: usize) -> [usize; 2] {
    [cluster.n(), cluster.quorum()].map(|needed| needed.saturating_sub(liars).max(1))
}

impl RunHistory {
    /// So many replicas are not correct in the present epoch.
    pub(super) fn tolerate(&mut self, cluster: &Cluster, liars: usize) {
        self.views.enough.insert(cluster.members.generation, enough(cluster, liars));
    }

    /// A replica turns Byzantine. Its votes do not count twice.
    pub(crate) fn turned(&mut self, id: ReplicaId) {
        for voters in self.views.voters.values_mut() {
            voters.remove(&id);
        }
    }

    /// A correct replica sent a vote. With enough of them, Byzantine replicas could complete a
    /// decision, or what a client needs to believe an answer.
    pub(super) fn count_vote(&mut self, id: ReplicaId, vote: DurableVote) -> Result<(), Violation> {
        let (phase, view, seq, digest) = vote;
        let by = self.views.voters.entry(vote).or_default();
        let enough = self.views.enough.get(&view.epoch()).map(|both| both[usize::from(phase)]);
        if !by.insert(id) || enough.is_none_or(|enough| by.len() < enough) {
            return Ok(());
        }
        let bound = self.views.bound.entry(seq).or_insert((view, digest));
        if bound.1 == digest {
            bound.0 = bound.0.min(view);
        }
        self.views.accepted.values().try_for_each(|new_view| self.respects(new_view, seq))
    }

    /// The batches above `stable` that a view before this one may have decided.
    pub(super) fn bound_before(&self, view: View, stable: Seq) -> Vec<(Seq, Digest)> {
        let earlier = self.views.bound.range(stable.next()..).filter(|(_, (of, _))| *of < view);
        earlier.map(|(seq, (_, digest))| (*seq, *digest)).collect()
    }

    /// I6 (section 4.4, TOCS'02): a new view that a correct replica accepted chooses, for every
    /// sequence number above its checkpoint, the batch that an earlier view may have decided.
    ///
    /// # Errors
    /// The violation.
    pub fn new_view(&mut self, new_view: &NewView) -> Result<(), Violation> {
        let key = (new_view.view, new_view.stable, new_view.chosen.clone());
        if self.views.accepted.contains_key(&key) {
            return Ok(());
        }
        self.views.accepted.insert(key, new_view.clone());
        self.views.bound.keys().try_for_each(|seq| self.respects(new_view, *seq))
    }

    /// Whether a new view that a correct replica accepted proves that the batch of this vote was
    /// not decided in its view. Such a view is later than the vote's, earlier than `left_for`, and
    /// did not choose the batch.
    pub(super) fn is_refuted(&self, vote: &Vote, left_for: View, window: u64) -> bool {
        let Vote { view, seq, digest } = vote;
        self.views.accepted.values().any(|new_view| {
            let above = seq.0.saturating_sub(new_view.stable.0);
            let place = usize::try_from(above.wrapping_sub(1)).unwrap_or(usize::MAX);
            let between = *view < new_view.view && new_view.view < left_for;
            between && (1..=window).contains(&above) && new_view.chosen.get(place) != Some(digest)
        })
    }

    fn respects(&self, new_view: &NewView, seq: Seq) -> Result<(), Violation> {
        let Some((view, digest)) = self.views.bound.get(&seq) else { return Ok(()) };
        if *view >= new_view.view || seq <= new_view.stable {
            return Ok(());
        }
        let place = usize::try_from(seq.0 - new_view.stable.0 - 1).unwrap_or(usize::MAX);
        // An omitted sequence number is free, which differs from being bound to the null batch.
        let chosen = new_view.chosen.get(place);
        if chosen == Some(digest) {
            return Ok(());
        }
        let chosen_in = new_view.view;
        Err(format!(
            "I6: {chosen_in:?} chose {chosen:?} for {seq:?}, which {view:?} had bound to {digest:?}"
        ))
    }

    /// I14 (section 4.5.2): while Byzantine *backups* and clients are the only fault, no correct
    /// replica leaves its view, except for the `granted` views that the threat model lets them
    /// change.
    ///
    /// # Errors
    /// The violation.
    pub fn undisturbed(&self, id: ReplicaId, view: View, granted: u64) -> Result<(), Violation> {
        if view.0 <= granted {
            Ok(())
        } else {
            Err(format!(
                "I14: {id:?} left for {view:?}, though only backups and clients are Byzantine"
            ))
        }
    }
}

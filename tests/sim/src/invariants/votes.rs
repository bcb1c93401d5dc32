//! Votes: one digest each, durable before they are sent, between the watermarks, and never in a
//! view that was left.

use std::collections::BTreeMap;

use bftfs_proto::Digest;
use bftfs_proto::config::Cluster;
use bftfs_proto::message::{Basis, Message, NewView, Phase, ViewChange, Vote};
use bftfs_proto::types::{ReplicaId, Seq, View};

use crate::disk::{DurableVote, ModelDisk};

use super::{RunHistory, Violation};

/// The phase of PREPARE in a [`DurableVote`].
const ACCEPTED: u8 = 0;
/// The phase of COMMIT.
const PREPARED: u8 = 1;
/// The phase of PRE-PREPARE, which is no vote and need not be durable.
const PROPOSED: u8 = 2;

/// All votes that correct replicas ever sent.
#[derive(Debug)]
pub(super) struct Votes {
    cluster: Digest,
    window: u64,
    sent: BTreeMap<(ReplicaId, u8, View, Seq), Digest>,
    /// The batch that correct replicas found prepared.
    prepared: BTreeMap<(View, Seq), Digest>,
    /// The highest view in which each replica voted or to which it has moved.
    promised: BTreeMap<ReplicaId, View>,
    /// The highest stable checkpoint of each replica.
    stable: BTreeMap<ReplicaId, Seq>,
    /// The checkpoint from which each replica began each view.
    bases: BTreeMap<(ReplicaId, View), Seq>,
}

impl Votes {
    pub(super) fn new(cluster: &Cluster) -> Self {
        Self {
            cluster: cluster.id,
            window: cluster.window,
            sent: BTreeMap::new(),
            prepared: BTreeMap::new(),
            promised: BTreeMap::new(),
            stable: BTreeMap::new(),
            bases: BTreeMap::new(),
        }
    }
}

impl RunHistory {
    /// Checks a message of a correct replica at the time when it is sent.
    ///
    /// # Errors
    /// The violation.
    pub fn sent(
        &mut self,
        id: ReplicaId,
        message: &Message,
        disk: &ModelDisk,
    ) -> Result<(), Violation> {
        if let Message::ViewChange(change) = message {
            self.promise(id, change, disk)?;
            self.reports_commits(id, change)?;
            self.reports_prepares(id, change)?;
            return self.any_choice(change);
        }
        if let Message::Checkpoint(claim) = message {
            return self.equal_states(id, claim.seq, claim.state);
        }
        let votes = votes_in(&self.votes.cluster, message);
        votes.into_iter().try_for_each(|vote| self.voted(id, vote, disk))
    }

    fn voted(
        &mut self,
        id: ReplicaId,
        vote: DurableVote,
        disk: &ModelDisk,
    ) -> Result<(), Violation> {
        self.one_vote(id, vote)?;
        let (phase, view, seq, _) = vote;
        if phase == PROPOSED {
            return Ok(());
        }
        self.in_epoch(id, view, seq)?;
        self.one_certificate(id, vote)?;
        self.within_bounds(id, vote)?;
        if !disk.votes.contains(&vote) {
            return Err(format!("I9: {id:?} sent {vote:?} before it was durable"));
        }
        self.count_vote(id, vote)
    }

    /// I2 (section 4.2): no replica proposes or votes for two digests with the same view and
    /// sequence number, even across restarts.
    fn one_vote(&mut self, id: ReplicaId, vote: DurableVote) -> Result<(), Violation> {
        let (phase, view, seq, digest) = vote;
        let first = *self.votes.sent.entry((id, phase, view, seq)).or_insert(digest);
        if first == digest {
            Ok(())
        } else {
            Err(format!("I2: {id:?} voted for {first:?} and {digest:?} in {view:?} {seq:?}"))
        }
    }

    /// I3 (section 4.2): no two digests prepare at correct replicas with the same view and sequence
    /// number.
    fn one_certificate(&mut self, id: ReplicaId, vote: DurableVote) -> Result<(), Violation> {
        let (phase, view, seq, digest) = vote;
        if phase != PREPARED {
            return Ok(());
        }
        let first = *self.votes.prepared.entry((view, seq)).or_insert(digest);
        if first == digest {
            Ok(())
        } else {
            Err(format!("I3: {id:?} prepared {digest:?} for {view:?} {seq:?}, another {first:?}"))
        }
    }

    /// A replica has entered a view.
    pub(crate) fn entered(&mut self, id: ReplicaId, new_view: &NewView) {
        self.votes.bases.insert((id, new_view.view), new_view.stable);
    }

    /// I8 (sections 4.3, 4.4): no vote above the high watermark, none in a view that was left, and
    /// none at or below the checkpoint from which its view began.
    fn within_bounds(&mut self, id: ReplicaId, vote: DurableVote) -> Result<(), Violation> {
        let (_, view, seq, _) = vote;
        let stable = self.votes.stable.get(&id).copied().unwrap_or_default();
        if let Some(base) = self.votes.bases.get(&(id, view)).filter(|base| seq <= **base) {
            return Err(format!("I8: {id:?} voted for {seq:?} in {view:?}, begun at {base:?}"));
        }
        let promised = self.votes.promised.entry(id).or_default();
        if seq.0 > stable.0 + self.votes.window {
            return Err(format!(
                "I8: {id:?} voted for {seq:?}, its stable checkpoint is {stable:?}"
            ));
        }
        if view < *promised {
            return Err(format!("I8: {id:?} voted in {view:?} after it moved to {promised:?}"));
        }
        *promised = view;
        Ok(())
    }

    /// I8 (section 4.4): a replica never returns to a view below one in which it voted or to which
    /// it moved, not even after a restart.
    ///
    /// # Errors
    /// The violation.
    pub fn progress(&mut self, id: ReplicaId, view: View, stable: Seq) -> Result<(), Violation> {
        let highest = self.votes.stable.entry(id).or_default();
        *highest = stable.max(*highest);
        match self.votes.promised.get(&id) {
            Some(promised) if *promised > view => {
                Err(format!("I8: {id:?} had moved to {promised:?} and is in {view:?}"))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns how far a stable checkpoint is below the highest that its replica ever had.
    pub(super) fn behind(&self, id: ReplicaId, stable: Seq) -> usize {
        let highest = self.votes.stable.get(&id).copied().unwrap_or_default();
        usize::try_from(highest.0.saturating_sub(stable.0)).unwrap_or(usize::MAX)
    }

    /// I9 (durability): the view of a VIEW-CHANGE is durable before it is sent.
    fn promise(
        &mut self,
        id: ReplicaId,
        change: &ViewChange,
        disk: &ModelDisk,
    ) -> Result<(), Violation> {
        if change.view > disk.promised {
            return Err(format!("I9: {id:?} moved to {:?} before it was durable", change.view));
        }
        let promised = self.votes.promised.entry(id).or_default();
        *promised = change.view.max(*promised);
        Ok(())
    }

    /// I9 (section 5.1): an answer from a batch that its replica does not know to be decided leaves
    /// only when the vote that it claims is durable.
    pub(crate) fn answer_has_vote(
        &self,
        id: ReplicaId,
        basis: &Basis,
        disk: &ModelDisk,
        is_decided: impl FnOnce(Seq) -> bool,
    ) -> Result<(), Violation> {
        let (phase, view) = match basis.phase {
            Phase::Accepted(view) => (ACCEPTED, view),
            Phase::Prepared(view) => (PREPARED, view),
            Phase::Decided => return Ok(()),
        };
        let Some(batch) = self.lineage.get(&basis.history) else { return Ok(()) };
        let vote = (phase, view, batch.seq, batch.digest);
        if disk.votes.contains(&vote) || is_decided(batch.seq) {
            Ok(())
        } else {
            Err(format!("I9: {id:?} answered by {vote:?} before that was durable"))
        }
    }

    /// I9 (TOCS'02 section 4.5): a VIEW-CHANGE reports the last PREPARE that its sender sent for
    /// each number. A client may have accepted the answer from that batch on the fast path.
    fn reports_prepares(&self, id: ReplicaId, change: &ViewChange) -> Result<(), Violation> {
        let earlier = (id, ACCEPTED, View(0), Seq(0))..(id, ACCEPTED, change.view, Seq(0));
        for (&(_, _, view, seq), &digest) in self.votes.sent.range(earlier) {
            let covers = |last: &Vote| {
                *last == Vote { view, seq, digest } || last.seq == seq && last.view > view
            };
            if seq > change.stable && !change.accepted.iter().any(covers) {
                return Err(format!(
                    "I9: {id:?} omits its PREPARE of {view:?} {seq:?}: {change:?}"
                ));
            }
        }
        Ok(())
    }

    /// I9 (section 4.4): a VIEW-CHANGE reports every COMMIT that its sender ever sent, except those
    /// that a later view proves undecided.
    fn reports_commits(&self, id: ReplicaId, change: &ViewChange) -> Result<(), Violation> {
        let first = (id, PREPARED, View(0), Seq(0));
        for ((_, _, view, seq), digest) in
            self.votes.sent.range(first..(id, PREPARED, change.view, Seq(0)))
        {
            let is_owned = || {
                change.prepared.iter().any(|p| {
                    p.seq == *seq && (p.view > *view || (p.view == *view && p.digest == *digest))
                })
            };
            let open = *seq > change.stable && !is_owned();
            let vote = Vote { view: *view, seq: *seq, digest: *digest };
            if open && !self.is_refuted(&vote, change.view, self.votes.window) {
                return Err(format!("I9: {id:?} omits its COMMIT of {view:?} {seq:?}: {change:?}"));
            }
        }
        Ok(())
    }
}

/// Returns the votes or the proposal that a message contains.
fn votes_in(cluster: &Digest, message: &Message) -> Vec<DurableVote> {
    let of = |phase| move |vote: &Vote| (phase, vote.view, vote.seq, vote.digest);
    match message {
        Message::PrePrepare(p) => vec![(PROPOSED, p.view, p.seq, p.batch.digest(cluster))],
        Message::Prepare(votes) => votes.iter().map(of(ACCEPTED)).collect(),
        Message::Commit(votes) => votes.iter().map(of(PREPARED)).collect(),
        Message::Request(_)
        | Message::Read(_)
        | Message::Ask(_)
        | Message::Reply(_)
        | Message::Checkpoint(_)
        | Message::ViewChange(_)
        | Message::NewView(_)
        | Message::Status(_)
        | Message::Decided(_)
        | Message::Fetch(_)
        | Message::Data(_)
        | Message::Nudge(..)
        | Message::Renew(..)
        | Message::Renewed(..)
        | Message::Recall(..)
        | Message::Dropped(..)
        | Message::Complaint(_)
        | Message::Offers(_)
        | Message::Offer(..)
        | Message::AskMembers(_)
        | Message::Members(_)
        | Message::AskCondition
        | Message::Condition(_)
        | Message::Scrub(_)
        | Message::ScrubProgress(_)
        | Message::Introduction { .. }
        | Message::Vitals { .. }
        | Message::Lacks(..)
        | Message::Want(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use bftfs_proto::auth::{PublicKey, Signature};

    use super::*;

    /// Hardly any seed has a replica vote there, even with the fault `below-view`.
    #[test]
    fn a_vote_at_the_checkpoint_of_its_view_is_a_violation() {
        let cluster = Cluster::new(Digest::ZERO, vec![PublicKey([0; 32]); 4], BTreeMap::new());
        let mut history = RunHistory::new(&cluster, 0, None);
        let (id, view, signature) = (ReplicaId(2), View(1), Signature::NONE);
        let (changes, chosen) = (Vec::new(), Vec::new());
        history.entered(id, &NewView { view, changes, stable: Seq(128), chosen, signature });
        let mut vote = |seq| history.within_bounds(id, (ACCEPTED, view, Seq(seq), Digest::ZERO));
        assert_eq!(vote(129), Ok(()));
        assert!(vote(128).is_err_and(|violation| violation.starts_with("I8")));
    }
}

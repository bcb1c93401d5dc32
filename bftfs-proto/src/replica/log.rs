//! The message log: for each sequence number, what was proposed, voted on and decided.

use alloc::collections::BTreeMap;

use bftfs_state::Digest;

use crate::auth::Reject;
use crate::config::Cluster;
use crate::message::{Batch, Phase, SlotStatus, Vote};
use crate::types::{Lsn, Mono, ReplicaId, Seq, View};

/// The votes of one phase for one sequence number: the latest vote of each replica.
#[derive(Debug, Default)]
pub(super) struct Votes(BTreeMap<ReplicaId, (View, Digest)>);

impl Votes {
    /// Stores a vote. A replica that votes for two digests in one view is faulty.
    pub(super) fn add(&mut self, from: ReplicaId, vote: &Vote) -> Result<(), Reject> {
        match self.0.get(&from) {
            Some((view, _)) if *view > vote.view => return Err(Reject::Stale),
            Some((view, digest)) if *view == vote.view => {
                return Err(if *digest == vote.digest { Reject::Stale } else { Reject::Conflict });
            }
            Some(_) | None => {}
        }
        self.0.insert(from, (vote.view, vote.digest));
        Ok(())
    }

    /// The digest that at least `enough` replicas voted for in `view`.
    pub(super) fn agreed(&self, view: View, enough: usize) -> Option<Digest> {
        let of_view = self.0.values().filter(|(of, _)| *of == view);
        let mut digests = of_view.map(|(_, digest)| *digest);
        digests.find(|digest| self.count(view, digest) >= enough)
    }

    /// Keeps only the votes of views from `first` on, and none of these replicas.
    fn forget(&mut self, first: View, replicas: &[ReplicaId]) {
        self.0.retain(|id, (view, _)| *view >= first && !replicas.contains(id));
    }

    /// The number of replicas that voted for `digest` in `view`.
    pub(super) fn count(&self, view: View, digest: &Digest) -> usize {
        self.voters(view, *digest).count()
    }

    /// Those replicas.
    pub(super) fn voters(&self, view: View, digest: Digest) -> impl Iterator<Item = ReplicaId> {
        self.0.iter().filter(move |(_, vote)| **vote == (view, digest)).map(|(id, _)| *id)
    }
}

/// A batch that was proposed or accepted in `view`.
#[derive(Clone, Debug)]
pub(super) struct Accepted {
    pub(super) view: View,
    pub(super) digest: Digest,
    pub(super) batch: Batch,
    /// Whether it is executed before it is prepared ([`PrePrepare::fast`]).
    ///
    /// [`PrePrepare::fast`]: crate::message::PrePrepare::fast
    pub(super) fast: bool,
}

/// The state of one sequence number.
#[derive(Debug, Default)]
pub(super) struct Slot {
    /// The batch that this replica must accept because a new view chose it, or because w replicas
    /// accepted it. The batch itself may still be missing.
    pub(super) chosen: Option<(View, Digest)>,
    /// A pre-prepare that was not accepted yet.
    pub(super) proposal: Option<Accepted>,
    /// The pre-prepare that this replica accepted last. Durable.
    pub(super) accepted: Option<Accepted>,
    /// The one accepted before that, if this replica prepared it: others may need the batch.
    pub(super) earlier: Option<Accepted>,
    /// When the pre-prepare of the present view arrived.
    pub(super) proposed: Option<Mono>,
    pub(super) prepares: Votes,
    pub(super) commits: Votes,
    /// The latest view in which this replica prepared a batch, and the batch: its entry in P.
    /// Durable.
    pub(super) prepared: Option<(View, Digest)>,
    /// The record of the last vote.
    pub(super) voted_lsn: Lsn,
    /// The batches that other replicas claim were committed.
    pub(super) claims: BTreeMap<ReplicaId, Digest>,
    /// The batch that was committed locally, or that w replicas claim was committed.
    pub(super) decided: Option<Digest>,
    /// Whether a restart cannot lead to a vote for another batch than the decided one: a record
    /// has the decision, or it was committed in a view in which this replica prepared it. A claim
    /// may come from a later view, and the views between may have other batches.
    pub(super) is_final: bool,
    /// The decided or chosen batch and its digest, if it was fetched.
    pub(super) learned: Option<(Digest, Batch)>,
}

impl Slot {
    /// prepared(v, s, d) of OSDI'99 section 4.2, except that the primary votes like everybody: the
    /// batch, and matching prepares of q replicas.
    pub(super) fn is_prepared(&self, cluster: &Cluster) -> bool {
        self.accepted
            .as_ref()
            .is_some_and(|a| self.prepares.count(a.view, &a.digest) >= cluster.quorum())
    }

    /// committed-local(v, s, d) of OSDI'99 section 4.2: prepared, and q matching commits.
    ///
    /// A claim that the batch is decided counts as a commit. A replica that knows the decision asks
    /// for no more prepares, so it may never commit in this view. If it is correct, the batch is
    /// decided. If it is faulty, it could as well have sent a commit.
    pub(super) fn is_committed_local(&self, cluster: &Cluster) -> bool {
        let Some((view, digest)) = self.prepared else { return false };
        let claims = self.claims.iter().filter(|(_, claimed)| **claimed == digest);
        let others = claims.filter(|(id, _)| self.commits.0.get(id) != Some(&(view, digest)));
        self.commits.count(view, &digest) + others.count() >= cluster.quorum()
    }

    /// The batch that prepared here, if a quorum has sent COMMITs for it in that view.
    pub(super) fn committed(&self, cluster: &Cluster) -> Option<Digest> {
        let (view, digest) = self.prepared?;
        (self.commits.count(view, &digest) >= cluster.quorum()).then_some(digest)
    }

    /// The batch that may be executed before it is decided, and the view of the vote for it.
    pub(super) fn executable(&self) -> Option<(View, Digest)> {
        let fast = self.accepted.as_ref().filter(|accepted| accepted.fast);
        fast.map(|accepted| (accepted.view, accepted.digest)).or(self.prepared)
    }

    /// How far this replica is with a batch for which it voted.
    pub(super) fn phase(&self, digest: &Digest) -> Option<Phase> {
        let prepared = self.prepared.filter(|(_, prepared)| prepared == digest);
        let accepted = self.accepted.as_ref().filter(|accepted| accepted.digest == *digest);
        let accepted = accepted.map(|accepted| Phase::Accepted(accepted.view));
        prepared.map(|(view, _)| Phase::Prepared(view)).or(accepted)
    }

    /// The batch with this digest, if it is here.
    pub(super) fn batch(&self, digest: &Digest) -> Option<&Batch> {
        let accepted = self.accepted.iter().chain(&self.earlier).chain(&self.proposal);
        let accepted = accepted.into_iter().find(|a| a.digest == *digest).map(|a| &a.batch);
        accepted
            .or_else(|| self.learned.iter().find(|(of, _)| of == digest).map(|(_, batch)| batch))
    }

    /// Whether this batch was decided or chosen.
    pub(super) fn needs(&self, digest: &Digest) -> bool {
        self.decided == Some(*digest) || self.chosen.is_some_and(|(_, chosen)| chosen == *digest)
    }

    /// Whether the decided or the chosen batch contains this request. Then a correct replica has
    /// authenticated it.
    pub(super) fn vouches_for(&self, request: &Digest) -> bool {
        let needed = self.decided.into_iter().chain(self.chosen.map(|(_, chosen)| chosen));
        let mut batches = needed.filter_map(|digest| self.batch(&digest));
        batches.any(|batch| batch.requests.contains(request))
    }

    /// The requests of the batches that wait here to be accepted or executed.
    pub(super) fn awaited(&self) -> impl Iterator<Item = &Digest> {
        let learned = self.learned.iter().map(|(_, batch)| batch);
        self.proposal.iter().map(|of| &of.batch).chain(learned).flat_map(|batch| &batch.requests)
    }

    /// The digest of the batch that was proposed, accepted or chosen in `view`, if any.
    pub(super) fn known_in(&self, view: View) -> Option<Digest> {
        let accepted = self.accepted.iter().chain(&self.proposal);
        let known = accepted.map(|known| (known.view, known.digest)).chain(self.chosen);
        known.into_iter().find(|(of, _)| *of == view).map(|(_, digest)| digest)
    }

    /// Whether this replica has accepted the batch in any view.
    pub(super) fn has_accepted(&self, digest: &Digest) -> bool {
        self.accepted.iter().chain(&self.earlier).any(|accepted| accepted.digest == *digest)
    }

    /// Accepts a batch in a later view than any before. Drops the batch accepted earlier unless it
    /// was prepared; [`super::view_change_contents`] explains why that is safe.
    pub(super) fn accept(&mut self, accepted: Accepted) {
        let prepared = self.prepared.map(|(_, digest)| digest);
        let known = self.earlier.take().into_iter().chain(self.accepted.take());
        let mut earlier = known.filter(|known| known.digest != accepted.digest);
        self.earlier = earlier.find(|known| Some(known.digest) == prepared);
        self.accepted = Some(accepted);
    }

    /// The progress of this sequence number in `view`.
    pub(super) fn status(&self, view: View) -> SlotStatus {
        if self.decided.is_some() {
            SlotStatus::Committed
        } else if self.prepared.is_some_and(|(of, _)| of == view) {
            SlotStatus::Prepared
        } else if self.accepted.as_ref().is_some_and(|accepted| accepted.view == view) {
            SlotStatus::Accepted
        } else {
            SlotStatus::Empty
        }
    }
}

/// The slots of the sequence numbers between the watermarks.
#[derive(Debug)]
pub(super) struct Log {
    low: Seq,
    window: u64,
    slots: BTreeMap<Seq, Slot>,
}

impl Log {
    pub(super) fn new(low: Seq, window: u64) -> Self {
        Self { low, window, slots: BTreeMap::new() }
    }

    /// The low watermark h: the last stable checkpoint.
    pub(super) fn low(&self) -> Seq {
        self.low
    }

    /// The high watermark H = h + L.
    pub(super) fn high(&self) -> Seq {
        Seq(self.low.0 + self.window)
    }

    /// The slot of `seq`, created if necessary.
    ///
    /// # Errors
    /// [`Reject::Watermark`] if `seq` is not in (h, H].
    pub(super) fn slot(&mut self, seq: Seq) -> Result<&mut Slot, Reject> {
        if seq <= self.low || seq > self.high() {
            return Err(Reject::Watermark);
        }
        Ok(self.slots.entry(seq).or_default())
    }

    /// The slot for a record of the journal. It may lie above H, if this replica's own checkpoint
    /// is older than the stable one. The vote counts all the same.
    pub(super) fn restore(&mut self, seq: Seq) -> &mut Slot {
        self.slots.entry(seq).or_default()
    }

    pub(super) fn get(&self, seq: Seq) -> Option<&Slot> {
        self.slots.get(&seq)
    }

    pub(super) fn get_mut(&mut self, seq: Seq) -> Option<&mut Slot> {
        self.slots.get_mut(&seq)
    }

    /// Drops the proposals that were not accepted: their view is over.
    pub(super) fn forget_proposals(&mut self) {
        for slot in self.slots.values_mut() {
            slot.proposal = None;
            slot.chosen = None;
            slot.proposed = None;
        }
    }

    /// Forgets the votes in views before `first`, and everything that these replicas said, for
    /// batches that are not decided.
    pub(super) fn forget_votes(&mut self, first: View, replicas: &[ReplicaId]) {
        for slot in self.slots.values_mut().filter(|slot| slot.decided.is_none()) {
            slot.prepares.forget(first, replicas);
            slot.commits.forget(first, replicas);
            slot.claims.retain(|id, _| !replicas.contains(id));
        }
    }

    /// Restores the decisions for batches that this replica has executed, from `after` to `last`.
    /// They were executed as prepared here, unless a `Learned` record has said otherwise.
    pub(super) fn decide_prepared(&mut self, after: Seq, last: Seq) {
        let executed = self.slots.iter_mut().filter(|(seq, _)| after < **seq && **seq <= last);
        for (_, slot) in executed {
            slot.decided = slot.decided.or_else(|| slot.prepared.map(|(_, digest)| digest));
            slot.is_final = slot.decided.is_some();
        }
    }

    /// The slots in ascending order.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (Seq, &Slot)> {
        self.slots.iter().map(|(seq, slot)| (*seq, slot))
    }

    /// Raises the low watermark and drops the slots up to it.
    pub(super) fn truncate(&mut self, low: Seq) {
        assert!(low >= self.low, "a stable checkpoint never falls back");
        self.low = low;
        self.slots = self.slots.split_off(&low.next());
    }
}

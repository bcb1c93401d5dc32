//! The choice: how a new view begins, as a pure function of the view changes (OSDI'99 section 4.4,
//! with the sets P and Q of TOCS'02 section 4.5).
//!
//! Prepares carry MACs, so a view change cannot prove what its sender prepared. A batch is chosen
//! if a quorum did not prepare a later one (A1) and w replicas, one of them correct, accepted it
//! (A2). A sequence number is free if a quorum prepared nothing there (B). If a batch was committed
//! in some view, q-f correct replicas report that they prepared it. One of them is in every quorum,
//! so neither B nor another batch can win.
//!
//! On the fast path, a client believes an answer if all replicas have accepted the batch. Then all
//! correct senders report that, and nobody has prepared another one since. So a batch is also
//! chosen if all but f senders accepted it, and A1 holds. `tests/views.rs` tries every state.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Reverse;

use bftfs_state::Digest;

use crate::auth::Reject;
use crate::config::Cluster;
use crate::message::{Batch, NewView, ViewChange, Vote};
use crate::types::{Seq, View};

use super::checkpoint::is_certificate;
use super::faults::Fault;

/// How a new view begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The stable checkpoint from which it begins (h*).
    pub stable: Seq,
    /// The batches of the sequence numbers above it. Gaps have the null batch; free numbers at the
    /// end are omitted.
    pub chosen: Vec<Digest>,
}

/// What the view changes show about one sequence number.
enum Finding {
    /// This batch may have been decided. It can be the null batch.
    Batch(Digest),
    /// Nothing can have been decided: the new view may propose any batch.
    Free,
}

/// Computes the choice from valid view changes of distinct replicas. Returns `None` if more are
/// needed. Every replica computes the same from the same view changes. No view of an epoch begins
/// below the checkpoint with which the epoch does.
#[must_use]
pub fn choose(cluster: &Cluster, changes: &[ViewChange]) -> Option<Choice> {
    choose_breaking(cluster, changes, |_| false)
}

/// The same with injected faults, for tests.
#[must_use]
pub fn choose_breaking(
    cluster: &Cluster,
    changes: &[ViewChange],
    has: impl Fn(Fault) -> bool + Copy,
) -> Option<Choice> {
    if changes.len() < cluster.quorum() {
        return None;
    }
    let stable = changes.iter().map(|change| change.stable).max()?;
    if stable < cluster.begun() {
        return None;
    }
    let null = Batch::null().digest(&cluster.id);
    let (mut chosen, mut used) = (Vec::new(), 0);
    for seq in stable.0 + 1..=stable.0 + cluster.window {
        match find(cluster, changes, Seq(seq), has)? {
            Finding::Batch(digest) => {
                chosen.push(digest);
                used = chosen.len();
            }
            Finding::Free => chosen.push(null),
        }
    }
    // Only free numbers are omitted. A null batch that prepared may have been decided.
    chosen.truncate(used);
    Some(Choice { stable, chosen })
}

fn find(
    cluster: &Cluster,
    changes: &[ViewChange],
    seq: Seq,
    has: impl Fn(Fault) -> bool + Copy,
) -> Option<Finding> {
    let accepted = |vote: &&Vote| {
        changes.iter().filter(|change| supports(change, vote)).count() >= cluster.weak()
    };
    let prepared_here = changes.iter().filter_map(|change| prepared(change, seq));
    let prepared_here = prepared_here.filter(accepted).map(|vote| (vote.view, true, vote.digest));
    let answered =
        accepted_by_all(cluster, changes, seq, has).filter(|_| !has(Fault::IgnoreAccepted));
    let answered = answered.map(|(view, digest)| (view, false, digest));
    let mut candidates: Vec<_> = prepared_here.chain(answered).collect();
    // The latest view first, and there a batch that prepared. If faulty replicas cause a tie, the
    // digest breaks it in the same way everywhere.
    candidates.sort_by_key(|(view, slow, digest)| (Reverse((*view, *slow)), *digest));
    if has(Fault::PreparedFirst) {
        candidates.sort_by_key(|(_, slow, _)| !slow);
    }
    let best = candidates.iter().find(|(view, slow, digest)| {
        let same = |o: &Vote| o.digest == *digest && (o.view == *view || has(Fault::AnyLater));
        let agrees = |other: &Vote| other.view < *view || same(other);
        let agree = changes.iter().filter(|change| prepared(change, seq).is_none_or(agrees));
        agree.count() >= cluster.quorum() || !slow && has(Fault::SkipPrepared)
    });
    if let Some((.., digest)) = best {
        return Some(Finding::Batch(*digest));
    }
    let nothing = changes.iter().filter(|change| prepared(change, seq).is_none());
    (nothing.count() >= cluster.quorum()).then_some(Finding::Free)
}

fn prepared(change: &ViewChange, seq: Seq) -> Option<&Vote> {
    of(&change.prepared, seq)
}

fn of(votes: &[Vote], seq: Seq) -> Option<&Vote> {
    votes.binary_search_by_key(&seq, |vote| vote.seq).ok().and_then(|at| votes.get(at))
}

/// Whether the replica accepted the batch in that view or a later one, or such a view that began on
/// it chose the batch.
fn supports(change: &ViewChange, vote: &Vote) -> bool {
    let chosen = of(&change.chosen, vote.seq);
    let support = |other: &Vote| other.digest == vote.digest && other.view >= vote.view;
    accepted(change, vote.seq).chain(chosen).any(support)
}

/// What the replica accepted last, and before that if it prepared it. It has these batches.
fn accepted(change: &ViewChange, seq: Seq) -> impl Iterator<Item = &Vote> {
    of(&change.accepted, seq).into_iter().chain(prepared(change, seq))
}

/// The batches that all correct replicas may have accepted in one view, and that view: the latest
/// in which, or after which, all but f of the senders did.
fn accepted_by_all(
    cluster: &Cluster,
    changes: &[ViewChange],
    seq: Seq,
    has: impl Fn(Fault) -> bool,
) -> impl Iterator<Item = (View, Digest)> {
    let votes = changes.iter().flat_map(move |change| accepted(change, seq));
    let digests: BTreeSet<Digest> = votes.map(|vote| vote.digest).collect();
    digests.into_iter().filter_map(move |digest| {
        let views = changes.iter().filter_map(|change| {
            let same = accepted(change, seq).filter(|vote| vote.digest == digest);
            same.map(|vote| vote.view).max()
        });
        let mut views: Vec<View> = views.collect();
        views.sort_unstable_by(|a, b| b.cmp(a));
        let view = views.get((changes.len() - cluster.f()).checked_sub(1)?)?;
        (views.first() == Some(view) || !has(Fault::SameView)).then_some((*view, digest))
    })
}

/// Whether this new view proves that a batch of an earlier view was never decided: every later view
/// chooses a batch that was decided.
pub(super) fn disproves(new_view: &NewView, vote: &Vote, window: u64) -> bool {
    let above = vote.seq.0.checked_sub(new_view.stable.0);
    let Some(above) = above.filter(|above| (1..=window).contains(above)) else { return false };
    let place = usize::try_from(above - 1).unwrap_or(usize::MAX);
    vote.view < new_view.view && new_view.chosen.get(place) != Some(&vote.digest)
}

/// A view change is valid iff
/// - its view belongs to the present epoch;
/// - its signature is valid;
/// - its stable checkpoint is the initial state or proven by q signatures;
/// - its votes are in order, with at most one in each list for a sequence number;
/// - every entry is of an earlier view and between the watermarks.
pub(super) fn check_change(change: &ViewChange, cluster: &Cluster) -> Result<(), Reject> {
    if change.view.epoch() != cluster.members.generation {
        return Err(Reject::Stale);
    }
    let key = cluster.replicas.get(change.replica.0 as usize).ok_or(Reject::Role)?;
    // Its reader may have had another key when it signed this.
    let own = Some(change.replica) == cluster.unlisted;
    change.verify(cluster, key).map_err(|reject| if own { Reject::Stale } else { reject })?;
    let within = |vote: &Vote| {
        let above = vote.seq.0.checked_sub(change.stable.0);
        vote.view < change.view && above.is_some_and(|above| (1..=cluster.window).contains(&above))
    };
    let votes = change.votes();
    let ordered = votes.iter().all(|votes| votes.is_sorted_by(|a, b| a.seq < b.seq));
    if !ordered || !votes.into_iter().flatten().all(within) || change.view == View(0) {
        return Err(Reject::Testimony);
    }
    match change.certificate.first() {
        None if change.stable == Seq(0) => Ok(()),
        Some(first)
            if first.seq == change.stable && is_certificate(&change.certificate, cluster) =>
        {
            Ok(())
        }
        Some(_) if cluster.cannot_judge(&change.certificate) => Err(Reject::Stale),
        Some(_) | None => Err(Reject::Testimony),
    }
}

/// A new view is valid iff
/// - it belongs to the present epoch;
/// - it is signed by the primary of its view;
/// - it contains valid view changes for that view of at least q distinct replicas (`known` tells
///   which were verified before);
/// - its choice is the one that follows from them (`choice_from`).
pub(super) fn check_new_view(
    new_view: &NewView,
    cluster: &Cluster,
    known: impl Fn(&ViewChange) -> bool,
    choice_from: impl Fn(&[ViewChange]) -> Option<Choice>,
) -> Result<(), Reject> {
    if new_view.view.epoch() != cluster.members.generation {
        return Err(Reject::Stale);
    }
    let senders: BTreeSet<_> = new_view.changes.iter().map(|change| change.replica).collect();
    let of_view = new_view.changes.iter().all(|change| change.view == new_view.view);
    if senders.len() != new_view.changes.len() || senders.len() < cluster.quorum() || !of_view {
        return Err(Reject::Choice);
    }
    for change in new_view.changes.iter().filter(|change| !known(change)) {
        check_change(change, cluster)?;
    }
    let claimed = Choice { stable: new_view.stable, chosen: new_view.chosen.clone() };
    if choice_from(&new_view.changes) == Some(claimed) { Ok(()) } else { Err(Reject::Choice) }
}

//! Recovery without state: a replica that has lost its disk, and with it its votes, first
//! participates without voting (Castro & Liskov, OSDI'00 section 4, without the secure
//! coprocessor).
//!
//! It must not vote where it may have voted before. From the STATUS of a quorum of others it
//! derives bounds for that: a sequence number two windows above the highest proven stable
//! checkpoint, and a view two above the highest of theirs. Until its own stable checkpoint and its
//! view have reached both, it executes what the others decide, and counts as faulty.
//! It executes nothing from an empty state, since the cluster may have begun with a backup.
//!
//! A *new* replica does not know whether it has lost a disk. It does not vote either, and asks for
//! no bounds, until its driver has found that out.

use alloc::collections::BTreeMap;

use crate::engine::{Record, Recovery};
use crate::message::Status;
use crate::service::Service;
use crate::types::{ReplicaId, Seq, View};

use super::Replica;

/// By how many views the others change theirs for a recovering replica: it may already be in the
/// next one, and must pass two more.
const GRANTED_VIEWS: u64 = 3;
/// The time after which the view is changed again for the same replica, in nanoseconds.
const GRANTED_NANOS: u64 = 600_000_000_000;
/// A view lasts so many nanoseconds before it is changed for a recovering replica. At first, calls
/// may wait for a backup that the last primary has left behind, and the view would count as slow.
const VIEW_NANOS_MIN: u64 = 1_000_000_000;

/// The progress of a replica that recovers without its state.
#[derive(Debug, Default)]
pub(super) struct Recovering {
    /// The views of the replicas whose stable checkpoint and view are proven here.
    views: BTreeMap<ReplicaId, View>,
    pub(super) bounds: Option<(Seq, View)>,
    /// Its key may never have voted. The journal has no record of this.
    pub(super) is_new: bool,
}

impl<S: Service> Replica<S> {
    /// Whether this replica may vote, propose, suspect and leave its view. False while it recovers
    /// without its state, because it does not know its earlier votes, and before it is added.
    pub(super) fn may_vote(&self) -> bool {
        self.recovering.is_none() && self.is_member()
    }

    /// Suspends a recovery that has only begun, until [`Self::begin_to_vote`] or
    /// [`Self::begin_to_recover`].
    pub fn suspend_recovery(&mut self) {
        self.recovering.iter_mut().for_each(|it| it.is_new = it.bounds.is_none());
    }

    /// Whether it waits to be told if its key has voted before.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.recovering.as_ref().is_some_and(|recovering| recovering.is_new)
    }

    /// The key of this new replica has never voted.
    pub fn begin_to_vote(&mut self) {
        if self.halted.is_some() || self.recovering.take_if(|it| it.is_new).is_none() {
            return;
        }
        if self.views.active {
            self.pipeline.propose_next = true;
            self.vote_for_open();
        } else {
            self.send_view_change();
            self.advance_view_change();
        }
        self.consider_leaving();
        self.settle();
    }

    /// The key of this new replica may have voted.
    pub fn begin_to_recover(&mut self) {
        if self.is_new() {
            self.replay_recovery(Recovery::Begun);
            self.outputs.append(Record::Recovery(Recovery::Begun));
        }
    }

    pub(super) fn replay_recovery(&mut self, recovery: Recovery) {
        self.recovering = match recovery {
            Recovery::Begun => Some(Recovering::default()),
            Recovery::Until(seq, view) => {
                Some(Recovering { bounds: Some((seq, view)), ..Recovering::default() })
            }
            Recovery::Done => None,
        };
    }

    /// The sequence number and the view that the others must reach so that this replica may vote,
    /// even if they have nothing to order.
    pub(super) fn recovery_bounds(&self) -> Option<(Seq, View)> {
        let (seq, view) = self.recovering.as_ref()?.bounds?;
        (self.log.low() < seq || self.view < view).then_some((seq, view))
    }

    /// Called once in a STATUS period. When a recovering replica has reached its sequence number
    /// but not its view, the others change theirs, although the primary is not faulty. A faulty
    /// replica can ask for that, too, so each gets only a few views, and then none for a long time.
    pub(super) fn change_view_for_recovering(&mut self) {
        if !self.views.active || self.suspicions.suspects() || !self.may_vote() {
            return;
        }
        // Or a faulty replica could be the primary again before what it has delayed is decided.
        if self.pool.arrived_by(self.views.since).next().is_some() {
            return;
        }
        let (low, view, now) = (self.log.low(), self.view, self.now.mono);
        let has_lasted = now >= self.views.since.after(VIEW_NANOS_MIN);
        let near = View(view.0 + GRANTED_VIEWS);
        let due = self.peers.recovering().find(|(_, peer, (seq, wanted))| {
            let recent = peer.granted_view.is_some_and(|(at, _)| now < at.after(GRANTED_NANOS));
            let within = peer.granted_view.is_some_and(|(_, last)| *wanted <= last);
            let may = has_lasted && (!recent || within) || self.faults.grants_any_view();
            *seq <= low && (view.next()..=near).contains(wanted) && may
        });
        let Some((id, _, (_, wanted))) = due else { return };
        let peer = self.peers.get_mut(id);
        if peer.granted_view.is_none_or(|(_, last)| last < wanted) {
            peer.granted_view = Some((now, wanted));
        }
        self.suspicions.make_way();
    }

    /// Derives the recovery bounds from the STATUS of the others. A STATUS counts once its stable
    /// checkpoint and its view are proven here, so that a faulty replica cannot prolong the
    /// recovery.
    pub(super) fn learn_recovery_bounds(&mut self, from: ReplicaId, status: &Status) {
        let ahead = self.lag.ahead().unwrap_or(Seq(0));
        let proven = self.log.low().max(ahead);
        let Some(recovering) =
            self.recovering.as_mut().filter(|it| it.bounds.is_none() && !it.is_new)
        else {
            return;
        };
        if status.stable > proven || status.view > self.view.next() {
            return;
        }
        recovering.views.insert(from, status.view);
        // They share a correct replica with each earlier quorum, and can reach the bounds alone.
        if recovering.views.len() < self.cluster.quorum() {
            return;
        }
        // This replica has voted at most a window above a checkpoint that was stable at that time,
        // and a correct replica is at most a window above one that is proven. A replica that left
        // its view alone was one view ahead of the others.
        let last = recovering.views.values().copied().max().unwrap_or_default();
        let bounds = (Seq(proven.0 + 2 * self.cluster.window), last.next().next());
        recovering.bounds = Some(bounds);
        // What this replica answered before it lost its disk lies below as well.
        self.start.read_barrier = self.start.read_barrier.max(bounds.0);
        self.outputs.append(Record::Recovery(Recovery::Until(bounds.0, bounds.1)));
    }

    /// Votes again once both bounds are reached.
    pub(super) fn try_finish_recovery(&mut self) {
        let Some((seq, view)) = self.recovering.as_ref().and_then(|recovering| recovering.bounds)
        else {
            return;
        };
        if self.log.low() < seq || self.view < view || !self.views.active {
            return;
        }
        self.recovering = None;
        self.outputs.append(Record::Recovery(Recovery::Done));
        self.vote_for_open();
    }

    fn vote_for_open(&mut self) {
        self.adopt_choice();
        let open: alloc::vec::Vec<Seq> = self.log.iter().map(|(seq, _)| seq).collect();
        open.into_iter().for_each(|seq| self.try_accept(seq));
        self.execute_ready();
    }
}

//! A network scheduler that sees all states and cooperates with the Byzantine replicas, and the
//! check that views stabilize without it.

use std::collections::BTreeMap;

use bftfs_proto::replica::Replica;
use bftfs_proto::types::ReplicaId;

use crate::clock::MILLI;
use crate::dice::Concern;
use crate::invariants::Violation;
use crate::workload::Workload;

use super::{Event, World};

/// The pause between two inspections of the states, in nanoseconds.
const LOOK_NANOS: u64 = 5 * MILLI;
/// How long the messages of a replica are dropped at most if it prepares nothing, in nanoseconds.
const MUTE_NANOS: u64 = 300 * MILLI;
/// How long a replica that prepared something is isolated at most, in nanoseconds: many views.
const CUT_NANOS: u64 = 4_000 * MILLI;
/// Views that a correct replica may leave in the liveness phase.
const UNREST_VIEWS: u64 = 24;

/// The scheduler.
#[derive(Debug, Default)]
pub(super) struct Scheme {
    pub(super) sides_with_liars: bool,
    /// The current victim, until when, and whether it is isolated completely.
    victim: Option<(ReplicaId, u64, bool)>,
    /// Views that each correct replica had left at the end of the safety phase.
    pub(super) left_before: BTreeMap<ReplicaId, u64>,
}

impl<W: Workload> World<W> {
    /// Active in half of the runs with Byzantine replicas.
    pub(super) fn begin_scheme(&mut self) {
        self.scheme.sides_with_liars =
            !self.cast.liars.is_empty() && self.dice.of(Concern::Scheme).bool();
        if self.plot.is_on() {
            self.after(0, Event::Plot);
        } else if self.scheme.sides_with_liars {
            self.after(LOOK_NANOS, Event::Scheme);
        }
    }

    /// Drops all messages of a correct replica until it has prepared something that others have
    /// not, then isolates it while views pass. Or separates two correct replicas: without the
    /// Byzantine ones, neither has a quorum.
    pub(super) fn scheme(&mut self) {
        if !self.rough {
            return;
        }
        let replicas = self.nodes.len();
        match self.scheme.victim {
            None => {
                let mut correct: Vec<ReplicaId> = self.correct().collect();
                self.dice.of(Concern::Scheme).shuffle(&mut correct);
                if let [id, other, ..] = correct[..]
                    && self.dice.of(Concern::Scheme).bool()
                {
                    self.network.part(id, other);
                    self.scheme.victim = Some((id, self.now + MUTE_NANOS, true));
                } else if let Some(id) = correct.pop() {
                    self.network.mute(id, replicas);
                    self.scheme.victim = Some((id, self.now + MUTE_NANOS, false));
                }
            }
            Some((_, until, _)) if until <= self.now => {
                self.heal();
                self.scheme.victim = None;
            }
            Some((id, _, false)) if self.node(id).replica().is_some_and(Replica::is_undecided) => {
                self.network.isolate(id, replicas);
                let until = self.now + self.dice.of(Concern::Scheme).u64(0..CUT_NANOS);
                self.scheme.victim = Some((id, until, true));
            }
            Some(_) => {}
        }
        self.after(LOOK_NANOS, Event::Scheme);
    }

    /// Returns how many views each correct replica has left since it started.
    pub(super) fn views_left(&self) -> BTreeMap<ReplicaId, u64> {
        let up = self.correct().filter_map(|id| Some((id, self.node(id).replica()?)));
        up.map(|(id, replica)| (id, replica.status().view_changes)).collect()
    }

    /// I21 (liveness): views stabilize in the liveness phase. Byzantine replicas can still end
    /// those in which they are primary.
    pub(super) fn judge_unrest(&self) -> Result<(), Violation> {
        if !self.steps.is_multiple_of(64) {
            return Ok(());
        }
        let left = self.views_left().into_iter().find(|(id, left)| {
            *left > self.scheme.left_before.get(id).copied().unwrap_or_default() + UNREST_VIEWS
        });
        match left {
            Some((id, left)) => Err(format!("I21: {id:?} has left {left} views and continues")),
            None => Ok(()),
        }
    }
}

//! The policies of the replicas: they report their level and that they vote, nudge holders, and
//! reclaim.

use bftfs_fs::nudged_delegation;
use bftfs_fs::policy::{PolicyOutput, ReplicaPolicy, TICK_NANOS};
use bftfs_proto::engine::{Input, To};
use bftfs_proto::message::Message;
use bftfs_proto::types::{Principal, ReplicaId};

use crate::clock::MILLI;
use crate::coverage::Branch;
use crate::faults::Sabotage;
use crate::invariants::Violation;
use crate::workload::Workload;

use super::{Event, World};

/// How long replicas of release da18de4 wait for a holder, in nanoseconds.
const EARLY_NANOS: u64 = 5_000 * MILLI;

impl<W: Workload> World<W> {
    /// A replica has started. A Byzantine one reports every holder at once.
    pub(super) fn start_policy(&mut self, id: ReplicaId) {
        if !self.workload.has_policies() {
            return;
        }
        let (node, signer) = (self.node(id), self.node(id).signer().clone());
        let mut policy = ReplicaPolicy::new(node.name(), self.cluster.id, signer, node.level, None);
        if self.cast.liars.contains_key(&id) {
            policy = policy.with_patience(0);
        } else if self.plan.sabotage == Some(Sabotage::ReclaimEarly) {
            policy = policy.with_patience(EARLY_NANOS);
        }
        if let Some(replica) = self.node_mut(id).replica_mut() {
            replica.policy = Some(policy);
        }
        self.after(TICK_NANOS, Event::Policy(id, self.node(id).life()));
    }

    pub(super) fn tick_policy(&mut self, id: ReplicaId, life: u64) -> Result<(), Violation> {
        let (now, is_due) = (self.clock(id), self.node(id).life() == life);
        let Some(replica) = self.node_mut(id).replica_mut().filter(|_| is_due) else {
            return Ok(());
        };
        let (outputs, me) = (replica.tick(now), replica.own_client());
        self.after(TICK_NANOS, Event::Policy(id, life));
        let others = self.cluster.ids().filter(|other| *other != self.node(id).name());
        let trip = 2 * self.plan.delay + self.sites.as_ref().map_or(0, |sites| sites.trip_nanos);
        let round_trips = others.map(|other| (other, trip)).collect();
        self.input(id, Input::RoundTrips(round_trips))?;
        for output in outputs {
            match output {
                PolicyOutput::Submit(report) => {
                    self.note_issued(&report);
                    self.input(id, Input::Message(me, *report))?;
                }
                PolicyOutput::Nudge(client, nudge) => {
                    if let Message::Nudge(_, about) = &*nudge
                        && nudged_delegation(about).is_some()
                    {
                        self.reach_by(id, Branch::Wanted);
                    }
                    self.send_from(id, To::One(Principal::Client(client)), &nudge);
                }
                PolicyOutput::Reclaims(..) => self.reach_by(id, Branch::Reclaim),
                PolicyOutput::DiskChanged(_) => {}
            }
        }
        Ok(())
    }
}

//! Processing time: a replica handles one input at a time, and others wait.

use std::collections::VecDeque;

use bftfs_proto::types::{Principal, ReplicaId};

use crate::clock::MILLI;
use crate::dice::Concern;
use crate::signatures;
use crate::workload::Workload;

use super::node::Node;
use super::{Event, World};

/// Time to process any input, in nanoseconds.
const INPUT_NANOS: u64 = 10_000;
/// Time to verify a signature, in nanoseconds.
const SIGNATURE_NANOS: u64 = 40_000;
/// Time to send or receive a KiB, in nanoseconds.
const KIB_NANOS: u64 = 1_500;
/// Pause until a frame is offered again to a replica that accepts no input, in nanoseconds.
const BACKLOG_RETRY_NANOS: u64 = 5 * MILLI;

/// The waiting inputs of a replica.
#[derive(Debug, Default)]
pub(super) struct InputQueue {
    busy: bool,
    waiting: VecDeque<Event>,
}

impl InputQueue {
    /// Drops all inputs after a crash.
    pub(super) fn clear(&mut self) {
        self.waiting.clear();
    }
}

impl<W: Workload> World<W> {
    /// Returns the event to handle now: `event`, unless its replica is busy, in which case the
    /// event waits. When the replica becomes free, that is the event that has waited longest.
    pub(super) fn next_input(&mut self, event: Event) -> Option<Event> {
        if let Event::Free(id) = event {
            let inputs = &mut self.node_mut(id).inputs;
            let next = inputs.waiting.pop_front();
            inputs.busy = next.is_some();
            return next;
        }
        let to = event.replica().filter(|_| self.plan.work_takes_time);
        match to.map(|id| &mut self.node_mut(id).inputs) {
            Some(inputs) if inputs.busy => {
                inputs.waiting.push_back(event);
                None
            }
            Some(_) | None => Some(event),
        }
    }

    /// Returns when a replica on an overloaded machine can handle the event.
    pub(super) fn waits_to_run(&mut self, event: &Event) -> Option<u64> {
        let id = event.replica().filter(|_| self.choices.starved && self.rough)?;
        self.nodes[id.0 as usize].waits_to_run(self.now, self.dice.of(Concern::Cpu(id)))
    }

    /// Returns when to try again if the event is a message to a replica that receives nothing,
    /// because too many of its checkpoints are being written.
    pub(super) fn waits_for_disk(&self, event: &Event) -> Option<u64> {
        let Event::Frame { to: Principal::Replica(id), .. } = event else { return None };
        let backlogged = self.nodes.get(id.0 as usize).is_some_and(Node::is_backlogged);
        backlogged.then_some(self.now + BACKLOG_RETRY_NANOS)
    }

    /// Handles an input at `later`, not now. If it had waited for its replica, the next one is
    /// due.
    pub(super) fn postpone(&mut self, event: Event, later: u64) {
        if let Some(id) = event.replica().filter(|id| self.node_mut(*id).inputs.busy) {
            self.after(0, Event::Free(id));
        }
        self.after(later - self.now, event);
    }

    /// Keeps a replica busy for the time that the last input takes.
    pub(super) fn charge_work(&mut self, id: Option<ReplicaId>) {
        let checks = signatures::take_checks();
        let bytes = std::mem::take(&mut self.bytes_handled);
        let Some(id) = id.filter(|_| self.plan.work_takes_time) else { return };
        let took = INPUT_NANOS + checks * SIGNATURE_NANOS + bytes * KIB_NANOS / 1024;
        self.node_mut(id).inputs.busy = true;
        self.after(took, Event::Free(id));
    }
}

//! Shows the checkers what each correct replica hears from clients, and what it tells them.

use bftfs_proto::engine::Input;
use bftfs_proto::message::{Message, Reply};
use bftfs_proto::types::{Mono, Principal, ReplicaId, Seq};

use crate::invariants::Violation;
use crate::workload::Workload;

use super::{Event, World};

impl<W: Workload> World<W> {
    /// A machine is about to start.
    pub(super) fn note_start(&mut self, id: ReplicaId) {
        // Later on, the successor cannot know what a machine promises that has missed its end.
        let is_first = self.node(id).life() == 0;
        let is_former = |other: &ReplicaId| self.node(*other).name() == self.node(id).name();
        let former = (0..id.0).map(ReplicaId).filter(|other| is_first && is_former(other));
        let former: Vec<ReplicaId> = former.collect();
        self.history.starts(id, &former, self.now);
    }

    /// A replica is about to handle an input. If that is a fast read which it must refuse, returns
    /// the violation that an answer would be.
    pub(super) fn note_question(&mut self, id: ReplicaId, input: &Input) -> Result<(), Violation> {
        let Input::Message(from @ Principal::Client(client), message) = input else {
            return Ok(());
        };
        let replica = self.nodes[id.0 as usize].replica().filter(|_| self.is_correct(id));
        let Some(replica) = replica else { return Ok(()) };
        if let Message::Read(read) = &**message {
            self.history.asked(id, *client, read, replica.executed());
            self.history.reads(id, read.session, read.number, replica.reached());
            // The record of a session never changes, so it cannot be stale. I24 judges it.
            let is_inquiry = read.operation.is_empty();
            return if is_inquiry { Ok(()) } else { self.history.may_read(id, replica) };
        }
        if let Message::Dropped(session, number) = **message {
            self.history.dropped(id, session, number);
        } else if let Message::Renew(session, wanted) = **message
            && !self.is_rogue(*from)
        {
            self.history.wants_lease(id, session, wanted, self.now);
        }
        Ok(())
    }

    /// The state of a replica has gone back. A late copy of a read arrives before it has moved on.
    pub(super) fn repeat_last_read(&mut self, id: ReplicaId) {
        if let Some((from, bytes)) = self.node(id).last_read.clone() {
            self.after(0, Event::Frame { from, to: Principal::Replica(id), bytes });
        }
    }

    /// A correct replica sends a message.
    pub(super) fn judge_duties(&mut self, id: ReplicaId, sent: &Message) -> Result<(), Violation> {
        if let Message::Reply(reply) = sent {
            self.judge_reply(id, reply)?;
        } else if let Message::Renewed(session, lease) = sent {
            self.history.grants(id, *session, *lease, self.now)?;
        } else if let Message::Recall(session, number, objects) = sent {
            self.history.recalls(id, *session, *number, objects);
        }
        Ok(())
    }

    fn judge_reply(&mut self, id: ReplicaId, reply: &Reply) -> Result<(), Violation> {
        let (node, now) = (&self.nodes[id.0 as usize], self.now);
        let Some(replica) = node.replica() else { return Ok(()) };
        let settled = replica.executed();
        let is_decided = |seq| seq <= settled || replica.decided(seq).is_some();
        self.history.answer_has_vote(id, &reply.basis, node.disk(), is_decided)?;
        self.history.answers(id, reply, (self.joined(id), settled))?;
        self.history.keeps_leases(id, now, |session| replica.has_lease(session, Mono(now)))?;
        self.history.keeps_promises(id, reply, now)
    }

    /// The checkpoint with which a machine became a member.
    fn joined(&self, id: ReplicaId) -> Seq {
        let mut epochs = 0..=self.cluster.members.generation;
        let first = epochs.find(|epoch| self.machines.of(*epoch).contains(&id));
        first.and_then(|epoch| self.history.begun(epoch)).unwrap_or_default()
    }
}

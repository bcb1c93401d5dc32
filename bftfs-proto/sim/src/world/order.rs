//! Reconstructs the decided order from the disks.

use bftfs_proto::message::Batch;
use bftfs_proto::types::{ClientId, Seq};

use super::World;
use crate::invariants::Violation;
use crate::order::Order;
use crate::workload::Workload;

impl<W: Workload> World<W> {
    /// Returns the order of all decisions. Every executed batch is on a disk with its bodies, by
    /// its digest.
    pub(super) fn order(&self, last: Seq) -> Result<Order, Violation> {
        let rogues = (1..=self.cast.rogues).map(|i| ClientId(self.plan.clients + i));
        let mut order = Order::new(self.cluster.session_nanos);
        order.strangers.extend(rogues);
        let null = Batch::null().digest(&self.cluster.id);
        let mut decided = Vec::new();
        for seq in (1..=last.0).map(Seq) {
            let digest = self.history.decided(seq).or_else(|| self.alone(seq));
            let Some(digest) = digest else {
                return Err(format!("I5: no replica knows the decision for {seq:?}"));
            };
            decided.push(digest);
            let at = self.history.decided_at(seq).unwrap_or(self.now);
            let mut disks = self.correct().map(|id| self.node(id).disk());
            match disks.find_map(|disk| disk.batch(&digest)) {
                Some((batch, requests)) => order.append(batch, requests, at),
                None if digest == null => order.append(&Batch::null(), &[], at),
                None => return Err(format!("I5: no replica has the batch decided for {seq:?}")),
            }
        }
        self.history.beliefs_are_decided(&decided)?;
        Ok(order)
    }

    /// A cluster of one decides by writing to its disk and discards the decision at once, because
    /// its checkpoints are stable immediately.
    fn alone(&self, seq: Seq) -> Option<bftfs_proto::Digest> {
        let [node] = &self.nodes[..] else { return None };
        node.disk().accepted(seq)
    }
}

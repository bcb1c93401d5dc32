//! Pages on demand and cold blocks.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use bftfs_host::HostedService;
use bftfs_proto::Digest;
use bftfs_proto::engine::Input;
use bftfs_proto::message::Read;
use bftfs_proto::replica::Replica;
use bftfs_proto::service::Service;
use bftfs_proto::types::{ClientId, Now, ReplicaId, Seq};
use bftfs_state::OpenError;
use bftfs_state_memory::GaveUp;

use crate::clock::MILLI;
use crate::coverage::Branch;
use crate::dice::Concern;
use crate::faults::Faulty;
use crate::invariants::Violation;
use crate::workload::Workload;

use super::node::Node;
use super::{Event, World};

/// A replica draws one of these at each start, in bytes.
const PAGE_BUDGETS: [Option<u64>; 5] = [None, Some(0), Some(0), Some(0), Some(16 << 10)];
/// A tree whose keys take more memory has several pages, in bytes.
const PAGES_BYTES: u64 = 6 << 10;
/// The longest read of a cold block is one of these, in nanoseconds. Without faults, the first.
const READ_NANOS: [u64; 4] = [2 * MILLI, 2 * MILLI, 30 * MILLI, 600 * MILLI];
/// The time that a replica takes to restart itself, in nanoseconds.
const RESTART_NANOS: u64 = 20 * MILLI;

/// The parked reads of a replica before an input, and the state from which that may answer them.
pub(super) struct Parked {
    reads: Vec<(ClientId, Read)>,
    executed: Seq,
    reached: Seq,
}

impl Parked {
    pub(super) fn of<S: Service>(replica: &Replica<S>) -> Self {
        let reads = replica.parked_reads().map(|(client, read)| (client, read.clone())).collect();
        Self { reads, executed: replica.executed(), reached: replica.reached() }
    }
}

impl<S: HostedService + Clone> Node<S> {
    /// Runs code of the replica. Unlike checkers, it meets damaged and cold blocks. If it gives up
    /// on a page, the machine crashes.
    pub(super) fn run<T>(&mut self, code: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.disk().blocks().set_inspected(false);
        let ended = catch_unwind(AssertUnwindSafe(|| code(self)));
        self.disk().blocks().set_inspected(true);
        match ended {
            Ok(result) => Some(result),
            Err(panic) => {
                let Some(&GaveUp(OpenError::Missing(page))) = panic.downcast_ref() else {
                    resume_unwind(panic)
                };
                let cluster = self.file().id;
                self.crash(&cluster, 0, false);
                self.disk_mut().unreadable = Some(page);
                None
            }
        }
    }

    pub(super) fn handle(&mut self, now: Now, input: Input) {
        self.run(|node| {
            if let Some(replica) = node.replica_mut() {
                replica.handle(now, input);
            }
        });
    }
}

impl<W: Workload> World<W> {
    pub(super) fn choose_page_budget(&mut self, id: ReplicaId) {
        let budget = self.dice.of(Concern::Storage(id)).choice(PAGE_BUDGETS).flatten();
        self.node(id).disk().blocks().set_page_budget(budget);
    }

    pub(super) fn restart_if_given_up(&mut self, id: ReplicaId) {
        if self.node(id).disk().unreadable.is_some() {
            self.counts.crashes += 1;
            self.reach_by(id, Branch::GaveUp);
            self.after(RESTART_NANOS, Event::Restart(id));
        }
    }

    /// A checkpoint is stored. Three of four machines have slow storage, except on sites.
    pub(super) fn chill(&mut self, id: ReplicaId) {
        let node = &self.nodes[id.0 as usize];
        let has_bucket = self.dice.at(Concern::Storage(id), 1).u8(0..4) > 0;
        let tree = node.replica().map(Replica::tree);
        let is_paged = tree.is_some_and(|tree| tree.is_paged() && tree.memory() > PAGES_BYTES);
        if has_bucket && self.sites.is_none() && !node.replica().is_some_and(Replica::awaits_block)
        {
            node.disk().chill(self.dice.of(Concern::Storage(id)));
        }
        if is_paged {
            self.reach_by(id, Branch::Paged);
        }
    }

    /// A faulty disk may damage what the next input reads. Other damage seldom hits a page in use.
    pub(super) fn trouble_reads(&mut self, id: ReplicaId) {
        if self.cast.faulty.get(&id) == Some(&Faulty::Disk) {
            let rots = self.rough && self.dice.of(Concern::Storage(id)).u8(0..3) == 0;
            self.node(id).disk().blocks().damage_next_read(rots);
        }
    }

    fn are_buckets_troubled(&self) -> bool {
        self.rough && !self.is_undisturbed()
    }

    pub(super) fn start_reads(&mut self, id: ReplicaId) {
        for digest in self.node(id).disk().blocks().take_reads() {
            let kinds = if self.are_buckets_troubled() { READ_NANOS.len() } else { 1 };
            let rng = self.dice.of(Concern::Storage(id));
            let most = READ_NANOS[rng.usize(0..kinds)];
            let takes = rng.u64(1..=most);
            self.after_disk(takes, Event::Arrived(id, self.node(id).life(), digest));
        }
    }

    pub(super) fn on_arrived(
        &mut self,
        id: ReplicaId,
        life: u64,
        digest: Digest,
    ) -> Result<(), Violation> {
        let fails = self.are_buckets_troubled() && self.dice.of(Concern::Storage(id)).u8(0..4) == 0;
        let node = self.node(id);
        let Some(replica) = node.replica().filter(|_| node.life() == life) else { return Ok(()) };
        node.disk().blocks().end_read(&digest, !fails);
        let branches = [
            replica.awaits_block().then_some(Branch::ColdBatch),
            replica.parked_reads().next().map(|_| Branch::ColdRead),
            fails.then_some(Branch::ColdFailure),
        ];
        branches.into_iter().flatten().for_each(|branch| self.reach_by(id, branch));
        self.input(id, Input::Arrived(digest))
    }

    /// For the checkers, a read that is no longer parked has arrived again.
    pub(super) fn note_resumed(&mut self, id: ReplicaId, before: Parked) {
        let replica = self.nodes[id.0 as usize].replica().filter(|_| self.is_correct(id));
        let Some(replica) = replica else { return };
        for (client, read) in before.reads {
            if replica.parked_reads().all(|parked| parked != (client, &read)) {
                // The same block may first let batches be executed.
                for executed in [before.executed, replica.executed()] {
                    self.history.asked(id, client, &read, executed);
                }
                self.history.reads(id, read.session, read.number, before.reached);
            }
        }
    }
}

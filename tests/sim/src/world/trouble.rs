//! Troubles of the network, and of individual replicas with their disks and clocks.

use bftfs_proto::engine::Input;
use bftfs_proto::types::{ClientId, ReplicaId};
use fastrand::Rng;

use super::{Event, World};
use crate::clock::{MILLI, SimClock};
use crate::coverage::Branch;
use crate::dice::Concern;
use crate::disk::Defect;
use crate::faults::Faulty;
use crate::invariants::Violation;
use crate::workload::Workload;

/// How long a primary is not heard at most, in nanoseconds: some view timeouts.
const UNHEARD_NANOS: u64 = 2_000_000_000;

impl<W: Workload> World<W> {
    pub(super) fn partition(&mut self) {
        if self.rough {
            let replicas = self.nodes.len();
            let rng = &mut self.dice.at(Concern::Partitions, self.now);
            let lasts = rng.u64(0..=self.plan.partition_mean);
            if rng.bool() {
                self.network.partition(rng, replicas);
            } else {
                self.network.scatter(rng, replicas);
            }
            if rng.u8(0..3) == 0 {
                let client = self.address_of(ClientId(rng.u32(1..=self.plan.clients)));
                self.network.strand(rng, client, replicas);
            }
            self.after(lasts, Event::Heal);
            self.after(lasts + self.plan.partition_mean, Event::Partition);
        }
    }

    /// A correct primary is about to propose on the fast path. Sometimes nobody hears it from then
    /// on: it alone answers for the batch, and must undo it. Partitions seldom hit that moment.
    pub(super) fn trouble_fast_proposal(&mut self, id: ReplicaId) {
        let rng = &mut self.dice.at(Concern::Partitions, self.now);
        if self.rough && !self.is_undisturbed() && rng.u8(0..8) == 0 {
            self.network.mute(id, self.nodes.len());
            self.after(rng.u64(0..=UNHEARD_NANOS), Event::Heal);
        }
    }

    pub(super) fn schedule_trouble(&mut self, id: ReplicaId) {
        if self.plan.trouble_mean > 0 {
            let at = self.dice.of(Concern::Troubles(id)).u64(0..=2 * self.plan.trouble_mean);
            self.after(at, Event::Trouble(id));
        }
    }

    /// Something goes wrong with a replica's disk or clock. Damage and wrong clocks affect only
    /// faulty replicas; full disks and clock adjustments affect all.
    pub(super) fn trouble(&mut self, id: ReplicaId) -> Result<(), Violation> {
        if !self.rough || !self.node(id).is_on {
            return Ok(());
        }
        self.counts.troubles += 1;
        self.schedule_trouble(id);
        let rng = &mut self.dice.at(Concern::Troubles(id), self.now);
        match (self.cast.faulty.get(&id), rng.u8(0..3)) {
            (Some(Faulty::Disk), 0 | 1) => return self.damage(id, rng),
            (Some(Faulty::Clock), _) => {
                let clock = SimClock::wild(rng);
                self.node_mut(id).set_clock(clock);
            }
            (_, 0) => self.node_mut(id).disk_mut().full = true,
            _ => {
                let clock = SimClock::tame(rng, self.plan.skew);
                self.node_mut(id).set_clock(clock);
            }
        }
        Ok(())
    }

    /// Damages the contents of a disk. The replica usually restarts soon and detects the damage
    /// then; it detects a damaged block by a scrub or when it needs the block.
    fn damage(&mut self, id: ReplicaId, rng: &mut Rng) -> Result<(), Violation> {
        let all = [
            Defect::Record,
            Defect::Misdirected,
            Defect::Block,
            Defect::Value,
            Defect::Superblock,
            Defect::All,
        ];
        let defect = match all[rng.usize(0..all.len())] {
            Defect::Record if rng.bool() => Defect::Tail,
            Defect::Misdirected if rng.bool() => Defect::Segment,
            defect => defect,
        };
        let node = &mut self.nodes[id.0 as usize];
        let block = node.disk_mut().damage(self.dice.of(Concern::Damage(id)), defect);
        if rng.u8(0..4) > if defect == Defect::Value { 2 } else { 0 } {
            let at = rng.u64(0..300 * MILLI);
            self.after(at, Event::Crash(id));
        }
        match block.filter(|_| rng.bool()) {
            Some(block) => self.input(id, Input::Damaged(block)),
            None => Ok(()),
        }
    }

    /// Every correct replica scrubs its store and restores damaged blocks.
    pub(super) fn scrub(&mut self) -> Result<(), Violation> {
        for id in self.correct().collect::<Vec<_>>() {
            for block in self.node(id).damaged_values() {
                self.input(id, Input::Damaged(block))?;
            }
        }
        Ok(())
    }

    /// A replica with a damaged disk stays down, or its operator restarts it with an empty one
    /// (`docs/protocol.md`, recovery without state).
    pub(super) fn on_damaged(&mut self, id: ReplicaId) {
        self.counts.damaged += 1;
        let mut rng = self.dice.at(Concern::Outage(id), self.now);
        if rng.u8(0..3) > 0 {
            let at = rng.u64(0..3_000 * MILLI);
            self.after(at, Event::Wipe(id));
        }
    }

    pub(super) fn wipe(&mut self, id: ReplicaId) -> Result<(), Violation> {
        self.counts.wiped += 1;
        self.node_mut(id).wipe();
        if self.node(id).is_down() { self.start(id) } else { Ok(()) }
    }

    /// A replica that cannot write its records stops; the operator frees space and restarts it. The
    /// records may still be in the page cache, and only there.
    pub(super) fn stops_for_room(&mut self, id: ReplicaId, life: u64) -> bool {
        if life != self.node(id).life() || !self.node(id).disk().full || self.is_parting(id) {
            return false;
        }
        self.node_mut(id).fail_sync();
        self.counts.stops += 1;
        self.reach_by(id, Branch::FullDisk);
        let down = self.dice.at(Concern::Outage(id), self.now).u64(0..=self.plan.down_max);
        self.after(down, Event::Restart(id));
        true
    }

    /// Frees space on all disks.
    pub(super) fn make_room(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.disk_mut().full = false);
    }
}

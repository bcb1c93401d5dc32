//! A running replica, with all that decides what it is told and what leaves it.
//!
//! After any inputs, a driver calls these in this order:
//!
//! 1. [`ReplicaHost::collect`] moves the outputs of the core to the outbox.
//! 2. [`ReplicaHost::take_records`] gives the next write of the journal, whose end the driver
//!    reports with [`ReplicaHost::on_durable`].
//! 3. [`ReplicaHost::follow_members`] tells when the links must accept other replicas.
//! 4. [`ReplicaHost::release`] gives what no crash can contradict any more.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem;
use core::ops::Deref;

use bftfs_fs::DiskSpace;
use bftfs_fs::policy::{DiskReport, PolicyOutput, ReplicaPolicy};
use bftfs_proto::engine::{Input, Outbox, Output, Record, Recovery, Release, To};
use bftfs_proto::message::{Data, Message};
use bftfs_proto::replica::{Replica, Setup};
use bftfs_proto::types::{Lsn, Mono, Now, Principal, ReplicaId, Seq};

use crate::certifier::Certifier;
use crate::origin::Origins;
use crate::parting::Parting;
use crate::recovery::{Injected, RecoveryError, Remains};
use crate::service::HostedService;
use crate::store::{HostStore, UnlimitedStore};
use crate::unstored::Unstored;

/// Number of checkpoints in progress above which no messages are taken: the disk is too slow.
const STORING_MAX: usize = 3;
/// How long a primary that stops waits for the next view.
const HANDOVER_NANOS: u64 = 300_000_000;
/// Interval at which the repair of blocks is tried again that no replica has sent.
const REPAIR_AGAIN_NANOS: u64 = 20_000_000_000;

/// All that a host needs besides the contents of its disk.
#[derive(Debug)]
pub struct HostSetup<S> {
    /// The replica's cluster, key and blocks.
    pub setup: Setup,
    /// What it replicates.
    pub service: S,
    /// The store that has those blocks.
    pub store: Box<dyn HostStore>,
    /// None outside of tests.
    pub injected: Injected,
}

impl<S> HostSetup<S> {
    /// For a correct replica on a disk without a size.
    pub fn new(setup: Setup, service: S) -> Self {
        Self { setup, service, store: Box::new(UnlimitedStore), injected: Injected::default() }
    }
}

/// One run of a replica. Anybody can look at the [`Replica`] through it, but only it gives inputs.
#[derive(Debug)]
pub struct ReplicaHost<S> {
    me: ReplicaId,
    replica: Replica<S>,
    store: Box<dyn HostStore>,
    outbox: Outbox,
    /// Whether the journal is busy with the last records taken.
    is_writing: bool,
    unstored: Unstored,
    /// The registry of clients whose keys the core has, and the batch after which that was checked.
    registry_version: u64,
    registry_seen_at: Option<Seq>,
    /// The generation of the members that the links know.
    linked_generation: u64,
    stopping_since: Option<Mono>,
    next_repairs: Mono,
    /// Reports the level, the disk and overdue mounts. The driver sets it after the start.
    pub policy: Option<ReplicaPolicy>,
    /// Leads the cluster to the checkpoints that backups want.
    pub certifier: Certifier,
    /// The states with which the replicas began.
    pub origins: Origins,
    /// Tells when a replica stops that has lost its place.
    pub parting: Parting,
}

impl<S> Deref for ReplicaHost<S> {
    type Target = Replica<S>;

    fn deref(&self) -> &Replica<S> {
        &self.replica
    }
}

impl<S: HostedService> ReplicaHost<S> {
    /// Recovers a replica from what its disk has.
    ///
    /// # Errors
    /// If it must not run with that.
    pub fn start(
        with: HostSetup<S>,
        mut remains: Remains,
        now: Now,
    ) -> Result<Self, RecoveryError> {
        let HostSetup { setup, service, store, injected } = with;
        let loaded = remains.load(&setup, &service, &*store)?;
        if loaded.is_none() && !(cfg!(feature = "faults") && injected.replays_stored) {
            remains.drop_stored_batches();
        }
        let mut unstored = Unstored::new(store.segment_bytes());
        unstored.add_records(&remains.records);
        let mut host = Self {
            me: setup.me,
            certifier: Certifier::new(&setup),
            origins: Origins::new(&setup.cluster.id, loaded.as_ref().map(|loaded| loaded.root)),
            replica: remains.replay(setup, service, now, loaded, &*store, &injected.core)?,
            store,
            outbox: Outbox::default(),
            is_writing: false,
            unstored,
            registry_version: 0,
            registry_seen_at: None,
            // The cluster file may be older than the state.
            linked_generation: 0,
            stopping_since: None,
            next_repairs: now.mono,
            policy: None,
            parting: Parting::default(),
        };
        host.follow_registry(now);
        Ok(host)
    }

    /// The same for a replica whose key may have voted with another disk. It does not vote before
    /// [`Self::end_novelty`].
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_new(
        with: HostSetup<S>,
        mut remains: Remains,
        now: Now,
    ) -> Result<Self, RecoveryError> {
        remains.records.push(Record::Recovery(Recovery::Begun));
        let mut host = Self::start(with, remains, now)?;
        host.replica.suspend_recovery();
        Ok(host)
    }

    /// Lets a new replica vote at once, or after a recovery if its key `is_used`.
    pub fn end_novelty(&mut self, is_used: bool) {
        if is_used {
            return self.replica.begin_to_recover();
        }
        // It has promised nothing, but a machine that it replaces may have.
        if self.members().generation == 0 && self.stable() == Seq(0) {
            self.replica.forget_earlier_promises();
        }
        self.replica.begin_to_vote();
    }

    /// The replica as its own client, which no link reaches.
    pub fn own_client(&self) -> Principal {
        Principal::Client(self.me.as_client())
    }

    /// Messages wait while the disk is too slow or full, and until the links know the present
    /// members: the core would take what a former machine has sent for a message of its successor.
    pub fn takes_messages(&self) -> bool {
        self.unstored.checkpoints() <= STORING_MAX
            && !self.store.awaits_room()
            && self.linked_generation == self.members().generation
    }

    /// Gives the replica an input.
    pub fn handle(&mut self, now: Now, input: Input) {
        match &input {
            Input::Message(_, message) if self.origins.hear(message) => return,
            Input::Message(_, message) if self.ignores(message) => return,
            Input::CheckpointDurable(_) => self.unstored.end_checkpoint(),
            Input::Stop => self.stopping_since = Some(now.mono),
            _ => {}
        }
        let executed = self.executed();
        self.replica.handle(now, input);
        self.serve_batch(executed);
        self.follow_registry(now);
        self.certifier.watch(&self.replica);
    }

    /// Whether a message is dropped, as the network might have done.
    fn ignores(&self, message: &Message) -> bool {
        if matches!(message, Message::PrePrepare(_) | Message::Data(Data::Batch(..))) {
            return self.origins.is_unknown_to(&self.replica);
        }
        let Message::Data(Data::Block(digest, bytes)) = message else { return false };
        !self.awaits_block() && !self.store.has_room_for(digest, bytes.len())
    }

    /// Tells the store which cold blocks execution waits for, after the core has run.
    fn serve_batch(&self, executed_before: Seq) {
        if !self.awaits_block() || self.executed() != executed_before {
            self.store.release_arrived();
        }
        self.store.hurry_missed(&|block| self.awaits(block));
    }

    /// Gives the core the keys of the clients that administrators have admitted. A fetched state
    /// may have an older registry, so any difference counts.
    fn follow_registry(&mut self, now: Now) {
        // Only execution changes the state, and most inputs are votes.
        let executed = self.executed();
        if self.registry_seen_at.replace(executed) == Some(executed) {
            return;
        }
        let version = S::registry_version(self.tree());
        if mem::replace(&mut self.registry_version, version) != version {
            for (client, key) in S::client_keys(self.tree()) {
                self.replica.handle(now, Input::Client(client, key));
            }
        }
    }

    /// When this changes, the links must follow the registry of clients.
    pub fn registry_version(&self) -> u64 {
        self.registry_version
    }

    /// Moves the outputs of the core to the outbox. Checkers can `observe` each one before.
    pub fn collect(&mut self, mut observe: impl FnMut(&Self, &Output)) {
        let executed = self.executed();
        while let Some(output) = self.replica.poll_output() {
            observe(self, &output);
            self.outbox.push(output);
        }
        // A primary proposes when it is polled, and a single one then executes.
        self.serve_batch(executed);
    }

    /// The records to write next, and the number of the last one. While one group is being written,
    /// the next one grows.
    pub fn take_records(&mut self) -> Option<(Vec<Record>, Lsn)> {
        if self.is_writing {
            return None;
        }
        let (records, last) = self.outbox.take_records();
        self.unstored.add_records(&records);
        self.is_writing = !records.is_empty();
        self.is_writing.then_some((records, last))
    }

    /// The journal has made the records up to this one durable.
    pub fn on_durable(&mut self, last: Lsn) {
        self.outbox.durable(last);
        self.is_writing = false;
    }

    /// Tells how many records there are, and how many are durable.
    pub fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    /// Returns true once when the links must follow other members. Neither a refusal nor the
    /// cluster file may tell of members whose proof a crash can lose.
    pub fn follow_members(&mut self, now: Mono) -> bool {
        let generation = self.members().generation;
        if generation == self.linked_generation || self.outbox.durable_to() < self.outbox.appended()
        {
            return false;
        }
        self.linked_generation = generation;
        if self.is_replaced() {
            self.parting.begin(now);
        } else {
            self.parting.forget_refusals();
        }
        true
    }

    /// The outputs that the driver must carry out now. Messages to [`Self::own_client`] are
    /// delivered already.
    pub fn release(&mut self) -> Vec<Release> {
        let released = self.outbox.release();
        for release in &released {
            match release {
                Release::Send(To::One(to), message) if *to == self.own_client() => {
                    self.policy.iter_mut().for_each(|policy| policy.on_reply(message));
                    self.certifier.on_reply(message);
                }
                Release::Checkpoint(snapshots) => {
                    let [_, files] = &snapshots.trees;
                    self.unstored.begin_checkpoint(files.tree());
                }
                _ => {}
            }
        }
        released
    }

    /// Runs the policy and the certifier. Due every [`bftfs_fs::policy::TICK_NANOS`].
    pub fn tick(&mut self, now: Now) -> Vec<PolicyOutput> {
        let mut outputs = self.follow_policy(now);
        outputs.extend(self.serve_backups(now));
        outputs
    }

    /// Whether [`Self::follow_policy`] is due before the next input, because much was written.
    pub fn needs_measuring(&self) -> bool {
        self.unstored.needs_measuring(self.tree())
    }

    /// Tells others what only this replica can: how its disk is, and which mounts it misses.
    pub fn follow_policy(&mut self, now: Now) -> Vec<PolicyOutput> {
        let unstored_bytes = self.unstored.measure(self.replica.tree());
        // The replica must not report that it votes from its former address, nor miss mounts whose
        // messages it does not take.
        let is_silent = self.parting.has_begun() || self.store.awaits_room();
        let Some(policy) = self.policy.as_mut().filter(|_| !is_silent) else { return Vec::new() };
        policy.set_local_bytes(self.store.local_bytes());
        policy.set_has_damage(self.store.has_damage());
        policy.set_settle_nanos(self.store.settle_nanos());
        let outputs = policy.tick(now, &self.replica, self.store.measure(unstored_bytes));
        // Writes that are refused fill the journal too.
        if policy.disk().space == DiskSpace::Scarce && self.unstored.has_long_journal() {
            self.certifier.hasten(self.replica.executed());
        }
        self.certifier.follow_reads(&self.replica, now.mono);
        self.store.set_demand(policy.disk(), self.unstored.block_bytes());
        outputs
    }

    /// The next request of the certifier. Due between ticks if [`Certifier::is_due`].
    pub fn serve_backups(&mut self, now: Now) -> Option<PolicyOutput> {
        self.certifier.next(&self.replica, now.wall).map(Box::new).map(PolicyOutput::Submit)
    }

    /// Has the store report its damage again from time to time, since the core gives a repair up
    /// after some seconds. Due with each tick at which no report waits.
    pub fn repeat_repairs(&mut self, now: Mono) {
        if now >= self.next_repairs {
            self.next_repairs = now.after(REPAIR_AGAIN_NANOS);
            self.store.repeat_repairs();
        }
    }

    /// What follows from the last measurement of the disk.
    pub fn disk(&self) -> DiskReport {
        self.policy.as_ref().map(ReplicaPolicy::disk).unwrap_or_default()
    }

    /// Whether the replica was given [`Input::Stop`].
    pub fn is_stopping(&self) -> bool {
        self.stopping_since.is_some()
    }

    /// Whether its process may end now. It does not wait long for others, which may be stopped too.
    /// A replica that has diverged sends nothing, so it has nothing to hand over.
    pub fn may_stop(&self, now: Mono) -> bool {
        self.stopping_since.is_some_and(|since| {
            let has_waited = now >= since.after(HANDOVER_NANOS);
            self.is_diverged() || self.is_ready_to_stop() || has_waited && self.are_promises_over()
        })
    }
}

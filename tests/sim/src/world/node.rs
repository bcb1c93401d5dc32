//! A replica with its disk, its outbox and its clock.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bftfs_host::{HostSetup, HostedService, Injected, RecoveryError, ReplicaHost};
use bftfs_proto::Digest;
use bftfs_proto::auth::{PublicKey, Signer};
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::{Output, Record, Recovery, Release, Snapshots, To};
use bftfs_proto::level::LEVEL_MIN;
use bftfs_proto::members::Members;
use bftfs_proto::message::{Batch, Message, NewView, Reply, Request};
use bftfs_proto::replica::{Contradiction, Fault, Replica, Setup};
use bftfs_proto::types::{ClientId, Lsn, Mono, Now, Principal, ReplicaId, Seq, Wall};
use bftfs_state_memory::Memory;
use fastrand::Rng;

use crate::clock::{MILLI, SimClock};
use crate::coverage::Branch;
use crate::disk::ModelDisk;
use crate::invariants::Said;
use crate::workload::Admission;

use super::work::InputQueue;

/// The longest time that a replica waits for the CPU of an overloaded machine, in nanoseconds.
const STARVED_NANOS: u64 = 250 * MILLI;
/// How long it then runs, in nanoseconds.
const SLICE_NANOS: u64 = 3 * MILLI;

/// An action of a replica that is checked once it is durable.
#[derive(Clone, Debug)]
pub(super) enum Effect {
    /// It regards this batch as decided for a sequence number.
    Decided(Seq, Digest),
    /// Its state has this digest after a sequence number.
    Reached(Seq, Digest),
    /// It entered a view.
    Entered(NewView),
    /// It answered a client.
    Said(Said),
}

/// An action that a replica's outputs show.
#[derive(Debug)]
pub(super) enum Recorded {
    /// It accepted a batch.
    Accepted(AcceptedBatch),
    /// It prepared or executed this sequence number.
    Passed(Seq),
    Reached(Branch),
    Said(Said),
}

/// A batch that a replica accepted.
#[derive(Debug)]
pub(super) struct AcceptedBatch {
    pub(super) seq: Seq,
    pub(super) digest: Digest,
    pub(super) time: Wall,
    pub(super) requests: Vec<Digest>,
    /// Total size of the bodies.
    pub(super) bytes: usize,
}

impl AcceptedBatch {
    fn new(cluster: &Digest, seq: Seq, batch: &Batch, bodies: &[Request]) -> Self {
        let (digest, time) = (batch.digest(cluster), batch.time);
        let (requests, bytes) = (batch.requests.clone(), bodies.iter().map(Request::bytes).sum());
        Self { seq, digest, time, requests, bytes }
    }
}

/// The branches that lead to a record.
fn branches_of(record: &Record) -> &'static [Branch] {
    match record {
        Record::Stable(..) => &[Branch::Checkpoint],
        Record::Learned { .. } => &[Branch::Learned],
        Record::NewView(new_view) if new_view.chosen.is_empty() => &[Branch::ViewChange],
        Record::NewView(_) => &[Branch::ViewChange, Branch::Choice],
        Record::Recovery(Recovery::Until(..) | Recovery::Done) => &[Branch::Recovery],
        _ => &[],
    }
}

/// A machine. Its disk survives crashes.
#[derive(Debug)]
pub(super) struct Node<S> {
    setup: Setup,
    /// The cluster as its links know it. A crash takes them back to the cluster file.
    pub(super) linked: Cluster,
    /// The rule of the core that it violates.
    fault: Option<Fault>,
    service: S,
    replica: Option<ReplicaHost<S>>,
    disk: ModelDisk,
    /// Counts starts, so that events of a previous run are ignored.
    life: u64,
    syncing: Option<(Vec<Record>, Lsn)>,
    storing: Vec<Snapshots>,
    /// Actions, and the record on which each depends.
    effects: VecDeque<(Lsn, Effect)>,
    armed: Option<Mono>,
    clock: SimClock,
    /// On an overloaded machine, when the replica has the CPU.
    runs: Range<u64>,
    pub(super) inputs: InputQueue,
    /// The sender and the frame of the last fast read that reached it.
    pub(super) last_read: Option<(Principal, Vec<u8>)>,
    /// It cannot start, because records or blocks are lost.
    damaged: bool,
    /// Its last run ended all promises to clients.
    ended_promises: bool,
    /// Its records are not those of a correct replica.
    contradiction: Option<Contradiction>,
    /// If not, it has not come yet, or is gone for good.
    pub(super) is_on: bool,
    /// The level of the program with which it starts.
    pub(super) level: u32,
    /// The registry as its links know it, and the number of changes in that since its start.
    pub(super) standings: BTreeMap<ClientId, Admission>,
    pub(super) followed: Option<u64>,
}

impl<S: HostedService + Clone> Node<S> {
    pub(super) fn new(
        setup: Setup,
        blocks: Arc<Memory>,
        service: S,
        clock: SimClock,
        fault: Option<Fault>,
    ) -> Self {
        assert!(fault.is_none() || cfg!(feature = "faults"), "built without faults");
        Self {
            linked: setup.cluster.clone(),
            setup,
            fault,
            service,
            replica: None,
            disk: ModelDisk::over(blocks),
            life: 0,
            syncing: None,
            storing: Vec::new(),
            effects: VecDeque::new(),
            armed: None,
            clock,
            runs: 0..0,
            inputs: InputQueue::default(),
            last_read: None,
            damaged: false,
            ended_promises: false,
            contradiction: None,
            is_on: true,
            level: LEVEL_MIN,
            standings: BTreeMap::new(),
            followed: None,
        }
    }

    /// Starts the replica, unless its disk is damaged. Its cluster file has these `clients`.
    pub(super) fn start(&mut self, now: Now, clients: BTreeMap<ClientId, PublicKey>) {
        assert!(self.replica.is_none(), "a node starts when it is down");
        self.life += 1;
        let (cluster, others) = (self.setup.cluster.id, self.setup.cluster.n() > 1);
        let Ok(mut remains) = self.disk.load(&cluster, others) else {
            self.damaged = true;
            return;
        };
        remains.are_promises_over = std::mem::take(&mut self.ended_promises);
        // A crash may have kept the record of a view, but not the note of its effect.
        let entered = remains.records.iter().rev().find_map(|record| match record {
            Record::NewView(new_view) => Some(Effect::Entered(new_view.clone())),
            _ => None,
        });
        self.note(entered.into_iter().collect());
        let mut setup = self.setup.clone();
        setup.cluster.clients.extend(clients);
        let setup = HostSetup {
            store: self.disk.host_store(),
            injected: Injected { core: self.fault.into_iter().collect(), ..Injected::default() },
            ..HostSetup::new(setup, self.service.clone())
        };
        match self.run(|_| ReplicaHost::start(setup, remains, now)) {
            Some(Ok(replica)) => {
                self.setup.cluster.follow(replica.members().clone());
                self.replica = Some(replica);
            }
            Some(Err(RecoveryError::Journal(contradiction))) => {
                (self.damaged, self.contradiction) = (true, Some(contradiction));
            }
            Some(Err(_)) => self.damaged = true,
            None => {}
        }
    }

    /// Power loss. Of the records being written, a random prefix is on the disk.
    pub(super) fn crash(&mut self, cluster: &Digest, torn: u64, forgets: bool) {
        if let Some((records, _)) = self.syncing.take() {
            let kept = usize::try_from(torn).unwrap_or(usize::MAX) % (records.len() + 1);
            let kept = records.get(..kept).unwrap_or_default();
            self.disk.append(cluster, kept);
        }
        if forgets {
            self.disk.forget(3);
        }
        self.disk.lose_cache();
        self.end();
    }

    /// The sync in progress fails, and the process ends.
    pub(super) fn fail_sync(&mut self) {
        if let Some((records, _)) = self.syncing.take() {
            self.disk.fail(records);
        }
        self.end();
    }

    /// Drops everything that is not on the disk.
    fn end(&mut self) {
        self.ended_promises = self.replica().is_some_and(Replica::are_promises_over);
        self.disk.crash();
        self.storing.clear();
        self.inputs.clear();
        self.effects.clear();
        self.replica = None;
        self.linked.clone_from(&self.setup.cluster);
        self.armed = None;
        self.followed = None;
        self.life += 1;
    }

    /// Moves the replica's outputs to the outbox. Returns the actions that its records show.
    pub(super) fn poll(&mut self) -> Vec<Recorded> {
        let cluster = self.setup.cluster.id;
        let (mut recorded, mut effects) = (Vec::new(), Vec::new());
        let observe = |replica: &ReplicaHost<S>, output: &Output| {
            recorded.extend(Self::said_in(replica, output).map(Recorded::Said));
            if let Output::Append(record) = output {
                recorded.extend(branches_of(record).iter().copied().map(Recorded::Reached));
                match record {
                    Record::Accepted { seq, batch, requests, .. } => {
                        recorded.push(Recorded::Accepted(AcceptedBatch::new(
                            &cluster, *seq, batch, requests,
                        )));
                    }
                    Record::Learned { seq, batch, requests } => {
                        recorded.push(Recorded::Accepted(AcceptedBatch::new(
                            &cluster, *seq, batch, requests,
                        )));
                        recorded.push(Recorded::Passed(*seq));
                    }
                    Record::Prepared { seq, .. } => recorded.push(Recorded::Passed(*seq)),
                    Record::NewView(new_view) => {
                        let lsn = Lsn(replica.outbox().appended().0 + 1);
                        effects.push((lsn, Effect::Entered(new_view.clone())));
                    }
                    _ => {}
                }
            }
        };
        self.run(|node| node.replica.as_mut().map(|replica| replica.collect(observe)));
        if self.replica.is_some() {
            self.effects.extend(effects);
        }
        recorded
    }

    fn said_in(replica: &Replica<S>, output: &Output) -> Option<Said> {
        let Output::Send { to: To::One(Principal::Client(client)), message, .. } = output else {
            return None;
        };
        let &Message::Reply(Reply { tag, basis, digest, .. }) = message else { return None };
        let executed = replica.executed();
        let mut known = executed;
        while replica.decided(known.next()).is_some() {
            known = known.next();
        }
        Some(Said { client: *client, tag, basis, digest, executed, known })
    }

    /// Starts to write queued records, unless a write is in progress.
    pub(super) fn sync(&mut self) -> bool {
        if self.syncing.is_some() {
            return false;
        }
        self.syncing = self.replica.as_mut().and_then(ReplicaHost::take_records);
        self.syncing.is_some()
    }

    pub(super) fn synced(&mut self, cluster: &Digest, life: u64) -> bool {
        if life != self.life {
            return false;
        }
        let Some((records, lsn)) = self.syncing.take() else { return false };
        self.disk.append(cluster, &records);
        for record in records {
            if let Record::Members(members, _) = record {
                self.setup.cluster.follow(members);
            }
        }
        self.replica.iter_mut().for_each(|it| it.on_durable(lsn.max(it.outbox().durable_to())));
        true
    }

    pub(super) fn note(&mut self, effects: Vec<Effect>) {
        let lsn = self.replica.as_ref().map_or(Lsn(0), |it| it.outbox().appended());
        self.effects.extend(effects.into_iter().map(|effect| (lsn, effect)));
    }

    /// Returns the actions that a crash can no longer undo.
    pub(super) fn durable_effects(&mut self) -> Vec<Effect> {
        let durable = self.replica.as_ref().map_or(Lsn(0), |it| it.outbox().durable_to());
        let mut effects = Vec::new();
        while let Some((_, effect)) = self.effects.pop_front_if(|(lsn, _)| *lsn <= durable) {
            effects.push(effect);
        }
        effects
    }

    /// Whether it accepts no input until its disk has caught up.
    pub(super) fn is_backlogged(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| !replica.takes_messages())
    }

    pub(super) fn store(&mut self, snapshots: Snapshots) {
        self.storing.push(snapshots);
    }

    /// The oldest checkpoint in progress is on the disk.
    pub(super) fn stored(&mut self, life: u64) -> Option<Seq> {
        if life != self.life || self.storing.is_empty() {
            return None;
        }
        let snapshots = self.storing.remove(0);
        self.disk.checkpoint(&snapshots);
        Some(snapshots.root.seq)
    }

    pub(super) fn truncate(&mut self, seq: Seq) {
        self.disk.truncate(seq);
    }

    /// Returns the outputs that may leave. With `early`, outputs do not wait for the disk.
    pub(super) fn release(&mut self, now: Mono, early: bool) -> Vec<Release> {
        let Some(replica) = &mut self.replica else { return Vec::new() };
        if early {
            replica.on_durable(replica.outbox().appended());
        }
        replica.follow_members(now);
        replica.release()
    }

    /// Returns the delay of a new timer, if one is due earlier than the current one.
    pub(super) fn arm(&mut self, now: u64) -> Option<u64> {
        let due = self.replica.as_ref()?.poll_timeout()?;
        if self.armed.is_some_and(|armed| armed <= due) {
            return None;
        }
        let at = Mono(due.0.max(now + 1));
        self.armed = Some(at);
        Some(at.0 - now)
    }

    /// Whether the replica's timeout is due now.
    pub(super) fn on_timer(&mut self, life: u64, now: u64) -> bool {
        // A timer may have been replaced by an earlier one.
        life == self.life && self.armed.take_if(|at| at.0 <= now).is_some()
    }

    pub(super) fn replica(&self) -> Option<&Replica<S>> {
        self.replica.as_deref()
    }

    /// Returns the last executed sequence number, if a crash can no longer undo it.
    pub(super) fn executed(&self) -> Option<Seq> {
        let is_durable = self.effects.iter().all(|(_, effect)| matches!(effect, Effect::Said(_)));
        self.replica().filter(|_| is_durable).map(Replica::executed)
    }

    pub(super) fn replica_mut(&mut self) -> Option<&mut ReplicaHost<S>> {
        self.replica.as_mut()
    }

    /// Returns the damaged values of its state.
    pub(super) fn damaged_values(&self) -> Vec<Digest> {
        let values = self.replica().into_iter().flat_map(|replica| replica.tree().prefix(&[]));
        let away = values.filter_map(|(_, value)| value.away());
        away.filter(|digest| self.disk.is_damaged(digest)).collect()
    }

    pub(super) fn disk(&self) -> &ModelDisk {
        &self.disk
    }

    pub(super) fn life(&self) -> u64 {
        self.life
    }

    pub(super) fn disk_mut(&mut self) -> &mut ModelDisk {
        &mut self.disk
    }

    /// On an overloaded machine: returns when the replica runs next, unless it is running now.
    pub(super) fn waits_to_run(&mut self, now: u64, rng: &mut Rng) -> Option<u64> {
        if now >= self.runs.end {
            let from = now + rng.u64(0..=STARVED_NANOS);
            self.runs = from..from + SLICE_NANOS;
        }
        (now < self.runs.start).then_some(self.runs.start)
    }

    /// Returns the time of its wall clock.
    pub(super) fn wall(&self, now: u64) -> Wall {
        self.clock.wall(now)
    }

    pub(super) fn set_clock(&mut self, clock: SimClock) {
        self.clock = clock;
    }

    /// The operator gives up the contents of a damaged disk.
    pub(super) fn wipe(&mut self) {
        self.disk.wipe(&self.setup.cluster.id);
        self.damaged = false;
    }

    /// The replica that it is, or wants to be.
    pub(super) fn name(&self) -> ReplicaId {
        self.setup.me
    }

    pub(super) fn signer(&self) -> &Signer {
        &self.setup.signer
    }

    pub(super) fn key(&self) -> PublicKey {
        self.setup.signer.public()
    }

    /// It has this key from its next start on.
    pub(super) fn set_signer(&mut self, signer: Signer) {
        self.setup.signer = signer;
    }

    /// Its cluster file. As in the real driver, it has no members whose proof a crash can lose.
    pub(super) fn file(&self) -> &Cluster {
        &self.setup.cluster
    }

    /// Has its links follow the members and returns them, if its replica has later ones.
    pub(super) fn update_links(&mut self) -> Option<Members> {
        let (linked, members) = (&mut self.linked, self.replica.as_ref()?.members());
        (members.generation > linked.members.generation).then(|| {
            linked.follow(members.clone());
            members.clone()
        })
    }

    /// Whether it is down and can be started.
    pub(super) fn is_down(&self) -> bool {
        self.replica.is_none() && !self.damaged && self.is_on
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.damaged
    }

    /// Returns what was wrong with its records at its last start.
    pub(super) fn take_contradiction(&mut self) -> Option<Contradiction> {
        self.contradiction.take()
    }

    pub(super) fn stable(&self) -> Option<u64> {
        self.replica.as_ref().map(|replica| replica.stable().0)
    }

    pub(super) fn describe(&self) -> String {
        self.replica.as_ref().map_or_else(
            || if self.damaged { "damaged" } else { "down" }.into(),
            |replica| format!("{:?}", replica.status()),
        )
    }
}

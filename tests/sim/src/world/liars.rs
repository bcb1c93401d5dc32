//! Byzantine replicas: correct ones whose messages pass through an adversary.

use bftfs_adversary::{Adversary, Outgoing, Payload, Role};
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::To;
use bftfs_proto::message::{Data, Message};
use bftfs_proto::types::{Principal, ReplicaId};

use crate::cast::{Cast, STALLING};
use crate::clock::MILLI;
use crate::dice::Concern;
use crate::faults::FaultPlan;
use crate::invariants::Violation;
use crate::workload::Workload;

use super::{Event, FAULTS_NANOS, World};

/// The pause between two ticks of a Byzantine replica, in nanoseconds.
const TICK_NANOS: u64 = 50 * MILLI;

impl<W: Workload> World<W> {
    /// Starts the Byzantine replicas and clients, immediately, after another replica lost its
    /// disk, or when the schedule says.
    pub(super) fn cast_liars(&mut self) {
        match (self.first_victim, self.schedule()) {
            (Some(id), _) => {
                let at = self.dice.of(Concern::Liars).u64(0..FAULTS_NANOS / 4);
                self.after(at, Event::LoseDisk(id));
            }
            (None, Some(schedule)) => self.after(schedule.attack().start, Event::Attack),
            (None, None) => self.start_liars(),
        }
        for index in 0..self.rogues.len() {
            self.after(TICK_NANOS, Event::Rogue(index));
        }
    }

    pub(super) fn lose_disk(&mut self, id: ReplicaId) -> Result<(), Violation> {
        self.after(TICK_NANOS, Event::Betray(id));
        if !self.rough {
            return Ok(());
        }
        self.crash(id)?;
        self.wipe(id)
    }

    /// Starts the Byzantine replicas once the one that lost its disk votes again.
    pub(super) fn betray(&mut self, victim: ReplicaId) {
        let votes = self.node(victim).replica().is_some_and(|replica| !replica.is_recovering());
        if votes {
            self.start_liars();
        } else {
            self.after(TICK_NANOS, Event::Betray(victim));
        }
    }

    /// Gives every Byzantine replica its first role and schedules the others.
    pub(super) fn start_liars(&mut self) {
        for (id, roles) in self.cast.liars.clone() {
            for _ in roles.iter().skip(1) {
                let at = self.dice.of(Concern::Liars).u64(0..FAULTS_NANOS);
                self.after(at, Event::Turn(id));
            }
            self.start_liar(id);
        }
    }

    /// Has a replica lie from now on, if it is Byzantine.
    pub(super) fn start_liar(&mut self, id: ReplicaId) {
        if self.cast.liars.contains_key(&id) {
            self.take_role(id);
            self.after(TICK_NANOS, Event::Tick(id));
        }
    }

    /// A replica that lies takes its present key and the present members.
    pub(super) fn renew_role(&mut self, id: ReplicaId) {
        if self.liars.contains_key(&id) {
            self.take_role(id);
        }
    }

    pub(super) fn take_role(&mut self, id: ReplicaId) {
        if let Some(role) = self.cast.liars.get(&id).and_then(|roles| roles.first()) {
            self.play(id, *role);
        }
    }

    pub(super) fn play(&mut self, id: ReplicaId, role: Role) {
        // One that has lost its place lies about its last epoch.
        let is_in = |epoch: &&Cluster| self.machines.of(epoch.members.generation).contains(&id);
        let cluster = self.epochs().filter(is_in).last().unwrap_or(&self.cluster).clone();
        let seed = self.dice.of(Concern::Liars).u64(..);
        let node = self.node(id);
        let liar = Adversary::new(role, cluster, node.name(), node.signer().clone(), seed);
        let liar = liar.with(self.machines.archive.clone());
        self.node_mut(id).disk_mut().keeps_old_blocks = role == Role::Drip;
        self.liars.insert(id, liar);
    }

    /// Switches to the next role of the replica and moves the current one to the end.
    pub(super) fn next_role(&mut self, id: ReplicaId) {
        if !self.liars.contains_key(&id) {
            return;
        }
        if let Some(roles) = self.cast.liars.get_mut(&id) {
            roles.rotate_left(1);
        }
        self.take_role(id);
    }

    pub(super) fn tick_liar(&mut self, id: ReplicaId) {
        let now = self.clock(id);
        let up = self.node(id).replica().is_some();
        if let (Some(liar), true) = (self.liars.get_mut(&id), up) {
            let outgoing = liar.tick(now);
            self.transmit(id, outgoing);
        }
        if self.node(id).is_on || self.liars.contains_key(&id) {
            self.after(TICK_NANOS, Event::Tick(id));
        }
    }

    /// Whether the inner replica of a Byzantine one receives `message`.
    pub(super) fn receives(&mut self, id: ReplicaId, from: Principal, message: &Message) -> bool {
        let now = self.clock(id);
        if let Some(organisation) = self.organisation.as_mut().filter(|it| it.replica == id) {
            organisation.overhear(message);
        }
        self.liars.get_mut(&id).is_none_or(|liar| liar.receive(now, from, message))
    }

    /// Sends a message of a replica, which a Byzantine one may change.
    pub(super) fn send_from(&mut self, id: ReplicaId, to: To, message: &Message) {
        let (now, organisation) = (self.clock(id), self.organisation.as_ref());
        if matches!(to, To::One(to) if organisation.is_some_and(|it| it.refuses(to, message))) {
            return;
        }
        match self.liars.get_mut(&id) {
            Some(liar) => {
                let mut outgoing = liar.send(now, to, message);
                let begins = self.organisation.is_some() && matches!(message, Message::NewView(_));
                let timeout = if begins { self.shortest_timeout() } else { 0 };
                if let Some(organisation) = &mut self.organisation {
                    outgoing = outgoing
                        .into_iter()
                        .flat_map(|it| organisation.tamper(it, timeout))
                        .collect();
                }
                self.transmit(id, outgoing);
            }
            None => self.send(Principal::Replica(id), to, message),
        }
    }

    fn transmit(&mut self, id: ReplicaId, outgoing: Vec<Outgoing>) {
        let from = Principal::Replica(id);
        for Outgoing { to, delay_nanos, payload } in outgoing {
            if let Payload::Message(Message::Data(Data::Request(request))) = &payload
                && (request.client == self.node(id).name().as_client()
                    || self.organisation.is_some()
                        && self.is_rogue(Principal::Client(request.client)))
            {
                self.history.issued(request.digest(&self.cluster.id), request);
            }
            for to in self.receivers(from, To::One(to)) {
                let key = self.network.key(from, to);
                let frame = match &payload {
                    Payload::Message(message) => key.seal(&message.encode()),
                    Payload::Sealed(bytes) => key.seal(bytes),
                    Payload::Raw(bytes) => bytes.clone(),
                    Payload::BadMac(message) => {
                        let mut frame = key.seal(&message.encode());
                        frame[0] ^= 1;
                        frame
                    }
                };
                self.put_on_link(from, to, delay_nanos, &frame);
            }
        }
    }

    /// The number of view changes that Byzantine backups can cause by claiming that they lost their
    /// disks.
    pub(super) fn granted_views(&self) -> u64 {
        3 * self.roles().filter(|role| *role == Role::FalseAwaits).count() as u64
    }

    fn roles(&self) -> impl Iterator<Item = Role> {
        self.cast.liars.values().flatten().copied()
    }

    /// Whether Byzantine backups and clients are the only fault in this run. Then no correct
    /// replica may leave the first view.
    pub(super) fn is_undisturbed(&self) -> bool {
        let plan = &self.plan;
        let sound = plan.stalls + plan.trouble_mean == 0 && self.cast.faulty.is_empty();
        let calm = sound && plan.loss + plan.crash_mean + plan.partition_mean == 0;
        let first = self.cluster.primary(bftfs_proto::types::View(0));
        let tolerated = self.cast.liars.len() <= self.cluster.f();
        // A view that was changed because of such a claim may have a Byzantine primary.
        let led = self.granted_views() > 0 && self.roles().any(|role| role != Role::FalseAwaits);
        calm && tolerated
            && !led
            && !self.roles().any(|role| STALLING.contains(&role))
            && !self.scheme.sides_with_liars
            && !self.plot.is_on()
            && !self.operator.changes_members
            && !self.operator.upgrades
            && plan.sabotage.is_none()
            && self.rough
            && self.is_correct(first)
    }
}

/// Returns the replica that may lose its disk before the Byzantine replicas start. Only in runs
/// with crashes and no other faulty replicas.
pub(super) fn first_victim(plan: &FaultPlan, cast: &Cast) -> Option<ReplicaId> {
    let others = cast.liars.is_empty() || !cast.faulty.is_empty() || plan.sabotage.is_some();
    let ids = (0..u32::try_from(plan.replicas).unwrap_or(0)).map(ReplicaId);
    let mut correct = ids.filter(|id| cast.is_correct(*id));
    correct.next().filter(|_| !others && plan.crash_mean > 0)
}

//! Machines that come, go, or take the place of others, each with a key of its own.
//!
//! An operator changes one replica, and the next one when that votes. If there are Byzantine
//! replicas, one that is replaced is Byzantine, and another one then turns. So at most f replicas
//! are faulty at any time, but all may be in the end.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bftfs_adversary::Archive;
use bftfs_proto::auth::{PublicKey, Signer};
use bftfs_proto::config::{Cluster, faulty};
use bftfs_proto::engine::To;
use bftfs_proto::message::Message;
use bftfs_proto::replica::Replica;
use bftfs_proto::types::{ClientId, Principal, ReplicaId};

use crate::cast::{Cast, Choices};
use crate::clock::{MILLI, SimClock};
use crate::dice::Concern;
use crate::faults::FaultPlan;
use crate::invariants::Violation;
use crate::workload::Workload;

use super::setup::{new_node, signer};
use super::{Event, FAULTS_NANOS, World};

/// The pause between two looks whether a new machine votes, in nanoseconds.
const LOOK_NANOS: u64 = 50 * MILLI;
/// The pause until a link asks again who followed the known members, in nanoseconds.
const ASK_NANOS: u64 = 100 * MILLI;
/// The sizes between which a cluster changes.
const SIZES: std::ops::RangeInclusive<usize> = 4..=7;

/// What replicas and clients know of the machines.
#[derive(Debug, Default)]
pub(super) struct Machines {
    /// Whether replicas are replaced in this run.
    pub(super) change: bool,
    /// Whether some are also added and removed.
    resize: bool,
    /// The replica that was chosen last, and whether that has taken effect.
    last: Option<(ReplicaId, bool)>,
    /// The generation of the members in which each present machine came.
    since: BTreeMap<ReplicaId, u64>,
    /// The generation in which a replica was removed.
    gone: BTreeMap<ReplicaId, u64>,
    /// Replicas whose former machines were Byzantine.
    pub(super) lied: BTreeSet<ReplicaId>,
    /// The generation that each member has heard of. It is in its cluster file.
    known: BTreeMap<Principal, u64>,
    /// When those who do not know the other end of a link ask it again.
    asked: BTreeMap<(Principal, Principal), u64>,
    /// Members that are off while others change.
    asleep: BTreeMap<Principal, Range<u64>>,
    /// What Byzantine replicas have of the machines that were replaced.
    pub(super) archive: Archive,
    /// Machines that were replaced.
    pub(super) replaced: u64,
    /// Replicas that were added or removed.
    pub(super) resized: u64,
}

impl Machines {
    /// Replicas are changed only where none is faulty otherwise: a new machine counts as faulty
    /// until it votes.
    pub(super) fn new(choices: &Choices, plan: &FaultPlan, cast: &Cast) -> Self {
        let wanted = choices.replace || choices.resize;
        let change = wanted && cast.faulty.is_empty() && plan.replicas >= *SIZES.start();
        Self { change, resize: choices.resize, ..Self::default() }
    }

    pub(super) fn learn(&mut self, who: Principal, generation: u64) {
        let known = self.known.entry(who).or_default();
        *known = generation.max(*known);
    }

    fn known(&self, who: Principal) -> u64 {
        self.known.get(&who).copied().unwrap_or_default()
    }

    fn knows(&self, who: Principal, of: Principal) -> bool {
        match of {
            Principal::Replica(id) => {
                let known = self.known(who);
                let gone = self.gone.get(&id).is_some_and(|gone| *gone <= known);
                self.since.get(&id).copied().unwrap_or_default() <= known && !gone
            }
            Principal::Client(_) => true,
        }
    }

    /// Whether a link carries this message. If only one end knows the key of the other, it can show
    /// who followed the members that the other one knows, and nothing else.
    pub(super) fn carries(&self, from: Principal, to: Principal, message: &Message) -> bool {
        match (self.knows(from, to), self.knows(to, from)) {
            (true, true) => true,
            (true, false) => matches!(message, Message::Members(_)),
            (false, true) => matches!(message, Message::AskMembers(_)),
            (false, false) => false,
        }
    }

    /// Whether this member sleeps.
    pub(super) fn sleeps(&self, who: Principal, now: u64) -> bool {
        self.asleep.get(&who).is_some_and(|asleep| asleep.contains(&now))
    }

    /// What the link of these two asks now, and whom, if one does not know the other.
    fn question(
        &mut self,
        (one, other): (Principal, Principal),
        now: u64,
    ) -> Option<(Principal, Principal, Message)> {
        let (who, whom) = match (self.knows(one, other), self.knows(other, one)) {
            (false, true) => (one, other),
            (true, false) => (other, one),
            (true, true) | (false, false) => return None,
        };
        let last = self.asked.entry((who, whom)).or_default();
        let due = now >= *last;
        if due {
            *last = now + ASK_NANOS;
        }
        due.then(|| (who, whom, Message::AskMembers(self.known(who))))
    }
}

/// The present and the next key of a replica, if it has one.
type Keys = (Option<PublicKey>, Option<PublicKey>);

impl<W: Workload> World<W> {
    /// The key of the present machine of a replica.
    pub(super) fn signer_of(&self, id: ReplicaId) -> Signer {
        machine_signer(id, self.machines.since.get(&id).copied().unwrap_or_default())
    }

    /// Has the next replica changed, unless the last one does not vote yet.
    pub(super) fn change_next(&mut self) -> Result<(), Violation> {
        if !self.rough {
            return Ok(());
        }
        self.after(LOOK_NANOS, Event::Replace);
        let votes = |id: ReplicaId| {
            let replica = self.nodes.get(id.0 as usize).and_then(|node| node.replica());
            replica.is_some_and(Replica::is_voting)
        };
        let is_there = |id: ReplicaId| (id.0 as usize) < self.cluster.n();
        if self.machines.last.is_some_and(|(id, came)| !came || is_there(id) && !votes(id)) {
            return Ok(());
        }
        self.add_liar();
        let resized = if self.machines.resize { self.resize() } else { None };
        let (id, (former, key)) = match resized {
            Some(resized) => resized,
            None => self.replace_next()?,
        };
        if self.workload.set_replica(id, key, former) {
            self.machines.last = Some((id, false));
        }
        Ok(())
    }

    /// Has a client sleep while replicas are changed, and a replica if the others can do without it
    /// and a new machine.
    pub(super) fn lull(&mut self) {
        // Somebody has to order the changes.
        let client = (self.plan.clients > 1).then_some(Principal::Client(ClientId(1)));
        let others = self.cluster.f().saturating_sub(self.cast.liars.len());
        let correct: Vec<ReplicaId> = self.correct().collect();
        let replica = self.dice.of(Concern::Operator).choice(correct);
        let replica = replica.filter(|_| others > 1).map(Principal::Replica);
        for who in replica.into_iter().chain(client) {
            let from = self.dice.of(Concern::Operator).u64(0..FAULTS_NANOS / 4);
            let until = self.dice.of(Concern::Operator).u64(FAULTS_NANOS / 2..FAULTS_NANOS);
            self.machines.asleep.insert(who, from..until);
        }
    }

    /// A link of two members of which one does not know the other: it asks who that is.
    pub(super) fn introduce(&mut self, from: Principal, to: Principal) {
        if let Some((who, whom, question)) = self.machines.question((from, to), self.now) {
            self.send(who, To::One(whom), &question);
        }
    }

    /// Adds a replica or removes the last one, now and then.
    fn resize(&mut self) -> Option<(ReplicaId, Keys)> {
        let n = self.cluster.n();
        let (last, next) = (id_of(n - 1), id_of(n));
        let liars = self.present_liars().filter(|id| *id != last).count();
        match self.dice.of(Concern::Operator).u8(0..5) {
            0 | 1 if n < *SIZES.end() => {
                let new = machine_signer(next, self.cluster.members.generation + 1);
                Some((next, (None, Some(new.public()))))
            }
            2 | 3 if n > *SIZES.start() && liars <= faulty(n - 1) => {
                Some((last, (Some(self.signer_of(last).public()), None)))
            }
            _ => None,
        }
    }

    /// The next replica that is replaced, with its keys.
    fn replace_next(&mut self) -> Result<(ReplicaId, Keys), Violation> {
        let last = self.machines.last.map(|(last, _)| last);
        let following = id_of(last.map_or(0, |last| last.0 as usize + 1) % self.cluster.n());
        let is_mended =
            |id: &ReplicaId| self.cast.liars.contains_key(id) && !self.liars.contains_key(id);
        let next = match last.filter(is_mended) {
            // A Byzantine one was replaced. Now another one turns.
            Some(last) => {
                self.succeed(last, following)?;
                following
            }
            None => self.present_liars().next().unwrap_or(following),
        };
        let new = machine_signer(next, self.cluster.members.generation + 1);
        Ok((next, (Some(self.signer_of(next).public()), Some(new.public()))))
    }

    /// Notes what a replica knows of the members. When the first one follows, the new machine
    /// starts, and the old one is gone.
    pub(super) fn follow_members(&mut self, id: ReplicaId) -> Result<(), Violation> {
        let Some(replica) = self.node(id).replica() else { return Ok(()) };
        let members = replica.members().clone();
        self.machines.learn(Principal::Replica(id), members.generation);
        if members.generation <= self.cluster.members.generation {
            return Ok(());
        }
        let old = self.cluster.clone();
        let machines = old.ids().map(|id| (id, self.signer_of(id)));
        let machines: Vec<(ReplicaId, Signer)> = machines.collect();
        let changed = self.cluster.follow(members).unwrap_or_default();
        let retired = machines.into_iter().filter(|(id, _)| changed.contains_key(id));
        self.machines.archive.signers.extend(retired.map(|(_, signer)| signer));
        self.machines.archive.epochs.push(old.clone());
        for (id, key) in changed {
            match key {
                Some(_) => self.start_machine(id, &old)?,
                None => self.retire(id),
            }
        }
        let liars = self.present_liars().count();
        self.history.begin_epoch(&self.cluster, liars);
        // They lie about the present epoch.
        self.cast.liars.keys().copied().collect::<Vec<_>>().into_iter().for_each(|id| {
            if self.liars.contains_key(&id) {
                self.take_role(id);
            }
        });
        Ok(())
    }

    fn start_machine(&mut self, id: ReplicaId, known: &Cluster) -> Result<(), Violation> {
        let (me, generation) = (Principal::Replica(id), self.cluster.members.generation);
        self.events.retain(|_, event| match event {
            Event::Frame { from, to, .. } => *from != me && *to != me,
            _ => true,
        });
        self.machines.last = Some((id, true));
        // What runs there now is correct.
        self.machines.lied.extend(self.liars.remove(&id).map(|_| id));
        self.history.new_machine(id, generation);
        self.machines.since.insert(id, generation);
        self.machines.gone.remove(&id);
        self.machines.learn(me, generation);
        let signer = self.signer_of(id);
        // Its cluster file was made before the change.
        let file = Cluster { clients: BTreeMap::new(), ..known.clone() };
        let replaces = (id.0 as usize) < file.n();
        self.machines.replaced += u64::from(replaces);
        if !replaces {
            self.machines.resized += 1;
            self.cast.liars.remove(&id);
        }
        if self.nodes.len() == id.0 as usize {
            let clock = SimClock::tame(self.dice.of(Concern::Operator), self.plan.skew);
            let node = new_node(id, signer, file, clock, &self.workload, self.choices.fault);
            self.nodes.push(node);
        } else {
            self.node_mut(id).replace(signer, file, replaces);
        }
        self.start(id)
    }

    /// A replica was removed. Its machine runs until it notices that.
    fn retire(&mut self, id: ReplicaId) {
        self.machines.resized += 1;
        self.machines.last = Some((id, true));
        self.machines.gone.insert(id, self.cluster.members.generation);
    }

    /// Returns the Byzantine replicas that belong to the cluster.
    fn present_liars(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        let n = self.cluster.n();
        self.cast.liars.keys().copied().filter(move |id| (id.0 as usize) < n)
    }

    /// Another replica turns Byzantine if the cluster tolerates more of them than when the run
    /// began.
    fn add_liar(&mut self) {
        let Some(roles) = self.cast.liars.values().next().cloned() else { return };
        if !self.machines.resize || self.present_liars().count() >= self.cluster.f() {
            return;
        }
        let correct: Vec<ReplicaId> = self.correct().collect();
        if let Some(id) = self.dice.of(Concern::Operator).choice(correct) {
            self.turn(id, roles);
            let liars = self.present_liars().count();
            self.history.begin_epoch(&self.cluster, liars);
        }
    }
}

fn id_of(place: usize) -> ReplicaId {
    ReplicaId(u32::try_from(place).unwrap_or(u32::MAX))
}

/// The key of the machine that came with this generation of the members.
fn machine_signer(id: ReplicaId, generation: u64) -> Signer {
    let kind = u8::try_from(generation).unwrap_or(u8::MAX);
    signer(if kind == 0 { 0 } else { kind.saturating_add(1) }, id.0)
}

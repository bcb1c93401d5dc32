//! Machines that come, go, get another key, or take the place of others.
//!
//! One replica is changed at a time. At most f machines of an epoch are faulty, but all may have
//! been in the end. A machine that has lost its place lingers until w others refuse its key.

use bftfs_adversary::{Archive, Role};
use bftfs_proto::auth::{PublicKey, Signer};
use bftfs_proto::config::{Cluster, faulty};
use bftfs_proto::level::LEVEL;
use bftfs_proto::members::place;
use bftfs_proto::replica::Replica;
use bftfs_proto::types::{Principal, ReplicaId};
use fastrand::Rng;

use crate::clock::{MILLI, SimClock};
use crate::coverage::Branch;
use crate::dice::Concern;
use crate::invariants::Violation;
use crate::workload::{Deed, Workload};

use super::setup::{new_node, signer};
use super::{Event, World};

/// The sizes between which a cluster changes.
pub(super) const SIZES: std::ops::RangeInclusive<usize> = 4..=7;
/// How long an operator may take to start or stop a machine, in nanoseconds.
const HANDS_NANOS: u64 = 400 * MILLI;

/// A change of the members, from the first request until the new machine votes.
#[derive(Debug)]
struct Change {
    replica: ReplicaId,
    /// The machine before and after. One that gets a new key is both.
    old: Option<ReplicaId>,
    new: Option<ReplicaId>,
    /// The key after.
    signer: Option<Signer>,
    /// The generation that it makes.
    generation: u64,
    /// The old key is given up as soon as the change is granted.
    is_sudden: bool,
    /// Whether the administrator has the answer, and whether the operator knows of it in any way.
    is_granted: bool,
    is_certain: bool,
    /// Whether the old key is given up; `None` until that is due.
    has_parted: Option<bool>,
}

/// The machines of all epochs.
#[derive(Debug, Default)]
pub(super) struct Machines {
    /// By generation, the address of each replica.
    places: Vec<Vec<ReplicaId>>,
    /// The keys that machines ever had.
    pub(super) keys: Vec<PublicKey>,
    change: Option<Change>,
    /// What Byzantine replicas have of the machines that were replaced.
    pub(super) archive: Archive,
    /// Replicas that got another key, with or without another machine.
    pub(super) replaced: u64,
    /// Replicas that were added or removed.
    pub(super) resized: u64,
}

impl Machines {
    pub(super) fn new(cluster: &Cluster) -> Self {
        let places = vec![cluster.ids().collect()];
        Self { places, keys: cluster.replicas.clone(), ..Self::default() }
    }

    /// The address of each replica in this generation.
    pub(super) fn of(&self, generation: u64) -> &[ReplicaId] {
        let places = usize::try_from(generation).ok().and_then(|at| self.places.get(at));
        places.map_or(&[], Vec::as_slice)
    }

    pub(super) fn is_changing(&self) -> bool {
        self.change.is_some()
    }
}

impl<W: Workload> World<W> {
    /// The cluster in each epoch, from the first.
    pub(super) fn epochs(&self) -> impl Iterator<Item = &Cluster> {
        self.machines.archive.epochs.iter().chain([&self.cluster])
    }

    /// Whether a machine counts as one of the f.
    pub(super) fn is_faulty(&self, id: ReplicaId) -> bool {
        self.cast.liars.contains_key(&id) || self.cast.faulty.contains_key(&id)
    }

    /// The number of faulty members other than this one.
    fn faults_beside(&self, other: Option<ReplicaId>) -> usize {
        self.members().filter(|id| self.is_faulty(*id) && Some(*id) != other).count()
    }

    /// Chooses the next change and prepares its machine. Returns what the administrator asks for.
    pub(super) fn begin_change(&mut self, resizes: bool) -> Deed {
        let rng = &mut self.dice.of(Concern::Operator).fork();
        let (replica, old, stays) = self.choose_replica(rng, resizes);
        let signer = stays.then(|| signer(2, id_of(self.machines.keys.len()).0));
        self.machines.keys.extend(signer.iter().map(Signer::public));
        // A machine that is off or recovers is one more fault. If there is no room for that, the
        // Byzantine replicas behave until it votes.
        let others = self.members().filter(|id| Some(*id) != old);
        let votes = |id: &ReplicaId| self.node(*id).replica().is_some_and(Replica::is_voting);
        let broken = others.filter(|id| self.cast.faulty.contains_key(id) || !votes(id)).count();
        let may_fail = old.is_some() && broken < self.cluster.f();
        let (is_sudden, keeps_disk) = (may_fail && rng.u8(0..4) == 0, rng.u8(0..3) == 0);
        let recovers = may_fail && stays && !keeps_disk && rng.bool();
        if (is_sudden || recovers) && self.faults_beside(old) >= self.cluster.f() {
            self.liars.retain(|id, _| Some(*id) == old);
        }
        let new = signer.clone().map(|signer| match old.filter(|_| keeps_disk) {
            Some(old) => old,
            None => self.add_machine(rng, (replica, signer), recovers),
        });
        let n = self.cluster.n() + usize::from(old.is_none());
        if let Some(new) = new.filter(|new| Some(*new) != old && rng.u8(0..3) == 0)
            && self.faults_beside(old) < faulty(n)
        {
            self.cast.liars.extend(self.any_roles().map(|roles| (new, roles)));
        }
        let (key, former) =
            (signer.as_ref().map(Signer::public), old.map(|id| self.node(id).key()));
        let generation = self.cluster.members.generation + 1;
        let (is_granted, has_parted) = (false, old.is_none().then_some(true));
        self.machines.change = Some(Change {
            replica,
            old,
            new,
            signer,
            generation,
            is_sudden,
            is_granted,
            is_certain: false,
            has_parted,
        });
        Deed::SetReplica { replica, key, former }
    }

    /// Returns a replica, its machine if it has one, and whether it has one afterwards.
    fn choose_replica(&self, rng: &mut Rng, resizes: bool) -> (ReplicaId, Option<ReplicaId>, bool) {
        let (n, last) = (self.cluster.n(), self.members().last());
        match rng.u8(0..5) {
            0 if resizes && n < *SIZES.end() => (id_of(n), None, true),
            1 | 2 if resizes && n > *SIZES.start() && self.faults_beside(last) <= faulty(n - 1) => {
                (id_of(n - 1), last, false)
            }
            _ => {
                let suspect = self.members().find(|id| self.is_faulty(*id));
                let following = self.cluster.members.last().map(|(id, _)| id.0 as usize + 1);
                let next = self.members().nth(following.unwrap_or_else(|| rng.usize(0..n)) % n);
                let old = suspect.filter(|_| rng.u8(0..4) == 0).or(next).unwrap_or_default();
                (self.node(old).name(), Some(old), true)
            }
        }
    }

    fn any_roles(&self) -> Option<Vec<Role>> {
        self.cast.liars.values().next().cloned()
    }

    /// A machine that is off. Its cluster file was made before the change.
    fn add_machine(
        &mut self,
        rng: &mut Rng,
        (name, signer): (ReplicaId, Signer),
        recovers: bool,
    ) -> ReplicaId {
        let clock = SimClock::tame(rng, self.plan.skew);
        let mut node =
            new_node(name, signer, &self.cluster, clock, &self.workload, self.choices.fault);
        if recovers {
            node.wipe();
        }
        (node.is_on, node.level) = (false, LEVEL);
        self.nodes.push(node);
        id_of(self.nodes.len() - 1)
    }

    /// The administrator knows that the change will take effect, or gives it up.
    pub(super) fn decide_change(&mut self, is_granted: bool) {
        let Some(change) = self.machines.change.as_mut().filter(|_| is_granted) else {
            return self.end_change();
        };
        change.is_granted = true;
        self.carry_out_change();
    }

    /// The operator does not wait for the administrator's answer once the epoch has begun: a quorum
    /// for it may need the new machine.
    fn carry_out_change(&mut self) {
        let Some(change) = self.machines.change.as_mut().filter(|change| !change.is_certain) else {
            return;
        };
        change.is_certain = true;
        let parts = change.is_sudden && change.has_parted.is_none();
        change.has_parted = change.has_parted.or_else(|| parts.then_some(false));
        let new = change.new.filter(|new| Some(*new) != change.old);
        for event in new.map(Event::Install).into_iter().chain(parts.then_some(Event::Part)) {
            let takes = self.dice.of(Concern::Operator).u64(0..HANDS_NANOS);
            self.after(takes, event);
        }
    }

    /// Switches a machine on. From now on it may fail.
    pub(super) fn install(&mut self, id: ReplicaId) -> Result<(), Violation> {
        self.node_mut(id).is_on = true;
        self.node_mut(id).disk_mut().sabotage = self.plan.sabotage;
        self.start(id)?;
        self.schedule_crash(id);
        self.schedule_trouble(id);
        Ok(())
    }

    /// The old key is given up: its machine is switched off, or starts again with the new one.
    pub(super) fn part(&mut self) -> Result<(), Violation> {
        let Some(Change { old: Some(old), new, signer, has_parted, .. }) =
            &mut self.machines.change
        else {
            return Ok(());
        };
        *has_parted = Some(true);
        let (old, signer) = (*old, signer.clone().filter(|_| *new == Some(*old)));
        let me = Principal::Replica(old);
        self.events.retain(|_, event| match event {
            Event::Frame { from, to, .. } => *from != me && *to != me,
            _ => true,
        });
        self.stop(old, 0)?;
        let Some(signer) = signer else {
            self.node_mut(old).is_on = false;
            self.liars.remove(&old);
            return Ok(());
        };
        self.node_mut(old).set_signer(signer);
        self.renew_role(old);
        if self.node(old).is_down() { self.start(old) } else { Ok(()) }
    }

    /// Looks after the change that is under way. Returns whether there is none any more.
    pub(super) fn watch_change(&mut self) -> bool {
        let Some(change) = &self.machines.change else { return true };
        let others = self.members().filter(|id| self.node(*id).name() != change.replica);
        let has_followed = |id: &_| self.node(*id).file().members.generation >= change.generation;
        let before = self.machines.of(change.generation - 1).len();
        let is_known = others.filter(has_followed).count() > faulty(before);
        let votes = |id| {
            self.is_faulty(id) || self.node(id).replica().is_some_and(Replica::is_ready_to_vote)
        };
        let has_followed_itself =
            change.new.is_none_or(|id| self.is_faulty(id) || has_followed(&id));
        let is_complete = is_known && has_followed_itself && change.new.is_none_or(votes);
        if is_complete && change.is_granted && change.has_parted == Some(true) {
            self.end_change();
            self.add_liar();
            return true;
        }
        if let Some(change) = self.machines.change.as_mut().filter(|_| is_known)
            && change.has_parted.is_none()
        {
            change.has_parted = Some(false);
            let lingers = self.dice.of(Concern::Operator).u64(0..2 * HANDS_NANOS);
            self.after(lingers, Event::Part);
        }
        false
    }

    /// The Byzantine replicas that have waited lie again.
    fn end_change(&mut self) {
        self.machines.change = None;
        let waiting = self.members().filter(|id| !self.liars.contains_key(id));
        waiting.collect::<Vec<_>>().into_iter().for_each(|id| self.take_role(id));
    }

    /// Another replica turns Byzantine if the cluster tolerates that, in a run that has such.
    fn add_liar(&mut self) {
        let sound: Vec<ReplicaId> = self.members().filter(|id| !self.is_faulty(*id)).collect();
        let next = self.dice.of(Concern::Operator).choice(sound);
        if let Some((id, roles)) = next.zip(self.any_roles())
            && self.faults_beside(None) < self.cluster.f()
        {
            self.cast.liars.insert(id, roles);
            self.start_liar(id);
            self.history.turned(id);
            self.history.begin_epoch(&self.cluster, self.cluster.n() - self.correct().count());
        }
    }

    /// Has the links of a replica follow the members that it knows. The first one to follow
    /// begins the epoch.
    ///
    /// I23: the members are those that the administrator asked for.
    pub(super) fn follow_members(&mut self, id: ReplicaId) -> Result<(), Violation> {
        let Some(members) = self.node_mut(id).update_links() else { return Ok(()) };
        let (old, generation) = (self.cluster.clone(), members.generation);
        let Some(changed) = self.cluster.follow(members) else { return Ok(()) };
        let is_asked = |change: &&Change| {
            let key = change.signer.as_ref().map(Signer::public);
            change.generation == generation && changed == [(change.replica, key)].into()
        };
        let Some(&Change { replica, old: before, new, .. }) =
            self.machines.change.as_ref().filter(is_asked)
        else {
            return Err(format!("I23: {id:?} follows a change that nobody asked for: {changed:?}"));
        };
        let mut places: Vec<ReplicaId> = self.machines.of(generation - 1).into();
        place(&mut places, replica, new);
        self.machines.places.push(places);
        self.machines.archive.epochs.push(old);
        let retired = before.map(|id| self.node(id).signer().clone());
        let retired = retired.filter(|of| !self.cluster.replicas.contains(&of.public()));
        self.machines.archive.signers.extend(retired);
        self.history.begin_epoch(&self.cluster, self.cluster.n() - self.correct().count());
        self.count_change(before, new);
        // They lie about the present epoch.
        self.members().collect::<Vec<_>>().into_iter().for_each(|id| self.renew_role(id));
        if let Some(new) = new.filter(|new| Some(*new) != before) {
            self.start_liar(new);
        }
        self.carry_out_change();
        self.after(0, Event::Burst);
        Ok(())
    }

    fn count_change(&mut self, old: Option<ReplicaId>, new: Option<ReplicaId>) {
        let (branch, count) = match (old, new) {
            (None, _) => (Branch::Added, &mut self.machines.resized),
            (_, None) => (Branch::Removed, &mut self.machines.resized),
            _ if old == new => (Branch::Rekeyed, &mut self.machines.replaced),
            _ => (Branch::Replaced, &mut self.machines.replaced),
        };
        *count += 1;
        let lies = |id: ReplicaId| self.cast.liars.contains_key(&id);
        let stays = self.members().any(|id| lies(id) && (Some(id) != new || old == new));
        let leaves = old != new && old.is_some_and(lies);
        let joins = old != new && new.is_some_and(lies);
        let liars =
            [(Branch::LiarStays, stays), (Branch::LiarLeaves, leaves), (Branch::LiarJoins, joins)];
        let reached = liars.into_iter().filter_map(|(branch, is)| is.then_some(branch));
        reached.chain([branch]).for_each(|branch| self.reach(branch));
    }
}

fn id_of(place: usize) -> ReplicaId {
    ReplicaId(u32::try_from(place).unwrap_or(u32::MAX))
}

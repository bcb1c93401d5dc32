//! Builds the world of a seed: the cluster, its replicas and its clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bftfs_adversary::Role;
use bftfs_proto::Digest;
use bftfs_proto::auth::Signer;
use bftfs_proto::config::{Cluster, SESSION_LEAP_NANOS};
use bftfs_proto::level::cluster_id;
use bftfs_proto::replica::{Fault, Setup};
use bftfs_proto::types::{ClientId, Mono, Now, ReplicaId, Wall};
use bftfs_state_memory::Memory;
use fastrand::Rng;

use crate::cast::{AGAINST_FAST_PATH, Cast, Choices};
use crate::clock::{EPOCH, MILLI, SimClock};
use crate::coverage::Coverage;
use crate::dice::{Concern, Dice};
use crate::faults::{FaultPlan, Faulty};
use crate::invariants::RunHistory;
use crate::network::Network;
use crate::rogue::Rogue;
use crate::signatures;
use crate::trace::Trace;
use crate::workload::{ADMINISTRATOR, Administration, Workload};

use super::links::Links;
use super::machines::Machines;
use super::node::Node;
use super::operator::{Operator, TOOL};
use super::plot::Plot;
use super::report::Counts;
use super::scheme::Scheme;
use super::uplinks::Uplinks;
use super::waits::Waits;
use super::{Mount, World, liars};

/// Separates the random choices of Byzantine members from those of faults, so that the faults of a
/// seed do not depend on `Choices::liars`.
const CAST_SEED: u64 = 0x6361_7374;

/// The key of a member of the cluster.
pub(super) fn signer(kind: u8, index: u32) -> Signer {
    let mut seed = [kind; 32];
    seed[..4].copy_from_slice(&index.to_le_bytes());
    Signer::simulated(&seed, signatures::sign)
}

fn plan_of(rng: &mut Rng, choices: &Choices, administration: Administration) -> FaultPlan {
    let mut plan = FaultPlan::of(rng, choices.replicas);
    if administration == Administration::Everything {
        plan.clients = plan.clients.max(2);
        plan.replicas =
            choices.replicas.unwrap_or(if plan.replicas == 1 { 5 } else { plan.replicas });
    }
    if choices.starved { FaultPlan { work_takes_time: false, ..plan.calm() } } else { plan }
}

/// The cluster of a run, identified by its seed. The clients after those of the plan are Byzantine.
fn cluster_of(
    seed: u64,
    level: u32,
    plan: &FaultPlan,
    cast: &Cast,
    (caches, is_far): (bool, bool),
) -> Cluster {
    let n = u32::try_from(plan.replicas).unwrap_or(1);
    let keys = (0..n).map(|i| signer(0, i).public()).collect();
    let clients = (1..=plan.clients + cast.rogues).map(|i| (ClientId(i), signer(1, i).public()));
    let id = cluster_id(Digest::of(&seed.to_le_bytes()).0, level);
    let mut cluster = Cluster::new(id, keys, clients.collect());
    cluster.checkpoint_interval = plan.checkpoint_interval;
    cluster.window = 2 * plan.checkpoint_interval;
    // In some runs, a few requests fill a batch.
    if seed.is_multiple_of(3) {
        cluster.batch_bytes = 4096;
    }
    // In some runs, clients that are disconnected for a while lose their sessions.
    match seed % 4 {
        _ if is_far => {}
        0 => cluster.session_nanos = 2_000_000_000,
        1 => {}
        _ => cluster.session_nanos = SESSION_LEAP_NANOS + SESSION_LEAP_NANOS / 5,
    }
    cluster.lease_nanos = if caches { 400 * MILLI } else { 0 };
    // In some runs, most requests count as large ones.
    if seed.is_multiple_of(5) {
        cluster.bulk_bytes = 16;
    }
    signatures::take_wrong();
    signatures::take_checks();
    cluster.verify = signatures::verify;
    cluster
}

/// The machine of a replica with an empty disk.
pub(super) fn new_node<W: Workload>(
    me: ReplicaId,
    signer: Signer,
    cluster: &Cluster,
    clock: SimClock,
    workload: &W,
    fault: Option<Fault>,
) -> Node<W::Service> {
    let (mut cluster, source) = (cluster.clone(), Memory::new());
    // It is told of the other clients at each start.
    cluster.clients.retain(|id, _| id.as_replica().is_some());
    let setup = Setup { cluster, me, signer, source: source.clone() };
    let mut node = Node::new(setup, source, workload.service(), clock, fault);
    node.level = workload.level();
    node
}

/// The machine of a replica with which the run begins.
fn node_of<W: Workload>(
    me: ReplicaId,
    cluster: &Cluster,
    (plan, cast): (&FaultPlan, &Cast),
    rng: &mut Rng,
    workload: &W,
    choices: &Choices,
) -> Node<W::Service> {
    let clock = match cast.faulty.get(&me) {
        Some(Faulty::Clock) => SimClock::wild(rng),
        Some(Faulty::Disk | Faulty::Unsynced | Faulty::Memory) | None => {
            SimClock::tame(rng, plan.skew)
        }
    };
    new_node(me, signer(0, me.0), cluster, clock, workload, choices.fault)
}

/// The Byzantine clients. They cache if they are given a workload for that.
fn rogues_of<W: Workload>(
    rng: &mut Rng,
    cluster: &Cluster,
    (plan, cast): (&FaultPlan, &Cast),
    cached: Option<&W>,
) -> Vec<Rogue> {
    let now = Now { mono: Mono(0), wall: Wall(EPOCH) };
    let rogue = |id| {
        let rogue = Rogue::new(cluster.clone(), ClientId(id), signer(1, id), now, rng.u64(..));
        match cached {
            Some(workload) => rogue.with_cache(Arc::new(workload.service())),
            None => rogue,
        }
    };
    (plan.clients + 1..=plan.clients + cast.rogues).map(rogue).collect()
}

/// A role that only matters where clients cache, or where members sleep; the one that has a
/// network scheduler of its own; or one against the fast path.
fn special_role(seed: u64, caches: bool, lulls: bool) -> Option<Role> {
    if lulls && seed.is_multiple_of(3) {
        Some(Role::FalseMembers)
    } else {
        let promises = caches && (seed / 32).is_multiple_of(4);
        let turns = (seed % 16 == 15).then_some(Role::Turncoat);
        let fast = AGAINST_FAST_PATH.get((seed % 37) as usize).copied();
        if promises { Some(Role::EmptyPromises) } else { turns.or(fast) }
    }
}

impl<W: Workload> World<W> {
    /// Creates the world of `seed`, with the given overrides.
    #[must_use]
    pub fn new(seed: u64, choices: &Choices, workload: W) -> Self {
        let mut rng = Rng::with_seed(seed);
        let plan = plan_of(&mut rng, choices, workload.administration());
        Self::without_mounts((seed, &mut rng), choices, plan, workload, |_| {})
            .with_mounts(&mut rng)
    }

    /// `tune` has the last word on the settings of the cluster.
    pub(super) fn without_mounts(
        (seed, rng): (u64, &mut Rng),
        choices: &Choices,
        mut plan: FaultPlan,
        mut workload: W,
        tune: fn(&mut Cluster),
    ) -> Self {
        let mut dice = Dice::new(seed);
        let operator = Operator::of(dice.of(Concern::Operator), choices, &mut plan, &workload);
        workload.set_founders(plan.replicas);
        let mut cast_rng = Rng::with_seed(seed ^ CAST_SEED);
        let mut cast = Cast::of(&mut cast_rng, plan.replicas, choices);
        // Its lease is what shows that a mount is there while its link carries a log.
        let is_far = workload.is_far() && !choices.no_caches;
        let caches = is_far || !choices.no_caches && !(seed / 8).is_multiple_of(4);
        (plan.sabotage, plan.stops) = (choices.sabotage, caches && (seed / 16).is_multiple_of(3));
        if choices.role.is_none() {
            let role = special_role(seed, caches, operator.lulls);
            role.into_iter().for_each(|role| cast.begin_with(role));
        }
        let mut cluster = cluster_of(seed, workload.level(), &plan, &cast, (caches, is_far));
        tune(&mut cluster);
        if operator.is_there {
            cluster.clients.insert(ADMINISTRATOR, signer(1, ADMINISTRATOR.0).public());
        }
        let incorrect = cluster.ids().filter(|id| !cast.is_correct(*id)).count();
        let node = |me| node_of(me, &cluster, (&plan, &cast), rng, &workload, choices);
        let nodes = cluster.ids().map(node).collect();
        let rogues =
            rogues_of(&mut cast_rng, &cluster, (&plan, &cast), caches.then_some(&workload));
        let betrayed =
            cast_rng.u8(0..4) == 0 && choices.role.is_none() && !operator.changes_members;
        let first_victim = liars::first_victim(&plan, &cast).filter(|_| betrayed);
        Self {
            rogues,
            history: RunHistory::new(&cluster, incorrect, choices.fault),
            network: Network::new(cluster.id, Digest::of(b"links").0),
            links: Links::new(&cluster),
            now: 0,
            counter: 0,
            events: BTreeMap::new(),
            nodes,
            liars: BTreeMap::new(),
            clients: BTreeMap::new(),
            addresses: BTreeMap::new(),
            doomed: BTreeSet::new(),
            uplinks: Uplinks::new(seed, if is_far { plan.clients * plan.mounts } else { 0 }),
            sites: None,
            organisation: None,
            workload,
            programs: None,
            programs_due: 0,
            submitted: BTreeMap::new(),
            outstanding: BTreeMap::new(),
            reads: BTreeMap::new(),
            waits: Waits::default(),
            left: BTreeSet::new(),
            trace: blake3::Hasher::new(),
            last_events: Trace::keeping(choices.events),
            steps: 0,
            scheme: Scheme::default(),
            plot: Plot::of(seed, &cast),
            machines: Machines::new(&cluster),
            operator,
            first_victim,
            bytes_handled: 0,
            counts: Counts::default(),
            coverage: Coverage::default(),
            rough: true,
            choices: *choices,
            caches,
            cluster,
            dice,
            plan,
            cast,
        }
    }

    fn with_mounts(mut self, rng: &mut Rng) -> Self {
        let clients = self.plan.clients;
        let mounts = (0..clients * self.plan.mounts).map(|i| (Mount(i), ClientId(1 + i % clients)));
        for (id, client) in mounts.chain(self.operator.is_there.then_some((TOOL, ADMINISTRATOR))) {
            self.mount(id, client, signer(1, client.0), rng.u64(..));
        }
        self
    }
}

//! Builds the world of a seed: the cluster, its replicas and its clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bftfs_adversary::Role;
use bftfs_fs::client::FileClient;
use bftfs_proto::Digest;
use bftfs_proto::auth::Signer;
use bftfs_proto::caching::Caching;
use bftfs_proto::client::Client;
use bftfs_proto::config::{Cluster, SESSION_LEAP_NANOS};
use bftfs_proto::level::{LEVEL, LEVEL_MIN, cluster_id};
use bftfs_proto::replica::{Fault, Setup};
use bftfs_proto::types::{ClientId, Mono, Now, ReplicaId, Wall};
use bftfs_state_memory::Memory;
use fastrand::Rng;

use crate::cast::{AGAINST_FAST_PATH, Cast, Choices};
use crate::clock::{EPOCH, MILLI, SimClock};
use crate::dice::Dice;
use crate::faults::{FaultPlan, Faulty, Sabotage};
use crate::invariants::History;
use crate::network::Network;
use crate::rogue::Rogue;
use crate::signatures;
use crate::trace::Trace;
use crate::workload::Workload;

use super::machines::Machines;
use super::node::Node;
use super::plot::Plot;
use super::report::Counts;
use super::scheme::Scheme;
use super::uplinks::Uplinks;
use super::{Mount, World, liars};

/// Separates the random choices of Byzantine members from those of faults, so that the faults of a
/// seed do not depend on `Choices::liars`.
const CAST_SEED: u64 = 0x6361_7374;

/// Size of a client's cache: some answers are evicted.
const CACHE_BYTES: usize = 16 << 10;

/// The key of a member of the cluster.
pub(super) fn signer(kind: u8, index: u32) -> Signer {
    let mut seed = [kind; 32];
    seed[..4].copy_from_slice(&index.to_le_bytes());
    Signer::simulated(&seed, signatures::sign)
}

fn plan_of(rng: &mut Rng, choices: &Choices) -> FaultPlan {
    let plan = FaultPlan::of(rng, choices.replicas);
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
    cluster: Cluster,
    clock: SimClock,
    workload: &W,
    fault: Option<Fault>,
) -> Node<W::Service> {
    let source = Memory::new();
    let setup = Setup { cluster, me, signer, source: source.clone() };
    Node::new(setup, source, workload.service(), clock, fault)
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
    // At each start, the replica gets the clients' keys from the registry, not from the cluster
    // file.
    let cluster = Cluster { clients: BTreeMap::new(), ..cluster.clone() };
    let clock = match cast.faulty.get(&me) {
        Some(Faulty::Clock) => SimClock::wild(rng),
        Some(Faulty::Disk | Faulty::Unsynced | Faulty::Memory) | None => {
            SimClock::tame(rng, plan.skew)
        }
    };
    new_node(me, signer(0, me.0), cluster, clock, workload, choices.fault)
}

/// A client with its cache, if there is one, and its fault.
#[cfg_attr(not(feature = "faults"), expect(unused_variables, reason = "there are no faults"))]
fn equipped<S>(client: Client, service: Option<S>, choices: &Choices) -> Client
where
    S: Caching + Send + Sync + 'static,
{
    #[cfg(feature = "faults")]
    let client = client.breaking(choices.fault);
    match service {
        Some(service) => client.with_cache(Arc::new(service), CACHE_BYTES),
        None => client,
    }
}

/// The cluster as clients know it.
fn known_to_clients(cluster: &Cluster, plan: &FaultPlan) -> Cluster {
    let mut known = cluster.clone();
    if plan.sabotage == Some(Sabotage::SmallReadQuorum) {
        known.replicas.pop();
    }
    known
}

/// A role that only matters where clients cache, or where replicas are changed; the one that has a
/// network scheduler of its own; or one against the fast path.
fn special_role(seed: u64, caches: bool, changes: bool) -> Option<Role> {
    if changes && seed.is_multiple_of(3) {
        Some(Role::FalseMembers)
    } else {
        let promises = caches && (seed / 32).is_multiple_of(4);
        let turns = (seed % 16 == 15).then_some(Role::Turncoat);
        let fast = AGAINST_FAST_PATH.get((seed % 37) as usize).copied();
        if promises { Some(Role::EmptyPromises) } else { turns.or(fast) }
    }
}

/// The level at which the cluster begins. Mounts write behind only at the latest.
fn level_of<W: Workload>(workload: &W) -> u32 {
    if workload.behind().is_some() { LEVEL } else { LEVEL_MIN }
}

/// Write-behind for all mounts, if the workload wants it.
fn behind<W: Workload>(workload: &W, plan: &FaultPlan) -> BTreeMap<Mount, FileClient> {
    let all = (0..plan.clients * plan.mounts).map(Mount);
    let equip = |settings| all.map(move |id| (id, FileClient::new(settings))).collect();
    workload.behind().map(equip).unwrap_or_default()
}

impl<W: Workload> World<W> {
    /// Creates the world of `seed`, with the given overrides.
    #[must_use]
    pub fn new(seed: u64, choices: &Choices, mut workload: W) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mut plan = plan_of(&mut rng, choices);
        workload.set_founders(plan.replicas);
        let mut cast_rng = Rng::with_seed(seed ^ CAST_SEED);
        let mut cast = Cast::of(&mut cast_rng, plan.replicas, choices);
        // Its lease is what shows that a mount is there while its link carries a log.
        let is_far = workload.is_far() && !choices.no_caches;
        let caches = is_far || !choices.no_caches && !(seed / 8).is_multiple_of(4);
        (plan.sabotage, plan.stops) = (choices.sabotage, caches && (seed / 16).is_multiple_of(3));
        let changes = choices.replace || choices.resize;
        if choices.role.is_none() {
            special_role(seed, caches, changes).into_iter().for_each(|role| cast.begin_with(role));
        }
        let cluster = cluster_of(seed, level_of(&workload), &plan, &cast, (caches, is_far));
        let incorrect = cluster.ids().filter(|id| !cast.is_correct(*id)).count();
        let node = |me| node_of(me, &cluster, (&plan, &cast), &mut rng, &workload, choices);
        let nodes = cluster.ids().map(node).collect();
        let now = Now { mono: Mono(0), wall: Wall(EPOCH) };
        let known = known_to_clients(&cluster, &plan);
        let mounts = (0..plan.clients * plan.mounts).map(|i| {
            let id = ClientId(1 + i % plan.clients);
            let client = Client::new(known.clone(), id, signer(1, id.0), rng.u64(..), now);
            let service = caches.then(|| workload.service());
            (Mount(i), (equipped(client, service, choices), None))
        });
        let rogues = (1..=cast.rogues).map(|i| {
            let id = ClientId(plan.clients + i);
            let rogue = Rogue::new(cluster.clone(), id, signer(1, id.0), now, cast_rng.u64(..));
            if caches { rogue.with_cache(Arc::new(workload.service())) } else { rogue }
        });
        let rogues = rogues.collect();
        let betrayed = cast_rng.u8(0..4) == 0 && choices.role.is_none() && !changes;
        let first_victim = liars::first_victim(&plan, &cast).filter(|_| betrayed);
        Self {
            rogues,
            history: History::new(&cluster, incorrect, choices.fault),
            network: Network::new(cluster.id, Digest::of(b"links").0),
            now: 0,
            counter: 0,
            events: BTreeMap::new(),
            nodes,
            liars: BTreeMap::new(),
            clients: mounts.collect(),
            behind: behind(&workload, &plan),
            policies: BTreeMap::new(),
            uplinks: Uplinks::new(seed, if is_far { plan.clients * plan.mounts } else { 0 }),
            workload,
            submitted: BTreeMap::new(),
            outstanding: BTreeMap::new(),
            reads: BTreeMap::new(),
            submitted_at: BTreeMap::new(),
            longest_wait: 0,
            left: BTreeSet::new(),
            trace: blake3::Hasher::new(),
            last_events: Trace::default(),
            steps: 0,
            scheme: Scheme::default(),
            plot: Plot::of(seed, &cast),
            machines: Machines::new(choices, &plan, &cast),
            first_victim,
            bytes_handled: 0,
            counts: Counts::default(),
            rough: true,
            choices: *choices,
            caches,
            cluster,
            dice: Dice::new(seed),
            plan,
            cast,
        }
    }
}

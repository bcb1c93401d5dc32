//! A network of authenticated links that loses, delays, reorders and duplicates messages.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_proto::Digest;
use bftfs_proto::auth::MacKey;
use bftfs_proto::types::{ClientId, Principal, ReplicaId};
use fastrand::Rng;

use crate::faults::FaultPlan;

/// The links of a cluster.
#[derive(Debug)]
pub struct Network {
    cluster: Digest,
    secret: [u8; 32],
    keys: BTreeMap<(Principal, Principal), MacKey>,
    /// Links that are cut in one direction: `(from, to)`.
    cut: BTreeSet<(Principal, Principal)>,
}

fn replicas(count: usize) -> impl Iterator<Item = Principal> + Clone {
    (0..u32::try_from(count).unwrap_or(0)).map(|id| Principal::Replica(ReplicaId(id)))
}

impl Network {
    /// A network whose link keys are derived from `secret`.
    #[must_use]
    pub fn new(cluster: Digest, secret: [u8; 32]) -> Self {
        Self { cluster, secret, keys: BTreeMap::new(), cut: BTreeSet::new() }
    }

    /// Returns the key of the link `from` → `to`.
    pub fn key(&mut self, from: Principal, to: Principal) -> &MacKey {
        let (secret, cluster) = (&self.secret, &self.cluster);
        let derive = || MacKey::derive(secret, cluster, from, to);
        self.keys.entry((from, to)).or_insert_with(derive)
    }

    /// Returns when the copies of a message arrive, in nanoseconds from now; none if it is lost.
    pub fn fate(
        &self,
        rng: &mut Rng,
        plan: &FaultPlan,
        from: Principal,
        to: Principal,
    ) -> Vec<u64> {
        if self.cut.contains(&(from, to)) {
            return Vec::new();
        }
        let lost = rng.u64(0..1000) < plan.loss;
        let twice = rng.u64(0..1000) < plan.duplication;
        let copies = if lost { 0 } else { 1 + usize::from(twice) };
        let delay = |rng: &mut Rng| {
            let unlucky = rng.u64(0..8) == 0;
            plan.delay / 2 + rng.u64(0..=if unlucky { plan.delay_max } else { plan.delay })
        };
        (0..copies).map(|_| delay(rng)).collect()
    }

    /// Cuts the links of one replica, possibly in one direction only.
    pub fn partition(&mut self, rng: &mut Rng, count: usize) {
        let lonely = ReplicaId(u32::try_from(rng.usize(0..count)).unwrap_or(0));
        let (lonely, deaf, mute) = (Principal::Replica(lonely), rng.bool(), rng.bool());
        for other in replicas(count) {
            if deaf {
                self.cut.insert((other, lonely));
            }
            if mute {
                self.cut.insert((lonely, other));
            }
        }
    }

    /// Cuts random links, or all links between two sides.
    pub fn scatter(&mut self, rng: &mut Rng, count: usize) {
        let (by_sides, sides) = (rng.bool(), rng.u64(..));
        let all = || replicas(count).enumerate();
        for ((i, from), (j, to)) in all().flat_map(|from| all().map(move |to| (from, to))) {
            if if by_sides { (sides >> i ^ sides >> j) & 1 == 1 } else { rng.u8(0..3) == 0 } {
                self.cut.insert((from, to));
            }
        }
    }

    /// Cuts random links of a client.
    pub fn strand(&mut self, rng: &mut Rng, client: ClientId, count: usize) {
        let client = Principal::Client(client);
        let links = replicas(count).flat_map(|id| [(client, id), (id, client)]);
        self.cut.extend(links.filter(|_| rng.bool()));
    }

    /// Cuts the link between two replicas.
    pub fn part(&mut self, one: ReplicaId, other: ReplicaId) {
        let (one, other) = (Principal::Replica(one), Principal::Replica(other));
        self.cut.extend([(one, other), (other, one)]);
    }

    /// Drops all messages from this replica to others.
    pub fn mute(&mut self, id: ReplicaId, count: usize) {
        self.cut.extend(replicas(count).map(|other| (Principal::Replica(id), other)));
    }

    /// Drops all messages from and to this replica.
    pub fn isolate(&mut self, id: ReplicaId, count: usize) {
        self.mute(id, count);
        self.cut.extend(replicas(count).map(|other| (other, Principal::Replica(id))));
    }

    /// Restores all links. Returns those that were cut.
    pub fn heal(&mut self) -> BTreeSet<(Principal, Principal)> {
        std::mem::take(&mut self.cut)
    }
}

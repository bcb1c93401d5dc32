//! The random choices of a run. Each concern has a generator of its own, derived from the seed, so
//! that one more message changes neither the plan of faults nor the fate of other messages.

use std::collections::BTreeMap;

use bftfs_proto::Digest;
use bftfs_proto::types::{Principal, ReplicaId};
use fastrand::Rng;

/// What a generator decides. Its `Debug` text is part of its seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Concern {
    /// Losses, copies and delays from one member to another.
    Link(Principal, Principal),
    /// How long the writes of a replica take.
    Disk(ReplicaId),
    /// When a replica crashes.
    Crashes(ReplicaId),
    /// What a crash or a failed start costs: records and time.
    Outage(ReplicaId),
    /// When its disk or clock fails, and how.
    Troubles(ReplicaId),
    /// What of its disk is damaged.
    Damage(ReplicaId),
    /// When it has the CPU of an overloaded machine.
    Cpu(ReplicaId),
    Partitions,
    PowerCut,
    /// When Byzantine replicas take their roles, and how they play them.
    Liars,
    /// The network scheduler that sides with them.
    Scheme,
    /// The operations of a mount.
    Work(u32),
    /// What the default run combines.
    Mix,
    /// What operators and administrators do.
    Operator,
    /// How many pages a replica keeps, which blocks are cold, and how their reads go.
    Storage(ReplicaId),
}

/// The generators of a run.
#[derive(Debug)]
pub(crate) struct Dice {
    seed: u64,
    generators: BTreeMap<Concern, Rng>,
}

impl Dice {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, generators: BTreeMap::new() }
    }

    pub(crate) fn of(&mut self, concern: Concern) -> &mut Rng {
        let seed = self.seed;
        self.generators.entry(concern).or_insert_with(|| derive(seed, concern, 0))
    }

    /// A generator for what happens at one moment, whatever happened before.
    pub(crate) fn at(&self, concern: Concern, now: u64) -> Rng {
        derive(self.seed, concern, now)
    }
}

fn derive(seed: u64, concern: Concern, now: u64) -> Rng {
    let digest = Digest::of(format!("{seed} {concern:?} {now}").as_bytes());
    Rng::with_seed(u64::from_le_bytes(*digest.0.first_chunk().expect("a digest is longer")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_concern_does_not_disturb_another() {
        let (crashes, disk) = (Concern::Crashes(ReplicaId(0)), Concern::Disk(ReplicaId(0)));
        let (mut quiet, mut busy) = (Dice::new(7), Dice::new(7));
        let other = busy.of(disk).u64(..);
        let first = quiet.of(crashes).u64(..);
        assert_eq!(busy.of(crashes).u64(..), first);
        assert_ne!(other, first);
        assert_ne!(Dice::new(8).of(crashes).u64(..), first);
    }
}

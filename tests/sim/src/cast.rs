//! Chooses the Byzantine and faulty members of a run.

use std::collections::BTreeMap;

use bftfs_adversary::Role;
use bftfs_proto::replica::Fault;
use bftfs_proto::types::ReplicaId;
use fastrand::Rng;

use crate::faults::{Faulty, Sabotage, StorageFault};

/// Who shares the cluster with the programs of a timed run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Company {
    /// A Byzantine replica, on a local network
    Liar,
    /// Correct clients that copy large files, on sites with uplinks
    Copies,
    /// A correct backup that is far, thin or unreached, on sites with uplinks
    Straggler,
    /// A Byzantine replica with its clients, on sites with uplinks
    Organisation,
}

impl Company {
    /// That of a seed. Other choices leave the sites out.
    pub(crate) fn of(seed: u64, choices: &Choices) -> Self {
        choices.company.unwrap_or_else(|| match seed % 5 {
            2 if choices.leave_all_to_seed() && seed % 10 == 7 => Self::Straggler,
            2 if choices.leave_all_to_seed() => Self::Copies,
            3 | 4 if choices.leave_all_to_seed() => Self::Organisation,
            _ => Self::Liar,
        })
    }
}

/// Overrides of what the seed would choose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Choices {
    /// Number of replicas in the cluster.
    pub replicas: Option<usize>,
    /// Number of Byzantine replicas. With more than f, the checkers must find a violation.
    pub liars: Option<usize>,
    /// The role of every Byzantine replica for the whole run.
    pub role: Option<Role>,
    /// Whether the primary of the first view must be correct.
    pub backups_only: bool,
    /// Number of Byzantine clients.
    pub rogues: Option<u32>,
    /// Number of replicas with bad disks or clocks.
    pub faulty: Option<usize>,
    /// The machines of the replicas are overloaded, so that replicas run late, but nothing else
    /// fails.
    pub starved: bool,
    /// No client caches.
    pub no_caches: bool,
    /// In the workload `handles`, every mount with delegations has `write_behind` and a deadline.
    pub write_behind: bool,
    /// Replicas are replaced by new machines with other keys, one after the other.
    pub replace: bool,
    /// Replicas are also added and removed.
    pub resize: bool,
    /// Who is beside the programs of the workload `timed`.
    pub company: Option<Company>,
    /// A rule of the simulated world to violate.
    pub sabotage: Option<Sabotage>,
    /// A rule of the core that every replica violates. Needs the feature `faults`.
    pub fault: Option<Fault>,
    /// A rule that every file client violates in a run with handles.
    #[cfg(feature = "faults")]
    pub file_fault: Option<bftfs_file_client::FileFault>,
    /// A past fault that the workload `storage` puts back.
    pub storage_fault: Option<StorageFault>,
    /// How many of its last events a failed run reports.
    pub events: Option<usize>,
}

impl Choices {
    /// All members are correct, except for crashes.
    #[must_use]
    pub fn honest(replicas: Option<usize>) -> Self {
        Self { replicas, liars: Some(0), rogues: Some(0), faulty: Some(0), ..Self::default() }
    }

    /// Whether the seed chooses the whole world. A rule of the core may be violated in it.
    pub(crate) fn leave_all_to_seed(&self) -> bool {
        Self { fault: None, events: None, ..*self } == Self::default()
    }
}

/// The faulty members of a run.
#[derive(Clone, Debug, Default)]
pub struct Cast {
    /// Byzantine replicas and the roles that they play, one after another.
    pub liars: BTreeMap<ReplicaId, Vec<Role>>,
    /// Number of Byzantine clients, each with its own key.
    pub rogues: u32,
    /// Replicas with bad disks or clocks. Together with the Byzantine ones, at most f.
    pub faulty: BTreeMap<ReplicaId, Faulty>,
}

impl Cast {
    /// Whether a replica must satisfy the invariants.
    #[must_use]
    pub fn is_correct(&self, id: ReplicaId) -> bool {
        !self.liars.contains_key(&id) && self.faulty.get(&id) != Some(&Faulty::Memory)
    }

    /// The cast of a seed: no Byzantine replica in a quarter of the runs, else up to f; Byzantine
    /// clients in a third.
    #[must_use]
    pub fn of(rng: &mut Rng, replicas: usize, choices: &Choices) -> Self {
        let f = replicas.saturating_sub(1) / 3;
        let some = if f > 0 && rng.u8(0..4) > 0 { rng.usize(1..=f) } else { 0 };
        let count =
            choices.liars.unwrap_or_else(|| some.max(usize::from(choices.role.is_some()).min(f)));
        let first = u32::from(choices.backups_only);
        let mut ids: Vec<u32> = (first..u32::try_from(replicas).unwrap_or(0)).collect();
        rng.shuffle(&mut ids);
        let together = choices.role.or_else(|| rng.bool().then(|| any_role(rng)));
        let roles = |rng: &mut Rng| match together {
            Some(role) => vec![role],
            None => (0..rng.usize(1..4)).map(|_| any_role(rng)).collect(),
        };
        let liars = ids.iter().take(count).map(|id| (ReplicaId(*id), roles(rng))).collect();
        let rogues = if rng.u8(0..3) == 0 { rng.u32(1..3) } else { 0 };
        let left = choices.faulty.unwrap_or_else(|| f.saturating_sub(count));
        let others = ids.iter().skip(count).take(if rng.u8(0..3) == 0 { 0 } else { left });
        let faulty = others.map(|id| (ReplicaId(*id), any_fault(rng))).collect();
        Self { liars, rogues: choices.rogues.unwrap_or(rogues), faulty }
    }
}

/// The roles against the fast path. They play first, because it closes once others lie.
pub(crate) const AGAINST_FAST_PATH: [Role; 4] =
    [Role::Linger, Role::Fickle, Role::OneSided, Role::FalseBasis];

/// The roles that make themselves the primary and stall. They need the minutes of a timed run.
pub(crate) const STALLING: [Role; 2] = [Role::Usurper, Role::Staller];

/// [`Role::EmptyPromises`] only matters where clients cache, and [`Role::FalseMembers`] where
/// replicas are replaced. [`Role::Turncoat`] has a network scheduler of its own. `World::new`
/// chooses them, and those against the fast path. Those of senders play only if they are named.
fn any_role(rng: &mut Rng) -> Role {
    let special =
        [Role::EmptyPromises, Role::FalseMembers, Role::Turncoat, Role::Trickle, Role::WrongBytes];
    let usual = |role: &&Role| {
        !special.contains(role) && !AGAINST_FAST_PATH.contains(role) && !STALLING.contains(role)
    };
    let roles: Vec<_> = Role::ALL.iter().filter(usual).collect();
    rng.choice(roles).copied().unwrap_or(Role::Silent)
}

impl Cast {
    /// Has the Byzantine replicas begin with this role.
    pub(crate) fn begin_with(&mut self, role: Role) {
        self.liars.values_mut().for_each(|roles| roles.insert(0, role));
    }
}

fn any_fault(rng: &mut Rng) -> Faulty {
    let kinds = [Faulty::Disk, Faulty::Unsynced, Faulty::Clock, Faulty::Memory];
    kinds[rng.usize(0..kinds.len())]
}

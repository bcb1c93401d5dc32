//! The workloads by name. Their worlds are compiled here once, for the program and for the tests.

use bftfs_adversary::Role;

use crate::workload::{DiariesLoad, FilesLoad, HistoryLoad, ListsLoad, MixedLoad};
use crate::{Choices, RunReport, World};

/// One seed of so many of the default workload is a timed run against [`Role::Staller`]. The number
/// is prime to those by which seeds choose other things.
pub const TIMED_SEEDS: u64 = 31;

/// The workload of clients.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Load {
    /// Append to lists and write registers
    Lists,
    /// Alternate one register between two values, and read it
    Flips,
    /// The same with large values, and with ordered reads
    Large,
    /// Append to lists, and revoke the Byzantine clients and admit them again
    Revocations,
    /// Use a file system
    Files,
    /// Append to files through mounts that write behind
    Diaries,
    /// Files and diaries together, while an administrator changes members, keys and the level
    Mixed,
    /// The same, with snapshots and a retained directory
    History,
    /// Programs open, lock, write, sync, unlink, close and die, while their mounts are cut off
    Handles,
    /// Programs sync, lock and measure their calls, beside copies, a liar or faulty clients
    Timed,
    /// Fill, cut and damage the small disks and the buckets of real stores
    Storage,
}

impl Load {
    /// Runs one seed.
    pub fn run(self, seed: u64, choices: &Choices) -> RunReport {
        match self {
            Self::Lists => World::new(seed, choices, ListsLoad::default()).run(),
            Self::Flips => World::new(seed, choices, ListsLoad::flips()).run(),
            Self::Large => World::new(seed, choices, ListsLoad::large()).run(),
            Self::Revocations => World::new(seed, choices, ListsLoad::revocations()).run(),
            Self::Files => World::new(seed, choices, FilesLoad::of(seed)).run(),
            Self::Diaries => World::new(seed, choices, DiariesLoad::of(seed)).run(),
            Self::Handles => World::with_handles(seed, choices).run(),
            Self::Storage => crate::storage::run(seed, choices),
            Self::Timed => World::timed(seed, choices).run(),
            Self::Mixed if seed.is_multiple_of(TIMED_SEEDS) && choices.leave_all_to_seed() => {
                Self::Timed.run(seed, &Choices { role: Some(Role::Staller), ..*choices })
            }
            Self::Mixed => World::new(seed, choices, MixedLoad::of(seed)).run(),
            Self::History => World::new(seed, choices, HistoryLoad::of(seed)).run(),
        }
    }
}

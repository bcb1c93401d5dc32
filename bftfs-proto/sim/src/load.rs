//! The workloads by name. Their worlds are compiled here once, for the program and for the tests.

use crate::workload::{DiariesLoad, FilesLoad, HistoryLoad, ListsLoad, MixedLoad};
use crate::{Choices, RunReport, World};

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
            Self::Mixed => World::new(seed, choices, MixedLoad::of(seed)).run(),
            Self::History => World::new(seed, choices, HistoryLoad::of(seed)).run(),
        }
    }
}

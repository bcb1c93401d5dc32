//! What programs do in a round. Each round has a directory of its own:
//!
//! ```text
//! round-N/tree-N/     trees, each a new directory
//! round-N/large-N/    large files, each in a new directory
//! round-N/last-N/     a change just before the confined mount is killed, stopped or cut off
//! round-N/shared/     lists, registers, a database and trees that all mounts change
//! round-N/NAME/       the same, changed by one mount and seldom read by others
//! round-N-NAME/       a database of one mount, which another visits
//! ../last-N-N/        a change just before such a fault of another mount
//! ../retained/round-N a log that root attacks
//! ../cases/round-N-N/ a file with a long grace, which may be held and erased
//! ../receipts/        files whose grace runs out
//! ```

mod cases;
mod large;
mod last;
mod past;
mod visits;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;
use parking_lot::Mutex;

use crate::agent::Agent;
use crate::cluster::CONFINED;
use crate::history::{Action, Kind, MOUNTS, Micros};
use crate::plan::pick;
pub(crate) use cases::GRACES;
pub(crate) use past::RETAINED;

pub(crate) const SHARED: &str = "shared";
const PLAIN: [Kind; 7] = [
    Kind::Log,
    Kind::Names,
    Kind::Contents,
    Kind::Replaced,
    Kind::Symlink,
    Kind::Attribute,
    Kind::Size,
];
const LOCKED: [Kind; 2] = [Kind::Flocked, Kind::Locked];

/// Every kind that is changed and read.
pub(crate) fn kinds() -> impl Iterator<Item = Kind> {
    let past = [Kind::Retained, Kind::Snapshot];
    PLAIN.into_iter().chain(LOCKED).chain([Kind::Database, Kind::Tree]).chain(past)
}

/// One turn of a program, and the milliseconds that it pauses before each. The pauses keep a run at
/// about half a core, and the writes under 2 GiB an hour.
pub(crate) type Job = (fn(&Round, &mut Agent<'_>, &mut Rng) -> Result<()>, Range<u64>);

/// The programs on each mount, at any level.
const JOBS: [Job; 6] = [
    (Round::use_own_files, 200..2000),
    (Round::use_shared_files, 100..1000),
    (Round::use_locks, 100..1500),
    (Round::use_databases, 1000..5000),
    (Round::copy_a_tree, 500..18_000),
    (Round::look_at_a_tree, 300..2500),
];

pub(crate) struct Round {
    pub(crate) number: usize,
    /// Whether programs wait for locks.
    waits: bool,
    ids: AtomicU32,
    /// The trees that others know of.
    trees: Mutex<Vec<String>>,
    last: last::Last,
    /// The large files of each mount.
    large: [Mutex<Vec<large::LargeFile>>; MOUNTS.len()],
    cases: cases::Cases,
    /// The snapshots that the program on each mount has taken, and has not tried to remove.
    snapshots: [Mutex<Vec<past::Taken>>; MOUNTS.len()],
    alone: [Mutex<visits::Alone>; MOUNTS.len()],
    /// Whether the nemesis has killed a mount in this round.
    pub(crate) has_killed: AtomicBool,
}

impl Round {
    pub(crate) fn new(number: usize, waits: bool) -> Self {
        let (trees, last, large, snapshots, alone, has_killed) = Default::default();
        Self {
            number,
            waits,
            ids: AtomicU32::new(1),
            trees,
            last,
            large,
            cases: cases::Cases::default(),
            snapshots,
            alone,
            has_killed,
        }
    }

    /// The programs on each mount.
    pub(crate) fn jobs(&self, large: bool) -> impl Iterator<Item = Job> {
        let large = large::JOBS.into_iter().filter(move |_| large);
        JOBS.into_iter().chain(visits::JOBS).chain(past::JOBS).chain(large).chain([cases::JOB])
    }

    pub(crate) fn top(&self) -> String {
        format!("round-{}", self.number)
    }

    /// Makes the directories and databases, with an agent of each mount.
    pub(crate) fn prepare(&self, agents: &mut [Agent<'_>]) -> Result<()> {
        let first = self.number % MOUNTS.len();
        // Only what a client makes in its root can be delegated, and only as a whole.
        agents[CONFINED].call(Kind::Directory, &self.top(), Action::Make)?;
        for (mount, place) in [(first, SHARED)].into_iter().chain(MOUNTS.into_iter().enumerate()) {
            let agent = &mut agents[mount];
            agent.call(Kind::Directory, &self.place(place), Action::Make)?;
            for kind in [Kind::Names, Kind::Database] {
                agent.call(kind, &self.path(place, kind), Action::Make)?;
            }
            agent.insist(Kind::Directory, &self.place(place), Action::Sync)?;
        }
        self.prepare_visits(agents)?;
        self.prepare_cases(agents)?;
        self.prepare_past(agents)
    }

    /// Runs a program until the round ends.
    pub(crate) fn work(
        &self,
        (turn, pauses_ms): &Job,
        agent: &mut Agent<'_>,
        mut random: Rng,
        goes_on_after: impl Fn(Micros) -> bool,
    ) -> Result<()> {
        let mut pause = pauses_ms.start * 1000;
        while goes_on_after(pause) {
            thread::sleep(Duration::from_micros(pause));
            turn(self, agent, &mut random)?;
            pause = random.u64(pauses_ms.clone()) * 1000;
        }
        Ok(())
    }

    /// When all faults are mended: syncs every mount, and reads everything through every mount.
    pub(crate) fn audit(&self, agents: &mut [Agent<'_>]) -> Result<()> {
        for agent in agents.iter_mut() {
            agent.insist(Kind::Directory, &self.place(MOUNTS[agent.mount]), Action::Sync)?;
        }
        self.audit_past(agents)?;
        self.audit_cases(agents)?;
        for agent in agents {
            self.audit_large_files(agent)?;
            for place in MOUNTS.into_iter().chain([SHARED]) {
                for kind in PLAIN.into_iter().chain([Kind::Database]) {
                    agent.insist(kind, &self.path(place, kind), Action::Inspect)?;
                }
            }
            for kind in LOCKED {
                agent.insist(kind, &self.path(SHARED, kind), Action::Inspect)?;
            }
            self.audit_last(agent)?;
            for database in self.visited() {
                agent.insist(Kind::Database, &database, Action::Inspect)?;
            }
            for (number, tree) in self.trees.lock().iter().enumerate() {
                let thorough = number % MOUNTS.len() == agent.mount;
                let action = if thorough { Action::Inspect } else { Action::Read };
                agent.insist(Kind::Tree, tree, action)?;
            }
        }
        Ok(())
    }

    /// Removes the trees, but for one in some rounds, so that a long run stays small.
    pub(crate) fn remove_trees(&self, agent: &mut Agent<'_>) -> Result<()> {
        for tree in self.trees.lock().iter().skip(usize::from(self.number % 4 == 1)) {
            agent.insist(Kind::Tree, tree, Action::Remove)?;
        }
        agent.insist(Kind::Directory, &self.top(), Action::Sync).map(drop)
    }

    /// Takes the locks of this round. Long after it, not even a killed mount may have them.
    pub(crate) fn take_locks(&self, agent: &mut Agent<'_>) -> Result<()> {
        for kind in LOCKED.into_iter().chain([Kind::Database]) {
            agent.insist(kind, &self.path(SHARED, kind), Action::Lock)?;
        }
        for database in self.visited() {
            agent.insist(Kind::Database, &database, Action::Lock)?;
        }
        Ok(())
    }

    pub(crate) fn place(&self, place: &str) -> String {
        format!("{}/{place}", self.top())
    }

    fn path(&self, place: &str, kind: Kind) -> String {
        format!("{}/{kind:?}", self.place(place)).to_lowercase()
    }

    fn id(&self) -> u32 {
        self.ids.fetch_add(1, Ordering::Relaxed)
    }

    fn append(&self) -> Action {
        Action::Change { id: self.id(), sync: true, wait: false }
    }

    /// Changes or reads something.
    fn touch(
        &self,
        agent: &mut Agent<'_>,
        random: &mut Rng,
        place: &str,
        kind: Kind,
    ) -> Result<()> {
        let sync = kind == Kind::Database || random.u8(..8) == 0;
        let change = Action::Change { id: self.id(), sync, wait: self.waits && random.bool() };
        let action = if random.u8(..5) < 3 { change } else { Action::Read };
        agent.call(kind, &self.path(place, kind), action).map(drop)
    }

    /// In bursts, which get the directory delegated.
    fn use_own_files(&self, agent: &mut Agent<'_>, random: &mut Rng) -> Result<()> {
        for _ in 0..random.u8(1..10) {
            let kind = pick(random, &PLAIN);
            self.touch(agent, random, MOUNTS[agent.mount], kind)?;
        }
        Ok(())
    }

    fn use_shared_files(&self, agent: &mut Agent<'_>, random: &mut Rng) -> Result<()> {
        let kind = pick(random, &PLAIN);
        if random.u8(..20) == 0 {
            let path = self.path(pick(random, &MOUNTS), kind);
            return agent.call(kind, &path, Action::Read).map(drop);
        }
        (0..random.u8(1..4)).try_for_each(|_| self.touch(agent, random, SHARED, kind))
    }

    fn use_locks(&self, agent: &mut Agent<'_>, random: &mut Rng) -> Result<()> {
        let kind = pick(random, &LOCKED);
        self.touch(agent, random, SHARED, kind)
    }

    fn use_databases(&self, agent: &mut Agent<'_>, random: &mut Rng) -> Result<()> {
        let place = pick(random, &[SHARED, MOUNTS[agent.mount]]);
        self.touch(agent, random, place, Kind::Database)
    }

    fn copy_a_tree(&self, agent: &mut Agent<'_>, random: &mut Rng) -> Result<()> {
        let existing = self.place(pick(random, &[SHARED, MOUNTS[agent.mount]]));
        let place = if random.u8(..4) == 0 { existing } else { self.top() };
        let id = self.id();
        let tree = format!("{place}/tree-{id}");
        // A look ends the delegation. Most come after the copy, when it may still be unsent.
        let early = random.u8(..4) == 0;
        self.trees.lock().extend(early.then(|| tree.clone()));
        agent.call(Kind::Tree, &tree, Action::Change { id, sync: false, wait: false })?;
        self.trees.lock().extend((!early).then_some(tree));
        if random.bool() {
            agent.call(Kind::Directory, &place, Action::Sync)?;
        }
        Ok(())
    }

    /// At one of the latest, which may be under way.
    fn look_at_a_tree(&self, agent: &mut Agent<'_>, random: &mut Rng) -> Result<()> {
        let tree = self.trees.lock().iter().rev().nth(pick(random, &[0, 0, 1])).cloned();
        let action = if random.u8(..10) == 0 { Action::Inspect } else { Action::Read };
        tree.map_or(Ok(()), |tree| agent.call(Kind::Tree, &tree, action).map(drop))
    }
}

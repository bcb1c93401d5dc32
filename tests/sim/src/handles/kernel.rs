//! What stands between programs and file clients: the calls under way, and late closes.

use std::collections::btree_map::OccupiedEntry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bftfs_file_client::{FileCall, OpenId, ReadPolicy, Rescue};
use bftfs_fs::{Ino, LockQuestion, Outcome};
use bftfs_proto::client::Failure;
use fastrand::Rng;

use crate::coverage::Case;
use crate::invariants::Violation;
use crate::organisation::Targets;
use crate::trace::Trace;

use super::timed::{Bound, Times};
use super::troubles::{Point, Troubles};

/// An input for the file client of a mount.
#[derive(Clone, Debug)]
pub(crate) enum Command {
    Start(u64, FileCall, ReadPolicy),
    Cancel(u64),
    /// With whether a thread has just looked the file up.
    Close(OpenId, bool),
    Drained(LockQuestion),
    /// Its links are there again.
    Reconnect,
    /// It is started.
    Mount,
    /// It dies for good.
    Kill,
}

/// The options of a mount.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MountPlan {
    pub(crate) policy: ReadPolicy,
    pub(crate) delegates: bool,
    pub(crate) write_behind: bool,
    pub(crate) async_append: bool,
    pub(crate) async_write: bool,
    /// `u64::MAX` if it has no deadline.
    pub(crate) timeout_nanos: u64,
    /// Its only program sleeps for longer than a session lasts.
    pub(crate) is_idle: bool,
}

/// A mount, and what its log would say.
#[derive(Debug)]
pub(super) struct Mounted {
    pub(super) plan: MountPlan,
    /// How often it has lost changes or its session.
    pub(super) losses: u64,
    pub(super) has_lost_session: bool,
    pub(super) is_dead: bool,
    /// The files of which it has saved lost changes, with the records in those.
    pub(super) rescued: BTreeMap<Ino, BTreeSet<u64>>,
    /// The delegations that it was asked to return.
    pub(super) recalled: BTreeSet<Ino>,
    /// The highest offset at which it has asked the replicas for each file.
    pub(super) fetched: BTreeMap<Ino, u64>,
}

/// The kernels of all mounts.
#[derive(Debug)]
pub(super) struct Kernel {
    pub(super) now: u64,
    pub(super) rng: Rng,
    pub(super) mounts: Vec<Mounted>,
    pub(super) troubles: Troubles,
    /// By mount.
    pub(super) commands: VecDeque<(usize, Command)>,
    /// Commands for later, by time and number: Linux sends RELEASE after close(2) has returned.
    pub(super) delayed: BTreeMap<(u64, u64), (usize, Command)>,
    /// The calls whose programs wait, by ticket.
    pub(super) calls: BTreeMap<u64, Option<Result<Outcome, Failure>>>,
    /// When a program can go on.
    pub(super) wake_at: u64,
    pub(super) last_number: u64,
    /// The user of all programs.
    pub(super) uid: u32,
    pub(super) violation: Option<Violation>,
    pub(super) cases: BTreeSet<Case>,
    pub(super) times: Times,
    /// What holds for the timed calls that begin now.
    pub(super) bound: Bound,
    /// The files of the faulty clients, once they are made.
    pub(super) targets: Option<Targets>,
    /// Whether the revocation of all faulty clients has returned.
    pub(super) is_revoked: bool,
    pub(super) replicas: ReplicaFaults,
    pub(super) trace: Trace<String>,
}

/// What has gone wrong with the replicas so far.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReplicaFaults {
    /// One is Byzantine.
    pub(super) has_liar: bool,
    /// A primary is Byzantine or down, or a view has ended.
    pub(super) lacked_primary: bool,
}

impl Mounted {
    fn new(plan: MountPlan) -> Self {
        let (rescued, recalled, fetched) = Default::default();
        Self {
            plan,
            losses: 0,
            has_lost_session: false,
            is_dead: false,
            rescued,
            recalled,
            fetched,
        }
    }

    pub(super) fn save(&mut self, rescue: &Rescue) {
        let mut save = |ino, bytes: &[u8]| {
            let records = bytes.as_chunks().0.iter().map(|record| u64::from_le_bytes(*record));
            self.rescued.entry(ino).or_default().extend(records);
        };
        for (_, call) in rescue.changes() {
            call.operation.resendable_file().into_iter().for_each(|ino| save(ino, &[]));
        }
        for file in rescue.files() {
            rescue.contents(file.ino).for_each(|(_, bytes)| save(file.ino, &bytes));
        }
        for (file, parts) in rescue.parts() {
            parts.iter().for_each(|(_, bytes)| save(file.ino, bytes));
        }
    }
}

impl Kernel {
    /// Programs will come to these `points`. A failed run reports so many `events`.
    pub(super) fn new(
        mut rng: Rng,
        mounts: Vec<MountPlan>,
        points: &[Point],
        events: Option<usize>,
    ) -> Self {
        Self {
            now: 0,
            mounts: mounts.into_iter().map(Mounted::new).collect(),
            troubles: Troubles::new(rng.fork(), points),
            commands: VecDeque::new(),
            delayed: BTreeMap::new(),
            calls: BTreeMap::new(),
            wake_at: 0,
            last_number: 0,
            uid: 0,
            violation: None,
            cases: BTreeSet::new(),
            times: Times::default(),
            bound: Bound::default(),
            targets: None,
            is_revoked: false,
            replicas: ReplicaFaults::default(),
            trace: Trace::keeping(events),
            rng,
        }
    }

    /// A new ticket, handle, process or record.
    pub(super) fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(super) fn delay(&mut self, until: u64, mount: usize, command: Command) {
        let number = self.number();
        self.delayed.insert((until, number), (mount, command));
    }

    /// Those for a machine that sleeps wait until it wakes.
    pub(super) fn next_command(&mut self) -> Option<(usize, Command)> {
        loop {
            let due = self.delayed.first_entry().filter(|first| first.key().0 <= self.now);
            let (mount, command) =
                due.map(OccupiedEntry::remove).or_else(|| self.commands.pop_front())?;
            if matches!(command, Command::Kill) {
                (self.mounts[mount].is_dead, self.wake_at) = (true, self.now);
            } else if let Some(end) = self.troubles.wakes_at(self.now, mount) {
                self.delay(end, mount, command);
                continue;
            }
            return Some((mount, command));
        }
    }

    /// Passes on the closes of a mount, and then says so.
    pub(super) fn drain(&mut self, mount: usize, question: LockQuestion) {
        let closes = self.delayed.extract_if(.., |_, (of, command)| {
            *of == mount && matches!(command, Command::Close(..))
        });
        self.commands.extend(closes.map(|(_, close)| close));
        self.commands.push_back((mount, Command::Drained(question)));
        self.cases.insert(Case::Drained);
    }

    /// Ends the run, unless an earlier violation does.
    pub(super) fn fail(&mut self, violation: Violation) {
        self.violation.get_or_insert(violation);
    }
}

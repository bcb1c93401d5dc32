//! The [mixed](MixedLoad) workload, in which mounts also take, read and remove snapshots, and
//! append to and attack the logs in a retained directory. [`crate::past`] judges that.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use bftfs_file_client::BehindSettings;
use bftfs_fs::history::{EVERY_SECS_MIN, HistoryChange};
use bftfs_fs::{
    Allocation, Errno, FileSystem, FileType, Ino, Operation, ROOT, RenameMode, Response,
    SetAttributes, Touch, decode_outcome,
};
use bftfs_fs_reference::looks;
use bftfs_proto::Tree;
use bftfs_proto::client::How;
use bftfs_proto::types::ClientId;
use bytes::Bytes;
use fastrand::Rng;

use super::diaries::encode;
use super::{Administration, Admission, Deed, MixedLoad, Workload, mount_of};
use crate::coverage::Sight;
use crate::invariants::Violation;
use crate::linear::{Calls, Marked};
use crate::order::Order;
use crate::past;

/// The name of the retained directory. Users of files leave names alone that are numbers.
const TOP: &str = "0";
const LOGS: [&str; 2] = ["log", "trail"];
/// The period of everything. With the margin, no run is so long.
const PERIOD_SECS: u64 = 60;
/// The most bytes that a mount reads of a file in a snapshot.
const READ_BYTES: u32 = 1000;

/// See the module.
#[derive(Debug)]
pub struct HistoryLoad {
    mixed: MixedLoad,
    /// The calls of this workload and those of the diaries, on one clock.
    calls: Calls,
    /// The operations of this workload, by ticket.
    own: BTreeMap<u64, Operation>,
    /// The snapshots that were listed and not removed, and the removed ones.
    snapshots: BTreeSet<u64>,
    removed: BTreeSet<u64>,
    /// The tickets of reads that caches may keep, with their snapshots.
    cached: BTreeMap<u64, u64>,
    /// All files that results have named.
    files: Vec<Ino>,
    /// The retained directory, once it was made and once it was found, and the files in it.
    is_retained: bool,
    top: Option<Ino>,
    logs: BTreeSet<Ino>,
    sights: OnceCell<BTreeSet<Sight>>,
}

impl HistoryLoad {
    /// The workload of a seed.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        Self {
            mixed: MixedLoad::of(seed).for_history(),
            calls: Calls::default(),
            own: BTreeMap::new(),
            snapshots: BTreeSet::new(),
            removed: BTreeSet::new(),
            cached: BTreeMap::new(),
            files: vec![ROOT],
            is_retained: false,
            top: None,
            logs: BTreeSet::new(),
            sights: OnceCell::new(),
        }
    }

    fn operation(&self, rng: &mut Rng, ticket: u64) -> Operation {
        if rng.u8(0..5) < 3 { self.on_snapshots(rng, ticket) } else { self.on_logs(rng, ticket) }
    }

    fn on_snapshots(&self, rng: &mut Rng, ticket: u64) -> Operation {
        let (name, keep_secs) = (ticket.to_string(), PERIOD_SECS);
        let change = match (rng.u8(0..20), rng.choice(&self.snapshots)) {
            (0, _) => HistoryChange::Schedule { name, every_secs: EVERY_SECS_MIN, keep_secs },
            (1..4, _) => HistoryChange::Take { name, keep_secs },
            (4..7, _) | (_, None) => return Operation::Snapshots { ino: ROOT, name: None },
            (7..10, Some(any)) => {
                let read =
                    rng.choice(self.cached.values()).filter(|it| self.snapshots.contains(it));
                HistoryChange::Remove { numbers: vec![*read.unwrap_or(any)] }
            }
            (_, Some(&number)) => return self.look(rng).at(number).expect("it only reads"),
        };
        Operation::ChangeHistory(change)
    }

    /// A read of this mount again, whose snapshot was removed since.
    fn outdated_read(&mut self, mount: u64) -> Option<Operation> {
        let mut own = self.cached.iter().filter(|(ticket, _)| mount_of(**ticket) == mount);
        let (&earlier, _) = own.rfind(|(_, number)| self.removed.contains(number))?;
        self.cached.remove(&earlier);
        self.own.get(&earlier).cloned()
    }

    /// Mostly at an old file, which more snapshots have.
    fn look(&self, rng: &mut Rng) -> Operation {
        let newest = rng.usize(0..self.files.len());
        let ino = self.files[rng.usize(0..=newest)];
        let lookup = Operation::Lookup { parent: ino, name: "a".into() };
        let all: Vec<_> = looks(ino, READ_BYTES, &[]).chain([lookup]).collect();
        rng.choice(all).expect("there are some")
    }

    fn on_logs(&self, rng: &mut Rng, ticket: u64) -> Operation {
        let Some(parent) = self.top else {
            let (name, period_secs) = (TOP.into(), PERIOD_SECS);
            return if self.is_retained {
                Operation::Lookup { parent: ROOT, name }
            } else {
                Operation::ChangeHistory(HistoryChange::Retain { name, period_secs, owner: None })
            };
        };
        let name = LOGS[rng.usize(0..LOGS.len())].into();
        match (rng.u8(0..8), rng.choice(&self.logs)) {
            (0, _) | (_, None) => {
                let (exclusive, truncate) = (false, rng.bool());
                Operation::Create { parent, name, mode: 0o666, exclusive, mask: 6, truncate }
            }
            (1..4, Some(&ino)) => {
                let data = Bytes::copy_from_slice(&ticket.to_le_bytes());
                Operation::Write { ino, offset: 0, append: true, data }
            }
            (_, Some(&ino)) => attack(rng, (parent, name), ino),
        }
    }

    /// Returns the bytes to submit. What does not pass a file client is also judged with the files.
    fn invoke(&mut self, ticket: u64, operation: Operation) -> Bytes {
        self.own.insert(ticket, operation.clone());
        let call = encode(operation);
        self.calls.invoke(ticket, call.clone());
        match self.mixed.direct_calls(ticket) {
            Some(calls) => calls.invoke(ticket, call),
            None => call,
        }
    }

    fn learn(&mut self, ticket: u64, response: &Response) {
        let own = self.own.get(&ticket);
        self.is_retained |=
            matches!(own, Some(Operation::ChangeHistory(HistoryChange::Retain { .. })));
        if let Response::Snapshots(listed) = response {
            self.snapshots.extend(listed.iter().map(|(number, _)| number));
        }
        if let Some(Operation::At { snapshot, .. }) = own {
            self.cached.insert(ticket, *snapshot);
        } else if let Some(Operation::ChangeHistory(HistoryChange::Remove { numbers })) = own {
            self.removed.extend(numbers);
        }
        self.snapshots.retain(|number| !self.removed.contains(number));
        let Response::Attributes(file) = response else { return };
        if !self.files.contains(&file.ino) {
            self.files.push(file.ino);
        }
        if let Some(Operation::Lookup { .. } | Operation::Create { .. }) = own {
            if file.kind == FileType::Directory {
                self.top = Some(file.ino);
            } else {
                self.logs.insert(file.ino);
            }
        }
    }
}

/// An attempt of root to change a retained name or file. Some only make an empty file grow.
fn attack(rng: &mut Rng, (parent, name): (Ino, Bytes), ino: Ino) -> Operation {
    let (offset, length, data, keep) = (0, 8, Bytes::from_static(b"a forgery"), false);
    let rename = |parent, name, new_parent, new_name: &'static str| {
        let (new_name, mode) = (new_name.into(), RenameMode::Replace);
        Operation::Rename { parent, name, new_parent, new_name, mode, keep }
    };
    match rng.u8(0..10) {
        0 => Operation::Write { ino, offset, append: false, data },
        1 => {
            let set = SetAttributes { size: Some(0), ..SetAttributes::default() };
            Operation::Setattr { ino, set, open: rng.bool() }
        }
        2 => Operation::Open { ino, mask: 6, truncate: true },
        3 => Operation::Allocate { ino, offset, length, how: Allocation::Punch },
        4 => {
            let (target, touch) = (ino, Touch::Never);
            Operation::Copy { ino, offset: length, target, target_offset: offset, length, touch }
        }
        5 => rename(parent, name, parent, LOGS[0]),
        6 => rename(parent, name, ROOT, "loot"),
        7 => rename(ROOT, TOP.into(), ROOT, "loot"),
        _ => Operation::Unlink { parent, name, keep },
    }
}

impl Workload for HistoryLoad {
    type Service = Marked<FileSystem>;

    fn set_founders(&mut self, replicas: usize) {
        self.mixed.set_founders(replicas);
    }

    fn service(&self) -> Self::Service {
        self.mixed.service()
    }

    fn next_operation(&mut self, rng: &mut Rng, ticket: u64) -> (Bytes, How) {
        if let Some(read) = self.outdated_read(mount_of(ticket)) {
            return (self.invoke(ticket, read), How::Read);
        }
        if rng.bool() {
            let operation = self.operation(rng, ticket);
            let is_fast = operation.effect().allows_fast_read() && rng.u8(0..8) > 0;
            return (
                self.invoke(ticket, operation),
                if is_fast { How::Read } else { How::Ordered },
            );
        }
        let (operation, how) = self.mixed.next_operation(rng, ticket);
        if self.mixed.is_of_diaries(ticket) {
            self.calls.invoke(ticket, operation.clone());
        }
        (operation, how)
    }

    /// Half as often as other workloads, because so much has to happen in one run.
    fn repeat(&mut self, ticket: u64, earlier: u64) -> Option<Bytes> {
        match self.own.get(&earlier).cloned() {
            _ if ticket.is_multiple_of(2) => None,
            Some(operation) => Some(self.invoke(ticket, operation)),
            None => self.mixed.repeat(ticket, earlier),
        }
    }

    /// No Byzantine client is an administrator.
    fn rogue_operation(&self, rng: &mut Rng) -> Bytes {
        if rng.bool() {
            Self::wrap(encode(self.operation(rng, 0)))
        } else {
            self.mixed.rogue_operation(rng)
        }
    }

    fn complete(&mut self, ticket: u64, result: &Bytes) -> Result<(), Violation> {
        let outcome = decode_outcome(result);
        if let Ok(Ok(response)) = &outcome {
            self.learn(ticket, response);
        }
        let is_revoked =
            self.mixed.excused.contains(&mount_of(ticket)) && outcome == Ok(Err(Errno::EACCES));
        if self.calls.get(ticket).is_some() && !is_revoked {
            self.calls.complete(ticket, result)?;
        }
        if !self.own.contains_key(&ticket) {
            return self.mixed.complete(ticket, result);
        }
        let calls = self.mixed.direct_calls(ticket).filter(|_| !is_revoked);
        calls.map_or(Ok(()), |calls| calls.complete(ticket, result))
    }

    fn administration(&self) -> Administration {
        self.mixed.administration()
    }

    fn administer(&mut self, ticket: u64, deed: Deed) -> Option<Bytes> {
        self.mixed.administer(ticket, deed)
    }

    fn is_granted(&self, deed: Deed, result: &Bytes) -> Result<bool, Violation> {
        self.mixed.is_granted(deed, result)
    }

    fn may_be_lost(&self, ticket: u64) -> bool {
        let read = self.own.get(&ticket).and_then(Operation::split_at);
        matches!(read, Some((_, Operation::Readdir { .. }))) || self.mixed.may_be_lost(ticket)
    }

    fn registry_changes(&self, state: &Tree) -> u64 {
        self.mixed.registry_changes(state)
    }

    fn standings(&self, state: &Tree, rogues: &[ClientId]) -> BTreeMap<ClientId, Admission> {
        self.mixed.standings(state, rogues)
    }

    fn level(&self) -> u32 {
        self.mixed.level()
    }

    fn has_policies(&self) -> bool {
        true
    }

    fn mount(&mut self, mount: u32, client: ClientId) -> Option<BehindSettings> {
        self.mixed.mount(mount, client)
    }

    fn wrap(operation: Bytes) -> Bytes {
        MixedLoad::wrap(operation)
    }

    fn is_urgent(wrapped: &Bytes) -> bool {
        MixedLoad::is_urgent(wrapped)
    }

    fn lost(&mut self, mount: u32, changes: u64) {
        self.mixed.lost(mount, changes);
    }

    fn excuse(&mut self, mount: u32) {
        self.mixed.excuse(mount);
    }

    fn is_far(&self) -> bool {
        self.mixed.is_far()
    }

    fn judge(&self, order: &Order, state: &Tree) -> Result<(), Violation> {
        let states: Vec<_> = order.outcomes.iter().map(|(_, state)| &state.tree).collect();
        let sights = past::judge(&self.calls, mount_of, &states)?;
        self.sights.get_or_init(|| sights);
        self.mixed.judge(order, state)
    }

    fn sights(&self) -> Option<BTreeSet<Sight>> {
        Some(self.sights.get().cloned().unwrap_or_default())
    }
}

//! Files in the root and in directories that mounts make themselves, to which all append.
//!
//! The mounts write behind, so an operation may be executed long after it has returned, and the
//! decided order does not tell when it took effect. What files contain does: each append leaves
//! its ticket.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_file_client::BehindSettings;
use bftfs_fs::{
    Attributes, Call, Credentials, Errno, FileSystem, FileType, Ino, Operation, Outcome, ROOT,
    RegisteredClient, Response, Touch, decode_outcome, registry,
};
use bftfs_proto::Tree;
use bftfs_proto::client::How;
use bftfs_proto::level::LEVEL;
use bftfs_proto::service::{Context, Service};
use bftfs_proto::types::{ClientId, Seq, SessionId, Wall};
use bytes::Bytes;
use fastrand::Rng;

use super::{Admission, Workload, mount_of};
use crate::clock::MILLI;
use crate::invariants::Violation;
use crate::linear::{Calls, Invocation};
use crate::order::Order;

/// Bytes of a file that a read returns: all.
const READ_BYTES: u32 = 1 << 20;
/// The largest write that only loads a link.
const BALLAST_BYTES_MAX: usize = 96 << 10;
/// In one seed of so many, the mounts are far from the replicas.
const FAR_SEEDS: u64 = 3;
/// In one seed of so many, an append repeats its ticket so often that holders drop blocks.
const WIDE_SEEDS: u64 = 4;
const WIDE_COPIES: usize = 4608;
/// In one seed of so many, the quota is at times lowered to what is in use.
const FULL_SEEDS: u64 = 5;
const CAPACITY_BYTES: u64 = 1 << 40;
/// The options of mounts repeat after so many seeds.
const OPTIONS_SEEDS: u64 = 7;

/// Mounts that make directories and files, and append to their own and to those of others.
#[derive(Debug)]
pub struct DiariesLoad {
    service: FileSystem,
    calls: Calls,
    /// What each mount made.
    files: Vec<(u64, Ino)>,
    directories: Vec<(u64, Ino)>,
    /// Files that are overwritten and never read, to load the links.
    ballast: Vec<(u64, Ino)>,
    /// Changes that each mount reported as lost.
    lost: Vec<(u64, u64)>,
    /// For each operation that returned, how many losses its mount had reported by then. Each one
    /// ends all delegations of the mount.
    eras: BTreeMap<u64, usize>,
    /// The mounts that the run has made unhealthy, and since which moment.
    excused: BTreeMap<u64, u64>,
    /// Whether mounts with even and with odd numbers have `write_behind`, or else the default.
    write_behind: [bool; 2],
    level: u32,
    is_far: bool,
    /// Whether each mount acts as a user of its own, and not as root.
    has_users: bool,
    /// Whether the first client fills the quota, and frees it again.
    fills_quota: bool,
    /// How often an append has its ticket.
    copies: usize,
}

impl DiariesLoad {
    /// The workload of a seed.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        let mut service =
            FileSystem { root_mode: 0o777, ..FileSystem::new(CAPACITY_BYTES, 1 << 30) };
        let (has_users, fills_quota) = (seed.is_multiple_of(2), seed % FULL_SEEDS == 2);
        service.administrators.extend(fills_quota.then_some(ClientId(1)));
        Self { has_users, fills_quota, ..Self::on(service, seed.is_multiple_of(FAR_SEEDS)) }
            .widened(seed % WIDE_SEEDS == 1)
            .with_options(seed)
    }

    /// Chooses the mounts that have `write_behind`: none, every other one, or all.
    pub(super) fn with_options(self, seed: u64) -> Self {
        let choice = seed % OPTIONS_SEEDS;
        Self { write_behind: [matches!(choice, 2..5), matches!(choice, 4..7)], ..self }
    }

    /// Chooses the level of the cluster.
    pub(crate) fn at_level(self, level: u32) -> Self {
        Self { level, ..self }
    }

    fn has_write_behind(&self, mount: u64) -> bool {
        self.write_behind[usize::from(!mount.is_multiple_of(2))]
    }

    /// Chooses whether appends are so long that holders drop blocks.
    pub(super) fn widened(self, is_wide: bool) -> Self {
        Self { copies: if is_wide { WIDE_COPIES } else { 1 }, ..self }
    }

    pub(crate) fn on(service: FileSystem, is_far: bool) -> Self {
        Self {
            service,
            calls: Calls::default(),
            files: Vec::new(),
            directories: Vec::new(),
            lost: Vec::new(),
            ballast: Vec::new(),
            eras: BTreeMap::new(),
            excused: BTreeMap::new(),
            write_behind: [false; 2],
            level: LEVEL,
            is_far,
            has_users: false,
            fills_quota: false,
            copies: 1,
        }
    }

    fn operation(&self, rng: &mut Rng, ticket: u64) -> Operation {
        let name = Bytes::from(ticket.to_string());
        let own = |all: &[(u64, Ino)]| {
            let own = all.iter().filter(|(by, _)| *by == mount_of(ticket));
            own.map(|(_, ino)| *ino).collect::<Vec<_>>()
        };
        if self.fills_quota && !rng_one_in(rng, 16) {
            let bytes = Some(if rng_one_in(rng, 3) { CAPACITY_BYTES } else { 1 });
            return Operation::SetCapacity { bytes, inodes: None, memory_bytes: None };
        }
        let directories = own(&self.directories);
        let Some(&parent) = rng.choice(&directories).filter(|_| rng_one_in(rng, 12)) else {
            return Operation::Mkdir { parent: ROOT, name, mode: 0o777 };
        };
        if let Some(&ino) = rng.choice(&own(&self.ballast)).filter(|_| !rng_one_in(rng, 4)) {
            let data = vec![0xba; rng.usize(1..=BALLAST_BYTES_MAX)].into();
            return Operation::Write { ino, offset: 0, append: false, data };
        }
        let (own, all) = (own(&self.files), self.files.iter().map(|(_, ino)| *ino));
        // Mounts meet more often where delegations are taken back.
        let visits = rng.u8(0..8) < if self.is_far { 3 } else { 1 };
        let among = if visits { all.collect() } else { own };
        let Some(&ino) = rng.choice(&among).filter(|_| rng_one_in(rng, 8)) else {
            let (exclusive, truncate) = (true, false);
            let parent = if ticket.is_multiple_of(3) { ROOT } else { parent };
            return Operation::Create { parent, name, mode: 0o666, exclusive, mask: 6, truncate };
        };
        match rng.u8(0..10) {
            0 => Operation::Null,
            1..6 if self.has_room(ino) => {
                let data = ticket.to_le_bytes().repeat(self.copies).into();
                Operation::Write { ino, offset: 0, append: true, data }
            }
            _ => read(ino),
        }
    }

    /// Whether one read would return all of a file after another append.
    fn has_room(&self, ino: Ino) -> bool {
        let calls = self.calls.iter().filter(|(_, call)| file_of(call) == Some(ino));
        self.copies == 1 || (calls.count() + 1) * self.copies * 8 <= READ_BYTES as usize
    }

    /// I28: a healthy mount loses nothing, and no call of it fails as if it had. A mount is
    /// healthy unless it was away for more than 10 s, its client was revoked or got a new key, or
    /// its session ended in a run with shortened sessions.
    fn judge_health(&self, missing: &[u64], state: &Tree) -> Result<(), Violation> {
        let is_healthy = |mount: u64| !self.excused.contains_key(&mount);
        if let Some(ticket) = missing.iter().find(|ticket| is_healthy(mount_of(**ticket))) {
            return Err(format!("I28: append {ticket} of a healthy mount is lost"));
        }
        let mut made = self.files.iter().chain(&self.ballast).filter(|(by, _)| is_healthy(*by));
        if let Some((by, ino)) = made.find(|(_, ino)| self.contents(*ino, state).is_none()) {
            return Err(format!("I28: file {ino} of the healthy mount {by} is lost"));
        }
        let failed = |(ticket, call): &(u64, &Invocation)| {
            is_healthy(mount_of(*ticket)) && outcome_of(call) == Some(Err(Errno::EIO))
        };
        match self.calls.iter().find(failed) {
            Some((ticket, _)) => Err(format!("I28: call {ticket} of a healthy mount got EIO")),
            None => Ok(()),
        }
    }

    /// I29: no lost append is followed by a kept one, until the mount has other delegations. In one
    /// file none ever is, because nobody here asks about its losses. The default mount sends its
    /// changes again file by file, so there only that holds.
    fn judge_holes(&self, missing: &[u64], kept: &[u64]) -> Result<(), Violation> {
        let is_hole = |lost: u64, later: u64| {
            let Some((first, second)) = self.calls.get(lost).zip(self.calls.get(later)) else {
                return false;
            };
            let follows = mount_of(lost) == mount_of(later) && responded_at(first) < second.invoked;
            let is_together = || {
                self.has_write_behind(mount_of(lost))
                    && self.eras.get(&lost) == self.eras.get(&later)
            };
            follows && (is_together() || file_of(first) == file_of(second))
        };
        let mut pairs = missing.iter().flat_map(|lost| kept.iter().map(|later| (*lost, *later)));
        match pairs.find(|(lost, later)| is_hole(*lost, *later)) {
            Some((lost, later)) => Err(format!("I29: append {lost} is lost, and {later} is kept")),
            None => Ok(()),
        }
    }

    /// The start of a file in a state without delegations, unless the file is lost.
    fn contents(&self, ino: Ino, state: &Tree) -> Option<Bytes> {
        let (client, session, time) = (ClientId(1), SessionId(0), Wall(u64::MAX / 2));
        let context = Context { client, session, time, seq: Seq(0) };
        let reading = self.service.query(state, &context, &encode(read(ino)))?;
        let Ok(Ok(Response::Data(contents))) = decode_outcome(&reading.result.to_bytes()) else {
            return None;
        };
        Some(contents.to_bytes())
    }
}

/// False once in `n` times.
fn rng_one_in(rng: &mut Rng, n: u8) -> bool {
    rng.u8(0..n) > 0
}

fn read(ino: Ino) -> Operation {
    Operation::Read { ino, offset: 0, length: READ_BYTES, touch: Touch::Never }
}

pub(super) fn encode(operation: Operation) -> Bytes {
    Call { credentials: Credentials::default(), operation }.encode()
}

/// A record whose copies differ gives 0, which is no ticket.
fn tickets(contents: &[u8], copies: usize) -> Vec<u64> {
    let records = contents.as_chunks::<8>().0.chunks_exact(copies);
    let ticket = |all: &[[u8; 8]]| {
        if all[1..] == all[..copies - 1] { u64::from_le_bytes(all[0]) } else { 0 }
    };
    records.map(ticket).collect()
}

impl Workload for DiariesLoad {
    type Service = FileSystem;

    fn set_founders(&mut self, replicas: usize) {
        self.service.founders = replicas;
    }

    fn service(&self) -> FileSystem {
        self.service.clone()
    }

    fn next_operation(&mut self, rng: &mut Rng, ticket: u64) -> (Bytes, How) {
        let operation = self.operation(rng, ticket);
        let reads = operation.effect().allows_fast_read();
        let uid = if self.has_users { 1000 + mount_of(ticket) % 1000 } else { 0 };
        let credentials = Credentials { uid: uid.try_into().expect("small"), ..<_>::default() };
        let operation = Call { credentials, operation }.encode();
        self.calls.invoke(ticket, operation.clone());
        (operation, if reads { How::Read } else { How::Ordered })
    }

    fn repeat(&mut self, ticket: u64, earlier: u64) -> Option<Bytes> {
        let operation = self.calls.get(earlier)?.operation.clone();
        self.calls.invoke(ticket, operation.clone());
        Some(operation)
    }

    /// Looks at directories, so that their holders must return them, and takes them back if that
    /// is allowed.
    fn rogue_operation(&self, rng: &mut Rng) -> Bytes {
        let ino = rng.choice(&self.directories).map_or(ROOT, |(_, ino)| *ino);
        encode(if rng.bool() { Operation::Reclaim { ino } } else { Operation::Getattr { ino } })
    }

    fn complete(&mut self, ticket: u64, result: &Bytes) -> Result<(), Violation> {
        let call = self.calls.get(ticket).and_then(|call| Call::decode(&call.operation).ok());
        let makes = call.is_some_and(|call| {
            matches!(call.operation, Operation::Mkdir { .. } | Operation::Create { .. })
        });
        if let Ok(Ok(Response::Attributes(Attributes { ino, kind, .. }))) = decode_outcome(result)
            && makes
        {
            let made = (mount_of(ticket), ino);
            let all = match kind {
                FileType::Directory => &mut self.directories,
                _ if self.is_far && ticket.is_multiple_of(4) => &mut self.ballast,
                _ => &mut self.files,
            };
            all.push(made);
        }
        let era = self.lost.iter().filter(|(by, _)| *by == mount_of(ticket)).count();
        self.eras.insert(ticket, era);
        self.calls.complete(ticket, result)
    }

    fn may_be_lost(&self, ticket: u64) -> bool {
        let call = self.calls.get(ticket).and_then(|call| Call::decode(&call.operation).ok());
        self.copies > 1 && call.is_some_and(|call| matches!(call.operation, Operation::Read { .. }))
    }

    fn judge(&self, _: &Order, state: &Tree) -> Result<(), Violation> {
        if let Some(damage) = bftfs_fs::check(state).first() {
            return Err(format!("I7: the file system is damaged: {damage:?}"));
        }
        // An idle mount keeps its delegations, and nobody else can read them.
        let mut state = state.clone();
        self.service.begin_anew(&mut state, Wall(u64::MAX / 2));
        let (mut missing, mut kept) = (Vec::new(), Vec::new());
        for (_, ino) in &self.files {
            let diary = Diary::of(self, *ino, &state);
            diary.judge(self, &mut missing)?;
            kept.extend(diary.list);
        }
        self.judge_health(&missing, &state)?;
        self.judge_holes(&missing, &kept)?;
        let mut lost = BTreeMap::<u64, u64>::new();
        missing.iter().for_each(|ticket| *lost.entry(mount_of(*ticket)).or_default() += 1);
        let reported = |mount: u64| {
            let own = self.lost.iter().filter(move |(by, ..)| *by == mount);
            own.map(|(_, changes)| changes).sum::<u64>()
        };
        match lost.iter().find(|(mount, n)| **n > reported(**mount)) {
            Some((mount, n)) => Err(format!("I10: mount {mount} lost {n} appends silently")),
            None => Ok(()),
        }
    }

    fn registry_changes(&self, state: &Tree) -> u64 {
        if self.service.administrators.is_empty() { 0 } else { registry::generation(state) }
    }

    fn standings(&self, state: &Tree, _: &[ClientId]) -> BTreeMap<ClientId, Admission> {
        let standing = |of: RegisteredClient| Admission { key: of.key, revoked: of.rule.is_none() };
        registry::clients(state).map(|(id, record)| (id, standing(record))).collect()
    }

    /// Mounts write behind only at the latest.
    fn has_policies(&self) -> bool {
        true
    }

    fn level(&self) -> u32 {
        self.level
    }

    fn mount(&mut self, mount: u32, _: ClientId) -> Option<BehindSettings> {
        Some(BehindSettings {
            delegates: true,
            write_behind: self.has_write_behind(mount.into()),
            commit_nanos: 300 * MILLI,
            patience_nanos: u64::MAX,
            bytes_max: if self.copies > 1 { 256 << 10 } else { 1 << 20 },
        })
    }

    fn lost(&mut self, mount: u32, changes: u64) {
        self.lost.push((mount.into(), changes));
    }

    fn excuse(&mut self, mount: u32) {
        self.excused.entry(mount.into()).or_insert_with(|| self.calls.moment());
    }

    fn is_far(&self) -> bool {
        self.is_far
    }
}

/// The appends to one file and what reads saw of it.
struct Diary<'a> {
    ino: Ino,
    /// The tickets in the final state.
    list: Vec<u64>,
    /// The appends that returned, or did not yet.
    appends: BTreeMap<u64, &'a Invocation>,
    reads: Vec<(u64, &'a Invocation, Vec<u64>)>,
    /// The flushes that succeeded, and those that failed.
    flushes: Vec<(u64, &'a Invocation)>,
    failures: Vec<(u64, &'a Invocation)>,
}

fn responded_at(call: &Invocation) -> u64 {
    call.response.as_ref().map_or(u64::MAX, |(_, at)| *at)
}

fn outcome_of(call: &Invocation) -> Option<Outcome> {
    decode_outcome(&call.response.as_ref()?.0).ok()
}

/// The file that a call writes to.
fn file_of(call: &Invocation) -> Option<Ino> {
    let operation = Call::decode(&call.operation).ok()?.operation;
    if let Operation::Write { ino, .. } = operation { Some(ino) } else { None }
}

impl<'a> Diary<'a> {
    fn of(load: &'a DiariesLoad, ino: Ino, state: &Tree) -> Self {
        let list = tickets(&load.contents(ino, state).unwrap_or_default(), load.copies);
        let (appends, reads, flushes) = (BTreeMap::new(), Vec::new(), Vec::new());
        let mut diary = Self { ino, list, appends, reads, flushes, failures: Vec::new() };
        for (ticket, call) in load.calls.iter() {
            diary.add(ticket, call, load.copies);
        }
        diary
    }

    fn add(&mut self, ticket: u64, call: &'a Invocation, copies: usize) {
        let result = outcome_of(call);
        let operation = Call::decode(&call.operation).map(|call| call.operation);
        let Ok(operation) = operation else { return };
        if let Operation::Write { ino, .. } = operation
            && ino == self.ino
            && !matches!(result, Some(Err(_)))
        {
            self.appends.insert(ticket, call);
        } else if let Operation::Read { ino, .. } = operation
            && ino == self.ino
            && let Some(Ok(Response::Data(seen))) = result
        {
            self.reads.push((ticket, call, tickets(&seen.to_bytes(), copies)));
        } else if operation == Operation::Null && matches!(result, Some(Ok(_))) {
            self.flushes.push((ticket, call));
        } else if operation == Operation::Null && matches!(result, Some(Err(_))) {
            self.failures.push((ticket, call));
        }
    }

    /// Collects the appends that were acknowledged and are missing.
    fn judge(&self, load: &DiariesLoad, lost: &mut Vec<u64>) -> Result<(), Violation> {
        let (ino, list) = (self.ino, &self.list);
        let kept: BTreeSet<u64> = list.iter().copied().collect();
        if kept.len() != list.len() || !kept.iter().all(|ticket| self.appends.contains_key(ticket))
        {
            return Err(format!("I4: file {ino} has an append twice, or one of nobody: {list:?}"));
        }
        let missing = |ticket: &&u64| !kept.contains(ticket);
        for (ticket, call) in &self.appends {
            if call.response.is_some() && missing(&ticket) {
                lost.push(*ticket);
                // After a flush has failed, later ones do not tell of the same loss.
                let reported = |until| {
                    self.failures.iter().any(|(flush, of)| {
                        mount_of(*flush) == mount_of(*ticket)
                            && (responded_at(call)..=until).contains(&responded_at(of))
                    })
                };
                let flushed = |(flush, of): &&(u64, &Invocation)| {
                    mount_of(*flush) == mount_of(*ticket)
                        && responded_at(call) < of.invoked
                        && !reported(of.invoked)
                };
                if let Some((flush, _)) = self.flushes.iter().find(flushed) {
                    return Err(format!("I10: append {ticket} is lost, but {flush} flushed it"));
                }
            }
        }
        self.reads.iter().try_for_each(|(ticket, call, seen)| {
            let counts = |append: &u64| kept.contains(append) && !self.may_move(load, *append);
            self.judge_read(*ticket, call, seen, counts)
        })
    }

    /// Whether an append may have been sent again, to the end of what others had appended by then.
    /// Only the default mount does that, with what was not flushed when it became unhealthy.
    fn may_move(&self, load: &DiariesLoad, ticket: u64) -> bool {
        let (mount, returned) = (mount_of(ticket), responded_at(self.appends[&ticket]));
        let Some(since) = load.excused.get(&mount) else { return false };
        let covers = |(flush, of): &(u64, &Invocation)| {
            mount_of(*flush) == mount && returned < of.invoked && responded_at(of) <= *since
        };
        !load.has_write_behind(mount) && !self.flushes.iter().any(covers)
    }

    /// A read returns a prefix with all appends that completed before its invocation, and none that
    /// was invoked after its completion. What was lost or moved later counts for nobody.
    fn judge_read(
        &self,
        ticket: u64,
        call: &Invocation,
        seen: &[u64],
        counts: impl Fn(&u64) -> bool,
    ) -> Result<(), Violation> {
        let counted = |all: &[u64]| all.iter().copied().filter(&counts).collect::<Vec<_>>();
        let (ino, list, seen) = (self.ino, counted(&self.list), counted(seen));
        if !list.starts_with(&seen) {
            return Err(format!("I11: read {ticket} of {ino} saw {seen:?}, the list is {list:?}"));
        }
        let append = |ticket: &u64| self.appends.get(ticket).copied();
        let done =
            |other: &&u64| append(other).is_some_and(|other| responded_at(other) < call.invoked);
        if let Some(missed) = list.iter().skip(seen.len()).find(done) {
            return Err(format!(
                "I10: read {ticket} of {ino} missed {missed}, completed before it"
            ));
        }
        let later =
            |other: &&u64| append(other).is_some_and(|other| other.invoked > responded_at(call));
        match seen.iter().find(later) {
            Some(early) => Err(format!("I10: read {ticket} of {ino} saw {early}, invoked later")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use bftfs_fs::encode_outcome;

    use super::*;

    /// The verdict if a mount's append to file 5 is lost, and its next one to `file` is kept.
    fn verdict(file: u64, is_reported_between: bool) -> Result<(), Violation> {
        let mut load = DiariesLoad { write_behind: [true; 2], ..DiariesLoad::of(1) };
        for (ticket, ino) in [(1_000_001, Ino(5)), (1_000_002, Ino(file))] {
            let append = Operation::Write { ino, offset: 0, append: true, data: Bytes::new() };
            load.calls.invoke(ticket, encode(append));
            load.complete(ticket, &encode_outcome(&Ok(Response::Done)))?;
            if is_reported_between {
                load.lost(0, 1);
            }
        }
        load.judge_holes(&[1_000_002], &[1_000_001]).expect("the last changes may be lost");
        load.judge_holes(&[1_000_001], &[1_000_002])
    }

    #[test]
    fn a_kept_append_must_not_follow_a_lost_one() {
        let hole = Err("I29: append 1000001 is lost, and 1000002 is kept".into());
        assert_eq!(verdict(6, false), hole);
        assert_eq!(verdict(5, true), hole);
        assert_eq!(verdict(6, true), Ok(()));
    }
}

//! What the model lacks: deferred garbage, new forks, logs and confined clients. A twin executes
//! the same without snapshots, and its whole tree is copied for each.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use bftfs_fs::{Errno, Ino, Operation, Outcome, ROOT, Response, Sought, Time, check};
use bftfs_fs_reference::looks;
use bftfs_proto::types::{ClientId, SessionId, Wall};
use fastrand::Rng;

use super::changes::{Changes, NAMES, walk};
use super::rig::*;
use crate::harness::*;
use crate::model::XATTRS;

/// Blocks of a large file. It takes three operations to remove them.
const BLOCKS: u64 = 600;

struct Twins {
    host: Host,
    twin: Host,
    copies: BTreeMap<u64, Host>,
    unnamed: Vec<Ino>,
    large: Ino,
    /// The rare cases that have occurred.
    seen: BTreeSet<&'static str>,
}

impl Twins {
    fn new() -> Self {
        let [host, twin] = [unchecked(), unchecked()].map(|mut host| {
            let home = host.ino(mkdir(ROOT, "a", 0o777));
            let top = host.ino(mkdir(home, "a", 0o777));
            host.must(create(top, "a", 0o666));
            host.order_as(ADMIN, &confine(top));
            host
        });
        let (copies, unnamed, seen) = Default::default();
        Self { host, twin, copies, unnamed, large: ROOT, seen }
    }

    fn both<T: PartialEq + Debug>(&mut self, act: impl Fn(&mut Host) -> T) -> T {
        let result = act(&mut self.host);
        assert_eq!(result, act(&mut self.twin));
        result
    }

    /// Executes an operation, in a log if its files are delegated.
    fn change(&mut self, operation: &Operation) {
        match self.both(|host| host.by(ADMIN, operation.clone())) {
            Err(Errno::EBUSY) => {
                let is_logged = self.both(|host| host.log(operation.clone()));
                self.seen.extend(is_logged.then_some("log"));
            }
            Ok(Response::Removed { kept }) => self.unnamed.extend(kept),
            Ok(Response::Unnamed(file)) => self.unnamed.push(file.ino),
            _ => {}
        }
    }

    /// Only one of them executes this.
    fn administer(&mut self, client: ClientId, operation: &Operation) {
        self.host.order_as(client, operation);
        self.twin.must(Operation::Null);
        let numbers = self.host.snapshots();
        for (gone, _) in self.copies.iter().filter(|(number, _)| !numbers.contains(number)) {
            assert_eq!(self.host.at(*gone, Operation::Getattr { ino: ROOT }), Err(Errno::ESTALE));
            self.seen.insert(if client == ADMIN { "removal" } else { "expiry" });
        }
        self.copies.retain(|number, _| numbers.contains(number));
    }

    fn change_history(&mut self, rng: &mut Rng) {
        if rng.u8(..3) == 0 {
            self.both(|host| host.time += HOUR * SECOND_NANOS);
            self.administer(replica(0), &REPORT);
        } else if rng.usize(..7) < self.copies.len() {
            self.administer(ADMIN, &remove(&[*rng.choice(self.copies.keys()).unwrap()]));
        } else {
            self.administer(ADMIN, &take(&self.host.time.to_string(), rng.u64(1..2 * HOUR)));
            let mut copy =
                Host { tree: self.twin.tree.clone(), time: self.twin.time, ..unchecked() };
            // That ends the delegations, and frees the files without names.
            copy.close(SessionId(1));
            copy.sweep();
            self.copies.insert(self.host.time, copy);
        }
    }

    fn step(&mut self, rng: &mut Rng) {
        if rng.u8(..if self.host.has_keys(GARBAGE) { 2 } else { 7 }) == 0 {
            return self.change_history(rng);
        }
        let mut changes = Changes::new(rng, &self.host.tree, &self.unnamed);
        let (any, (file, _), parent) = (changes.any(), changes.place(), changes.directory());
        match rng.u8(..40) {
            0 | 1 => {
                self.large = if rng.bool() { file } else { self.large };
                self.change(&truncate(self.large, BLOCKS * BLOCK));
                self.change(&scatter(self.large, 0..BLOCKS, rng.u8(1..)));
            }
            2 => self.change(&truncate(self.large, rng.choice([0, 2, 300]).unwrap() * BLOCK)),
            3 => {
                for ((parent, name), file) in walk(&self.host.tree, ROOT) {
                    if file.ino == self.large {
                        self.change(&unlink(parent, &name));
                    }
                }
            }
            4..8 => self.change(&redelegate(file)),
            8 => self.change(&Operation::Tmpfile { parent, mode: 0o644 }),
            9 => self.both(|host| host.close(SessionId(1))),
            _ => self.change(&any),
        }
    }

    /// Compares a snapshot with its copy, as one client and user sees them.
    fn compare(&mut self, number: u64, rng: &mut Rng) {
        let copy = self.copies.get_mut(&number).unwrap();
        let client = rng.choice([ADMIN, ADMIN, GUEST]).unwrap();
        let who = rng.choice([root(), root(), user(1, 1, &[])]).unwrap();
        (self.host.client, copy.client) = (client, client);
        let live = walk(&self.host.tree, ROOT).into_values().map(|file| file.ino);
        let others = live.chain(self.unnamed.iter().copied());
        let mut reads: Vec<_> = others.map(|ino| Operation::Getattr { ino }).collect();
        let files = walk(&copy.tree, ROOT).into_values().map(|file| (file.ino, file.size));
        for (ino, size) in files.chain([(ROOT, 0)]) {
            reads.extend(looks(ino, 66_000, &XATTRS).chain(NAMES.map(|name| lookup(ino, name))));
            for offset in (0..size.div_ceil(BLOCK).min(16)).map(|_| rng.u64(..size)) {
                let sought = [Sought::Data, Sought::Hole];
                reads.extend(sought.map(|sought| Operation::Seek { ino, offset, sought }));
                reads.push(read(ino, offset / BLOCK * BLOCK, 4));
            }
        }
        for read in reads {
            let expected = with_atime(copy.answer(&who, read.clone()), Wall(number).into());
            let found = self.host.answer(&who, read.clone().at(number).unwrap());
            assert_eq!(found, expected, "{read:?} of {client:?}");
            self.seen.extend((client == GUEST && found.is_ok()).then_some("confined"));
        }
        self.host.client = self.twin.client;
        self.seen.extend(self.host.has_keys(REMOVED_FORKS).then_some("deferred"));
        self.seen.extend(self.host.has_keys(REMOVED_SNAPSHOTS).then_some("half-swept"));
        assert_eq!(check(&self.host.tree), []);
    }

    /// Removes all snapshots, after which nothing tells the two apart.
    fn finish(&mut self, rng: &mut Rng) {
        while let Some(&number) = rng.choice(self.copies.keys()) {
            self.compare(number, rng);
            self.administer(ADMIN, &remove(&[number]));
        }
        self.both(Host::sweep);
        self.both(|host| host.tree = host.tree_without_log());
        self.both(|host| (host.statistics(), host.tree.memory(), host.tree.len()));
        for (one, other) in self.host.tree.prefix(&[]).zip(self.twin.tree.prefix(&[])) {
            let [one, other] = [one, other].map(|(key, it)| (key, it.try_read().unwrap().to_vec()));
            assert_eq!(one, other);
        }
    }
}

fn with_atime(mut outcome: Outcome, atime: Time) -> Outcome {
    if let Ok(Response::Attributes(file)) = &mut outcome {
        file.atime = atime;
    } else if let Ok(Response::Entries { entries, .. }) = &mut outcome {
        entries.iter_mut().flat_map(|it| &mut it.attributes).for_each(|file| file.atime = atime);
    }
    outcome
}

#[test]
fn snapshots_equal_whole_copies_and_leave_nothing_behind() {
    let mut seen = BTreeSet::new();
    for mut rng in seeds(6) {
        let mut twins = Twins::new();
        for _ in 0..300 {
            twins.step(&mut rng);
            if rng.u8(..if twins.host.has_keys(GARBAGE) { 2 } else { 30 }) == 0
                && let Some(&number) = rng.choice(twins.copies.keys())
            {
                twins.compare(number, &mut rng);
            }
        }
        twins.finish(&mut rng);
        seen.append(&mut twins.seen);
    }
    assert_eq!(seen, ["confined", "deferred", "expiry", "half-swept", "log", "removal"].into());
}

//! Mounts that execute operations on delegated files themselves.

mod absence;
mod answers;
mod deeds;
mod flushes;
mod large;
mod links;
mod memory;
mod old_trees;
mod origins;
mod prefetch;
mod rules;
#[path = "../../../fs/tests/fs/behind/setup.rs"]
mod setup;
mod together;
mod turns;

use std::collections::BTreeMap;

use bftfs_file_client::{AnswerStore, BehindSettings, FileClient, FileOutput, Rescue};
use bftfs_fs::{
    Call, Credentials, DiskSpace, Errno, FileSystem, Ino, Operation, Outcome, ROOT, Response,
    Touch, encode_outcome, nudged_delegation,
};
use bftfs_proto::client::{ClientEvent, Failure, How};
use bftfs_proto::types::{Mono, Now, ReplicaId, SessionId, Wall};
use bytes::Bytes;

use super::harness::{Host, chmod, create, errno, lookup, mkdir, name, rmdir, root, write};

const SECOND: u64 = 1_000_000_000;
/// The agreed time at which a test begins.
const EPOCH: u64 = 1_700_000_000 * SECOND;
/// Enough simulated time to repeat an operation a few times.
const SOON: u64 = SECOND / 100;

/// One mount, with the operations that it has not answered.
struct Mount {
    client: FileClient,
    /// The time of its machine when the test begins.
    epoch: u64,
    session: SessionId,
    results: BTreeMap<u64, Result<Outcome, Failure>>,
    lost: u64,
    rescues: Vec<Rescue>,
    late: Vec<Bytes>,
    withdrawn: Vec<u64>,
}

/// A cache that has every answer of these replicas, or none.
struct Cache<'a>(Option<&'a Host>);

impl AnswerStore for Cache<'_> {
    fn lookup(&self, key: &Bytes) -> Option<Bytes> {
        self.0?.query(key)
    }
}

/// Mounts of one file system.
struct World {
    host: Host,
    mounts: Vec<Mount>,
    now: u64,
    tickets: u64,
    /// Whether mounts believe that their delegations stand without asking.
    trusting: bool,
    /// If set, no request is answered, and they are kept here.
    unanswered: Option<Vec<(u64, Bytes)>>,
    /// The bytes of all answers.
    received: usize,
}

impl World {
    fn new(mounts: u64) -> Self {
        Self::with_memory(mounts, 1 << 20)
    }

    fn with_memory(mounts: u64, bytes_max: u64) -> Self {
        let (commit_nanos, patience_nanos) = (SECOND, 30 * SECOND);
        let settings = BehindSettings { delegates: true, commit_nanos, patience_nanos, bytes_max };
        let mount = |session| Mount {
            client: FileClient::new(settings),
            epoch: 0,
            session: SessionId(session),
            results: BTreeMap::new(),
            lost: 0,
            rescues: Vec::new(),
            late: Vec::new(),
            withdrawn: Vec::new(),
        };
        let mounts = (1..=mounts).map(mount).collect();
        Self {
            host: Host::new(),
            mounts,
            now: 0,
            tickets: 0,
            trusting: true,
            unanswered: None,
            received: 0,
        }
    }

    /// Steps a mount, then everybody until nothing is left to do at once.
    fn step(&mut self, at: usize, input: impl FnOnce(&mut FileClient, Mono, &Cache<'_>)) {
        let Self { host, mounts, now, trusting, .. } = self;
        let mount = &mut mounts[at];
        host.session = mount.session;
        input(&mut mount.client, Mono(*now), &Cache(trusting.then_some(host)));
        self.settle(at);
    }

    fn settle(&mut self, at: usize) {
        while let Some(output) = self.mounts[at].client.poll_output() {
            match output {
                FileOutput::Send { request, operation, how, .. } => {
                    if let Some(unanswered) = &mut self.unanswered {
                        unanswered.push((request, operation));
                        continue;
                    }
                    let result = self.replicas(at, &operation, how);
                    self.step(at, |client, now, cache| {
                        client.answered(now, request, Ok(result), cache);
                    });
                }
                FileOutput::Complete { ticket, result } => {
                    self.mounts[at].results.insert(ticket, result);
                }
                FileOutput::Lost { changes, .. } => self.mounts[at].lost += changes,
                FileOutput::Rescue(rescue) => self.mounts[at].rescues.push(*rescue),
                FileOutput::Late(result) => self.mounts[at].late.push(result),
                // The request is unanswered, and the test decides how it ends.
                FileOutput::Withdraw(request) => self.mounts[at].withdrawn.push(request),
                FileOutput::Undecodable => panic!("outcomes are well-formed"),
            }
        }
    }

    /// Executes an operation at the replicas, and nudges those who hold its files.
    fn replicas(&mut self, at: usize, operation: &Bytes, how: How) -> Bytes {
        self.host.time = self.host.time.max(EPOCH + self.now);
        self.host.session = self.mounts[at].session;
        let read =
            matches!(how, How::Read | How::Optional).then(|| self.host.query(operation)).flatten();
        let result = read.unwrap_or_else(|| self.host.execute(operation));
        self.received += result.len();
        self.nudge();
        result
    }

    /// Tells mounts which delegations others want.
    fn nudge(&mut self) {
        for nudge in std::mem::take(&mut self.host.nudges) {
            if let Some(top) = nudged_delegation(&nudge.about) {
                let holder = self.mounts.iter().position(|mount| mount.session == nudge.session);
                let holder = holder.expect("only mounts hold anything");
                self.recall(holder, top);
            }
        }
    }

    fn recall(&mut self, at: usize, top: Ino) {
        let nudge = ClientEvent::Nudge(top.0.to_le_bytes().to_vec().into());
        self.step(at, |client, now, cache| client.handle(now, &nudge, cache));
    }

    /// Returns the outcome of a call if the mount has it at once.
    fn submit(&mut self, at: usize, ticket: u64, call: (Call, How)) -> Option<Outcome> {
        let (wall, mut done) = (Wall(self.mounts[at].epoch + self.now), None);
        self.step(at, |client, mono, cache| {
            done = client.submit(Now { mono, wall }, ticket, call, cache);
        });
        done
    }

    /// Submits an operation of a mount, and returns its ticket.
    fn begin_as(&mut self, at: usize, who: &Credentials, operation: Operation) -> u64 {
        self.tickets += 1;
        self.now += 1000;
        let ticket = self.tickets;
        let how = if operation.effect().allows_fast_read() { How::Read } else { How::Ordered };
        let call = Call { credentials: who.clone(), operation };
        let done = self.submit(at, ticket, (call, how));
        self.mounts[at].results.extend(done.map(|result| (ticket, Ok(result))));
        ticket
    }

    fn begin(&mut self, at: usize, operation: Operation) -> u64 {
        self.begin_as(at, &root(), operation)
    }

    fn begin_flush(&mut self, at: usize, ino: Ino) -> u64 {
        self.tickets += 1;
        let ticket = self.tickets;
        self.step(at, |client, now, _| client.flush(now, ticket, ino));
        ticket
    }

    fn result(&self, at: usize, ticket: u64) -> Option<Outcome> {
        Some(self.mounts[at].results.get(&ticket)?.clone().expect("replicas answer"))
    }

    /// An operation of a mount, to its end.
    fn call(&mut self, at: usize, who: &Credentials, operation: Operation) -> Outcome {
        let ticket = self.begin_as(at, who, operation);
        self.wait(at, ticket)
    }

    fn wait(&mut self, at: usize, ticket: u64) -> Outcome {
        for _ in 0..1000 {
            if let Some(outcome) = self.result(at, ticket) {
                return outcome;
            }
            self.pass_time();
        }
        panic!("an operation does not end");
    }

    /// Time passes until something is due.
    fn pass_time(&mut self) {
        let due = self.mounts.iter().filter_map(|mount| mount.client.poll_timeout()).min();
        self.now = due.map_or(self.now, |due| due.0.max(self.now));
        for at in 0..self.mounts.len() {
            self.step(at, |client, now, cache| client.on_timeout(now, cache));
        }
    }

    fn flush(&mut self, at: usize, ino: Ino) -> Outcome {
        let ticket = self.begin_flush(at, ino);
        self.wait(at, ticket)
    }

    fn root(&mut self, at: usize, operation: Operation) -> Outcome {
        self.call(at, &root(), operation)
    }

    fn make(&mut self, at: usize, operation: Operation) -> Ino {
        match self.root(at, operation) {
            Ok(Response::Attributes(attributes)) => attributes.ino,
            other => panic!("{other:?}"),
        }
    }

    /// The first mount makes files with these numbers as names.
    fn fill(&mut self, directory: Ino, names: std::ops::Range<u32>) {
        for at in names {
            self.make(0, create(directory, &format!("{at}"), 0o644));
        }
    }

    /// How long an operation takes.
    fn time(&mut self, at: usize, operation: Operation) -> u64 {
        let start = self.now;
        self.root(at, operation).unwrap();
        self.now - start
    }

    fn delegations(&self, at: usize) -> usize {
        self.mounts[at].client.status().delegations
    }

    fn unsent(&self, at: usize) -> u64 {
        self.mounts[at].client.status().unsent
    }
}

#[test]
fn what_is_made_in_a_new_directory_is_sent_later_and_together() {
    let mut world = World::new(1);
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    for at in 0..100 {
        let file = world.make(0, create(top, &format!("{at}"), 0o644));
        world.root(0, write(file, 0, vec![7; 10])).unwrap();
        assert_eq!(world.make(0, lookup(top, &format!("{at}"))), file);
    }
    assert_eq!(world.unsent(0), 200);
    assert_eq!(world.host.names(ROOT), [name("top")]);
    world.pass_time();
    assert_eq!(world.unsent(0), 0);
    let status = world.mounts[0].client.status();
    assert_eq!((status.delegations, status.lost), (1, 0));
}

#[test]
fn another_mount_sees_every_change_that_was_acknowledged() {
    let mut world = World::new(2);
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    let file = world.make(0, create(top, "file", 0o644));
    world.root(0, write(file, 0, "text")).unwrap();
    assert_eq!(world.unsent(0), 2);
    let read = Operation::Read { ino: file, offset: 0, length: 9, touch: Touch::Never };
    assert_eq!(world.root(1, read), Ok(Response::Data("text".into())));
    assert_eq!(world.unsent(0), 0);
    assert_eq!(world.mounts[0].client.status().delegations, 0);
    // From now on both use the replicas.
    world.root(1, write(file, 0, "TEXT")).unwrap();
    world.root(0, write(file, 4, "!")).unwrap();
    let read = Operation::Read { ino: file, offset: 0, length: 9, touch: Touch::Never };
    assert_eq!(world.root(0, read), Ok(Response::Data("TEXT!".into())));
}

#[test]
fn neither_a_return_nor_a_chmod_waits_for_the_kernel() {
    let mut world = World::new(2);
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    assert!(world.time(0, chmod(top, 0o750)) < SOON);
    assert!(world.time(1, Operation::Getattr { ino: top }) < SOON);
}

#[test]
fn a_directory_that_exists_is_delegated_after_some_changes() {
    let mut world = World::new(2);
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    let dir = world.make(0, mkdir(top, "dir", 0o755));
    let old = world.make(0, create(dir, "old", 0o644));
    world.root(0, write(old, 0, vec![7; 100_000])).unwrap();
    // The other mount looks at it, makes a file, and rests.
    let by_other = world.make(1, create(dir, "other", 0o644));
    assert_eq!(world.mounts[0].client.status().delegations, 0);
    world.now += 6 * SECOND;
    for at in 0..20 {
        let file = world.make(0, create(dir, &format!("{at}"), 0o644));
        world.root(0, write(file, 0, "new")).unwrap();
    }
    let status = world.mounts[0].client.status();
    assert_eq!((status.delegations, status.lost), (1, 0));
    assert!(status.unsent > 20, "{status:?}");
    // What was there before is read, extended and removed here.
    world.root(0, write(old, 50_000, vec![8; 10])).unwrap();
    world.root(0, Operation::Unlink { parent: dir, name: name("other"), keep: false }).unwrap();
    assert_eq!(errno(world.root(0, Operation::Getattr { ino: by_other })), Errno::ESTALE);
    let mut expected = vec![7; 100_000];
    expected[50_000..50_010].fill(8);
    let read = Operation::Read { ino: old, offset: 0, length: 1 << 20, touch: Touch::Never };
    for mount in [0, 1] {
        assert_eq!(world.root(mount, read.clone()), Ok(Response::Data(expected.clone().into())));
    }
    assert_eq!(world.host.names(dir).len(), 21);
}

/// Two mounts use a directory in turn. Each works alone in it while the other does something else,
/// unless the handovers would cost more than that saves.
#[test]
fn a_directory_goes_to_and_fro_if_each_mount_uses_it_for_a_while() {
    const TURN: u64 = SECOND / 20;
    let mut world = World::new(2);
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    let file = world.make(0, create(top, "file", 0o644));
    let work = |world: &mut World, at: usize, rest: u64| {
        for _ in 0..140 {
            world.root(at, write(file, 0, "text")).unwrap();
            world.now += TURN / 20;
        }
        let holds = world.mounts[at].client.status().delegations == 1;
        world.now += rest;
        holds
    };
    for round in 0..10 {
        assert!(work(&mut world, round % 2, 0), "round {round}");
        let waited = world.time(1 - round % 2, Operation::Getattr { ino: file });
        assert!(waited < SOON, "round {round}: {waited} ns");
    }
    // One that looks at each change has nothing to wait for, soon.
    let mut delegated = 0;
    for _ in 0..100 {
        world.root(0, write(file, 0, "text")).unwrap();
        delegated += world.mounts[0].client.status().delegations;
        world.now += TURN / 20;
        world.root(1, Operation::Getattr { ino: file }).unwrap();
    }
    assert!(delegated <= 1, "{delegated} times");
    assert!(!work(&mut world, 0, 6 * SECOND));
    assert!(work(&mut world, 0, 0), "the other has not looked for a while");
}

/// A question about a delegation may be answered after the mount has returned it and has a new one.
#[test]
fn a_late_answer_says_nothing_about_a_new_delegation() {
    let mut world = World::new(2);
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    let look = Call { credentials: root(), operation: Operation::Getattr { ino: top } };
    (world.trusting, world.unanswered) = (false, Some(Vec::new()));
    assert_eq!(world.submit(0, 1 << 32, (look, How::Read)), None);
    world.trusting = true;
    let questions = world.unanswered.take().unwrap();
    assert_eq!(questions.len(), 1, "whether it still holds the directory");
    world.make(1, create(top, "other", 0o644));
    assert_eq!(world.mounts[0].client.status().delegations, 0);
    world.now += 6 * SECOND;
    for at in 0..20 {
        world.make(0, create(top, &format!("{at}"), 0o644));
    }
    assert_eq!(world.mounts[0].client.status().delegations, 1);
    let gone = encode_outcome(&Err(Errno::ESTALE));
    world.step(0, |client, now, cache| client.answered(now, questions[0].0, Ok(gone), cache));
    let status = world.mounts[0].client.status();
    assert_eq!((status.delegations, world.mounts[0].lost), (1, 0));
    world.make(1, lookup(top, "19"));
}

#[test]
fn a_flush_waits_for_the_replicas() {
    let mut world = World::new(1);
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    let file = world.make(0, create(top, "file", 0o644));
    assert_eq!(world.flush(0, file), Ok(Response::Done));
    assert_eq!(world.unsent(0), 0);
    // So does a change of other files: after a crash it must not be there alone.
    world.make(0, create(top, "first", 0o644));
    world.make(0, create(ROOT, "second", 0o644));
    assert_eq!(world.unsent(0), 0);
}

#[test]
fn mounts_wait_for_their_changes_while_disks_are_low() {
    let mut world = World::new(1);
    let report = |world: &mut World, space| {
        let before = std::mem::replace(&mut world.host.session, SessionId(9));
        let client = ReplicaId(0).as_client();
        world.host.order_as(client, &Operation::ReportDisk { space });
        world.host.session = before;
    };
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    world.make(0, create(top, "before", 0o644));
    assert_eq!((world.unsent(0), world.host.names(ROOT).len()), (1, 1));
    report(&mut world, DiskSpace::Low);
    world.nudge();
    assert_eq!(world.mounts[0].client.status().delegations, 0);
    assert_eq!(world.host.names(top), [name("before")]);
    // Everything goes on, only slower.
    for at in 0..9 {
        let dir = world.make(0, mkdir(top, &format!("{at}"), 0o755));
        let file = world.make(0, create(dir, "file", 0o644));
        world.root(0, write(file, 0, "text")).unwrap();
        assert_eq!(world.unsent(0), 0);
    }
    report(&mut world, DiskSpace::Enough);
    world.make(0, mkdir(ROOT, "after", 0o755));
    assert_eq!(world.mounts[0].client.status().delegations, 1);
}

#[test]
fn a_quorum_of_replicas_reclaims_what_a_silent_mount_holds() {
    let mut world = World::new(1);
    world.host.service.founders = 4;
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    let file = world.make(0, create(top, "file", 0o644));
    let other = world.make(0, create(top, "other", 0o644));
    world.host.session = SessionId(9);
    let reclaim = Operation::Reclaim { ino: top };
    let as_replica = |host: &mut Host, id| {
        let client = std::mem::replace(&mut host.client, ReplicaId(id).as_client());
        let outcome = host.order(reclaim.clone());
        host.client = client;
        outcome
    };
    assert_eq!(errno(as_replica(&mut world.host, 0)), Errno::ESTALE, "nobody wants it");
    assert_eq!(errno(world.host.order(rmdir(ROOT, "top"))), Errno::EBUSY);
    assert_eq!(errno(world.host.order(reclaim.clone())), Errno::EPERM, "a client says so");
    for id in [0, 1, 1] {
        as_replica(&mut world.host, id).unwrap();
        assert_eq!(errno(world.host.order(rmdir(ROOT, "top"))), Errno::EBUSY);
    }
    as_replica(&mut world.host, 2).unwrap();
    world.host.order(rmdir(ROOT, "top")).unwrap();
    // The mount notices, and says what it has lost.
    let touched = Operation::Getattr { ino: file };
    assert_eq!(errno(world.root(0, touched)), Errno::EIO);
    assert_eq!(errno(world.flush(0, file)), Errno::EIO);
    assert_eq!(world.flush(0, file), Ok(Response::Done), "the program knows");
    assert_eq!(world.mounts[0].lost, 2);
    // Closing a file tells it too.
    let mut told = Vec::new();
    for _ in 0..2 {
        world.step(0, |client, _, _| told.push(client.tell_lost(other)));
    }
    assert_eq!(told, [true, false]);
}

#[test]
fn without_room_for_what_is_not_sent_there_are_no_delegations() {
    let mut world = World::new(1);
    world.host = Host::with(FileSystem::new(64 << 20, 1 << 20));
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    world.make(0, create(top, "file", 0o644));
    assert_eq!(world.mounts[0].client.status(), bftfs_file_client::BehindStatus::default());
}

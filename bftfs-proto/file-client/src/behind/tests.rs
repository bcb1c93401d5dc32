//! What a holder accepts, the replicas accept: random calls in several delegations, with all limits
//! made small (`state::limit`), a neighbour who fills the quota, and requests and answers that
//! overtake each other.

use std::collections::{BTreeMap, BTreeSet};
use std::vec::Vec;
use std::{format, vec};

use bftfs_fs::internals::UNSENT_BYTES_MAX;
use bftfs_fs::{
    Allocation, Call, Credentials, Errno, FileSystem, FileType, GROUPS_MAX, Ino, LEVEL, Lock,
    LockKind, Operation, Outcome, ROOT, RenameMode, Response, SetAttributes, Touch, XattrMode,
    check, decode_outcome,
};
use bftfs_proto::client::{ClientEvent, How};
use bftfs_proto::service::{Context, Service};
use bftfs_proto::types::{ClientId, Mono, Now, Seq, SessionId, Wall};
use bftfs_state::Tree;
use bytes::Bytes;
use fastrand::Rng;

use super::BehindSettings;
use super::log::LANES;
use crate::{AnswerStore, FileClient, FileOutput};

const HOLDER: SessionId = SessionId(1);
const NEIGHBOUR: SessionId = SessionId(2);
const MILLI: u64 = 1_000_000;
const EPOCH: u64 = 1_700_000_000_000_000_000;

/// A cache that has every answer of the replicas.
struct Cache<'a>(&'a FileSystem, &'a Tree, Context);

impl AnswerStore for Cache<'_> {
    fn lookup(&self, key: &Bytes) -> Option<Bytes> {
        let Self(service, tree, context) = self;
        Some(service.query(tree, context, key)?.result.to_bytes())
    }
}

struct World {
    rng: Rng,
    service: FileSystem,
    tree: Tree,
    now: u64,
    mount: FileClient,
    requests: Vec<(u64, Bytes, How)>,
    answers: Vec<(u64, Bytes)>,
    nudges: Vec<ClientEvent>,
    /// Calls without a result.
    calls: BTreeMap<u64, Operation>,
    tickets: u64,
    files: Vec<Ino>,
    directories: Vec<Ino>,
    /// The situations that came up.
    seen: BTreeSet<&'static str>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let (bytes, inodes) = (UNSENT_BYTES_MAX * rng.u64(2..6), rng.u64(30..200));
        let administrators = vec![ClientId(2)];
        let service =
            FileSystem { root_mode: 0o777, administrators, ..FileSystem::new(bytes, inodes) };
        let mut tree = Tree::new();
        service.genesis(&mut tree);
        service.begin_at_level(&mut tree, LEVEL);
        let (commit_nanos, patience_nanos) = (1000 * MILLI, u64::MAX);
        let bytes_max = rng.u64(100_000..1_000_000);
        let settings = BehindSettings {
            write_behind: seed.is_multiple_of(2),
            delegates: true,
            commit_nanos,
            patience_nanos,
            bytes_max,
        };
        Self {
            rng,
            service,
            tree,
            now: 0,
            mount: FileClient::new(settings),
            requests: Vec::new(),
            answers: Vec::new(),
            nudges: Vec::new(),
            calls: BTreeMap::new(),
            tickets: 0,
            files: Vec::new(),
            directories: Vec::new(),
            seen: BTreeSet::new(),
        }
    }

    fn context(&self, session: SessionId) -> Context {
        let client = ClientId(if session == HOLDER { 1 } else { 2 });
        Context { client, session, time: Wall(EPOCH + self.now), seq: Seq(0) }
    }

    fn replicas(&mut self, session: SessionId, call: &Bytes, how: How) -> Bytes {
        self.now += MILLI / 10;
        let (context, mut nudges) = (self.context(session), Vec::new());
        let read = matches!(how, How::Read | How::Optional)
            .then(|| self.service.query(&self.tree, &context, call));
        let result = match read.flatten() {
            Some(reading) => reading.result,
            None => self.service.execute(&mut self.tree, &context, call, &mut nudges),
        };
        self.nudges.extend(nudges.into_iter().map(|nudge| ClientEvent::Nudge(nudge.about)));
        result.to_bytes()
    }

    fn neighbour(&mut self, operation: Operation) -> Outcome {
        let call = Call { credentials: Credentials::default(), operation }.encode();
        decode_outcome(&self.replicas(NEIGHBOUR, &call, How::Ordered)).unwrap()
    }

    fn step(&mut self, input: impl FnOnce(&mut FileClient, Mono, &Cache<'_>)) {
        self.now += MILLI / 100;
        let (context, Self { service, tree, mount, now, .. }) = (self.context(HOLDER), &mut *self);
        input(mount, Mono(*now), &Cache(service, tree, context));
        while let Some(output) = self.mount.poll_output() {
            match output {
                FileOutput::Send { request, operation, how, .. } => {
                    self.requests.push((request, operation, how));
                }
                FileOutput::Complete { ticket, result } => {
                    self.complete(ticket, result.unwrap());
                }
                other => panic!("{other:?}"),
            }
        }
        let behind = &self.mount.behind;
        assert!(behind.log.charged() <= UNSENT_BYTES_MAX / 2, "the budget is exceeded");
        let situations = [
            (behind.held.len() > 1, "several delegations"),
            (!behind.blocked.is_empty(), "a full log"),
            (LANES.iter().all(|lane| behind.log.lane(*lane).bytes > 0), "both lanes"),
            (behind.budget_left() < UNSENT_BYTES_MAX / 8 && !behind.log.is_empty(), "no budget"),
        ];
        self.seen.extend(situations.iter().filter(|(is, _)| *is).map(|(_, name)| name));
    }

    fn complete(&mut self, ticket: u64, outcome: Outcome) {
        let operation = self.calls.remove(&ticket).expect("a call ends once");
        match outcome {
            Ok(Response::Attributes(made)) if made.kind == FileType::Directory => {
                self.directories.push(made.ino);
            }
            Ok(Response::Attributes(made) | Response::Unnamed(made)) => self.files.push(made.ino),
            Err(Errno::ENOSPC) => self.seen.extend(["ENOSPC"]),
            Err(Errno::ENOLCK) => self.seen.extend(["ENOLCK"]),
            outcome => assert_ne!(outcome, Err(Errno::EIO), "{operation:?}"),
        }
    }

    fn submit(&mut self, credentials: Credentials, operation: Operation) -> Option<Outcome> {
        self.tickets += 1;
        let (ticket, mut done) = (self.tickets, None);
        let how = if operation.effect().allows_fast_read() { How::Read } else { How::Ordered };
        self.calls.insert(ticket, operation.clone());
        let call = Call { credentials, operation };
        self.step(|mount, mono, cache| {
            done =
                mount.submit(Now { mono, wall: Wall(EPOCH + mono.0) }, ticket, (call, how), cache);
        });
        done.inspect(|outcome| self.complete(ticket, outcome.clone()))
    }

    /// One of the files that were seen last.
    fn pick(&mut self, is_directory: bool) -> Ino {
        let all = if is_directory { &self.directories } else { &self.files };
        self.rng.choice(&all[all.len().saturating_sub(6)..]).copied().unwrap_or(ROOT)
    }

    fn operation(&mut self) -> Operation {
        let (ino, target, parent) = (self.pick(false), self.pick(false), self.pick(true));
        let new_parent = if self.rng.u8(..8) == 0 { self.pick(true) } else { parent };
        let rng = &mut self.rng;
        let [name, new_name] = [(); 2].map(|()| Bytes::from(format!("{}", rng.u8(..24))));
        let length = [1, 1, 1, 100, 5000, 40_000, 50_000][rng.usize(..7)];
        let (data, keep) = (Bytes::from(vec![rng.u8(1..); length]), rng.u8(..4) == 0);
        // The end of a block takes all of it.
        let (offset, touch) =
            (rng.u64(..8) * 32_768 + [0, 32_767][rng.usize(..2)], Touch::Relative);
        match rng.u8(..40) {
            0 | 1 => Operation::Mkdir { parent: ROOT, name, mode: 0o777 },
            2 => Operation::Mkdir { parent, name, mode: 0o777 },
            3 => Operation::Tmpfile { parent, mode: 0o666 },
            4..9 => Operation::Create {
                parent,
                name,
                mode: 0o666,
                exclusive: false,
                mask: 6,
                truncate: keep,
            },
            9..20 => Operation::Write { ino, offset, append: false, data },
            20 => {
                let runs = vec![(32_767, 1); rng.usize(1..8)];
                Operation::WriteBack { ino, offset: 0, data: vec![9; runs.len()].into(), runs }
            }
            21 => {
                let length = rng.u64(1..2 * UNSENT_BYTES_MAX) >> rng.u8(..4);
                Operation::Allocate {
                    ino,
                    offset,
                    length,
                    how: Allocation::Zero { keep_size: keep },
                }
            }
            22 | 23 => {
                let length = rng.u64(..UNSENT_BYTES_MAX) >> rng.u8(..8);
                Operation::Copy { ino, offset: 0, target, target_offset: offset, length, touch }
            }
            24 | 25 => {
                let set = SetAttributes { size: Some(offset), ..SetAttributes::default() };
                Operation::Setattr { ino, set, open: true }
            }
            26..30 => Operation::Unlink { parent, name, keep },
            30 => Operation::Release { inos: vec![ino] },
            31 => Operation::Link { ino, parent, name },
            32 | 33 => {
                let mode = if keep { RenameMode::Whiteout } else { RenameMode::Replace };
                Operation::Rename { parent, name, new_parent, new_name, mode, keep }
            }
            34 => {
                let name = [b"user.", &name[..]].concat().into();
                Operation::Setxattr { ino, name, value: data, mode: XattrMode::Set }
            }
            35..38 => {
                let kind = if keep { LockKind::Unlock } else { LockKind::Write };
                let lock = Lock { start: offset, end: offset, kind, owner: rng.u64(..3), pid: 1 };
                Operation::SetLock { ino, lock, wait: rng.bool() }
            }
            _ => Operation::Read { ino, offset, length: 10, touch },
        }
    }

    fn call(&mut self) {
        let groups = [0, 0, 0, 0, 0, 0, 900, GROUPS_MAX + 1][self.rng.usize(..8)];
        let credentials = Credentials { uid: 0, gid: 0, groups: vec![u32::MAX; groups] };
        let operation = self.operation();
        self.submit(credentials, operation);
    }

    /// Leaves two logs under way, so that the second can overtake the first.
    fn send_two_logs(&mut self) {
        let (name, mode, kind) = (Bytes::from("first"), 0o777, FileType::Regular);
        self.submit(
            Credentials::default(),
            Operation::Mkdir { parent: ROOT, name: name.clone(), mode },
        );
        self.drain();
        let parent = self.pick(true);
        self.submit(Credentials::default(), Operation::Mknod { parent, name, kind, mode, rdev: 0 });
        self.drain();
        let ino = self.pick(false);
        for length in [1, 3000] {
            let write =
                Operation::Write { ino, offset: 0, append: true, data: vec![1; length].into() };
            self.submit(Credentials::default(), write);
            self.pass_time(1100 * MILLI);
        }
    }

    /// Executes a request, usually the oldest.
    fn execute(&mut self) {
        let at = if self.rng.u8(..4) == 0 { self.rng.usize(..self.requests.len()) } else { 0 };
        let (request, call, how) = self.requests.remove(at);
        let result = self.replicas(HOLDER, &call, how);
        if let Ok(Ok(
            Response::Replayed { refused, is_short, executed }
            | Response::LaneReplayed { refused, is_short, executed, .. },
        )) = decode_outcome(&result)
        {
            assert_eq!(refused, 0, "an acknowledged call is refused");
            self.seen.extend(is_short.then_some("hardly any room"));
            if let Operation::Log { first, entries, .. }
            | Operation::LaneLog { first, entries, .. } = Call::decode(&call).unwrap().operation
            {
                self.seen.extend((executed < first + entries.len() as u64).then_some("a gap"));
            }
        }
        self.answers.push((request, result));
    }

    fn answer(&mut self) {
        let at = if self.rng.u8(..4) == 0 { self.rng.usize(..self.answers.len()) } else { 0 };
        let (request, result) = self.answers.remove(at);
        self.step(|mount, now, cache| mount.answered(now, request, Ok(result), cache));
    }

    fn disturb(&mut self, filler: Ino) {
        let operation = match self.rng.u8(..8) {
            0 => Operation::Getattr { ino: self.pick(false) },
            1 => Operation::Subscribe { seen: u64::MAX },
            2 => {
                let bytes = Some(self.rng.u64(..8 * UNSENT_BYTES_MAX));
                Operation::SetCapacity {
                    bytes,
                    inodes: Some(self.rng.u64(..300)),
                    memory_bytes: None,
                }
            }
            3 => Operation::Open { ino: filler, mask: 2, truncate: true },
            _ => Operation::Write {
                ino: filler,
                offset: 0,
                append: true,
                data: vec![1; 60_000].into(),
            },
        };
        let _any = self.neighbour(operation);
    }

    fn pass_time(&mut self, nanos: u64) {
        self.now += nanos;
        for nudge in core::mem::take(&mut self.nudges) {
            self.step(|mount, now, cache| mount.handle(now, &nudge, cache));
        }
        self.step(|mount, now, cache| mount.on_timeout(now, cache));
    }

    /// Goes on until all calls have ended and everything is sent.
    fn drain(&mut self) {
        for _ in 0..1000 {
            while !self.requests.is_empty() || !self.answers.is_empty() {
                if self.requests.is_empty() { self.answer() } else { self.execute() }
            }
            if self.calls.is_empty() && self.mount.behind.log.is_empty() {
                return;
            }
            self.pass_time(100 * MILLI);
        }
        panic!("calls hang: {:?}", self.calls.keys());
    }

    fn run(&mut self) {
        let (name, kind) = (Bytes::from("filler"), FileType::Regular);
        let made =
            self.neighbour(Operation::Mknod { parent: ROOT, name, kind, mode: 0o666, rdev: 0 });
        let Ok(Response::Attributes(filler)) = made else { panic!("{made:?}") };
        if self.rng.u8(..4) == 0 {
            self.send_two_logs();
        }
        for _ in 0..1500 {
            match self.rng.u8(..64) {
                0..30 if self.calls.len() < 4 => self.call(),
                30..44 if !self.requests.is_empty() => self.execute(),
                44..58 if !self.answers.is_empty() => self.answer(),
                58 => self.disturb(filler.ino),
                59 if self.rng.u8(..4) == 0 => self.pass_time(6000 * MILLI),
                _ => self.pass_time(MILLI),
            }
        }
        self.drain();
        self.compare();
        assert_eq!(check(&self.tree), []);
    }

    /// The replicas have the delegated files as the mount shows them.
    fn compare(&mut self) {
        let mut shown = Vec::new();
        for ino in self.files.iter().copied().collect::<BTreeSet<Ino>>() {
            let read = Operation::Read { ino, offset: 0, length: 1 << 20, touch: Touch::Never };
            for operation in [read, Operation::Listxattr { ino }, Operation::Getattr { ino }] {
                let outcome = self.submit(Credentials::default(), operation.clone());
                // A file without names may still be kept for the neighbour.
                shown.extend(outcome.filter(Result::is_ok).map(|outcome| (operation, outcome)));
                self.drain();
            }
        }
        self.step(|mount, now, _| mount.leave(now));
        self.drain();
        assert_eq!(self.mount.status().delegations, 0);
        for (operation, outcome) in shown {
            self.seen.insert("files compared");
            assert_eq!(self.neighbour(operation.clone()), outcome, "{operation:?}");
        }
    }
}

#[test]
fn no_acknowledged_call_is_ever_refused() {
    let mut seen = BTreeSet::new();
    for seed in 0..600 {
        std::println!("seed {seed}");
        let mut world = World::new(seed);
        world.run();
        seen.append(&mut world.seen);
    }
    let all = ["ENOLCK", "ENOSPC", "a full log", "a gap", "files compared", "hardly any room"];
    assert_eq!(
        seen,
        all.into_iter().chain(["both lanes", "no budget", "several delegations"]).collect()
    );
}

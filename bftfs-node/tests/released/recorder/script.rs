//! Plays the steps of scenes, and writes them down with what came of them.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write as _};
use std::panic::Location;

use bftfs_fs::{
    Allocation, Call, Credentials, Errno, Ino, LEVEL, Lock, LockClass, LockKind, LockNudge,
    LockQuestion, Logged, Operation, Outcome, RenameMode, Response, SetAttributes, Touch,
    XattrMode, decode_outcome,
};
use bftfs_proto::Digest;
use bftfs_proto::message::Answer;
use bftfs_proto::types::{ReplicaId, Wall};
use bytes::Bytes;

use crate::player::Player;
use crate::text::{Entry, hex, variant};

pub(super) const SECOND: u64 = 1_000_000_000;
/// The bytes of a block of a file.
pub(super) const BLOCK: u32 = 32 << 10;
/// The time between two steps, in nanoseconds.
const PAUSE_NANOS: u64 = 7_000_003;

/// A user in a session.
#[derive(Clone, Copy, Debug)]
pub(super) struct Actor {
    pub(super) client: u32,
    pub(super) session: u64,
    pub(super) uid: u32,
}

impl Actor {
    pub(super) fn user(self, uid: u32) -> Self {
        Self { uid, ..self }
    }

    /// Users other than root have the group of their number plus 1000, and group 50.
    pub(super) fn encode(self, operation: Operation) -> Bytes {
        let credentials = match self.uid {
            0 => Credentials::default(),
            uid => Credentials { uid, gid: uid + 1000, groups: vec![50] },
        };
        Call { credentials, operation }.encode()
    }
}

pub(super) struct Script {
    player: Player,
    pub(super) text: String,
    pub(super) time: u64,
    /// The number of the last request to open a session.
    opened: u64,
    /// The number of the last request of each session in slot 0.
    numbers: BTreeMap<u64, u64>,
    /// The steps that did not reach the rule for which they are there.
    pub(super) surprises: Vec<String>,
}

impl Script {
    pub(super) fn new() -> Self {
        let (text, time) = (String::new(), 1_800_000_000 * SECOND);
        Self {
            player: Player::new(),
            text,
            time,
            opened: 0,
            numbers: BTreeMap::new(),
            surprises: Vec::new(),
        }
    }

    /// Plays a scene. Its sessions expire at its end.
    pub(super) fn scene(&mut self, heading: &str, play: impl FnOnce(&mut Self)) {
        writeln!(self.text, "# {heading}").unwrap();
        play(self);
        self.restore();
        self.idle(95, SECOND);
    }

    /// The same in a new cluster with this id and so many administrators.
    pub(super) fn first_scene(
        &mut self,
        heading: &str,
        cluster: (Digest, u32),
        play: fn(&mut Self),
    ) {
        self.numbers.clear();
        self.scene(heading, |script| {
            script.step(format!("begin {} {}", cluster.0, cluster.1), Vec::new());
            play(script);
        });
    }

    fn step(&mut self, head: String, given: Vec<String>) -> Option<Answer> {
        let mut step = Entry::new(head, given);
        step.expected = self.player.play(&step);
        step.write(&mut self.text);
        self.player.answers.pop()
    }

    /// Orders a batch, and returns its last answer.
    pub(super) fn batch(&mut self, requests: Vec<String>) -> Option<Answer> {
        self.time += PAUSE_NANOS;
        self.step(format!("order {}", self.time), requests)
    }

    pub(super) fn idle(&mut self, batches: u64, pause: u64) {
        self.step(format!("idle {} {batches} {pause}", self.time + pause), Vec::new());
        self.time += batches * pause;
    }

    /// Records how a cluster of today's level would begin with these files.
    pub(super) fn restore(&mut self) {
        self.step(format!("restore {LEVEL}"), Vec::new());
    }

    /// Goes on from a backup with this digest, or with zeros from an archive. The blocks of live
    /// files with these indexes are lost. Their extended attributes are counted after the blocks.
    pub(super) fn adopt(&mut self, backup: Digest, lost: &[u64]) {
        let mut head = format!("adopt {backup}");
        lost.iter().for_each(|index| write!(head, " {index}").unwrap());
        self.numbers.clear();
        self.step(head, Vec::new());
    }

    /// Goes on closed from this origin, with client 1 as the administrator and client 2 listed.
    pub(super) fn inherit(&mut self, origin: Digest) {
        self.numbers.clear();
        self.step(format!("inherit {origin}"), Vec::new());
    }

    /// Orders operations so many times. The last has to succeed.
    #[track_caller]
    pub(super) fn repeat(&mut self, rounds: usize, calls: &[(Actor, Operation)]) {
        let requests = calls.iter().map(|(who, it)| self.request(*who, &who.encode(it.clone())));
        let requests = requests.collect();
        *self.numbers.entry(calls[0].0.session).or_default() += ((rounds - 1) * calls.len()) as u64;
        self.time += PAUSE_NANOS;
        let last = outcome(self.step(format!("repeat {} {rounds}", self.time), requests));
        self.expect(last.is_ok(), &last);
    }

    pub(super) fn lease(&mut self, Actor { client, session, .. }: Actor) {
        self.step(format!("lease {client} {session}"), Vec::new());
    }

    /// Sends a call while all contents are damaged, and cancels it.
    pub(super) fn lack(&mut self, who: Actor, operation: Operation) {
        let next = self.next(who);
        let request = |call| vec![format!("call {next} {}", named(&call))];
        self.step("lack".to_owned(), request(who.encode(operation)));
        self.batch(request(Bytes::new()));
    }

    /// Whether a line of what comes of these steps begins so.
    pub(super) fn says(&mut self, words: &str, play: impl FnOnce(&mut Self)) -> bool {
        let before = self.text.len();
        play(self);
        self.text[before..].contains(&format!("= {words}"))
    }

    /// Waits for the start of a second, so that the next steps have the same age.
    pub(super) fn next_second(&mut self) {
        self.idle(1, SECOND - self.time % SECOND);
    }

    /// A request to open a session.
    pub(super) fn opening(&mut self, client: u32) -> String {
        self.opened += 1;
        format!("open {client} {} {}", self.opened, 7000 + self.opened)
    }

    pub(super) fn open(&mut self, client: u32) -> Actor {
        let request = self.opening(client);
        match self.batch(vec![request]) {
            Some(Answer::Opened(session)) => Actor { client, session: session.0, uid: 0 },
            other => panic!("no session: {other:?}"),
        }
    }

    /// A session of each of the first four replicas.
    pub(super) fn open_replicas(&mut self) -> [Actor; 4] {
        [0, 1, 2, 3].map(|id| self.open(ReplicaId(id).as_client().0))
    }

    /// Client, session, slot and number of the next request.
    fn next(&mut self, Actor { client, session, .. }: Actor) -> String {
        let number = self.numbers.entry(session).or_default();
        *number += 1;
        format!("{client} {session} 0 {number}")
    }

    pub(super) fn close(&mut self, who: Actor) {
        let request = format!("close {}", self.next(who));
        self.batch(vec![request]);
    }

    /// The next request of a session.
    pub(super) fn request(&mut self, who: Actor, call: &Bytes) -> String {
        format!("call {} {}", self.next(who), named(call))
    }

    pub(super) fn order(&mut self, who: Actor, call: &Bytes) -> Outcome {
        let request = self.request(who, call);
        outcome(self.batch(vec![request]))
    }

    /// Sends a read-only request. `None` if there is no result.
    pub(super) fn read(&mut self, who: Actor, call: &Bytes) -> Option<Outcome> {
        let Answer::Read(result, ..) = self.fast_read(who, call)? else { return None };
        Some(decode_outcome(&result.to_bytes()).unwrap())
    }

    /// The answer to a read-only request.
    pub(super) fn fast_read(&mut self, who: Actor, call: &Bytes) -> Option<Answer> {
        let request = format!("call {} {} 0 0 {}", who.client, who.session, named(call));
        self.step("read".to_owned(), vec![request])
    }

    /// Orders an operation, after it was sent as a read-only request if it may be one.
    pub(super) fn call(&mut self, who: Actor, operation: Operation) -> Outcome {
        let is_read = operation.effect().allows_fast_read();
        let call = who.encode(operation);
        if is_read {
            self.read(who, &call);
        }
        self.order(who, &call)
    }

    /// The same for several, whatever comes of them.
    pub(super) fn all(&mut self, who: Actor, operations: impl IntoIterator<Item = Operation>) {
        operations.into_iter().for_each(|operation| drop(self.call(who, operation)));
    }

    /// Sends an operation in both ways, in a session that may have ended.
    pub(super) fn attempt(&mut self, who: Actor, operation: Operation) {
        let call = who.encode(operation);
        self.read(who, &call);
        let request = self.request(who, &call);
        self.batch(vec![request]);
    }

    /// Fails the recording at its end, unless this holds of what was found.
    #[track_caller]
    pub(super) fn expect(&mut self, holds: bool, found: &dyn Debug) {
        if !holds {
            self.surprises.push(format!("{}: {found:?}", Location::caller()));
        }
    }

    /// Calls operations that have to succeed.
    #[track_caller]
    pub(super) fn succeed(&mut self, who: Actor, operations: impl IntoIterator<Item = Operation>) {
        self.end_with(who, None, operations.into_iter().collect());
    }

    /// Calls operations that have to give this error.
    #[track_caller]
    pub(super) fn refuse(
        &mut self,
        who: Actor,
        errno: Errno,
        operations: impl IntoIterator<Item = Operation>,
    ) {
        self.end_with(who, Some(errno), operations.into_iter().collect());
    }

    #[track_caller]
    fn end_with(&mut self, who: Actor, errno: Option<Errno>, operations: Vec<Operation>) {
        for (index, operation) in operations.into_iter().enumerate() {
            let found = self.call(who, operation).err();
            self.expect(found == errno, &(index, found));
        }
    }

    /// Orders operations in one batch. The last has to succeed.
    #[track_caller]
    pub(super) fn together(&mut self, who: Actor, operations: impl Iterator<Item = Operation>) {
        let requests = operations.map(|it| self.request(who, &who.encode(it))).collect();
        let last = outcome(self.batch(requests));
        self.expect(last.is_ok(), &last);
    }

    /// Sends a log of which nothing is refused. Returns the count of the session's executed calls.
    #[track_caller]
    pub(super) fn replay(&mut self, who: Actor, first: u64, calls: &[Bytes]) -> u64 {
        match self.call(who, self.log(first, calls, &[])) {
            Ok(Response::Replayed { executed, refused: 0, .. }) if executed > first => executed,
            other => panic!("not executed: {other:?}"),
        }
    }

    /// Calls what makes or finds a file, and returns that.
    pub(super) fn file(&mut self, who: Actor, operation: Operation) -> Ino {
        match self.call(who, operation) {
            Ok(
                Response::Attributes(attributes)
                | Response::Unnamed(attributes)
                | Response::Delegated { attributes, .. },
            ) => attributes.ino,
            other => panic!("no file: {other:?}"),
        }
    }

    /// The question with which a holder of locks was just nudged.
    pub(super) fn question(&self) -> LockQuestion {
        match self.player.lock_nudge {
            Some(LockNudge::Question(question)) => question,
            other => panic!("no question: {other:?}"),
        }
    }

    /// A log of operations that were executed just now.
    pub(super) fn log(&self, first: u64, calls: &[Bytes], returned: &[Ino]) -> Operation {
        let entry = |(at, call): (u64, &Bytes)| Logged {
            time: Wall(self.time + 1000 * at),
            bytes: call.len().try_into().unwrap(),
        };
        let entries = (1..).zip(calls).map(entry).collect();
        Operation::Log { first, entries, returned: returned.to_vec(), data: calls.concat().into() }
    }
}

fn outcome(answer: Option<Answer>) -> Outcome {
    match answer {
        Some(Answer::Result(result)) => decode_outcome(&result.to_bytes()).unwrap(),
        other => panic!("no result: {other:?}"),
    }
}

fn named(call: &Bytes) -> String {
    let name = Call::decode(call).map_or_else(|_| "?".to_owned(), |call| variant(&call.operation));
    format!("{name} {}", hex(call))
}

pub(super) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(super) fn lookup(parent: Ino, name: &str) -> Operation {
    Operation::Lookup { parent, name: bytes(name) }
}

pub(super) fn list(ino: Ino, plus: bool) -> Operation {
    Operation::Readdir { ino, cookie: 0, bytes_max: 700, plus, touch: Touch::Relative }
}

pub(super) fn mkdir(parent: Ino, name: &str) -> Operation {
    Operation::Mkdir { parent, name: bytes(name), mode: 0o777 }
}

pub(super) fn mkdir_delegated(parent: Ino, name: &str) -> Operation {
    Operation::MkdirDelegated { parent, name: bytes(name), mode: 0o777 }
}

pub(super) fn create(parent: Ino, name: &str, mode: u32) -> Operation {
    let name = bytes(name);
    Operation::Create { parent, name, mode, exclusive: true, mask: 6, truncate: false }
}

pub(super) fn write(ino: Ino, offset: u64, length: usize) -> Operation {
    let data = vec![b'a' + (offset % 26).to_le_bytes()[0]; length].into();
    Operation::Write { ino, offset, append: false, data }
}

/// Writes back so many single bytes, at this distance from each other.
pub(super) fn scatter(ino: Ino, count: usize, distance: u32) -> Operation {
    let mut runs = vec![(distance - 1, 1); count];
    runs[0].0 = 0;
    Operation::WriteBack { ino, offset: 0, runs, data: vec![b'm'; count].into() }
}

pub(super) fn copy(ino: Ino, target: Ino, target_offset: u64) -> Operation {
    Operation::Copy { ino, offset: 0, target, target_offset, length: 5, touch: Touch::Never }
}

pub(super) fn allocate(ino: Ino, offset: u64, how: Allocation) -> Operation {
    Operation::Allocate { ino, offset, length: 5, how }
}

pub(super) fn resize(ino: Ino, size: u64) -> Operation {
    set(ino, |set| set.size = Some(size))
}

pub(super) fn link(ino: Ino, parent: Ino, name: &str) -> Operation {
    Operation::Link { ino, parent, name: bytes(name) }
}

pub(super) fn read(ino: Ino, offset: u64, length: u32) -> Operation {
    Operation::Read { ino, offset, length, touch: Touch::Relative }
}

pub(super) fn unlink(parent: Ino, name: &str, keep: bool) -> Operation {
    Operation::Unlink { parent, name: bytes(name), keep }
}

pub(super) fn rmdir(parent: Ino, name: &str) -> Operation {
    Operation::Rmdir { parent, name: bytes(name), keep: false }
}

pub(super) fn rename(from: (Ino, &str), to: (Ino, &str), mode: RenameMode) -> Operation {
    let (parent, name, new_parent, new_name) = (from.0, bytes(from.1), to.0, bytes(to.1));
    Operation::Rename { parent, name, new_parent, new_name, mode, keep: false }
}

pub(super) fn set(ino: Ino, change: impl FnOnce(&mut SetAttributes)) -> Operation {
    let mut set = SetAttributes::default();
    change(&mut set);
    Operation::Setattr { ino, set, open: false }
}

pub(super) fn setxattr(ino: Ino, name: &str, value: &[u8], mode: XattrMode) -> Operation {
    Operation::Setxattr { ino, name: bytes(name), value: value.to_vec().into(), mode }
}

pub(super) fn lock(kind: LockKind, owner: u64, start: u64, end: u64) -> Lock {
    Lock { start, end, kind, owner, pid: 400 + u32::try_from(owner).unwrap() }
}

/// Asks for a lock of the whole file.
pub(super) fn lock_all(ino: Ino, class: LockClass, kind: LockKind, owner: u64) -> Operation {
    let lock = lock(kind, owner, 0, i64::MAX.unsigned_abs());
    Operation::SetLockOf { ino, lock, wait: false, class }
}

pub(super) fn redelegate(ino: Ino) -> Operation {
    Operation::Redelegate { ino, files_max: 100 }
}

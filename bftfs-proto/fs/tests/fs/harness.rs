//! A file system to test, and short functions for its operations.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bftfs_fs::{
    Attributes, Call, Credentials, DirectoryEntry, Effect, Errno, FileSystem, FileType, Ino, LEVEL,
    Logged, OPERATION_STEPS_MAX, Operation, Outcome, ROOT, RegisteredClient, RenameMode, Response,
    Rule, SetAttributes, Statistics, Time, Touch, XattrMode, check, decode_outcome,
};
use bftfs_proto::contents::Contents;
use bftfs_proto::message::Answer;
use bftfs_proto::service::{Context, Nudge, Reading, Service};
use bftfs_proto::types::{ClientId, ReplicaId, Seq, SessionId, Wall};
use bftfs_proto::{Digest, Tree};
use bytes::Bytes;

/// The administrator, in file systems that have one.
pub(crate) const ADMIN: ClientId = ClientId(9);
/// The client whose rule is tested. The harness begins as client 1.
pub(crate) const GUEST: ClientId = ClientId(2);

/// The file system of one replica. Its state is checked after every operation.
pub(crate) struct Host {
    pub(crate) service: FileSystem,
    pub(crate) tree: Tree,
    pub(crate) client: ClientId,
    pub(crate) session: SessionId,
    /// In nanoseconds. Every operation advances it by two.
    pub(crate) time: u64,
    /// The sequence number of the batch.
    pub(crate) seq: Seq,
    /// Whether to check the whole state after every operation.
    pub(crate) checked: bool,
    /// The nudges of the last operation.
    pub(crate) nudges: Vec<Nudge>,
    /// The answers to each call without ordering.
    pub(crate) past: RefCell<BTreeMap<(ClientId, SessionId, Bytes), Past>>,
}

/// The answers to one call: the last one, and all earlier versions.
#[derive(Default)]
pub(crate) struct Past {
    last: Option<Reading>,
    versions: BTreeSet<Wall>,
}

impl Past {
    /// Two answers with the same version must be equal. Otherwise a client could combine answers
    /// from different states.
    fn add(&mut self, call: &Bytes, reading: &Reading) {
        match &self.last {
            Some(last) if last.version == reading.version => {
                assert_eq!(last, reading, "one version, two results: {:?}", Call::decode(call));
            }
            _ => {
                let new = self.versions.insert(reading.version);
                assert!(new, "a version came back: {:?}", Call::decode(call));
                self.last = Some(reading.clone());
            }
        }
    }
}

/// The result as a client gets it: in one piece, with the digest that the replicas give.
fn received(result: &Contents) -> Bytes {
    let digest = |result| Answer::Result(result).digest(&Digest::ZERO);
    let bytes = result.to_bytes();
    assert_eq!(digest(result.clone()), digest(bytes.clone().into()));
    bytes
}

impl Host {
    /// A large file system whose root directory is writable for all.
    pub(crate) fn new() -> Self {
        Self::with(FileSystem { root_mode: 0o777, ..FileSystem::new(1 << 40, 1 << 20) })
    }

    /// The same with [`ADMIN`].
    pub(crate) fn administered() -> Self {
        Self::with(FileSystem { administrators: vec![ADMIN], ..Self::new().service })
    }

    pub(crate) fn with(service: FileSystem) -> Self {
        let time = 1_700_000_000_000_000_000;
        let (client, session) = (ClientId(1), SessionId(1));
        let (nudges, past) = (Vec::new(), RefCell::default());
        let seq = Seq(0);
        let (tree, checked) = (Tree::new(), true);
        Self { service, tree, client, session, time, seq, checked, nudges, past }.at_level(LEVEL)
    }

    /// The same with an empty file system of this level, for tests that mean an old one.
    pub(crate) fn at_level(mut self, level: u32) -> Self {
        self.tree = Tree::new();
        self.begin(level);
        self
    }

    /// Makes a file system in the tree, which is empty.
    pub(crate) fn begin(&mut self, level: u32) {
        self.service.genesis(&mut self.tree);
        if level > 1 {
            self.service.begin_at_level(&mut self.tree, level);
        }
    }

    pub(crate) fn context(&self) -> Context {
        Context { client: self.client, session: self.session, time: Wall(self.time), seq: self.seq }
    }

    /// Executes an encoded call.
    pub(crate) fn execute(&mut self, call: &Bytes) -> Bytes {
        self.time += 2;
        let context = self.context();
        self.nudges.clear();
        let before = self.tree.steps();
        let result = self.service.execute(&mut self.tree, &context, call, &mut self.nudges);
        let steps = self.tree.steps() - before;
        assert!(steps <= OPERATION_STEPS_MAX, "{steps} steps for {:?}", Call::decode(call));
        self.check();
        received(&result)
    }

    pub(crate) fn query(&self, call: &Bytes) -> Option<Bytes> {
        self.query_as(&self.context(), call)
    }

    pub(crate) fn query_as(&self, context: &Context, call: &Bytes) -> Option<Bytes> {
        let reading = self.service.query(&self.tree, context, call)?;
        let whose = (context.client, context.session, call.clone());
        self.past.borrow_mut().entry(whose).or_default().add(call, &reading);
        Some(received(&reading.result))
    }

    /// Executes a call. If it only reads, also answers it without ordering, which must give the
    /// same outcome and change nothing.
    pub(crate) fn call(&mut self, who: &Credentials, operation: Operation) -> Outcome {
        let effect = operation.effect();
        let call = Call { credentials: who.clone(), operation }.encode();
        let (before, query) = (self.tree.seal().root, self.query(&call));
        let bytes = self.execute(&call);
        match effect {
            Effect::Reads => assert!(query.is_some(), "it has to be answered without ordering"),
            Effect::ReadsAndMayTouch => {}
            Effect::Changes => assert_eq!(query, None, "it has to be ordered"),
        }
        if let Some(query) = query {
            assert_eq!(query, bytes);
            assert_eq!(self.tree.seal().root, before);
        }
        decode_outcome(&bytes).expect("outcomes are well-formed")
    }

    /// Executes an operation as the superuser, without further checks. For thousands of operations.
    pub(crate) fn order(&mut self, operation: Operation) -> Outcome {
        decode_outcome(&self.execute(&encode(operation))).expect("outcomes are well-formed")
    }

    /// Executes an operation of another client, which must succeed.
    pub(crate) fn order_as(&mut self, client: ClientId, operation: &Operation) {
        let client = std::mem::replace(&mut self.client, client);
        self.order(operation.clone()).expect("the client is allowed to");
        self.client = client;
    }

    /// All founders report this level.
    pub(crate) fn report_level(&mut self, level: u32) {
        for id in (0..).take(self.service.founders) {
            self.order_as(ReplicaId(id).as_client(), &Operation::ReportLevel { level });
        }
    }

    /// Makes a directory in the root that is delegated to this session.
    pub(crate) fn delegate(&mut self, at: &str) -> Ino {
        match self.order(Operation::MkdirDelegated { parent: ROOT, name: name(at), mode: 0o755 }) {
            Ok(Response::Delegated { attributes, .. }) => attributes.ino,
            other => panic!("{other:?}"),
        }
    }

    /// Sends the first changes of a session in logs. Returns how many are refused.
    pub(crate) fn replay(&mut self, changes: &[Operation]) -> Result<u32, Errno> {
        let (mut first, mut all_refused) = (0, 0);
        while first < changes.len() {
            let log = logged(first as u64, 0, &changes[first..changes.len().min(first + 400)]);
            let Response::Replayed { executed, refused, .. } = self.order(log)? else { panic!() };
            (first, all_refused) = (executed.try_into().unwrap(), all_refused + refused);
        }
        Ok(all_refused)
    }

    pub(crate) fn close(&mut self, session: SessionId) {
        self.time += 2;
        self.nudges.clear();
        let time = Wall(self.time);
        self.service.session_closed(&mut self.tree, session, time, &mut self.nudges);
        self.check();
    }

    /// Closes a session of this client as one that has expired.
    pub(crate) fn expire(&mut self, client: ClientId, session: SessionId) {
        let time = Wall(self.time + 1);
        self.service.session_expires(&mut self.tree, (client, session), time, &mut Vec::new());
        self.close(session);
    }

    pub(crate) fn begin_anew(&mut self) {
        self.service.begin_anew(&mut self.tree, Wall(self.time));
        self.check();
    }

    fn check(&self) {
        if self.checked {
            assert_eq!(check(&self.tree), []);
        }
    }

    /// The time of the last operation.
    pub(crate) fn now(&self) -> Time {
        Wall(self.time).into()
    }

    /// Executes an operation as the superuser. It must return attributes.
    pub(crate) fn make(&mut self, operation: Operation) -> Attributes {
        attributes(self.call(&root(), operation))
    }

    /// Executes an operation as the superuser.
    pub(crate) fn root(&mut self, operation: Operation) -> Outcome {
        self.call(&root(), operation)
    }

    /// Moves a directory out of a home, so that the way up to its top takes a step for each one.
    pub(crate) fn break_home(&mut self, top: Ino) {
        self.make(mkdir(top, "moved", 0o755));
        self.root(rename((top, "moved"), (ROOT, "moved"), RenameMode::Replace)).expect("moved");
    }

    pub(crate) fn exists(&mut self, ino: Ino) -> bool {
        self.root(Operation::Getattr { ino }).is_ok()
    }

    pub(crate) fn getattr(&mut self, ino: Ino) -> Attributes {
        self.make(Operation::Getattr { ino })
    }

    pub(crate) fn read(&mut self, ino: Ino, offset: u64, length: u32) -> Bytes {
        match self.root(Operation::Read { ino, offset, length, touch: Touch::Never }) {
            Ok(Response::Data(data)) => data.to_bytes(),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn statistics(&mut self) -> Statistics {
        match self.root(Operation::Statfs) {
            Ok(Response::Statistics(statistics)) => statistics,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn list(&mut self, ino: Ino, cookie: u64) -> Vec<DirectoryEntry> {
        match self.root(readdir(ino, cookie, 1 << 20)) {
            Ok(Response::Entries { entries, end: true }) => entries,
            other => panic!("{other:?}"),
        }
    }

    /// The names in a directory, sorted by cookie.
    pub(crate) fn names(&mut self, ino: Ino) -> Vec<Bytes> {
        self.list(ino, 2).into_iter().map(|entry| entry.name).collect()
    }
}

pub(crate) fn attributes(outcome: Outcome) -> Attributes {
    match outcome {
        Ok(Response::Attributes(attributes) | Response::Written { attributes, .. }) => attributes,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn errno(outcome: Outcome) -> Errno {
    outcome.expect_err("refused")
}

pub(crate) fn kept(outcome: Outcome) -> Option<Ino> {
    match outcome {
        Ok(Response::Removed { kept }) => kept,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn root() -> Credentials {
    Credentials::default()
}

pub(crate) fn user(uid: u32, gid: u32, groups: &[u32]) -> Credentials {
    Credentials { uid, gid, groups: groups.into() }
}

pub(crate) fn name(name: &str) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

pub(crate) fn lookup(parent: Ino, at: &str) -> Operation {
    Operation::Lookup { parent, name: name(at) }
}

pub(crate) fn create(parent: Ino, at: &str, mode: u32) -> Operation {
    let name = name(at);
    Operation::Create { parent, name, mode, exclusive: false, mask: 6, truncate: false }
}

pub(crate) fn mkdir(parent: Ino, at: &str, mode: u32) -> Operation {
    Operation::Mkdir { parent, name: name(at), mode }
}

pub(crate) fn mknod(parent: Ino, at: &str, kind: FileType) -> Operation {
    Operation::Mknod { parent, name: name(at), kind, mode: 0o644, rdev: 0x0102 }
}

pub(crate) fn symlink(parent: Ino, at: &str, target: &str) -> Operation {
    Operation::Symlink { parent, name: name(at), target: name(target) }
}

pub(crate) fn link(ino: Ino, parent: Ino, at: &str) -> Operation {
    Operation::Link { ino, parent, name: name(at) }
}

pub(crate) fn unlink(parent: Ino, at: &str) -> Operation {
    Operation::Unlink { parent, name: name(at), keep: false }
}

pub(crate) fn unlink_kept(parent: Ino, at: &str) -> Operation {
    Operation::Unlink { parent, name: name(at), keep: true }
}

pub(crate) fn rmdir(parent: Ino, at: &str) -> Operation {
    Operation::Rmdir { parent, name: name(at), keep: false }
}

pub(crate) fn rename(from: (Ino, &str), to: (Ino, &str), mode: RenameMode) -> Operation {
    Operation::Rename {
        parent: from.0,
        name: name(from.1),
        new_parent: to.0,
        new_name: name(to.1),
        mode,
        keep: false,
    }
}

pub(crate) fn write(ino: Ino, offset: u64, data: impl Into<Bytes>) -> Operation {
    Operation::Write { ino, offset, append: false, data: data.into() }
}

pub(crate) fn readdir(ino: Ino, cookie: u64, bytes_max: u32) -> Operation {
    Operation::Readdir { ino, cookie, bytes_max, plus: true, touch: Touch::Never }
}

pub(crate) fn setattr(ino: Ino, set: SetAttributes) -> Operation {
    Operation::Setattr { ino, set, open: false }
}

pub(crate) fn chmod(ino: Ino, mode: u32) -> Operation {
    setattr(ino, SetAttributes { mode: Some(mode), ..SetAttributes::default() })
}

pub(crate) fn chown(ino: Ino, uid: Option<u32>, gid: Option<u32>) -> Operation {
    setattr(ino, SetAttributes { uid, gid, ..SetAttributes::default() })
}

pub(crate) fn truncate(ino: Ino, size: u64) -> Operation {
    setattr(ino, SetAttributes { size: Some(size), ..SetAttributes::default() })
}

pub(crate) fn setxattr(ino: Ino, at: &str, value: impl Into<Bytes>) -> Operation {
    Operation::Setxattr { ino, name: name(at), value: value.into(), mode: XattrMode::Set }
}

pub(crate) fn getxattr(ino: Ino, at: &str) -> Operation {
    Operation::Getxattr { ino, name: name(at) }
}

pub(crate) fn removexattr(ino: Ino, at: &str) -> Operation {
    Operation::Removexattr { ino, name: name(at) }
}

pub(crate) fn set_rule(client: ClientId, rule: Rule) -> Operation {
    let record = RegisteredClient { rule: Some(rule), ..RegisteredClient::default() };
    Operation::SetClient { client, record }
}

/// Confines [`GUEST`] to a directory.
pub(crate) fn confine(top: Ino) -> Operation {
    set_rule(GUEST, Rule { subtree: Some(top), ..Rule::default() })
}

/// A log of changes by the superuser, which all claim this time.
pub(crate) fn logged(first: u64, time: u64, changes: &[Operation]) -> Operation {
    let calls: Vec<Bytes> = changes.iter().cloned().map(encode).collect();
    let entry = |call: &Bytes| Logged { time: Wall(time), bytes: call.len().try_into().unwrap() };
    let (entries, data) = (calls.iter().map(entry).collect(), calls.concat().into());
    Operation::Log { first, entries, returned: Vec::new(), data }
}

pub(crate) fn give_back(tops: &[Ino]) -> Operation {
    Operation::Log { first: 0, entries: Vec::new(), returned: tops.into(), data: Bytes::new() }
}

/// Encodes a call of the superuser.
pub(crate) fn encode(operation: Operation) -> Bytes {
    Call { credentials: root(), operation }.encode()
}

/// Encodes an ACL as Linux does, from entries with tag, permissions and id.
pub(crate) fn acl_bytes(entries: &[(u16, u16, u32)]) -> Bytes {
    let entry = |(tag, permissions, id): &(u16, u16, u32)| {
        [&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat()
    };
    [vec![2, 0, 0, 0], entries.iter().flat_map(entry).collect()].concat().into()
}

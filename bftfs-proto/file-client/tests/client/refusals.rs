//! A [`ClientHost`] with the real agreement's client, whose requests fail without an answer.

use std::collections::BTreeMap;
use std::mem;

use bftfs_file_client::{
    BehindSettings, ClientHost, FileCall, FileClient, FileOutput, HostOutput, OpenId, ReadPolicy,
};
use bftfs_fs::{Operation, Outcome, ROOT, Touch};
use bftfs_proto::Digest;
use bftfs_proto::auth::{MacKey, Signer};
use bftfs_proto::client::{Client, ClientInput, Failure};
use bftfs_proto::config::Cluster;
use bftfs_proto::frame::verify;
use bftfs_proto::message::{Answer, Basis, Message, Promise, Reply, Tag};
use bftfs_proto::types::{ClientId, Mono, Now, Principal, ReplicaId, Wall};

use crate::harness::mkdir;
use crate::rig::calls::{
    DONE, RENEW, as_root, attributes, byte, create, lookup, plain, stat, unlink,
};
use crate::rig::{Rig, SECOND};

const ME: ClientId = ClientId(1);
const NONCE: u64 = 9;
const TIMEOUT: u64 = 30 * SECOND;
/// No input has nearly as many outputs, and no test as many timeouts.
const STEPS_MAX: usize = 10_000;

fn cluster() -> Cluster {
    let keys = (0..4).map(|at| Signer::from_seed(&[at; 32]).public()).collect();
    Cluster::new(Digest::of(b"cluster"), keys, [(ME, signer().public())].into())
}

fn signer() -> Signer {
    Signer::from_seed(&[9; 32])
}

/// A client whose messages reach none of its four replicas.
struct Alone {
    host: ClientHost,
    now: Now,
    /// The last ticket. Those of a [`Rig`] are lower.
    ticket: u64,
    results: BTreeMap<u64, Result<Outcome, Failure>>,
}

impl Alone {
    fn new(files: FileClient, now: Now) -> Self {
        let host =
            ClientHost::new(Client::new(cluster(), ME, signer(), NONCE, now), files, TIMEOUT);
        Self { host, now, ticket: 1 << 32, results: BTreeMap::new() }
    }

    /// A driver does this under its only lock.
    fn drain(&mut self) {
        for _ in 0..STEPS_MAX {
            match self.host.poll_output(self.now) {
                Some(HostOutput::Files(FileOutput::Complete { ticket, result })) => {
                    self.results.insert(ticket, result);
                }
                Some(_) => {}
                None => return,
            }
        }
        panic!("the outputs never end");
    }

    fn input(&mut self, input: ClientInput) {
        self.host.handle(self.now, input);
        self.drain();
    }

    fn start(&mut self, call: FileCall) -> u64 {
        self.ticket += 1;
        let (now, ticket, call) = (self.now, self.ticket, (call, ReadPolicy::default()));
        self.host.with_files(now, |files, cache| files.start(now, ticket, call, cache));
        self.drain();
        ticket
    }

    fn failure(&self, ticket: u64) -> Option<Failure> {
        self.results.get(&ticket).map(|result| result.clone().expect_err("nobody has answered"))
    }

    fn pass(&mut self, nanos: u64) {
        let end = self.now.mono.after(nanos);
        for _ in 0..STEPS_MAX {
            let Some(due) = self.host.poll_timeout().filter(|due| *due <= end) else { return };
            self.now.mono = self.now.mono.max(due);
            self.host.on_timeout(self.now);
            self.drain();
        }
        panic!("the timeouts never end");
    }

    fn refuse_access(&mut self) {
        (0..3).for_each(|id| self.input(ClientInput::Refused(ReplicaId(id))));
    }

    fn refuse_session(&mut self) {
        let (id, answer) = (cluster().id, Answer::TooManySessions);
        let reply = Message::Reply(Reply {
            tag: Tag::Open(NONCE),
            basis: Basis::DECIDED,
            digest: answer.digest(&id),
            size: answer.size(),
            answer: Some(answer),
            promise: Promise::default(),
        });
        for replica in (0..3).map(ReplicaId) {
            let from = Principal::Replica(replica);
            let key = MacKey::derive(&[7; 32], &id, from, Principal::Client(ME));
            let verified = verify(&key, from, &key.seal(&reply.encode())).unwrap();
            self.input(ClientInput::Message(replica, verified));
        }
    }
}

fn direct() -> FileClient {
    FileClient::new(BehindSettings::direct(TIMEOUT))
}

#[test]
fn calls_fail_while_a_quorum_refuses_the_client() {
    let mut client = Alone::new(direct(), Now { mono: Mono(0), wall: Wall(0) });
    let start = |client: &mut Alone| {
        [lookup("a"), plain(mkdir(ROOT, "a", 0o755))].map(|call| client.start(call))
    };
    let before = start(&mut client);
    for id in [0, 1, 1] {
        client.input(ClientInput::Refused(ReplicaId(id)));
    }
    let waiting = [before, start(&mut client)].concat();
    assert!(waiting.iter().all(|ticket| client.failure(*ticket).is_none()), "two are no quorum");

    client.input(ClientInput::Refused(ReplicaId(2)));
    for ticket in waiting.into_iter().chain(start(&mut client)) {
        assert_eq!(client.failure(ticket), Some(Failure::Refused));
    }

    client.input(ClientInput::Connected(ReplicaId(0)));
    let after = start(&mut client);
    assert_eq!(after.map(|ticket| client.failure(ticket)), [None; 2]);
    client.pass(TIMEOUT);
    assert_eq!(after.map(|ticket| client.failure(ticket)), [Some(Failure::Deadline); 2]);
}

/// A client that renews its session, and has unsent changes and locks in a delegated directory, a
/// locked file outside of it, and an open file without a name. Returns it with calls on these.
fn busy() -> (Alone, Vec<FileCall>) {
    let mut rig = Rig::writing_behind();
    rig.files_mut(0).enable_async_append();
    let [outside, orphan] = ["outside", "orphan"].map(|name| rig.create(0, ROOT, name));
    rig.call(0, unlink("orphan")).unwrap();
    let top = attributes(rig.call(0, plain(mkdir(ROOT, "top", 0o755)))).ino;
    let held = rig.create(0, top, "held");
    for call in [RENEW, outside.lock(1), held.lock(1), held.unlock(1), held.lock(1)] {
        assert_eq!(rig.call(0, call), DONE);
    }
    rig.call(0, held.write("unsent")).unwrap();
    assert!(rig.files(0).owns(top) && rig.unsent(0) > 0);

    let (open, call) = (OpenId(1), as_root(create(top, "new")));
    let mut calls = vec![FileCall::Open { open, call, writes: true }, unlink("outside"), RENEW];
    calls.extend([plain(Operation::Statfs), plain(mkdir(ROOT, "other", 0o755))]);
    for file in [held, outside, orphan] {
        calls.extend([file.write("more"), file.read(0, 9, Touch::Relative), stat(file.ino)]);
        calls.extend([file.set_lock(byte(1, 2), true), file.unlock(1), file.sync(), file.flush(2)]);
    }
    (Alone::new(mem::replace(rig.files_mut(0), direct()), rig.clocks(0)), calls)
}

#[test]
fn a_client_whose_requests_all_fail_at_once_comes_to_rest() {
    type Trouble = fn(&mut Alone);
    let troubles: [(Trouble, Option<Failure>); 3] = [
        (Alone::refuse_access, Some(Failure::Refused)),
        (Alone::refuse_session, Some(Failure::TooManySessions)),
        // The requests then fail with `Deadline`, which the file client must not hear.
        (|client| client.input(ClientInput::Leave), None),
    ];
    for (trouble, failure) in troubles {
        // The first failure ends the delegation, so each call comes first once, and then a timer.
        for first in 0..=busy().1.len() {
            let (mut client, mut calls) = busy();
            trouble(&mut client);
            if first == calls.len() {
                client.pass(2 * TIMEOUT);
            }
            calls.rotate_left(first);
            let tickets: Vec<_> = calls.into_iter().map(|call| client.start(call)).collect();
            client.pass(2 * TIMEOUT);
            let now = client.now;
            client.host.with_files(now, |files, _| files.leave(now.mono));
            client.drain();
            let last = client.start(plain(Operation::Statfs));
            assert_eq!(client.failure(last), failure);
            let have_ended = tickets.iter().all(|ticket| client.results.contains_key(ticket));
            assert!(have_ended || failure.is_none(), "{failure:?}, call {first} first");
        }
    }
}

//! Fast reads of a value that changes and changes back, with one faulty replica.
//!
//! Replica 0 is faulty. It answers each read exactly as a replica that lags would.

use bftfs_proto::Tree;
use bftfs_proto::caching::Caching;
use bftfs_proto::client::{Client, ClientInput, ClientOutput, How};
use bftfs_proto::contents::Contents;
use bftfs_proto::engine::{Input, Output};
use bftfs_proto::message::{Message, Read, Reply, Request};
use bftfs_proto::replica::{Replica, Setup};
use bftfs_proto::service::{Context, Nudge, Reading, Service};
use bftfs_proto::types::{ClientId, Mono, Principal, ReplicaId, SessionId, Wall};
use bftfs_state_memory::Memory;
use bytes::Bytes;

use super::support::*;

/// One value, and when it was written.
struct Register;

impl Caching for Register {}

impl Service for Register {
    fn genesis(&self, _: &mut Tree) {}

    fn execute(
        &self,
        state: &mut Tree,
        context: &Context,
        operation: &Bytes,
        _: &mut Vec<Nudge>,
    ) -> Contents {
        state.insert(b"value", operation.to_vec());
        state.insert(b"time", context.time.0.to_le_bytes());
        Contents::default()
    }

    fn query(&self, state: &Tree, _: &Context, _: &Bytes) -> Option<Reading> {
        let result = Bytes::copy_from_slice(&state.try_get(b"value").unwrap()?);
        let version =
            u64::from_le_bytes(state.try_get(b"time").unwrap()?.as_ref().try_into().ok()?);
        Some(Reading { result: result.into(), version: Wall(version) })
    }

    fn unreadable(&self) -> Bytes {
        Bytes::new()
    }

    fn session_closed(&self, _: &mut Tree, _: SessionId, _: Wall, _: &mut Vec<Nudge>) {}
}

/// A correct replica.
struct Correct {
    id: u32,
    replica: Replica<Register>,
}

impl Correct {
    fn new(id: u32) -> Self {
        let (me, signer, source) = (ReplicaId(id), replica_signer(id), Memory::new());
        let setup = Setup { cluster: cluster(4), me, signer, source };
        let replica = Replica::recover(setup, Register, at(0), None, Vec::new()).expect("new");
        Self { id, replica }
    }

    /// Handles a message and returns the replies.
    fn receive(&mut self, from: Principal, message: &Message) -> Vec<Reply> {
        let message = verified(from, replica(self.id), message);
        self.replica.handle(at(0), Input::Message(from, message));
        let outputs = std::iter::from_fn(|| self.replica.poll_output());
        let reply = |output| match output {
            Output::Send { message: Message::Reply(reply), .. } => Some(reply),
            _ => None,
        };
        outputs.filter_map(reply).collect()
    }

    /// Executes a request as number `seq`, after the proposal of replica 0 and the votes of
    /// another.
    fn order(&mut self, seq: u64, request: &Request) -> Vec<Reply> {
        let (batch, other) = (batch(&[request]), replica(if self.id == 2 { 3 } else { 2 }));
        let mut replies =
            self.receive(client(request.client.0), &Message::Request(request.clone()));
        for (from, message) in [
            (replica(0), pre_prepare(seq, &batch)),
            (replica(0), prepare(seq, &batch)),
            (other, prepare(seq, &batch)),
            (replica(0), commit(seq, &batch)),
            (other, commit(seq, &batch)),
        ] {
            replies.extend(self.receive(from, &message));
        }
        replies
    }

    fn read(&mut self, read: &Read) -> Reply {
        self.receive(client(2), &Message::Read(read.clone())).remove(0)
    }
}

/// Client 2, which reads.
struct Reader(Client);

impl Reader {
    fn says(&mut self) -> Option<ClientOutput> {
        self.0.poll_output()
    }

    /// Starts a read.
    fn ask(&mut self, ticket: u64) -> Read {
        let (operation, how, deadline) = (Bytes::from_static(GET), How::Read, Mono(u64::MAX));
        self.0.handle(at(0), ClientInput::Submit { ticket, operation, how, deadline });
        match self.says() {
            Some(ClientOutput::Send { message: Message::Read(read), .. }) => read,
            other => panic!("{other:?}"),
        }
    }

    /// Handles a reply and returns the result of the read, if that is complete.
    fn receive(&mut self, from: u32, reply: &Reply) -> Option<Bytes> {
        let message = verified(replica(from), client(2), &Message::Reply(reply.clone()));
        self.0.handle(at(0), ClientInput::Message(ReplicaId(from), message));
        std::iter::from_fn(|| self.0.poll_output()).find_map(|output| match output {
            ClientOutput::Complete { result, .. } => Some(result.expect("a result")),
            _ => None,
        })
    }
}

/// Three correct replicas on which client 1 wrote "a" as number 3, and client 2 with a session.
fn cluster_with_a() -> ([Correct; 3], Reader) {
    let mut correct = [1, 2, 3].map(Correct::new);
    let mut reader = Reader(Client::new(cluster(4), ClientId(2), client_signer(2), 7, at(0)));
    let Some(ClientOutput::Send { message: Message::Request(opening), .. }) = reader.says() else {
        panic!("it opens a session");
    };
    for replica in &mut correct {
        for reply in replica.order(1, &opening) {
            assert_eq!(reader.receive(replica.id, &reply), None);
        }
        replica.order(2, &open(1, 9));
        replica.order(3, &put(1, b"a"));
    }
    assert_eq!(reader.0.session(), Some(SessionId(1)));
    (correct, reader)
}

fn put(number: u64, value: &'static [u8]) -> Request {
    append_in(1, SessionId(2), number, value)
}

#[test]
fn a_restored_value_is_not_mistaken_for_the_earlier_one() {
    let ([mut one, mut two, mut three], mut reader) = cluster_with_a();
    // The write of "b" is complete: two correct replicas have executed it, and the faulty one
    // claims so.
    assert_eq!((one.order(4, &put(2, b"b")).len(), two.order(4, &put(2, b"b")).len()), (1, 1));
    // The value is "a" again, but only one replica has executed that.
    two.order(5, &put(3, b"a"));
    let read = reader.ask(1);
    let (new, old) = (two.read(&read), three.read(&read));
    assert_eq!(reader.receive(2, &new), None);
    assert_eq!(reader.receive(3, &old), None);
    // Otherwise the next read could return "b" again, from replicas 1 and 3 and the faulty one.
    assert_eq!(
        reader.receive(0, &old),
        None,
        "the old and the new value \"a\" have different versions"
    );
    assert_eq!(reader.receive(0, &new), None);
    assert_eq!(reader.0.stats().fallbacks, 0);
    reader.receive(1, &one.read(&read));
    assert_eq!(reader.0.stats().fallbacks, 1, "there is no quorum, so the read is ordered");
}

#[test]
fn replicas_at_different_numbers_agree_on_unchanged_values() {
    let ([mut one, mut two, mut three], mut reader) = cluster_with_a();
    one.order(4, &open(1, 10));
    two.order(4, &open(1, 10));
    two.order(5, &open(1, 11));
    let read = reader.ask(1);
    assert_eq!(reader.receive(1, &one.read(&read)), None);
    assert_eq!(reader.receive(2, &two.read(&read)), None);
    assert_eq!(reader.receive(3, &three.read(&read)), Some(Bytes::from_static(b"a")));
}

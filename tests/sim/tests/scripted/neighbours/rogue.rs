//! Faulty clients, which a script speaks for.

use std::cell::RefCell;

use bftfs_fs::{Operation, RegisteredClient, Rule, registry};
use bftfs_proto::message::{Body, Complaint, Message, OfferedRequest, Request, Tag};
use bftfs_proto::types::{ClientId, ReplicaId, SessionId, SlotIndex};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;
use bytes::Bytes;

use super::scene::*;

pub(super) const ALL: [usize; 4] = [0, 1, 2, 3];
pub(super) const REVOKE: Operation = Operation::RevokeClient { client: ClientId(USER) };

/// The id of the first [`Accomplice`].
pub(super) const FIRST: u32 = 10;

/// A session of the faulty client.
pub(super) struct Rogue {
    pub(super) mount: usize,
    pub(super) session: SessionId,
    /// The last number of each slot.
    used: [u64; 41],
    skipped: u64,
}

pub(super) fn is_revoked(net: &Net) -> bool {
    registry::client(net.hosts[2].replica.tree(), ClientId(USER)).unwrap().rule.is_none()
}

pub(super) fn primary(net: &Net) -> usize {
    net.cluster.primary(net.hosts[2].replica.view()).0 as usize
}

pub(super) fn complaint(tag: Tag) -> Message {
    let missing = (0..4).map(ReplicaId).collect();
    Message::Complaint(Complaint { tag, waited_nanos: u64::MAX, missing })
}

impl Rogue {
    pub(super) fn new(net: &mut Net) -> Self {
        let mount = net.mount(USER);
        Self::of(net, mount)
    }

    pub(super) fn of(net: &Net, mount: usize) -> Self {
        Self {
            mount,
            session: net.users[mount].host.client.session().unwrap(),
            used: [0; 41],
            skipped: 9,
        }
    }

    pub(super) fn unsigned(&self, slot: u16, number: u64, operation: Bytes) -> Request {
        let body = Body::Operation(self.session, SlotIndex(slot), number, operation);
        Request::new(ClientId(USER), body, ReplicaId(0))
    }

    pub(super) fn next(&mut self, net: &Net, operation: Operation) -> Request {
        self.next_of(net, 40, operation)
    }

    pub(super) fn next_of(&mut self, net: &Net, slot: u16, operation: Operation) -> Request {
        self.used[usize::from(slot)] += 1;
        let request = self.unsigned(slot, self.used[usize::from(slot)], encode(operation));
        request.sign(&net.cluster.id, &key(100 + USER))
    }

    /// A request with a number out of turn. A primary proposes it, and no backup forwards it.
    pub(super) fn junk(&mut self, net: &Net, bytes: usize) -> Request {
        self.skipped += 1;
        self.unsigned(41, self.skipped, vec![0; bytes].into())
            .sign(&net.cluster.id, &key(100 + USER))
    }

    /// The links refuse a client that is revoked.
    pub(super) fn say(&self, net: &mut Net, to: &[usize], message: &Message) {
        if !is_revoked(net) {
            to.iter().for_each(|to| net.say(Mount(self.mount), Machine(*to), message.clone()));
        }
    }

    pub(super) fn send(&self, net: &mut Net, to: &[usize], request: &Request) {
        self.say(net, to, &Message::Request(request.clone()));
    }
}

/// A read-only client of the faulty organisation.
pub(super) struct Accomplice {
    pub(super) id: u32,
    pub(super) mount: usize,
    pub(super) session: SessionId,
    skipped: u64,
}

impl Accomplice {
    pub(super) fn many(net: &mut Net, count: u32) -> Vec<Self> {
        for id in FIRST..FIRST + count {
            let (name, key) = (format!("user{id}"), Some(key(100 + id).public()));
            let rule = Some(Rule { read_only: true, ..Rule::default() });
            let record = RegisteredClient { name, key, rule };
            net.plain(LOGGER, Operation::SetClient { client: ClientId(id), record }).unwrap();
        }
        net.run(3 * SECOND);
        let one = |id| {
            let mount = net.mount(id);
            Self { id, mount, session: net.users[mount].host.client.session().unwrap(), skipped: 9 }
        };
        (FIRST..FIRST + count).map(one).collect()
    }

    /// Sends a request with a number out of turn. Returns an offer of it.
    pub(super) fn send_junk(
        &mut self,
        net: &mut Net,
        bytes: usize,
        to: &[usize],
    ) -> OfferedRequest {
        self.skipped += 1;
        let junk = vec![0; bytes].into();
        let body = Body::Operation(self.session, SlotIndex(41), self.skipped, junk);
        let request = Request::new(ClientId(self.id), body, ReplicaId(0));
        let request = request.sign(&net.cluster.id, &key(100 + self.id));
        self.say(net, to, &Message::Request(request.clone()));
        let (digest, bytes) =
            (request.digest(&net.cluster.id), request.bytes().try_into().unwrap());
        OfferedRequest { client: ClientId(self.id), digest, bytes }
    }

    pub(super) fn say(&self, net: &mut Net, to: &[usize], message: &Message) {
        to.iter().for_each(|to| net.say(Mount(self.mount), Machine(*to), message.clone()));
    }
}

thread_local! {
    /// Packets that a faulty replica has got or holds back, for the script that speaks for it.
    pub(super) static TAPPED: RefCell<Vec<Packet>> = const { RefCell::new(Vec::new()) };
}

pub(super) fn tap(packet: &Packet) {
    TAPPED.with_borrow_mut(|all| all.push(packet.clone()));
}

/// The view timeouts of the replicas other than 1.
pub(super) fn timeouts(net: &Net) -> [u64; 3] {
    [0, 2, 3].map(|at| net.hosts[at].replica.status().view_timeout_ms)
}

/// An administrator's command opens a session and asks for the revocation. It never gives up.
pub(super) fn revoke(net: &mut Net) {
    let admin = net.mount(3);
    net.submit(admin, REVOKE);
}

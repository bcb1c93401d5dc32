//! A faulty client, which a script speaks for.

use bftfs_fs::{Operation, registry};
use bftfs_proto::message::{Body, Complaint, Message, Request, Tag};
use bftfs_proto::types::{ClientId, ReplicaId, SessionId, SlotIndex};
use bytes::Bytes;

use super::scene::*;
use crate::net::End::{Machine, Mount};
use crate::net::*;

pub(super) const ALL: [usize; 4] = [0, 1, 2, 3];
pub(super) const REVOKE: Operation = Operation::RevokeClient { client: ClientId(USER) };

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

/// An administrator's command opens a session and asks for the revocation. It never gives up.
pub(super) fn revoke(net: &mut Net) {
    let admin = net.mount(3);
    net.submit(admin, REVOKE);
}

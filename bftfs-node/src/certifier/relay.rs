//! Shows the other replicas a request that the primary does not order.
//!
//! The core forwards a replica's own request only to the primary, and one replica alone cannot
//! change the view. So in an idle cluster, nobody would replace a primary that is down or ignores
//! it. The others therefore take a repeated request as they would from a client. Replicas of
//! da18de4 ignore it.

use std::collections::BTreeMap;

use bftfs_proto::Digest;
use bftfs_proto::auth::MacKey;
use bftfs_proto::engine::Input;
use bftfs_proto::frame::verify;
use bftfs_proto::message::{Data, Message, Request, Tag};
use bftfs_proto::types::{Principal, ReplicaId};

/// See the module.
pub(crate) struct Relay {
    me: ReplicaId,
    /// The last request of each replica.
    last: BTreeMap<ReplicaId, Tag>,
}

impl Relay {
    pub(crate) fn new(me: ReplicaId) -> Self {
        Self { me, last: BTreeMap::new() }
    }

    /// What to send to the other replicas, if this one's request waited at the last call already.
    pub(crate) fn offer(&mut self, own: &Message) -> Option<Message> {
        let Message::Request(request) = own else { return None };
        self.is_repeated(self.me, request).then(|| Message::Data(Data::Request(request.clone())))
    }

    /// The request of a client that this message stands for, if any. One that comes for the first
    /// time may just have been fetched.
    pub(crate) fn accept(&mut self, from: Principal, message: &Message) -> Option<Input> {
        let (Principal::Replica(id), Message::Data(Data::Request(request))) = (from, message)
        else {
            return None;
        };
        if request.client != id.as_client() || !self.is_repeated(id, request) {
            return None;
        }
        // The link has authenticated the sender, so any key will do.
        let client = Principal::Client(request.client);
        let key = MacKey::derive(&[0; 32], &Digest::ZERO, client, Principal::Replica(self.me));
        let frame = key.seal(&Message::Request(request.clone()).encode());
        Some(Input::Message(client, verify(&key, client, &frame).ok()?))
    }

    fn is_repeated(&mut self, of: ReplicaId, request: &Request) -> bool {
        self.last.insert(of, request.tag()) == Some(request.tag())
    }
}

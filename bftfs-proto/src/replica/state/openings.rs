//! Who may open a session, and what ends with a key.
//!
//! Execution knows a request by its digest, which does not cover the signature. So it cannot tell
//! under which key a request was made. It can tell the session, and none outlives a key.

use alloc::vec::Vec;

use bftfs_state::Tree;
use serde::{Deserialize, Serialize};

use crate::auth::PublicKey;
use crate::codec;
use crate::config::{CLIENT_SESSIONS_MAX, Cluster, PIPELINE_BATCHES};
use crate::level::Feature;
use crate::message::{Answer, Body, Request};
use crate::service::Service;
use crate::types::{ClientId, Seq, SessionId, Wall};

use super::{Savepoint, Session, State, client_key, record, session_in, session_key, tagged};

/// A client has another key: this one, if the state has it.
pub(in crate::replica) type NewKey = (ClientId, Option<PublicKey>);

/// From where a client's new key counts.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::replica) struct Barrier {
    /// The first batch in which the client may open a session again.
    pub(in crate::replica) seq: Seq,
    /// The key, if the state has it.
    pub(in crate::replica) key: Option<PublicKey>,
}

/// Up to here, a client may choose any number to open a session. Some use their clocks.
const FREE_NUMBER_MAX: u64 = 1 << 63;
/// How many numbers an opening may skip above that. Using them up takes 2^47 openings.
const SKIPPED_NUMBERS_MAX: u64 = 1 << 16;

impl<S: Service> State<S> {
    /// The number of the last request of this client to open a session.
    pub(super) fn last_opening(&self, client: ClientId) -> u64 {
        #[cfg(feature = "faults")]
        if self.reopens {
            return 0;
        }
        last_opening_in(&self.sessions, client)
    }

    /// Whether an opening with this number may follow the last one. From level 2 on, it must leave
    /// numbers for whoever has the client's next key.
    pub(super) fn may_follow(&self, last: u64, number: u64) -> bool {
        #[cfg(feature = "faults")]
        if self.opens_any {
            return last < number;
        }
        let most = last.max(FREE_NUMBER_MAX).saturating_add(SKIPPED_NUMBERS_MAX);
        last < number
            && (number <= most
                || !Feature::BoundedOpenings.holds_at(self.service.level(&self.tree)))
    }

    /// Refuses a session if the request may be from before the client's key changed, or if the
    /// client has the maximum number: all others may be in use. Unused ones expire. The number is
    /// used up in any case, so that a repetition is answered.
    pub(super) fn open(&mut self, client: ClientId, number: u64, nonce: u64) -> Answer {
        self.sessions.insert(&opening_key(client), codec::encode(&number));
        if self.barrier_of(client, None).is_some_and(|barrier| self.executed < barrier.seq) {
            return Answer::Outdated(number);
        }
        if self.sessions_of(client).len() >= CLIENT_SESSIONS_MAX {
            return Answer::TooManySessions;
        }
        let id = self.sessions_opened() + 1;
        self.sessions.insert(&[3], codec::encode(&id));
        let session = Session { client, nonce, active: self.sessions_clock() };
        self.sessions.insert(&session_key(SessionId(id)), codec::encode(&session));
        self.sessions.insert(&client_key(client, SessionId(id)), Vec::new());
        Answer::Opened(SessionId(id))
    }

    /// The barrier of a client that ever got another key, in this state or else the present one.
    pub(in crate::replica) fn barrier_of(
        &self,
        client: ClientId,
        at: Option<&Savepoint>,
    ) -> Option<Barrier> {
        record(at.map_or(&self.sessions, |at| &at.sessions).entry(&barrier_key(client)))
    }

    /// Whether a request is of a session that exists in this state, or else in the present one.
    pub(in crate::replica) fn had_session(
        &self,
        request: &Request,
        at: Option<&Savepoint>,
    ) -> bool {
        let (Body::Operation(id, ..) | Body::Close(id, ..)) = &request.body else { return false };
        session_in(at.map_or(&self.sessions, |at| &at.sessions), *id).is_some()
    }

    /// An operation gave a client another key, revoked it, or admitted it again. The client opens
    /// no session in the batches that a primary may have proposed before it executed this one.
    pub(super) fn give_key(&mut self, new @ (client, key): NewKey, time: Wall) {
        #[cfg(feature = "faults")]
        if self.keeps_revoked && self.service.revoked(&self.tree).contains(&client) {
            return;
        }
        self.end_key(client, time);
        let barrier = Barrier { seq: Seq(self.executed.0 + PIPELINE_BATCHES), key };
        self.sessions.insert(&barrier_key(client), codec::encode(&barrier));
        self.new_keys.push(new);
    }

    /// Ends the execution of a batch. If it is the last of an epoch, so ends the key of the replica
    /// that is replaced or removed, from level 2 on. Until here, that replica could sign requests.
    pub(in crate::replica) fn finish(&mut self, cluster: &Cluster) {
        if !self.executed.0.is_multiple_of(cluster.checkpoint_interval) {
            return;
        }
        if Feature::FormerReplicas.holds_at(self.service.level(&self.tree))
            && let Some(change) = self.members(0).and_then(|members| members.last_change())
            && cluster.in_effect(change.former.until) == self.executed
            && change.key != change.former.key
        {
            self.end_key(change.replica.as_client(), self.time);
        }
        self.record_memory();
    }

    /// Closes the sessions of a client, and gives back numbers that were used up at level 1. Lower
    /// ones stay used, so that old requests cannot be replayed if the key comes back.
    fn end_key(&mut self, client: ClientId, time: Wall) {
        self.sessions_of(client).into_iter().for_each(|(id, _)| self.close(id, time));
        self.forget_expired(client, 0);
        #[cfg(feature = "faults")]
        if self.opens_any {
            return;
        }
        if self.last_opening(client) > FREE_NUMBER_MAX {
            self.sessions.insert(&opening_key(client), codec::encode(&FREE_NUMBER_MAX));
        }
    }
}

pub(super) fn last_opening_in(sessions: &Tree, client: ClientId) -> u64 {
    record(sessions.entry(&opening_key(client))).unwrap_or(0)
}

/// The key of the number of a client's last request to open a session.
fn opening_key(client: ClientId) -> Vec<u8> {
    tagged(5, &[&client.0.to_be_bytes()])
}

/// The key of a client's [`Barrier`].
fn barrier_key(client: ClientId) -> Vec<u8> {
    tagged(7, &[&client.0.to_be_bytes()])
}

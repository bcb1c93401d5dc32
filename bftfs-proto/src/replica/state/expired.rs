//! The [records](crate::expired) of sessions that have expired.
//!
//! Each is stored under `[8, client, batch, session]`, so a client's oldest comes first. It never
//! changes, and holds nobody up.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::codec;
use crate::expired::{EXPIRED_RESULT_BYTES_MAX, EXPIRED_SESSIONS_MAX, ExpiredSession, LastRequest};
use crate::level::Feature;
use crate::message::Answer;
use crate::service::Service;
use crate::types::{ClientId, SessionId, SlotIndex, Wall};

use super::{CachedAnswer, Last, Savepoint, State, opened_in, record, session_in, tagged};

impl<S: Service> State<S> {
    /// Closes a session that was not used for too long. Replicas repeat their reports in any case,
    /// so their sessions leave no record.
    pub(super) fn expire(&mut self, id: SessionId, time: Wall) {
        if let Some(client) = self.client_of(id).filter(|client| client.as_replica().is_none())
            && Feature::ExpiredSessions.holds_at(self.service.level(&self.tree))
        {
            self.forget_expired(client, EXPIRED_SESSIONS_MAX - 1);
            let place = [self.executed.0, id.0].map(u64::to_be_bytes);
            let key = [&records_of(client)[..], place.as_flattened()].concat();
            self.sessions.insert(&key, codec::encode(&self.last_requests(id)));
            let owner = (client, id);
            self.change(|service, tree, nudges| service.session_expires(tree, owner, time, nudges));
        }
        self.close(id, time);
    }

    fn last_requests(&self, id: SessionId) -> ExpiredSession {
        let slots = self.sessions.prefix(&tagged(1, &[&id.0.to_be_bytes()]));
        let lasting = slots.filter_map(|(key, entry)| {
            let Last { number, kept } = record(Some(entry))?;
            let result = match kept {
                CachedAnswer::Whole(Answer::Result(result)) => Some(result.to_bytes()),
                CachedAnswer::Whole(_) | CachedAnswer::Digest(_) => None,
            };
            let is_lasting = result.as_ref().is_none_or(|result| self.service.is_lasting(result));
            let result = result.filter(|result| result.len() <= EXPIRED_RESULT_BYTES_MAX);
            let slot = SlotIndex(u16::from_be_bytes(*key.last_chunk()?));
            is_lasting.then_some(LastRequest { slot, number, result })
        });
        lasting.collect()
    }

    /// Removes the records of a client, except for so many of the newest.
    pub(super) fn forget_expired(&mut self, client: ClientId, kept: usize) {
        let all = self.sessions.prefix(&records_of(client));
        let keys: Vec<Vec<u8>> = all.map(|(key, _)| key.into()).collect();
        for key in &keys[..keys.len().saturating_sub(kept)] {
            self.sessions.remove(key);
            let id = SessionId(u64::from_be_bytes(*key.last_chunk().expect("it ends with that")));
            self.change(|service, tree, _| service.session_forgotten(tree, id));
        }
    }

    /// The answer to a client's question about a session: its record, or that there is none. `None`
    /// unless it has ended. `decided` is the last decided state, if that is another one.
    pub(in crate::replica) fn expired_session(
        &self,
        client: ClientId,
        id: SessionId,
        decided: Option<&Savepoint>,
    ) -> Option<Answer> {
        let sessions = decided.map_or(&self.sessions, |decided| &decided.sessions);
        if id.0 > opened_in(sessions) || session_in(sessions, id).is_some() {
            return None;
        }
        let mut all = sessions.prefix(&records_of(client));
        let found = all.find(|(key, _)| key.ends_with(&id.0.to_be_bytes()));
        let found: Option<ExpiredSession> = record(found.map(|(_, entry)| entry));
        let answer = |found| Answer::Result(Bytes::from(codec::encode(&found)).into());
        Some(found.map_or(Answer::NoSession, answer))
    }
}

fn records_of(client: ClientId) -> Vec<u8> {
    tagged(8, &[&client.0.to_be_bytes()])
}

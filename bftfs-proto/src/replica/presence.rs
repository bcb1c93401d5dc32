//! What one replica can tell of the client of a session. Replicas may see it differently, so it
//! decides only what a replica reports, and never how an operation is executed.

use crate::message::{Body, Request};
use crate::service::Service;
use crate::types::{ClientId, Mono, SessionId};

use super::Replica;
use super::state::RequestState;

impl<S: Service> Replica<S> {
    /// The sessions that are open.
    pub fn open_sessions(&self) -> impl Iterator<Item = SessionId> {
        self.state.open_sessions()
    }

    /// The client of a session that is open.
    #[must_use]
    pub fn client_of(&self, session: SessionId) -> Option<ClientId> {
        self.state.client_of(session)
    }

    /// Whether a session has a lease at this replica: its client has asked for one lately.
    #[must_use]
    pub fn has_lease(&self, session: SessionId, now: Mono) -> bool {
        self.promises.has_lease(session, now)
    }

    /// The number of requests that were executed in a session.
    #[must_use]
    pub fn requests_of(&self, session: SessionId) -> u64 {
        self.state.requests_of(session)
    }

    /// The arrival of the oldest request of a session that could be executed and was not.
    #[must_use]
    pub fn unserved_since(&self, session: SessionId) -> Option<Mono> {
        let is_unserved = |request: &Request| {
            matches!(request.body, Body::Operation(of, ..) if of == session)
                && self.state.request_state(request) == RequestState::Fresh
        };
        self.pool.first_arrival(is_unserved)
    }

    /// Whether it answers nobody yet after a start, because promises of its last run may be valid.
    #[must_use]
    pub fn is_silent(&self, now: Mono) -> bool {
        self.promises.is_silent(now)
    }
}

//! Sessions that their clients have stopped using.
//!
//! A request can be executed for as long as its session is open, so a faulty replica can keep one
//! of a dead mount and forward it later. Only batches age sessions, so an idle cluster has to order
//! some until such a session is closed.

use alloc::collections::BTreeMap;

use bftfs_proto::config::{SESSION_NANOS, SESSION_USE_NANOS};
use bftfs_proto::replica::Replica;
use bftfs_proto::service::Service;
use bftfs_proto::types::{Mono, SessionId};

/// A session counts as abandoned when it has not been used for so many nanoseconds.
const UNUSED_NANOS: u64 = SESSION_NANOS / 2;
/// The time between two looks at all sessions, in nanoseconds.
const LOOK_NANOS: u64 = 5_000_000_000;
const _: () =
    assert!(SESSION_USE_NANOS + LOOK_NANOS < UNUSED_NANOS, "idle mounts cause no batches");

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Abandoned {
    /// For each session of a client, the number of its requests and when that was first seen.
    used: BTreeMap<SessionId, (u64, Mono)>,
    looked_at: Mono,
}

impl Abandoned {
    pub(super) fn watch<S: Service>(&mut self, now: Mono, replica: &Replica<S>) {
        if now < self.looked_at.after(LOOK_NANOS) {
            return;
        }
        // Replicas use their sessions only when they have something to report.
        let of_clients = replica.open_sessions().filter(|session| {
            replica.client_of(*session).is_some_and(|client| client.as_replica().is_none())
        });
        let used = of_clients.map(|session| {
            let requests = replica.requests_of(session);
            let known = self.used.get(&session).filter(|(known, _)| *known == requests);
            (session, known.copied().unwrap_or((requests, now)))
        });
        (self.used, self.looked_at) = (used.collect(), now);
    }

    /// Whether there is such a session.
    pub(super) fn any(&self) -> bool {
        self.used.values().any(|(_, at)| at.after(UNUSED_NANOS) <= self.looked_at)
    }
}

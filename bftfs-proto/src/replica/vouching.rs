//! When a replica may vouch for its state (`docs/protocol.md`, reads).
//!
//! It vouches when it answers a fast read, and when it promises a client to recall a cached answer
//! or a delegation. Both say that the state has every change which a client may have accepted on
//! the word of this replica. Two quorums share only one correct replica, so it must be true.

use bytes::Bytes;

use crate::caching::Footprint;
use crate::config::RECALL_OBJECTS_MAX;
use crate::contents::Contents;
use crate::message::Promise;
use crate::service::Service;
use crate::types::{ClientId, Object, Seq, SessionId};

use super::Replica;

impl<S: Service> Replica<S> {
    /// Whether this replica may answer fast reads and make promises.
    ///
    /// Where its state has gone back, it must have come as far again with decided batches. An
    /// undecided one may stand in the place of the one that it has answered.
    pub(super) fn may_vouch(&mut self) -> bool {
        let faults = self.faults;
        let reached =
            if faults.passes_undecided() { self.state.executed() } else { self.settled() };
        let restarted = reached < self.read_barrier() && !faults.ignores_read_barrier();
        let undone = reached < self.undecided.undone_to && !faults.forgets_undone();
        // Machines that are gone have answered the batches before the epoch, and the next epoch may
        // have begun without this replica.
        let in_epoch =
            self.is_member() && reached >= self.cluster.begun() && !self.membership().has_ended();
        !restarted && !undone && in_epoch && !self.lag.is_transferring()
    }

    /// The last batch that an earlier run may have answered. After the loss of a disk that may be
    /// any, until the recovery has its bounds.
    pub(super) fn read_barrier(&self) -> Seq {
        let is_unknown = self.recovering.as_ref().is_some_and(|it| it.bounds.is_none());
        if is_unknown { Seq(u64::MAX) } else { self.start.read_barrier }
    }

    /// An operation of a session had this result. Recalls what it changed, and returns the promise
    /// that goes with its answer.
    pub(super) fn promise_with_result(
        &mut self,
        (client, session): (ClientId, SessionId),
        (operation, result): (&Bytes, &Contents),
        footprint: &Footprint,
    ) -> Promise {
        let now = self.now.mono;
        let scope = || self.state.scope(operation);
        let mut promise = self.promises.change(Some(session), &footprint.changed, scope, now);
        if self.faults.forgets_own_changes() {
            self.promises.forget(session, &promise.changed);
        }
        // The second bound is the lower one only in the simulator, which so reaches this branch.
        let named_max = RECALL_OBJECTS_MAX.min(self.cluster.bulk_bytes / size_of::<Object>());
        if promise.changed.len() > named_max {
            // An answer without a lease ends all promises, but the client need not wait for it.
            if self.faults.ends_leases_silently() {
                self.promises.end(session, client);
            } else {
                self.promises.recall_all_of(session, now);
            }
            return Promise::default();
        }
        if promise.lease != 0 && (self.may_vouch() || self.faults.promises_any_state()) {
            let known = self.state.known(operation, result, footprint);
            if self.promises.promise(session, &known, now).lease != 0 {
                promise.known = known;
            }
        }
        promise
    }
}

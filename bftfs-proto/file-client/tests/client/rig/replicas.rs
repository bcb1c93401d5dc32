//! What the replicas do.

use std::mem;

use bftfs_fs::{Ino, Lock, LockClass, LockKind, Operation, Outcome, check, decode_outcome};
use bftfs_proto::caching::Caching as _;
use bftfs_proto::client::{ClientEvent, Failure, How};
use bftfs_proto::service::Service as _;
use bftfs_proto::types::{ClientId, Object, ReplicaId, SessionId};
use bytes::Bytes;

use super::cache::Cache;
use super::calls::{as_root, byte};
use super::requests::State;
use super::{Request, Rig, kind};
use crate::harness::ADMIN;

/// All clients share one certificate.
pub(super) const CLIENT: ClientId = ClientId(1);

impl Rig {
    /// Executes a request, and keeps its answer back.
    pub(crate) fn execute(&mut self, id: usize) {
        assert!(self.has_left(id), "it is not on its way");
        let Request { at, how, ref encoded, .. } = self.requests[id];
        let (call, session) = (encoded.clone(), self.below(at).session);
        let (result, objects) = self.serve((CLIENT, session), &call, how);
        self.received += result.as_ref().map_or(0, Bytes::len);
        if let Some(result) = result.as_ref().filter(|_| self.mounts[at].policy.caches) {
            let known = self.host.service.known(&call, result, &objects);
            self.below(at).cache.expect(id, known);
        }
        self.requests[id].result = Some(result.ok_or(Failure::NotRead));
    }

    /// Returns the result, and all objects that the call used.
    fn serve(
        &mut self,
        sender: (ClientId, SessionId),
        call: &Bytes,
        how: How,
    ) -> (Option<Bytes>, Vec<Object>) {
        self.invalidate();
        let host = &mut self.host;
        let before = (host.client, host.session, host.checked);
        // The check uses all objects, so it has to wait.
        ((host.client, host.session), host.checked) = (sender, false);
        let read = how.is_read().then(|| host.query(call)).flatten();
        let is_ordered = read.is_none() && how != How::Guess;
        // As at a replica, a read has the time of the last ordered operation.
        if is_ordered {
            self.tick();
        }
        let host = &mut self.host;
        let result = if is_ordered { Some(host.execute(call)) } else { read };
        (host.client, host.session, host.checked) = before;
        self.nudges.append(&mut host.nudges);
        let objects = self.invalidate();
        if is_ordered && self.host.checked {
            assert_eq!(check(&self.host.tree), []);
        }
        (result, objects)
    }

    /// Takes what has changed out of all caches. Returns all objects that were used meanwhile.
    fn invalidate(&mut self) -> Vec<Object> {
        let objects = self.host.tree.objects();
        (0..self.mounts.len()).for_each(|at| self.below(at).cache.invalidate(&objects.changed));
        objects.read.into_iter().chain(objects.changed).map(Object).collect()
    }

    pub(crate) fn cached_bytes(&mut self, at: usize) -> usize {
        self.below(at).cache.bytes()
    }

    /// Delivers all nudges, also those of the last operation that the test gave [`Self::host`].
    pub(crate) fn nudge(&mut self) {
        self.nudges.append(&mut self.host.nudges);
        self.settle();
    }

    /// Tells a client that somebody wants its delegation.
    pub(crate) fn recall(&mut self, at: usize, top: Ino) {
        self.event(at, ClientEvent::Nudge(top.0.to_le_bytes().to_vec().into()));
    }

    fn order_as(&mut self, client: ClientId, operation: Operation) -> Outcome {
        let call = as_root(operation).encode();
        let (result, _) = self.serve((client, SessionId(99)), &call, How::Ordered);
        decode_outcome(&result.unwrap()).unwrap()
    }

    /// An operation of a session that belongs to none of the clients.
    pub(crate) fn outside(&mut self, operation: Operation) -> Outcome {
        let outcome = self.order_as(CLIENT, operation);
        self.settle();
        outcome
    }

    pub(crate) fn administer(&mut self, operation: Operation) -> Outcome {
        self.order_as(ADMIN, operation)
    }

    /// The replicas take a delegation away. Its holder has not heard that it was wanted.
    pub(crate) fn reclaim(&mut self, top: Ino) {
        let before = self.nudges.len();
        self.order_as(CLIENT, Operation::Getattr { ino: top }).expect_err("it is delegated");
        for id in 0..3 {
            self.order_as(ReplicaId(id).as_client(), Operation::Reclaim { ino: top }).unwrap();
        }
        self.nudges.truncate(before);
    }

    /// The replicas close the session of a client. The requests that were on their way fail.
    pub(crate) fn lose_session(&mut self, at: usize) {
        self.end_session(at, false);
    }

    /// The same with a record: those with a lasting effect get their answers, and the others go on.
    pub(crate) fn expire_session(&mut self, at: usize) {
        for id in self.all_held() {
            let lasts = |result: &Bytes| self.host.service.is_lasting(result);
            let result = self.requests[id].result.clone();
            if let Some(result) = result.filter(|result| result.as_ref().is_ok_and(lasts)) {
                self.end(id, result);
            } else if self.requests[id].at == at {
                self.requests[id].result = None;
                self.states.insert(id, State::Queued);
            }
        }
        self.end_session(at, true);
    }

    /// The same, and another mount locks this file before the client is back.
    pub(crate) fn expire_and_contest(&mut self, at: usize, ino: Ino) {
        self.hold(kind!(ReclaimLocks));
        self.expire_session(at);
        for kind in [LockKind::Write, LockKind::Unlock] {
            let (lock, class) = (Lock { kind, ..byte(0, 7) }, LockClass::Fcntl);
            self.outside(Operation::SetLockOf { ino, lock, wait: false, class }).unwrap();
        }
        self.resume();
        self.pass(1);
    }

    fn end_session(&mut self, at: usize, is_settled: bool) {
        self.tick();
        let new = SessionId(self.number());
        let old = mem::replace(&mut self.below(at).session, new);
        if is_settled {
            self.host.expire(CLIENT, old);
        } else {
            self.host.close(old);
        }
        self.nudges.append(&mut self.host.nudges);
        self.invalidate();
        self.below(at).cache = Cache::default();
        self.tell(at, ClientEvent::SessionLost { session: old, is_settled });
        for id in 0..self.requests.len() {
            if self.requests[id].at == at && self.has_left(id) && !is_settled {
                self.end(id, Err(Failure::SessionLost));
            }
        }
        self.settle();
    }
}

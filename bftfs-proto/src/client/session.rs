//! The client's session: opened when the client starts, kept alive while its user is idle, and
//! closed when the user leaves.
//!
//! The replicas close a session that goes unused for too long and release what the service holds
//! for it. Users need not care: an idle client uses its session by ordering an empty operation,
//! which no service carries out.

use alloc::collections::BTreeSet;

use bytes::Bytes;

use crate::config::{SESSION_NANOS, SESSION_SLOTS, SESSION_USE_NANOS};
use crate::message::{Body, Tag};
use crate::types::{Mono, ReplicaId, SessionId, SlotIndex};

use super::calls::{Call, Submission};
use super::queue::Priority;
use super::retry::{RETRY_NANOS, RETRY_NANOS_MAX};
use super::{Client, ClientOutput, Failure};

/// The fraction of the session timeout after which an idle client uses its session.
const USE_PART: (u64, u64) = (3, 8);
const _: () = assert!(SESSION_USE_NANOS == SESSION_NANOS / USE_PART.1 * USE_PART.0);

/// So many outdated openings are followed by the next at once: a client begins with a low number,
/// and another mount may take the next one.
const OUTDATED_AT_ONCE: u64 = 2;
/// The pause before the next opening grows by this with each further one, in nanoseconds.
const OUTDATED_NANOS: u64 = 5_000_000;

/// The progress of closing the session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Leaving {
    #[default]
    No,
    /// The session will be closed as soon as a slot is free.
    Wanted,
    /// The request to close the session was sent.
    Asked,
    Done,
}

impl Client {
    pub(super) fn open_session(&mut self) {
        self.session = None;
        self.slots.clear();
        let call = self.next_opening();
        self.start(call);
    }

    fn next_opening(&mut self) -> Call {
        self.opening = self.opening.saturating_add(1);
        // Signed at once, since it may be sent only when it is retried.
        let request = self.request(Body::Open(self.opening, self.nonce));
        let request = request.sign(&self.cluster.id, &self.signer);
        Call::own(Tag::Open(self.nonce), request, self.now)
    }

    pub(super) fn opened(&mut self, session: SessionId) {
        self.session = Some(session);
        self.session_refused = false;
        self.outdated = 0;
        self.used = self.now;
        self.reset_cache();
        self.renew_leases();
    }

    /// The replicas refuse the number of an opening. Late refusals count for the next attempt, so
    /// without a pause a client that is always refused would try ever faster.
    pub(super) fn on_outdated(&mut self, last: u64) {
        self.opening = self.opening.max(last);
        self.outdated += 1;
        match self.outdated.saturating_sub(OUTDATED_AT_ONCE) {
            0 => self.open_session(),
            further => self.open_after(OUTDATED_NANOS.saturating_mul(further).min(RETRY_NANOS)),
        }
    }

    fn open_after(&mut self, nanos: u64) {
        let mut call = self.next_opening();
        call.retry_at = self.now.after(nanos);
        self.calls.insert(call);
    }

    /// The replicas refuse another session. Fails the queued operations, and retries later.
    pub(super) fn on_too_many_sessions(&mut self) {
        if self.leaving != Leaving::No {
            return self.left();
        }
        self.session_refused = true;
        for submission in self.queue.drain() {
            self.complete_submission(&submission, Err(Failure::TooManySessions));
        }
        self.open_after(RETRY_NANOS_MAX);
    }

    /// Operations that were sent are only given up: if the client is admitted again, fenced ones
    /// must wait for them.
    pub(super) fn on_refused(&mut self, by: ReplicaId) {
        self.refusing.insert(by);
        if self.is_refused() {
            let tickets: BTreeSet<u64> = self.queue.tickets().chain(self.calls.tickets()).collect();
            tickets.into_iter().for_each(|ticket| self.give_up(ticket, Failure::Refused));
        }
    }

    /// A revocation closes the session and leaves no record of it. So an idle client uses the
    /// session at once, or its user's next change would be the one that finds out, and fail.
    pub(super) fn on_accepted(&mut self, by: ReplicaId) {
        let was_refused = self.is_refused();
        self.refusing.remove(&by);
        if was_refused && self.renewal_due().is_some() {
            self.use_session();
        }
    }

    /// Fewer than a quorum may be Byzantine replicas, and those that have not yet executed the
    /// client's admission.
    pub(super) fn is_refused(&self) -> bool {
        self.refusing.len() >= self.cluster.quorum()
    }

    pub(super) fn fail_ordered(&mut self) {
        for call in self.calls.drain_ordered() {
            self.complete_submission(&call.submission, Err(Failure::SessionLost));
        }
    }

    /// When an idle session must be used to keep it open; see [`SESSION_USE_NANOS`].
    pub(super) fn renewal_due(&self) -> Option<Mono> {
        let idle = self.session.is_some() && self.slots.values().all(|(_, free)| *free);
        let wanted = idle && self.leaving == Leaving::No;
        wanted.then(|| self.use_due())
    }

    pub(super) fn use_due(&self) -> Mono {
        self.used.after(self.cluster.session_nanos / USE_PART.1 * USE_PART.0)
    }

    pub(super) fn renew_session(&mut self) {
        if self.renewal_due().is_some_and(|due| due <= self.now) {
            self.use_session();
        }
    }

    pub(super) fn use_session(&mut self) {
        self.queue.push(Submission::own(Bytes::new()), Priority::Urgent);
        self.fill_slots();
    }

    /// The user leaves. Operations that were not sent are given up.
    pub(super) fn on_leave(&mut self) {
        if self.leaving == Leaving::No {
            self.leaving = Leaving::Wanted;
            // The replicas recall nothing from a session that they closed.
            self.reset_cache();
            for submission in self.queue.drain() {
                self.complete_submission(&submission, Err(Failure::Deadline));
            }
            if self.session_refused || self.inquiry.is_some() {
                // There is no session to close, and none must be opened.
                self.calls.remove(&self.inquiry.take().unwrap_or(Tag::Open(self.nonce)));
                self.left();
            }
            self.close_session();
        }
    }

    /// Sends the request to close the session, if that is wanted and a slot is free.
    pub(super) fn close_session(&mut self) {
        if self.leaving == Leaving::Wanted
            && let Some(session) = self.session
            && let Some(slot) = self.free_slot()
        {
            self.leaving = Leaving::Asked;
            let number = self.take_slot(slot);
            let request = self.request(Body::Close(session, slot, number));
            let tag = Tag::Ordered(session, slot, number);
            self.start(Call::own(tag, request, self.now));
        }
    }

    /// The session is closed, by this client or earlier by the replicas.
    pub(super) fn left(&mut self) {
        self.leaving = Leaving::Done;
        self.session = None;
        self.fail_ordered();
        self.outputs.push_back(ClientOutput::Left);
    }

    /// Occupies a slot and returns the number of its next request.
    pub(super) fn take_slot(&mut self, slot: SlotIndex) -> u64 {
        let (last, free) = self.slots.entry(slot).or_insert((0, true));
        (*last, *free) = (*last + 1, false);
        self.used = self.now;
        *last
    }

    pub(super) fn free_slot(&self) -> Option<SlotIndex> {
        let free = |slot: &SlotIndex| self.slots.get(slot).is_none_or(|(_, free)| *free);
        (0..SESSION_SLOTS).map(SlotIndex).find(free)
    }
}

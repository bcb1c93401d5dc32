//! Calls for which replicas lack blocks: when they fail, and how their slots become free.
//!
//! Replicas do not order such a request, and only an answer frees its slot. So the client *cancels*
//! it with an empty request of the same number. Whichever is ordered first is executed. A change
//! that needs a lost block fails only when that is known, because the block may return.

use alloc::collections::BTreeMap;

use bftfs_state::Digest;
use bytes::Bytes;

use crate::config::{Cluster, SESSION_SLOTS};
use crate::message::{Body, Tag};
use crate::types::{Mono, ReplicaId};

use super::calls::{Call, Question};
use super::retry::{ASKS_MAX, RETRY_NANOS_MAX};
use super::{Client, Failure, How};

/// For how long the word of a replica counts, in nanoseconds. Each is asked again within that time.
const CURRENT_NANOS: u64 = ASKS_MAX as u64 * RETRY_NANOS_MAX;

/// When each replica last said that it lacks blocks for a call, and which one is damaged.
#[derive(Debug, Default)]
pub(super) struct Lacks(BTreeMap<ReplicaId, (Mono, Option<Digest>)>);

impl Lacks {
    pub(super) fn note(&mut self, from: ReplicaId, damaged: Option<Digest>, now: Mono) {
        self.0.insert(from, (now, damaged));
    }

    fn current(&self, cluster: &Cluster, now: Mono) -> impl Iterator<Item = Option<Digest>> {
        let said = cluster.ids().filter_map(|id| self.0.get(&id));
        said.filter(move |(at, _)| now < at.after(CURRENT_NANOS)).map(|(_, damaged)| *damaged)
    }

    /// Whether a correct replica lacks blocks.
    pub(super) fn is_believed(&self, cluster: &Cluster, now: Mono) -> bool {
        self.current(cluster, now).count() >= cluster.weak()
    }

    /// Whether no replica has this block. One that is silent may have it.
    fn is_lost(&self, block: Digest, cluster: &Cluster, now: Mono) -> bool {
        self.current(cluster, now).filter(|it| *it == Some(block)).count() == cluster.n()
    }
}

impl Client {
    /// A replica says so again whenever the call is repeated.
    pub(super) fn on_lacks(&mut self, from: ReplicaId, tag: Tag, damaged: Option<Digest>) {
        let Some(call) = self.calls.get_mut(&tag).filter(|call| !call.is_cancelled()) else {
            return;
        };
        call.lacks.note(from, damaged, self.now);
        if damaged.is_some_and(|block| call.lacks.is_lost(block, &self.cluster, self.now)) {
            if call.submission.how.is_read() {
                return self.fail(tag, Failure::ContentsLost);
            }
            call.submission.is_lost = true;
            self.cancel(tag);
        } else if call.submission.how == How::Optional
            && call.lacks.is_believed(&self.cluster, self.now)
        {
            self.fail(tag, Failure::ContentsUnavailable);
        } else if matches!(tag, Tag::Read(..)) {
            if call.agreed.is_some() && call.question.replier() == from {
                self.calls.retry_by(tag, self.now);
            }
        } else if call.lacks.is_believed(&self.cluster, self.now) && call.agreed.is_none() {
            call.parked_at.get_or_insert(self.now);
            self.on_parked(tag);
        }
    }

    /// Keeps a parked request from holding up the other calls of the session.
    fn on_parked(&mut self, tag: Tag) {
        let (Some(call), Some(session)) = (self.calls.get(&tag), self.session) else { return };
        let taken = self.slots.values().filter(|(_, free)| !free).count();
        let is_crowded = 2 * taken > usize::from(SESSION_SLOTS);
        if call.submission.is_given_up() {
            self.cancel(tag);
        } else if is_crowded && call.submission.how == How::Read && call.pause > 0 {
            // A fast read needs no slot.
            let submission = call.submission.clone();
            self.calls.give_up(tag);
            self.cancel(tag);
            self.start_read(submission, session);
        } else if self.use_due() <= self.now {
            self.used = self.now;
            self.use_session();
        }
    }

    /// Fails the calls that still lack blocks at their deadline.
    pub(super) fn expire_lacking(&mut self) {
        for tag in self.calls.due_by(self.now) {
            if self.calls.get(&tag).is_some_and(|call| {
                call.submission.deadline.is_some_and(|deadline| deadline <= self.now)
                    && call.lacks.is_believed(&self.cluster, self.now)
            }) {
                self.fail(tag, Failure::ContentsUnavailable);
            }
        }
    }

    fn fail(&mut self, tag: Tag, why: Failure) {
        if let Some(ticket) = self.calls.give_up(tag) {
            self.complete(ticket, Err(why));
        }
        self.cancel(tag);
    }

    /// Sends an empty request in the place of another.
    fn cancel(&mut self, tag: Tag) {
        let Tag::Ordered(session, slot, number) = tag else { return };
        let Some(call) = self.calls.remove(&tag) else { return };
        let empty = self.request(Body::Operation(session, slot, number, Bytes::new()));
        self.start(Call::new(call.submission, tag, Question::Request(empty), self.now));
    }
}

//! Predicts the requests with which idle clients keep their sessions. The digest of a request does
//! not cover its signature, so a primary can propose one before it exists.

use std::collections::BTreeMap;

use bftfs_proto::config::BULK_BYTES;
use bftfs_proto::message::{Body, Request};
use bftfs_proto::types::{ClientId, Mono, ReplicaId, SessionId, SlotIndex};
use bytes::Bytes;

use super::SECOND;

/// An idle client repeats an operation after a time within these bounds.
const PERIOD_NANOS_MIN: u64 = 15 * SECOND;
const PERIOD_NANOS_MAX: u64 = 35 * SECOND;
/// How long the adversary waits for all clients to be idle.
const PATIENCE_NANOS: u64 = 300 * SECOND;
/// The operations that are remembered.
const HABITS_MAX: usize = 1024;

/// The last request with some operation.
#[derive(Debug)]
struct Habit {
    client: ClientId,
    slot: SlotIndex,
    at: Mono,
    /// The time since the one before, if it is that of an idle client.
    period: Option<u64>,
}

/// What clients have sent of late.
#[derive(Debug, Default)]
pub(super) struct Foresight {
    habits: BTreeMap<(SessionId, Bytes), Habit>,
    /// The last number in each slot.
    numbers: BTreeMap<(SessionId, SlotIndex), u64>,
    first_at: Option<Mono>,
    /// When the last request came that could not be predicted.
    surprised_at: Option<Mono>,
}

impl Foresight {
    pub(super) fn note(&mut self, now: Mono, request: &Request) {
        let Body::Operation(session, slot, number, ref operation) = request.body else { return };
        if self.numbers.insert((session, slot), number) == Some(number) {
            return;
        }
        self.first_at.get_or_insert(now);
        self.habits.retain(|_, habit| now <= habit.at.after(PERIOD_NANOS_MAX));
        let key = (session, operation.clone());
        let period = self.habits.remove(&key).map(|last| now.0 - last.at.0);
        let period = period.filter(|period| *period >= PERIOD_NANOS_MIN);
        if period.is_none() {
            self.surprised_at = Some(now);
        }
        if self.habits.len() < HABITS_MAX && operation.len() < BULK_BYTES {
            self.habits.insert(key, Habit { client: request.client, slot, at: now, period });
        }
    }

    /// Whether all clients have only repeated themselves for a whole period.
    pub(super) fn is_quiet(&self, now: Mono) -> bool {
        self.surprised_at.is_some_and(|at| at.after(PERIOD_NANOS_MAX) < now)
    }

    pub(super) fn is_in_vain(&self, now: Mono) -> bool {
        self.first_at.is_some_and(|at| at.after(PATIENCE_NANOS) < now)
    }

    /// The requests from `now` to `end` in their order, without signatures.
    pub(super) fn predict(&self, now: Mono, end: Mono) -> Vec<Request> {
        let mut coming = Vec::new();
        for (key, habit) in &self.habits {
            let is_kept = |period: &u64| now < habit.at.after(period + SECOND);
            let Some(period) = habit.period.filter(is_kept) else { continue };
            let times = (1..).map(|k| habit.at.after(k * period)).take_while(|at| *at <= end);
            coming.extend(times.map(|at| (at, key, habit)));
        }
        coming.sort_by_key(|(at, ..)| *at);
        let mut numbers = self.numbers.clone();
        let requests = coming.into_iter().map(|(_, (session, operation), habit)| {
            let number = numbers.entry((*session, habit.slot)).or_default();
            *number = number.saturating_add(1);
            let body = Body::Operation(*session, habit.slot, *number, operation.clone());
            Request::new(habit.client, body, ReplicaId(0))
        });
        requests.collect()
    }
}

//! I10 and I11: are the clients' histories linearizable (Herlihy & Wing, TOPLAS'90)?
//!
//! The decided order makes the check cheap and exact. An ordered operation must have the result
//! that a model of the service gives at its position, and positions must follow real time. A fast
//! read has no position; there must be one at which the model gives its result: after all
//! operations that completed before its invocation, before all that were invoked after its
//! completion, and no earlier than reads that completed before its invocation. The check assigns
//! the first suitable position to each read, in the order of their invocation: no other assignment
//! leaves more choice to later reads.

use std::collections::BTreeMap;

use bftfs_host::HostedService;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::caching::{CacheView, Caching, Known, Scope};
use bftfs_proto::contents::Contents;
use bftfs_proto::members::Members;
use bftfs_proto::service::{Context, Keys, Nudge, Reading, Service};
use bftfs_proto::types::{ClientId, Object, SessionId, Wall};
use bftfs_proto::{Tree, codec};
use bytes::Bytes;

use crate::invariants::Violation;
use crate::order::{Order, Step};

/// The sequential specification: the service as one correct server that never crashes.
pub trait Model {
    /// Executes an operation and returns its result.
    fn perform(&mut self, context: &Context, operation: &Bytes) -> Bytes;

    /// Returns the result of an operation, or `None` if it changes anything.
    fn query(&mut self, operation: &Bytes) -> Option<Bytes>;

    /// Whether a fast read may return `found` where [`Self::query`] gives `expected`.
    fn allows(expected: &Bytes, found: &Bytes) -> bool {
        expected == found
    }

    /// Whether an operation only reads, or has no effect beyond its session. If that ends before
    /// the result arrives, the next session may execute it again.
    fn is_repeatable(_operation: &Bytes) -> bool {
        false
    }

    /// A session was closed.
    fn close(&mut self, session: SessionId);

    /// Formats a result for people.
    fn show(result: &Bytes) -> String;
}

/// A service whose operations are prefixed with their ticket, which identifies them in the order.
#[derive(Clone, Copy, Debug)]
pub struct Marked<S>(pub S);

/// Prefixes an operation with its ticket.
#[must_use]
pub fn mark(ticket: u64, operation: &[u8]) -> Bytes {
    [&ticket.to_le_bytes(), operation].concat().into()
}

/// Splits an operation into its ticket and the rest.
pub(crate) fn unmark(operation: &Bytes) -> (u64, Bytes) {
    match operation.first_chunk() {
        Some(ticket) => (u64::from_le_bytes(*ticket), operation.slice(ticket.len()..)),
        None => (0, operation.clone()),
    }
}

/// The operation without its ticket. The reports of replicas have none.
fn plain(context: &Context, operation: &Bytes) -> Bytes {
    if context.client.as_replica().is_some() { operation.clone() } else { unmark(operation).1 }
}

/// An answer is that to the same operation of any ticket.
impl<S: Caching> Caching for Marked<S> {
    fn key(&self, operation: &Bytes) -> Option<Bytes> {
        self.0.key(&unmark(operation).1)
    }

    fn answer(&self, operation: &Bytes, cache: &mut dyn CacheView) -> Option<Bytes> {
        self.0.answer(&unmark(operation).1, cache)
    }

    fn scope(&self, operation: &Bytes) -> Scope {
        self.0.scope(&unmark(operation).1)
    }

    fn hides_others(&self, object: Object) -> bool {
        self.0.hides_others(object)
    }

    fn whole_set(
        &self,
        operation: &Bytes,
        result: &Bytes,
        objects: &[Object],
    ) -> Option<(Object, Vec<Object>)> {
        self.0.whole_set(&unmark(operation).1, result, objects)
    }

    fn known(&self, operation: &Bytes, result: &Bytes, objects: &[Object]) -> Vec<Known> {
        self.0.known(&unmark(operation).1, result, objects)
    }
}

impl<S: HostedService> HostedService for Marked<S> {
    fn registry_version(state: &Tree) -> u64 {
        S::registry_version(state)
    }

    fn client_keys(state: &Tree) -> Vec<(ClientId, PublicKey)> {
        S::client_keys(state)
    }
}

impl<S: Service> Service for Marked<S> {
    fn genesis(&self, state: &mut Tree) {
        self.0.genesis(state);
    }

    fn execute(
        &self,
        state: &mut Tree,
        context: &Context,
        operation: &Bytes,
        nudges: &mut Vec<Nudge>,
    ) -> Contents {
        self.0.execute(state, context, &plain(context, operation), nudges)
    }

    fn execute_with_keys(
        &self,
        state: &mut Tree,
        context: &Context,
        operation: &Bytes,
        nudges: &mut Vec<Nudge>,
        keys: &mut Keys<'_>,
    ) -> Contents {
        self.0.execute_with_keys(state, context, &plain(context, operation), nudges, keys)
    }

    fn query(&self, state: &Tree, context: &Context, operation: &Bytes) -> Option<Reading> {
        self.0.query(state, context, &plain(context, operation))
    }

    fn query_digest(&self, state: &Tree, context: &Context, operation: &Bytes) -> Option<Reading> {
        self.0.query_digest(state, context, &plain(context, operation))
    }

    fn dry_run(&self, copy: &mut Tree, context: &Context, operation: &Bytes) {
        self.0.dry_run(copy, context, &plain(context, operation));
    }

    fn unreadable(&self) -> Bytes {
        self.0.unreadable()
    }

    fn session_closed(
        &self,
        state: &mut Tree,
        session: SessionId,
        time: Wall,
        nudges: &mut Vec<Nudge>,
    ) {
        self.0.session_closed(state, session, time, nudges);
    }

    fn session_expires(
        &self,
        state: &mut Tree,
        owner: (ClientId, SessionId),
        time: Wall,
        nudges: &mut Vec<Nudge>,
    ) {
        self.0.session_expires(state, owner, time, nudges);
    }

    fn session_forgotten(&self, state: &mut Tree, session: SessionId) {
        self.0.session_forgotten(state, session);
    }

    fn is_lasting(&self, result: &Bytes) -> bool {
        self.0.is_lasting(result)
    }

    fn resident(&self) -> fn(&[u8]) -> bool {
        self.0.resident()
    }

    fn members(&self, state: &Tree, known: u64) -> Option<Members> {
        self.0.members(state, known)
    }

    fn revoked(&self, state: &Tree) -> Vec<ClientId> {
        self.0.revoked(state)
    }

    fn level(&self, state: &Tree) -> u32 {
        self.0.level(state)
    }

    fn begin_at_level(&self, state: &mut Tree, level: u32) {
        self.0.begin_at_level(state, level);
    }
}

/// One operation of a client.
#[derive(Clone, Debug)]
pub struct Invocation {
    /// The operation, without its ticket.
    pub operation: Bytes,
    /// When it was invoked.
    pub invoked: u64,
    /// Its result, and when it completed.
    pub response: Option<(Bytes, u64)>,
}

impl Invocation {
    fn responded_at(&self) -> u64 {
        self.response.as_ref().map_or(u64::MAX, |(_, at)| *at)
    }
}

/// All operations of all clients, by ticket. Times are counters, so that events at the same virtual
/// time are ordered as well.
#[derive(Clone, Debug, Default)]
pub struct Calls {
    calls: BTreeMap<u64, Invocation>,
    moment: u64,
}

impl Calls {
    /// Records an invocation. Returns the bytes to submit.
    pub fn invoke(&mut self, ticket: u64, operation: Bytes) -> Bytes {
        self.moment += 1;
        let marked = mark(ticket, &operation);
        self.calls.insert(ticket, Invocation { operation, invoked: self.moment, response: None });
        marked
    }

    /// Records a result.
    ///
    /// # Errors
    /// I4, if there was a result before, or no invocation.
    pub fn complete(&mut self, ticket: u64, result: &Bytes) -> Result<(), Violation> {
        self.moment += 1;
        let call = self.calls.get_mut(&ticket).ok_or("I4: a result without an invocation")?;
        match call.response.replace((result.clone(), self.moment)) {
            None => Ok(()),
            Some(_) => Err(format!("I4: {ticket} completed twice")),
        }
    }

    /// The moment of the last invocation or result.
    pub(crate) const fn moment(&self) -> u64 {
        self.moment
    }

    /// Returns the operations in the order of their tickets.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &Invocation)> {
        self.calls.iter().map(|(ticket, call)| (*ticket, call))
    }

    /// Returns the operation with this ticket.
    #[must_use]
    pub fn get(&self, ticket: u64) -> Option<&Invocation> {
        self.calls.get(&ticket)
    }

    /// Checks all operations against a model in the initial state of the service. Leaves the model
    /// in the final state.
    ///
    /// # Errors
    /// I4, I10 or I11.
    pub fn judge<M: Model>(&self, model: &mut M, order: &Order) -> Result<(), Violation> {
        let places = self.places::<M>(order)?;
        self.real_time(&places)?;
        let mut reads = Reads::new(self, &places, order.steps.len());
        reads.settle(0, model)?;
        for (place, step) in (1..).zip(&order.steps) {
            match step {
                Step::Closed(session) => model.close(*session),
                Step::Operation(context, marked) => {
                    let (ticket, operation) = unmark(marked);
                    let result = model.perform(context, &operation);
                    if places.get(&ticket) == Some(&place) {
                        self.same::<M>(ticket, place, &result)?;
                    }
                }
            }
            reads.settle(place, model)?;
        }
        reads.all_settled()
    }

    /// Returns the last position of each operation in the order, counted from 1.
    fn places<M: Model>(&self, order: &Order) -> Result<BTreeMap<u64, usize>, Violation> {
        let mut places = BTreeMap::new();
        for (place, step) in (1..).zip(&order.steps) {
            let Step::Operation(context, operation) = step else { continue };
            // Clients keep idle sessions alive with empty operations.
            if order.strangers.contains(&context.client) || operation.is_empty() {
                continue;
            }
            let (ticket, operation) = unmark(operation);
            if self.get(ticket).is_none_or(|call| call.operation != operation) {
                return Err(format!("I4: no client invoked {ticket}: {operation:?}"));
            }
            if let Some(before) = places.insert(ticket, place)
                && !(M::is_repeatable(&operation)
                    && ends_its_session(&order.steps[before - 1..place]))
            {
                return Err(format!("I4: {ticket} was executed twice, at {before} and {place}"));
            }
        }
        Ok(places)
    }

    /// No operation is ordered after one that was invoked when it had already completed.
    fn real_time(&self, places: &BTreeMap<u64, usize>) -> Result<(), Violation> {
        let mut in_order: Vec<_> = places.iter().map(|(ticket, place)| (*place, *ticket)).collect();
        in_order.sort_unstable();
        let mut latest = (0, 0);
        for (_, ticket) in in_order {
            let Some(call) = self.get(ticket) else { continue };
            if call.responded_at() < latest.0 {
                let before = latest.1;
                return Err(format!(
                    "I10: {ticket} completed before {before} was invoked, but is after it"
                ));
            }
            latest = latest.max((call.invoked, ticket));
        }
        Ok(())
    }

    fn same<M: Model>(&self, ticket: u64, place: usize, result: &Bytes) -> Result<(), Violation> {
        match self.get(ticket).and_then(|call| call.response.as_ref()) {
            Some((response, _)) if response != result => Err(format!(
                "I10: {ticket} at position {place} returned {}, the model {}",
                M::show(response),
                M::show(result)
            )),
            Some(_) | None => Ok(()),
        }
    }
}

/// Whether the session of the first step is closed by a later one.
fn ends_its_session(steps: &[Step]) -> bool {
    let [Step::Operation(context, _), later @ ..] = steps else { return false };
    later.iter().any(|step| matches!(step, Step::Closed(session) if *session == context.session))
}

/// A read that was answered without ordering.
struct Read<'a> {
    ticket: u64,
    operation: &'a Bytes,
    invoked: u64,
    response: &'a Bytes,
    responded_at: u64,
    /// The first and the last possible position.
    low: usize,
    high: usize,
}

/// Fast reads without a position, in the order of their invocation.
struct Reads<'a>(Vec<Read<'a>>);

impl<'a> Reads<'a> {
    fn new(calls: &'a Calls, places: &BTreeMap<u64, usize>, last: usize) -> Self {
        let ordered = |(ticket, place)| Some((calls.get(ticket)?, place));
        let ordered = places.iter().filter_map(|(ticket, place)| ordered((*ticket, *place)));
        let ordered: Vec<(&Invocation, usize)> = ordered.collect();
        let read = |(ticket, call): (u64, &'a Invocation)| {
            let (response, responded_at) =
                call.response.as_ref().map(|(response, at)| (response, *at))?;
            let before = ordered.iter().filter(|(other, _)| other.responded_at() < call.invoked);
            let after = ordered.iter().filter(|(other, _)| other.invoked > responded_at);
            Some(Read {
                ticket,
                operation: &call.operation,
                invoked: call.invoked,
                response,
                responded_at,
                low: before.map(|(_, place)| *place).max().unwrap_or(0),
                high: after.map(|(_, place)| *place - 1).min().unwrap_or(last),
            })
        };
        let fast = calls.iter().filter(|(ticket, _)| !places.contains_key(ticket));
        let mut reads: Vec<Read<'a>> = fast.filter_map(read).collect();
        reads.sort_unstable_by_key(|read| read.invoked);
        Self(reads)
    }

    /// Assigns this position to the reads for which it is suitable.
    fn settle<M: Model>(&mut self, place: usize, model: &mut M) -> Result<(), Violation> {
        let mut first_told = u64::MAX;
        let mut missed = None;
        self.0.retain(|read| {
            let may = read.low <= place && read.invoked < first_told;
            let settled =
                may && model.query(read.operation).is_some_and(|is| M::allows(&is, read.response));
            if !settled {
                first_told = first_told.min(read.responded_at);
                if missed.is_none() && read.high <= place {
                    missed = Some(read.missed::<M>(model));
                }
            }
            !settled
        });
        missed.map_or(Ok(()), Err)
    }

    fn all_settled(&self) -> Result<(), Violation> {
        match self.0.first() {
            None => Ok(()),
            Some(read) => Err(format!("I10: read {} has no place in the order", read.ticket)),
        }
    }
}

impl Read<'_> {
    fn missed<M: Model>(&self, model: &mut M) -> Violation {
        format!(
            "I10, I11: fast read {} returned {}, which is wrong at every position from {} to {} or \
             older than earlier reads; at the last one the model returns {}",
            self.ticket,
            M::show(self.response),
            self.low,
            self.high,
            model
                .query(self.operation)
                .map_or_else(|| "nothing".into(), |response| M::show(&response)),
        )
    }
}

/// Formats a result that the codec encodes, for people.
pub(crate) fn show<T: serde::de::DeserializeOwned + std::fmt::Debug>(result: &Bytes) -> String {
    codec::decode::<T>(result)
        .map_or_else(|_| format!("{result:?}"), |response| format!("{response:?}"))
}

#[cfg(test)]
mod tests {
    use bftfs_proto::types::Seq;

    use super::*;

    /// A number; reading it is adding 0.
    struct Sum(u8);

    impl Model for Sum {
        fn perform(&mut self, _: &Context, operation: &Bytes) -> Bytes {
            self.0 += operation[0];
            vec![self.0].into()
        }

        fn query(&mut self, operation: &Bytes) -> Option<Bytes> {
            (operation[0] == 0).then(|| vec![self.0].into())
        }

        fn is_repeatable(operation: &Bytes) -> bool {
            operation[0] == 0
        }

        fn close(&mut self, _: SessionId) {}

        fn show(result: &Bytes) -> String {
            format!("{result:?}")
        }
    }

    /// A history in shorthand: `(ticket, Some(n))` invokes the addition of n, `(ticket, None)`
    /// returns the result in `answers`. `order` is the order of execution.
    fn judge(history: &[(u64, Option<u8>)], answers: &[u8], order: &[u64]) -> Option<String> {
        let response: BTreeMap<u64, &u8> = (0..).zip(answers).collect();
        let mut calls = Calls::default();
        let mut steps = Order::default();
        for (ticket, what) in history {
            match what {
                Some(n) => drop(calls.invoke(*ticket, vec![*n].into())),
                None => calls.complete(*ticket, &vec![*response[ticket]].into()).expect("once"),
            }
        }
        for ticket in order {
            let context = Context {
                client: ClientId(1),
                session: SessionId(1),
                time: Wall(*ticket),
                seq: Seq(0),
            };
            let operation = calls.get(*ticket).map_or_else(Bytes::new, |c| c.operation.clone());
            steps.steps.push(Step::Operation(context, mark(*ticket, &operation)));
        }
        calls.judge(&mut Sum(0), &steps).err()
    }

    const ONE_AFTER_ANOTHER: [(u64, Option<u8>); 6] =
        [(0, Some(1)), (0, None), (1, Some(0)), (1, None), (2, Some(1)), (2, None)];
    const ALL_AT_ONCE: [(u64, Option<u8>); 6] =
        [(0, Some(1)), (1, Some(0)), (2, Some(1)), (0, None), (1, None), (2, None)];

    #[track_caller]
    fn red(violation: &Option<String>, why: &str) {
        assert!(violation.as_ref().is_some_and(|v| v.starts_with(why)), "{violation:?}");
    }

    #[test]
    fn results_of_a_single_server_are_accepted() {
        assert_eq!(judge(&ONE_AFTER_ANOTHER, &[1, 1, 2], &[0, 2]), None);
        assert_eq!(judge(&ONE_AFTER_ANOTHER, &[1, 1, 2], &[0, 1, 2]), None);
        for seen in 0..=2 {
            assert_eq!(judge(&ALL_AT_ONCE, &[1, seen, 2], &[0, 2]), None);
        }
    }

    #[test]
    fn wrong_results_are_found() {
        red(&judge(&ALL_AT_ONCE, &[2, 0, 2], &[0, 2]), "I10: 0 at position 1");
        red(&judge(&ALL_AT_ONCE, &[1, 3, 2], &[0, 2]), "I10, I11: fast read 1");
        red(&judge(&ALL_AT_ONCE, &[1, 2, 3], &[0, 2, 0]), "I4: 0 was executed twice");
        red(&judge(&ALL_AT_ONCE, &[1, 2, 2], &[0, 2, 7]), "I4: no client invoked 7");
    }

    #[test]
    fn only_a_read_is_repeated_and_only_after_the_end_of_its_session() {
        let verdict = |added: u8, closed| {
            let mut calls = Calls::default();
            let marked = calls.invoke(0, vec![added].into());
            let step = |session| {
                let (client, session) = (ClientId(1), SessionId(session));
                let context = Context { client, session, time: Wall(0), seq: Seq(0) };
                Step::Operation(context, marked.clone())
            };
            let steps = vec![step(1), Step::Closed(SessionId(closed)), step(2)];
            calls.judge(&mut Sum(0), &Order { steps, ..Order::default() }).err()
        };
        assert_eq!(verdict(0, 1), None);
        red(&verdict(0, 3), "I4: 0 was executed twice");
        red(&verdict(1, 1), "I4: 0 was executed twice");
    }

    #[test]
    fn stale_and_premature_reads_are_found() {
        red(&judge(&ONE_AFTER_ANOTHER, &[1, 0, 2], &[0, 2]), "I10, I11: fast read 1");
        red(&judge(&ONE_AFTER_ANOTHER, &[1, 2, 2], &[0, 2]), "I10, I11: fast read 1");
    }

    #[test]
    fn an_order_that_contradicts_real_time_is_found() {
        red(&judge(&ONE_AFTER_ANOTHER, &[2, 2, 1], &[2, 0]), "I10: 0 completed before 2");
    }

    #[test]
    fn reads_that_go_back_in_time_are_found() {
        // Both reads overlap the addition; the second is invoked after the first completed.
        let history = [(0, Some(1)), (1, Some(0)), (1, None), (2, Some(0)), (2, None), (0, None)];
        for (first, second, right) in [(0, 0, true), (0, 1, true), (1, 1, true), (1, 0, false)] {
            let violation = judge(&history, &[1, first, second], &[0]);
            assert_eq!(violation.is_none(), right, "{first} {second}: {violation:?}");
        }
    }

    #[test]
    fn a_change_that_was_not_ordered_is_found() {
        red(&judge(&ALL_AT_ONCE, &[1, 0, 2], &[0]), "I10, I11: fast read 2");
    }
}

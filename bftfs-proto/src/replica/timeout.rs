//! The view timeout, which follows the speed of the correct replicas.
//!
//! A faulty replica can end views, and can be slow as a primary. Neither may lengthen the timeout.
//! So it doubles only once waits were long under w primaries, one of which is correct. And w
//! views in a row without such waits reset it: the faulty one may be ending them to get its turn.
//!
//! A client can make its own requests wait for as long as it likes. So those waits lengthen only a
//! timeout of its own, which is never reset. The common one follows the time that replicas need to
//! agree.

use alloc::collections::{BTreeMap, VecDeque};

use crate::config::{VIEW_TIMEOUT_NANOS, VIEW_TIMEOUT_NANOS_MAX};
use crate::types::{ClientId, Mono, ReplicaId};

/// The timeout is halved after so many prompt requests in a row.
const PROMPT_REQUESTS: u32 = 16;
/// They count once no request has been tardy for so long, in nanoseconds.
const PROMPT_NANOS: u64 = 10_000_000_000;
/// The timeout is halved after so many nanoseconds in any case. Otherwise a faulty primary could
/// keep that of a past overload by being just in time.
const KEPT_NANOS: u64 = 60_000_000_000;
/// For so many nanoseconds a slow view counts. A cluster that stays slow has more by then.
const COUNTED_NANOS: u64 = 5 * KEPT_NANOS / 2;

/// The timeouts of the clients whose requests have waited for long lately.
#[derive(Debug, Default)]
pub(super) struct ClientTimeouts(BTreeMap<ClientId, ViewTimeout>);

impl ClientTimeouts {
    /// The timeout for the requests of a client: its own if that is longer than the `common` one.
    pub(super) fn of<'a>(&'a self, client: ClientId, common: &'a ViewTimeout) -> &'a ViewTimeout {
        self.0.get(&client).filter(|own| own.nanos > common.nanos).unwrap_or(common)
    }

    pub(super) fn get_mut(&mut self, client: ClientId) -> Option<&mut ViewTimeout> {
        self.0.get_mut(&client)
    }

    /// The own timeout of a client, made at least as long as the `common` one.
    pub(super) fn raise(
        &mut self,
        client: ClientId,
        common: &ViewTimeout,
        now: Mono,
    ) -> &mut ViewTimeout {
        let own = self.0.entry(client).or_insert_with(|| ViewTimeout::starting_at(now));
        own.nanos = own.nanos.max(common.nanos);
        own
    }

    /// Called once in a STATUS period.
    pub(super) fn age(&mut self, now: Mono) {
        self.0.retain(|_, own| {
            own.age(now);
            let counts = |(_, ended): &(_, Mono)| now < ended.after(COUNTED_NANOS);
            own.nanos > VIEW_TIMEOUT_NANOS || own.slow.iter().any(counts)
        });
    }
}

/// One timeout.
#[derive(Debug)]
pub(super) struct ViewTimeout {
    nanos: u64,
    /// The primaries under which requests have waited for long since they were last prompt, each
    /// with the end of that view. The oldest is first.
    slow: VecDeque<(ReplicaId, Mono)>,
    /// The number of views in a row that have ended while no request had waited long.
    calm_views: usize,
    /// When the timeout was last doubled or halved.
    changed_at: Mono,
    /// When a request was last decided that would have been late with the shorter timeout.
    tardy_at: Mono,
    prompt_requests: u32,
}

impl ViewTimeout {
    pub(super) fn starting_at(now: Mono) -> Self {
        let (nanos, slow) = (VIEW_TIMEOUT_NANOS, VecDeque::new());
        Self { nanos, slow, calm_views: 0, changed_at: now, tardy_at: now, prompt_requests: 0 }
    }

    /// The timeout for a local network, in nanoseconds.
    pub(super) fn nanos(&self) -> u64 {
        self.nanos
    }

    /// The timeout after it is halved.
    pub(super) fn shorter(&self) -> u64 {
        (self.nanos / 2).max(VIEW_TIMEOUT_NANOS)
    }

    /// The view of this primary has ended with a long wait. Returns whether one of a correct
    /// primary has, too.
    pub(super) fn on_slow_view(&mut self, primary: ReplicaId, weak: usize, now: Mono) -> bool {
        self.slow.retain(|(id, ended)| *id != primary && now < ended.after(COUNTED_NANOS));
        self.slow.push_back((primary, now));
        let doubles = self.slow.len() >= weak;
        if doubles {
            // Faulty primaries must not use one slow view of a correct one again and again.
            self.slow.pop_front();
            (self.nanos, self.changed_at) = ((2 * self.nanos).min(VIEW_TIMEOUT_NANOS_MAX), now);
        }
        (self.tardy_at, self.prompt_requests) = (now, 0);
        doubles
    }

    /// A view has ended. It `was_calm` if no wait was long even for the shortest timeout.
    pub(super) fn count_view(&mut self, was_calm: bool, weak: usize, now: Mono) {
        self.calm_views = if was_calm { self.calm_views + 1 } else { 0 };
        if self.calm_views >= weak {
            *self = Self::starting_at(now);
        }
    }

    /// A request was decided. It `is_prompt` if it was in time even for the [`Self::shorter`] one.
    pub(super) fn on_request(&mut self, is_prompt: bool, now: Mono) {
        if !is_prompt {
            (self.tardy_at, self.prompt_requests) = (now, 0);
        } else if now >= self.tardy_at.after(PROMPT_NANOS) {
            self.prompt_requests += 1;
        }
        if self.prompt_requests == PROMPT_REQUESTS {
            self.slow.clear();
            self.halve(now);
        }
    }

    /// Called once in a STATUS period.
    pub(super) fn age(&mut self, now: Mono) {
        if now >= self.changed_at.after(KEPT_NANOS) {
            self.halve(now);
        }
    }

    fn halve(&mut self, now: Mono) {
        (self.nanos, self.changed_at, self.prompt_requests) = (self.shorter(), now, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The timeout after slow views of these primaries, in a cluster of seven.
    fn after(primaries: &[u32]) -> ViewTimeout {
        let mut timeout = ViewTimeout::starting_at(Mono(0));
        for (at, id) in (0..).zip(primaries) {
            timeout.on_slow_view(ReplicaId(*id), 3, Mono(at));
        }
        timeout
    }

    fn millis(timeout: &ViewTimeout) -> u64 {
        timeout.nanos() / 1_000_000
    }

    #[test]
    fn only_a_correct_primary_makes_it_grow() {
        assert_eq!(millis(&after(&[1, 2, 1, 2, 1, 2])), 500);
        assert_eq!(millis(&after(&[3, 1, 2, 1, 2, 2])), 1000);
        assert_eq!(millis(&after(&[1, 2, 3, 4, 5, 6, 0, 1, 2, 3])), 16_000);
    }

    #[test]
    fn prompt_requests_halve_it_and_clear_the_primaries() {
        let mut timeout = after(&[1, 2, 3, 4]);
        (0..100).for_each(|_| timeout.on_request(true, Mono(PROMPT_NANOS - 1)));
        assert_eq!(millis(&timeout), 2000);
        (0..PROMPT_REQUESTS).for_each(|_| timeout.on_request(true, Mono(2 * PROMPT_NANOS)));
        timeout.on_slow_view(ReplicaId(5), 3, Mono(2 * PROMPT_NANOS));
        assert_eq!(millis(&timeout), 1000);
    }

    #[test]
    fn faulty_primaries_alone_cannot_reset_it() {
        let mut timeout = after(&[1, 2, 3, 4]);
        let by_view = [true, true, false, true, true, true].map(|was_calm| {
            timeout.count_view(was_calm, 3, Mono(9));
            millis(&timeout)
        });
        assert_eq!(by_view, [2000, 2000, 2000, 2000, 2000, 500]);
    }

    #[test]
    fn no_primary_keeps_it_long() {
        let mut timeout = after(&[1, 2, 3, 4, 5, 6, 0, 1]);
        let by_minute = [1, 2, 3, 4, 5, 6].map(|minute| {
            timeout.on_request(false, Mono(minute * KEPT_NANOS + 10));
            timeout.age(Mono(minute * KEPT_NANOS + 10));
            millis(&timeout)
        });
        assert_eq!(by_minute, [8000, 4000, 2000, 1000, 500, 500]);
    }
}

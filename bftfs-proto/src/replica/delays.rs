//! Which clients have made others wait lately (`docs/operations.md`, cluster status).
//!
//! This is only for operators, and decides nothing. A replica cannot tell a faulty client from one
//! with a bad link, so it names both. One slow moment, however long, names nobody.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::types::{ClientId, Mono};

/// Delays are added up for periods of this length, in nanoseconds.
const PERIOD_NANOS: u64 = 10_000_000_000;
/// The periods that are remembered.
const PERIODS: u64 = 12;
/// The most that one period counts towards naming a client, in nanoseconds.
const PERIOD_NANOS_MAX: u64 = 2_000_000_000;
/// A client is named when its periods count this much, in nanoseconds.
const NAMED_NANOS: u64 = 5_000_000_000;
/// The sums of all clients and periods that are kept.
const SUMS_MAX: usize = 1 << 16;

const _: () = assert!(NAMED_NANOS > 2 * PERIOD_NANOS_MAX, "one moment may lie in two periods");

/// How a client makes others wait.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cause {
    /// It is late to acknowledge a recall, while their replies are withheld.
    Recalls,
    /// A batch was late while a backup had to fetch its request.
    Fetches,
    /// Its requests were late under several primaries, and views ended for that.
    LateRequests,
}

/// With their names in the status and the metrics.
const CAUSES: [(Cause, &str); 3] = [
    (Cause::Recalls, "recalls"),
    (Cause::Fetches, "fetches"),
    (Cause::LateRequests, "late_requests"),
];

/// A client that has made others wait again and again in the last two minutes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelayingClient {
    /// Its id.
    pub id: u32,
    /// For how long, in milliseconds, by cause: `recalls`, `fetches` or `late_requests`.
    pub delay_ms: BTreeMap<String, u64>,
}

/// The delays of one client in one period, for one cause.
#[derive(Clone, Copy, Debug, Default)]
struct Sum {
    nanos: u64,
    /// The end of the last one.
    until: Mono,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Delays(BTreeMap<(u64, ClientId), [Sum; CAUSES.len()]>);

impl Delays {
    /// Others have waited for a client during the `nanos` up to `now`. What overlaps an earlier
    /// delay does not count again. A replica's own requests do not count: it cannot be revoked.
    pub(super) fn charge(&mut self, client: ClientId, cause: Cause, nanos: u64, now: Mono) {
        while self.0.first_key_value().is_some_and(|((period, _), _)| !is_recent(*period, now)) {
            self.0.pop_first();
        }
        if nanos > 0 && client.as_replica().is_none() && self.0.len() < SUMS_MAX {
            let sums = self.0.entry((now.0 / PERIOD_NANOS, client)).or_default();
            let sum = &mut sums[cause as usize];
            sum.nanos += nanos.min(now.0.saturating_sub(sum.until.0));
            sum.until = now;
        }
    }

    /// The clients that are named, by their ids.
    pub(super) fn status(&self, now: Mono) -> Vec<DelayingClient> {
        let mut clients = BTreeMap::<ClientId, (u64, [u64; CAUSES.len()])>::new();
        for ((_, client), sums) in self.0.iter().filter(|((at, _), _)| is_recent(*at, now)) {
            let (counted, all) = clients.entry(*client).or_default();
            *counted += sums.iter().map(|sum| sum.nanos).sum::<u64>().min(PERIOD_NANOS_MAX);
            all.iter_mut().zip(sums).for_each(|(all, sum)| *all += sum.nanos);
        }
        let named = clients.into_iter().filter(|(_, (counted, _))| *counted >= NAMED_NANOS);
        let named = named.map(|(client, (_, all))| {
            let causes = CAUSES.map(|(cause, name)| (name.into(), all[cause as usize] / 1_000_000));
            let delay_ms = causes.into_iter().filter(|(_, millis)| *millis > 0).collect();
            DelayingClient { id: client.0, delay_ms }
        });
        named.collect()
    }
}

fn is_recent(period: u64, now: Mono) -> bool {
    period + PERIODS > now.0 / PERIOD_NANOS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ReplicaId;

    const SECOND: u64 = 1_000_000_000;
    const CLIENT: ClientId = ClientId(7);

    #[test]
    fn a_client_is_named_for_repeated_delays_until_they_are_old() {
        let mut delays = Delays::default();
        for (cause, at) in [(Cause::Fetches, 9), (Cause::Fetches, 19), (Cause::LateRequests, 29)] {
            assert_eq!(delays.status(Mono(at * SECOND)), []);
            for client in [CLIENT, CLIENT, ReplicaId(1).as_client()] {
                delays.charge(client, cause, 3 * SECOND, Mono(at * SECOND));
            }
        }
        let delay_ms = [("fetches".into(), 6000), ("late_requests".into(), 3000)].into();
        assert_eq!(delays.status(Mono(119 * SECOND)), [DelayingClient { id: 7, delay_ms }]);
        assert_eq!(delays.status(Mono(120 * SECOND)), []);
        delays.charge(CLIENT, Cause::Recalls, 1, Mono(140 * SECOND));
        assert_eq!(delays.0.len(), 1);
    }

    #[test]
    fn one_slow_moment_names_nobody() {
        let mut delays = Delays::default();
        (55..65).for_each(|at| delays.charge(CLIENT, Cause::Recalls, SECOND, Mono(at * SECOND)));
        delays.charge(CLIENT, Cause::Fetches, 60 * SECOND, Mono(65 * SECOND));
        assert_eq!(delays.status(Mono(65 * SECOND)), []);
    }
}

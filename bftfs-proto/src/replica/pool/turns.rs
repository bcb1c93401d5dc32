//! Which waiting requests the primary proposes next.
//!
//! Clients take turns. Those whose next request is small have turns of their own, which come first
//! in every other batch. So a small request does not wait for a large one of each other client.
//! A turn is as long as its bytes, up to [`BULK_BYTES`]. So a client that sends little, such as an
//! administrator, waits for no number of others that send much.

use alloc::vec::Vec;

use bftfs_state::Digest;

use crate::config::{BATCH_REQUESTS_MAX, BULK_BYTES};
use crate::types::ClientId;

use super::credit::InFlight;
use super::{HeldRequest, Pool, Signed};

#[derive(Debug, Default)]
pub(super) struct Turns {
    /// Where the first request of the latest turn has ended, in bytes, for small and for large
    /// ones. Each client has the same for its last request (self-clocked fair queueing).
    clocks: [u64; 2],
    /// Whether the last batch began with a large request.
    was_large: bool,
}

impl Pool {
    /// Takes the next batch: requests of `bytes_max` in total, or a single larger one. While
    /// several clients wait, each gets its share of the batch in a turn, at most a quarter.
    ///
    /// Calls `admit` once for each request before it is taken. The primary checks signatures there.
    pub(in crate::replica) fn next_batch(
        &mut self,
        bytes_max: usize,
        flight: &mut InFlight,
        mut admit: impl FnMut(&Digest, &HeldRequest) -> bool,
    ) -> Vec<Digest> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        let (clients, has_common_credit) = (self.waiting_clients(), self.has_common_credit(flight));
        let share = match clients {
            0 | 1 => BATCH_REQUESTS_MAX,
            several => (BATCH_REQUESTS_MAX / several.max(4)).max(1),
        };
        for for_large in [!self.turns.was_large, self.turns.was_large] {
            for client in self.clients_in_turn(for_large) {
                let mut taken = 0;
                while taken < share
                    && batch.len() < BATCH_REQUESTS_MAX
                    && let Some((digest, size)) = self.peek(client)
                    && (for_large || size <= BULK_BYTES || clients == 1 || batch.is_empty())
                    && self.has_credit(flight, &digest)
                {
                    if !batch.is_empty() && bytes + size > bytes_max {
                        return batch;
                    }
                    let (kind, end) =
                        (usize::from(for_large), self.end_of_turn(client, for_large, size));
                    if taken == 0 {
                        self.turns.clocks[kind] = self.turns.clocks[kind].max(end);
                    }
                    let queue = self.queues.get_mut(&client).expect("it has a request");
                    queue.turns[kind] = end;
                    queue.waiting.pop_front();
                    let body = self.bodies.get_mut(&digest).expect("it waits");
                    if !admit(&digest, body) {
                        self.discard(&digest);
                        continue;
                    }
                    body.signed = Signed::Checked;
                    // One that needs no credit takes no turn from those that wait for some.
                    if batch.is_empty() && has_common_credit {
                        self.turns.was_large = for_large;
                    }
                    flight.add(body);
                    batch.push(digest);
                    (bytes, taken) = (bytes + size, taken + 1);
                }
            }
        }
        batch
    }

    /// Where a client's turn for a request of this size would end. One that has been idle begins
    /// the longest turn behind the others, so that it comes first.
    fn end_of_turn(&self, client: ClientId, for_large: bool, size: usize) -> u64 {
        let kind = usize::from(for_large);
        let own = self.queues.get(&client).map_or(0, |queue| queue.turns[kind]);
        let earliest = self.turns.clocks[kind].saturating_sub(BULK_BYTES as u64);
        own.max(earliest) + size.min(BULK_BYTES) as u64
    }

    /// The clients whose next request is large, or else small.
    fn clients_in_turn(&mut self, for_large: bool) -> Vec<ClientId> {
        let waiting = self.queues.iter().filter(|(_, queue)| queue.count > 0);
        let clients: Vec<ClientId> = waiting.map(|(id, _)| *id).collect();
        let turns = clients.into_iter().filter_map(|id| {
            let (_, size) = self.peek(id).filter(|(_, size)| (*size > BULK_BYTES) == for_large)?;
            let last = self.queues[&id].turns[usize::from(for_large)];
            Some((self.end_of_turn(id, for_large, size), last, id))
        });
        let mut turns: Vec<_> = turns.collect();
        turns.sort_unstable();
        turns.into_iter().map(|(.., id)| id).collect()
    }

    /// The oldest waiting request of `client`, and its size. Drops those that were ordered in the
    /// meantime.
    fn peek(&mut self, client: ClientId) -> Option<(Digest, usize)> {
        let queue = self.queues.get_mut(&client)?;
        while let Some(digest) = queue.waiting.front() {
            let body = self.bodies.get(digest).filter(|it| it.is_waiting() && it.is_ready());
            if let Some(body) = body {
                return Some((*digest, body.request.bytes()));
            }
            queue.waiting.pop_front();
        }
        None
    }
}

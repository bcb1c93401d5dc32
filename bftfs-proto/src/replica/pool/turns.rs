//! Which waiting requests the primary proposes next.
//!
//! Clients take turns. Those whose next request is small have turns of their own, which come first
//! in every other batch. So a small request does not wait for a large one of each other client.

use alloc::vec::Vec;

use bftfs_state::Digest;

use crate::config::{BATCH_REQUESTS_MAX, BULK_BYTES};
use crate::types::ClientId;

use super::{HeldRequest, Pool, Signed};

#[derive(Debug, Default)]
pub(super) struct Turns {
    /// The clients that were served last for a small request and for a large one.
    last: [ClientId; 2],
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
        mut admit: impl FnMut(&Digest, &HeldRequest) -> bool,
    ) -> Vec<Digest> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        let clients = self.waiting_clients();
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
                {
                    if !batch.is_empty() && bytes + size > bytes_max {
                        return batch;
                    }
                    self.queues.get_mut(&client).expect("it has a request").waiting.pop_front();
                    let body = self.bodies.get_mut(&digest).expect("it waits");
                    if !admit(&digest, body) {
                        self.discard(&digest);
                        continue;
                    }
                    body.signed = Signed::Checked;
                    if batch.is_empty() {
                        self.turns.was_large = for_large;
                    }
                    self.turns.last[usize::from(for_large)] = client;
                    batch.push(digest);
                    (bytes, taken) = (bytes + size, taken + 1);
                }
            }
        }
        batch
    }

    /// The clients whose next request is large, or else small.
    fn clients_in_turn(&mut self, for_large: bool) -> Vec<ClientId> {
        let last = self.turns.last[usize::from(for_large)];
        let waiting = self.queues.iter().filter(|(_, queue)| queue.count > 0);
        let mut clients: Vec<ClientId> = waiting.map(|(id, _)| *id).collect();
        clients.sort_by_key(|id| *id <= last);
        clients
            .retain(|id| self.peek(*id).is_some_and(|(_, size)| (size > BULK_BYTES) == for_large));
        clients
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

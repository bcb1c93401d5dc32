//! Lies of the replica that sends a full answer. Its digests are right and prompt.

use bftfs_proto::config::BULK_BYTES;
use bftfs_proto::message::{Answer, Message, Reply};
use bftfs_proto::types::{Mono, Principal};

use crate::environment::Environment;
use crate::{Lie, Outgoing};

/// The time that [`Trickle`] takes for a byte, in nanoseconds.
const BYTE_NANOS: u64 = 1000;
/// The most that an answer waits for earlier ones, in nanoseconds.
const QUEUE_NANOS_MAX: u64 = 30_000_000_000;

/// Delays full answers as a link of 1 MB/s would. Small ones overtake bulk.
#[derive(Debug, Default)]
pub(crate) struct Trickle {
    busy_until: Mono,
}

impl Lie for Trickle {
    fn send(&mut self, env: &mut Environment, to: Principal, message: Message) -> Vec<Outgoing> {
        let mut delay_nanos = 0;
        if let Message::Reply(Reply { answer: Some(answer), .. }) = &message {
            delay_nanos = answer.bytes() as u64 * BYTE_NANOS;
            if answer.bytes() > BULK_BYTES {
                let now = env.now.mono;
                delay_nanos += self.busy_until.0.saturating_sub(now.0).min(QUEUE_NANOS_MAX);
                self.busy_until = now.after(delay_nanos);
            }
        }
        vec![Outgoing { delay_nanos, ..Outgoing::now(to, message) }]
    }
}

/// Changes one bit of each result.
#[derive(Debug)]
pub(crate) struct WrongBytes;

impl Lie for WrongBytes {
    fn send(
        &mut self,
        env: &mut Environment,
        to: Principal,
        mut message: Message,
    ) -> Vec<Outgoing> {
        if let Message::Reply(Reply { answer: Some(answer), .. }) = &mut message
            && let Answer::Result(result) | Answer::Read(result, ..) = answer
            && !result.is_empty()
        {
            let mut bytes = result.to_bytes().to_vec();
            bytes[env.rng.usize(..result.len())] ^= 1;
            *result = bytes.into();
        }
        vec![Outgoing::now(to, message)]
    }
}

//! Lies against the fast path, where a client waits for the answers of all replicas.

use bftfs_proto::config::{FAST_AFTER_BATCHES, FAST_FORGIVEN_BATCHES, LAST_ANSWER_NANOS};
use bftfs_proto::message::{Basis, Message, Phase};
use bftfs_proto::types::{Principal, View};

use crate::environment::Environment;
use crate::{Lie, Outgoing};

/// Votes in time, and answers clients shortly before they give up.
#[derive(Debug)]
pub(crate) struct Linger;

impl Lie for Linger {
    fn send(&mut self, _: &mut Environment, to: Principal, message: Message) -> Vec<Outgoing> {
        let is_answer = matches!(message, Message::Reply(_));
        // The timers of real processes add up to two milliseconds.
        let delay_nanos = if is_answer { LAST_ANSWER_NANOS / 5 * 3 } else { 0 };
        vec![Outgoing { delay_nanos, ..Outgoing::now(to, message) }]
    }
}

/// Withholds one answer whenever the last one that it withheld is forgiven.
#[derive(Debug, Default)]
pub(crate) struct Fickle {
    /// Answers until then.
    good: u32,
}

impl Lie for Fickle {
    fn send(&mut self, _: &mut Environment, to: Principal, message: Message) -> Vec<Outgoing> {
        if matches!(message, Message::Reply(_)) {
            let good = self.good.checked_sub(1);
            self.good = good.unwrap_or(3 * FAST_AFTER_BATCHES + FAST_FORGIVEN_BATCHES);
            if good.is_none() {
                return Vec::new();
            }
        }
        vec![Outgoing::now(to, message)]
    }
}

/// Sends nothing to clients for a second, then nothing to replicas, and so on.
#[derive(Debug)]
pub(crate) struct OneSided;

impl Lie for OneSided {
    fn send(&mut self, env: &mut Environment, to: Principal, message: Message) -> Vec<Outgoing> {
        let shuns_clients = (env.now.mono.0 / 1_000_000_000).is_multiple_of(2);
        let is_shunned = matches!(to, Principal::Client(_)) == shuns_clients;
        if is_shunned { Vec::new() } else { vec![Outgoing::now(to, message)] }
    }
}

/// Gives right answers, but names another phase, an old view, or the history of another answer.
#[derive(Debug, Default)]
pub(crate) struct FalseBasis {
    last: Option<Basis>,
}

impl Lie for FalseBasis {
    fn send(
        &mut self,
        env: &mut Environment,
        to: Principal,
        mut message: Message,
    ) -> Vec<Outgoing> {
        if let Message::Reply(reply) = &mut message {
            let last = self.last.replace(reply.basis).filter(|_| env.once_in(2));
            let view = View(env.view.0.saturating_sub(env.rng.u64(0..2)));
            let phases = [Phase::Accepted(view), Phase::Prepared(view), Phase::Decided];
            let phase = phases[env.rng.usize(..phases.len())];
            reply.basis = Basis { phase, ..last.unwrap_or(reply.basis) };
        }
        vec![Outgoing::now(to, message)]
    }
}

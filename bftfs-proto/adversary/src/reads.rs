//! Lies to clients: wrong and outdated replies to fast reads.

use std::collections::{BTreeMap, VecDeque};

use bftfs_proto::message::{Answer, Basis, Lease, Message, Promise, Reply, Tag};
use bftfs_proto::types::{Object, Principal, Wall};
use bytes::Bytes;

use crate::environment::Environment;
use crate::{Lie, Outgoing, Payload};

/// Past answers that are kept for one operation.
const PAST_ANSWERS: usize = 3;
/// Reads and operations that are remembered.
const REMEMBERED_MAX: usize = 1024;

/// The operation of each fast read, and past answers to it.
#[derive(Debug, Default)]
struct Memory {
    asked: BTreeMap<(Principal, Tag), Bytes>,
    past: BTreeMap<Bytes, Vec<Answer>>,
}

impl Memory {
    fn receive(&mut self, from: Principal, message: &Message) {
        if let Message::Read(read) = message {
            let tag = Tag::Read(read.session, read.number);
            self.asked.insert((from, tag), read.operation.clone());
            while self.asked.len() > REMEMBERED_MAX {
                self.asked.pop_first();
            }
        }
    }

    /// Returns the latest answers to the same operation, the oldest first and `now` last.
    fn answers(&mut self, to: Principal, tag: Tag, now: Answer) -> Vec<Answer> {
        let Some(operation) = self.asked.remove(&(to, tag)) else { return vec![now] };
        if self.past.len() > REMEMBERED_MAX {
            self.past.pop_first();
        }
        let past = self.past.entry(operation).or_default();
        if past.last() != Some(&now) {
            past.push(now);
        }
        if past.len() > PAST_ANSWERS {
            past.remove(0);
        }
        past.clone()
    }
}

/// Answers a fast read with an outdated result, sometimes with nonsense. Ordered requests get no
/// reply, so that clients depend on the other replicas.
#[derive(Debug, Default)]
pub(crate) struct WrongReads(Memory);

impl Lie for WrongReads {
    fn receive(&mut self, _: &mut Environment, from: Principal, message: &Message) -> bool {
        self.0.receive(from, message);
        true
    }

    fn send(&mut self, env: &mut Environment, to: Principal, message: Message) -> Vec<Outgoing> {
        let message = match message {
            Message::Reply(Reply { tag: Tag::Ordered(..), .. }) => return Vec::new(),
            Message::Reply(Reply { tag, basis, answer: Some(answer), .. })
                if matches!(tag, Tag::Read(..)) =>
            {
                let nonsense = Answer::Read(vec![1, 0].into(), Wall(0), Vec::new());
                let stale = self.0.answers(to, tag, answer).remove(0);
                let answer = if env.once_in(8) { nonsense } else { stale };
                reply(env, tag, basis, answer)
            }
            other => other,
        };
        vec![Outgoing::now(to, message)]
    }
}

fn reply(env: &Environment, tag: Tag, basis: Basis, answer: Answer) -> Message {
    let (digest, size) = (answer.digest(&env.cluster.id), answer.size());
    let promise = Promise::default();
    Message::Reply(Reply { tag, basis, digest, answer: Some(answer), size, promise })
}

/// Distinct answers from which [`AnyAnswer`] chooses.
const ANSWERS: usize = 4;
/// Maximum delay of a vote, in nanoseconds.
const VOTE_NANOS_MAX: u64 = 60_000_000;

/// Answers each fast read with any of its latest answers, regardless of the operation. If two
/// correct replicas give equal answers in different states, this is often the missing third one.
///
/// To get the other replicas into different states, it delays its votes to half of them.
#[derive(Debug, Default)]
pub(crate) struct AnyAnswer(VecDeque<Answer>);

impl Lie for AnyAnswer {
    fn send(&mut self, env: &mut Environment, to: Principal, message: Message) -> Vec<Outgoing> {
        let second_half = matches!(to, Principal::Replica(id) if env.in_second_half(id));
        match message {
            Message::Reply(Reply {
                tag: tag @ Tag::Read(..), basis, answer: Some(answer), ..
            }) => {
                if !self.0.contains(&answer) {
                    self.0.push_back(answer);
                    self.0.drain(..self.0.len().saturating_sub(ANSWERS));
                }
                let any = self.0[env.rng.usize(..self.0.len())].clone();
                vec![Outgoing::now(to, reply(env, tag, basis, any))]
            }
            Message::Prepare(_) | Message::Commit(_) if second_half => {
                let delay_nanos = env.rng.u64(0..VOTE_NANOS_MAX);
                vec![Outgoing { to, delay_nanos, payload: Payload::Message(message) }]
            }
            other => vec![Outgoing::now(to, other)],
        }
    }
}

/// Promises whatever clients cache and recalls nothing. Its inner replica knows of no lease, so its
/// answers never wait.
#[derive(Debug, Default)]
pub(crate) struct EmptyPromises(Vec<Outgoing>);

impl Lie for EmptyPromises {
    fn receive(&mut self, _: &mut Environment, from: Principal, message: &Message) -> bool {
        let Message::Renew(session, Lease { asked, .. }) = message else { return true };
        let lease = Lease { number: 1, asked: *asked };
        self.0.push(Outgoing::now(from, Message::Renewed(*session, lease)));
        false
    }

    fn send(&mut self, _: &mut Environment, to: Principal, mut message: Message) -> Vec<Outgoing> {
        if let Message::Reply(reply) = &mut message {
            let known = vec![Object(0)];
            reply.promise = Promise { lease: 1, number: u64::MAX, changed: Vec::new(), known };
        }
        let leases = self.0.drain(..);
        leases.chain([Outgoing::now(to, message)]).collect()
    }

    fn tick(&mut self, _: &mut Environment) -> Vec<Outgoing> {
        std::mem::take(&mut self.0)
    }
}

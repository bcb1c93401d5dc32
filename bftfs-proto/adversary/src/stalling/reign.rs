//! The proposals of a primary that serves late. Its inner replica knows nothing of them, and learns
//! the decisions from the backups.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bftfs_proto::Digest;
use bftfs_proto::config::{BATCH_REQUESTS_MAX, WINDOW_SLOTS};
use bftfs_proto::message::{Batch, Data, Message, PrePrepare, Request, Status, Vote};
use bftfs_proto::types::{Mono, Principal, Seq, View, Wall};

use crate::Outgoing;
use crate::environment::Environment;

use super::foresight::Foresight;
use super::{MILLI, Moves, OwnRequests, SECOND};

/// The time between two ticks. What is due before the next one is sent with a delay.
const TICK_NANOS: u64 = 50 * MILLI;
/// Proposals follow the NEW-VIEW by so long, lest they overtake it.
const NEW_VIEW_NANOS: u64 = 10 * MILLI;
/// The time that is saved up exceeds that of a session by so much.
const SURPLUS_SECONDS: u64 = 5;
/// The requests that are remembered, so that their copies are not proposed.
const KNOWN_MAX: usize = 1 << 16;

/// What comes late, and so delays a request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Trick {
    /// Its proposal.
    Proposal,
    /// The proposal for the number before it.
    Gap,
    /// A request of the primary's own, which the batch before it names.
    Body,
    /// First its proposal, and then such a request.
    ProposalAndBody,
}

impl Trick {
    pub(super) const ALL: [Self; 4] =
        [Self::Proposal, Self::Gap, Self::Body, Self::ProposalAndBody];
}

/// One view of the faulty primary.
#[derive(Debug)]
pub(super) struct Reign {
    pub(super) view: View,
    /// The first number that the inner replica does not propose.
    pub(super) first: Seq,
    /// When the NEW-VIEW is sent.
    pub(super) begins: Mono,
    next: Seq,
    /// The batches with requests of others so far.
    served: u64,
    known: BTreeSet<Digest>,
    /// Requests without a number, with their arrival and size.
    waiting: VecDeque<(Digest, Mono, usize)>,
    /// What the backups will get, and when.
    planned: BTreeMap<Mono, Vec<Message>>,
    /// The backups that have said that the view has begun.
    followers: BTreeSet<Principal>,
    /// The first messages of the view. A backup refuses those that it gets before then.
    early: Vec<Message>,
}

impl Reign {
    pub(super) fn new(view: View, first: Seq, begins: Mono) -> Self {
        let (known, waiting, planned, followers, early) = Default::default();
        Self {
            view,
            first,
            begins,
            next: first,
            served: 0,
            known,
            waiting,
            planned,
            followers,
            early,
        }
    }

    pub(super) fn note(&mut self, env: &Environment, request: &Request) {
        if self.known.len() >= KNOWN_MAX {
            self.known.clear();
        }
        let digest = request.digest(&env.cluster.id);
        if request.client != env.me.as_client() && self.known.insert(digest) {
            self.waiting.push_back((digest, env.now.mono.max(self.begins), request.bytes()));
        }
    }

    pub(super) fn on_status(&mut self, env: &mut Environment, from: Principal, status: &Status) {
        if status.view == self.view && status.active && self.followers.insert(from) {
            self.early.iter().for_each(|message| env.enqueue(from, message.clone()));
        }
    }

    /// Plans the proposals for all requests that wait.
    pub(super) fn serve(&mut self, env: &Environment, own: &mut OwnRequests, moves: Moves) {
        while let Some((arrived, requests)) = self.next_batch(env) {
            let late = arrived.after(moves.delay_nanos);
            self.served += 1;
            let at = match moves.trick {
                _ if self.served % 5 >= moves.late_of_five => arrived,
                Trick::Proposal => late,
                Trick::Gap => {
                    self.propose(env, late, Vec::new());
                    arrived
                }
                Trick::Body => {
                    self.withhold(env, own.next(env), late);
                    arrived
                }
                Trick::ProposalAndBody => {
                    self.withhold(env, own.next(env), late.after(moves.delay_nanos));
                    late
                }
            };
            self.propose(env, at, requests);
        }
    }

    /// Proposes now what idle clients will send while a session lasts. Behind a request that it
    /// withholds for that time follows one empty batch a second. Together they age every session.
    pub(super) fn save_time(&mut self, env: &Environment, own: &mut OwnRequests, of: &Foresight) {
        let (now, seconds) = (env.now.mono, env.cluster.session_nanos / SECOND + SURPLUS_SECONDS);
        let end = now.after(seconds * SECOND);
        for request in of.predict(now, end) {
            let digest = request.digest(&env.cluster.id);
            self.known.insert(digest);
            self.propose(env, now, vec![digest]);
        }
        self.withhold(env, own.next(env), end);
        (1..=seconds).for_each(|k| self.propose(env, now.after(k * SECOND), Vec::new()));
    }

    pub(super) fn take_due(&mut self, env: &Environment, moves: Moves) -> Vec<Outgoing> {
        let (now, mut outgoing) = (env.now.mono, Vec::new());
        for (at, messages) in self.planned.extract_if(..now.after(TICK_NANOS), |_, _| true) {
            let delay_nanos = at.0.saturating_sub(now.0);
            for message in messages {
                let copy = |to| Outgoing { delay_nanos, ..Outgoing::now(to, message.clone()) };
                outgoing.extend(env.peers().skip(usize::from(moves.leaves_out)).map(copy));
                self.early.extend((self.early.len() < WINDOW_SLOTS).then_some(message));
            }
        }
        outgoing
    }

    /// The requests that fit into one batch, and when the first of them arrived.
    fn next_batch(&mut self, env: &Environment) -> Option<(Mono, Vec<Digest>)> {
        let (first, arrived, mut bytes) = self.waiting.pop_front()?;
        let mut requests = vec![first];
        while let Some(&(digest, _, more)) = self.waiting.front()
            && bytes + more <= env.cluster.batch_bytes
            && requests.len() < BATCH_REQUESTS_MAX
        {
            self.waiting.pop_front();
            requests.push(digest);
            bytes += more;
        }
        Some((arrived, requests))
    }

    /// Plans the proposal for the next number, and both votes for it.
    fn propose(&mut self, env: &Environment, at: Mono, requests: Vec<Digest>) {
        let at = at.max(env.now.mono).max(self.begins.after(NEW_VIEW_NANOS));
        let batch = Batch { requests, time: Wall(env.now.wall.0 + (at.0 - env.now.mono.0)) };
        let vote = Vote { view: self.view, seq: self.next, digest: batch.digest(&env.cluster.id) };
        let proposal = PrePrepare { view: self.view, seq: self.next, batch, fast: false };
        self.next = self.next.next();
        let planned = self.planned.entry(at).or_default();
        planned.push(Message::PrePrepare(proposal));
        planned.push(Message::Prepare(vec![vote]));
        planned.push(Message::Commit(vec![vote]));
    }

    /// Proposes a request at once, and shows it later.
    fn withhold(&mut self, env: &Environment, request: Request, until: Mono) {
        self.propose(env, env.now.mono, vec![request.digest(&env.cluster.id)]);
        self.planned.entry(until).or_default().push(Message::Data(Data::Request(request)));
    }
}

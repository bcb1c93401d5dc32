//! Safety. The judge believes only what programs saw and what correct replicas did.

pub(crate) mod names;

use std::collections::{BTreeMap, BTreeSet};

use bftfs_fs::FileSystem;
use bftfs_proto::Digest;
use bftfs_proto::engine::To;
use bftfs_proto::evidence::Evidence;
use bftfs_proto::message::{Answer, Message, Phase, Reply, Tag, Vote};
use bftfs_proto::replica::Replica;
use bftfs_proto::service::{Context, Service};
use bftfs_proto::types::{ClientId, Principal, ReplicaId, Seq, View};
use bytes::Bytes;

use crate::liar::heard::Heard;
use crate::run::ACCOMPLICE;

use names::Names;

#[derive(Debug, Default)]
pub(crate) struct Judge {
    /// The first rule that was broken: its name, a colon, and what happened.
    pub(crate) violation: Option<String>,
    pub(crate) names: Names,
    /// The batch of each number, and a view in or before which it was decided.
    decided: BTreeMap<Seq, (Digest, View)>,
    /// The requests in those batches.
    ordered: BTreeSet<(ClientId, Tag)>,
    /// Requests in the name of a mount that it has not made.
    forged: BTreeSet<(ClientId, Tag)>,
    states: BTreeMap<Seq, Digest>,
    votes: BTreeMap<(usize, View, Seq), Digest>,
    /// The results of a read in a machine's decided state, each time it was asked. `None` if it had
    /// no other state.
    readings: BTreeMap<(usize, Tag), Vec<Option<Bytes>>>,
}

impl Judge {
    pub(crate) fn fail(&mut self, why: String) {
        self.violation.get_or_insert(why);
    }

    pub(crate) fn batches(&self) -> usize {
        self.decided.len()
    }

    /// Whether this request is in a batch that was decided.
    pub(crate) fn is_ordered(&self, client: ClientId, tag: Tag) -> bool {
        self.ordered.contains(&(client, tag))
    }

    pub(crate) fn note_forgery(&mut self, client: ClientId, tag: Tag) {
        self.forged.insert((client, tag));
    }

    /// A correct machine has executed a decided batch. None is in a later view than this one.
    pub(crate) fn on_decision(&mut self, at: usize, decision: (View, Seq, Digest), heard: &Heard) {
        let (view, seq, digest) = decision;
        match self.decided.get(&seq) {
            Some((first, _)) if *first == digest => {}
            Some(_) => self.fail(format!("agreement: machine {at} decides {seq:?} otherwise")),
            None => {
                self.decided.insert(seq, (digest, view));
                self.ordered.extend(heard.names_in(&digest));
                if heard.names_in(&digest).any(|request| self.forged.contains(&request)) {
                    self.fail(format!("validity: machine {at} executes a forgery in {seq:?}"));
                }
            }
        }
    }

    pub(crate) fn on_accusation(
        &mut self,
        at: usize,
        whom: Principal,
        evidence: &Evidence,
        liar: Option<ReplicaId>,
    ) {
        let is_just = match whom {
            Principal::Replica(id) => Some(id) == liar,
            Principal::Client(id) => id == ACCOMPLICE || id.as_replica() == liar,
        };
        if !is_just {
            self.fail(format!("accusation: machine {at} accuses {whom} ({})", evidence.name()));
        }
    }

    /// A correct machine is about to handle a message.
    pub(crate) fn on_input(
        &mut self,
        at: usize,
        replica: &Replica<FileSystem>,
        service: &FileSystem,
        from: Principal,
        message: &Message,
    ) {
        let (Principal::Client(client), Message::Read(read)) = (from, message) else { return };
        let (session, time, seq) = (read.session, replica.time(), replica.executed());
        let reading = (replica.reached() > seq).then(|| {
            let context = Context { client, session, time, seq };
            let reading = service.query(replica.tree(), &context, &read.operation);
            reading.map(|reading| reading.result.to_bytes()).unwrap_or_default()
        });
        self.readings.entry((at, Tag::Read(session, read.number))).or_default().push(reading);
    }

    /// A correct machine sends a message.
    pub(crate) fn on_output(
        &mut self,
        at: usize,
        replica: &Replica<FileSystem>,
        to: To,
        message: &Message,
    ) {
        match (message, to) {
            (Message::Prepare(votes), _) => votes.iter().for_each(|vote| self.on_vote(at, vote)),
            (Message::Checkpoint(claim), _) => {
                let first = *self.states.entry(claim.seq).or_insert(claim.state);
                if first != claim.state {
                    self.fail(format!("agreement: machine {at} has another state: {claim:?}"));
                }
            }
            (Message::Reply(reply), To::One(Principal::Client(client)))
                if reply.basis.phase == Phase::Decided
                    && !self.is_decided(at, replica, client, reply) =>
            {
                self.fail(format!("reply: machine {at} calls decided what is not: {reply:?}"));
            }
            _ => {}
        }
    }

    /// The two rules on which the agreement rests.
    fn on_vote(&mut self, at: usize, vote @ &Vote { view, seq, digest }: &Vote) {
        if *self.votes.entry((at, view, seq)).or_insert(digest) != digest {
            self.fail(format!("vote: machine {at} changes its vote to {vote:?}"));
        }
        if self.decided.get(&seq).is_some_and(|(first, by)| view > *by && *first != digest) {
            self.fail(format!("vote: machine {at} votes against an earlier decision: {vote:?}"));
        }
    }

    fn is_decided(&self, at: usize, of: &Replica<FileSystem>, to: ClientId, reply: &Reply) -> bool {
        match &reply.answer {
            Some(Answer::Read(result, ..)) => {
                let mut readings = self.readings.get(&(at, reply.tag)).into_iter().flatten();
                readings.any(|reading| reading.as_ref().is_none_or(|of| *of == result.to_bytes()))
            }
            Some(Answer::Opened(session)) => session.0 <= of.sessions_opened(),
            Some(Answer::Result(_) | Answer::Closed) => self.is_ordered(to, reply.tag),
            _ => true,
        }
    }
}

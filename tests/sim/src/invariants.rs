//! Properties that must hold after every step, one function each. The numbers are those of
//! `CONTRIBUTING.md`. Each function returns the violation that it finds.
//!
//! Only correct replicas are judged: the claims of a Byzantine one prove nothing.
//!
//! A broken rule rarely leads to a wrong answer, because that takes a quorum of replies and an
//! exact schedule. So I2, I8, I9, I26, I30 and I31 judge the messages of each replica, whether or
//! not a client was misled.

mod answers;
mod bounds;
mod choices;
mod epochs;
mod leases;
mod lineage;
mod replies;
mod views;
mod votes;
mod vouching;
mod work;

use std::collections::{BTreeMap, BTreeSet};

use bftfs_proto::Digest;
use bftfs_proto::config::Cluster;
use bftfs_proto::message::{Batch, Body, Request};
use bftfs_proto::replica::Fault;
use bftfs_proto::types::{ReplicaId, Seq, SessionId};

use answers::Beliefs;
use choices::Testimony;
use epochs::Epochs;
use leases::Leases;
use lineage::Lineage;
use replies::Replies;
pub(crate) use replies::Said;
use views::Views;
use votes::Votes;
use vouching::Answered;
use work::Works;

/// A description of a violated invariant.
pub type Violation = String;

/// The observed actions of all correct replicas.
#[derive(Debug)]
pub struct RunHistory {
    decided: BTreeMap<Seq, Digest>,
    /// When each sequence number was first observed as decided.
    times: BTreeMap<Seq, u64>,
    states: BTreeMap<Seq, Digest>,
    executed: BTreeMap<ReplicaId, Seq>,
    /// Sequence numbers that any correct replica prepared or decided.
    passed: BTreeSet<Seq>,
    /// The highest one that any correct replica executed.
    reached: Seq,
    /// The digests of all requests that clients sent, with their sessions.
    issued: BTreeMap<Digest, Option<SessionId>>,
    /// The requests of all batches that any correct replica accepted.
    batches: BTreeMap<Digest, Vec<Digest>>,
    /// The most by which one of them was dated back when it was first accepted, in nanoseconds.
    dated_back: u64,
    votes: Votes,
    views: Views,
    testimony: Testimony,
    beliefs: Beliefs,
    replies: Replies,
    lineage: Lineage,
    answered: Answered,
    leases: Leases,
    works: Works,
    epochs: Epochs,
}

impl RunHistory {
    /// The history of a cluster of which `liars` replicas are not correct, and all have `fault`.
    #[must_use]
    pub fn new(cluster: &Cluster, liars: usize, fault: Option<Fault>) -> Self {
        let null = Batch::null();
        Self {
            decided: BTreeMap::new(),
            times: BTreeMap::new(),
            states: BTreeMap::new(),
            executed: BTreeMap::new(),
            passed: BTreeSet::new(),
            reached: Seq(0),
            issued: BTreeMap::new(),
            batches: [(null.digest(&cluster.id), null.requests)].into(),
            dated_back: 0,
            votes: Votes::new(cluster),
            views: Views::new(cluster, liars),
            testimony: Testimony::new(cluster, liars, fault),
            beliefs: Beliefs::default(),
            replies: Replies::default(),
            lineage: Lineage::default(),
            answered: Answered::default(),
            leases: Leases::new(cluster.lease_nanos),
            works: Works::default(),
            epochs: Epochs::default(),
        }
    }

    /// A client sent this request.
    pub fn issued(&mut self, digest: Digest, request: &Request) {
        self.issued.insert(digest, request.tag().session());
        if let Body::Close(session, ..) = request.body {
            self.leases.close(session);
        }
    }

    /// A correct replica accepted this batch.
    pub fn accepted(&mut self, batch: Digest, requests: &[Digest]) {
        self.batches.entry(batch).or_insert_with(|| requests.to_vec());
    }

    /// A correct replica prepared or decided this sequence number.
    pub fn passed(&mut self, seq: Seq) {
        self.passed.insert(seq);
    }

    /// A correct replica has executed everything up to this sequence number.
    pub fn reached(&mut self, seq: Seq) {
        self.reached = self.reached.max(seq);
    }

    /// I1 (agreement, OSDI'99 section 4.5.1): no two replicas decide differently for one sequence
    /// number.
    ///
    /// # Errors
    /// The violation.
    pub fn agreement(
        &mut self,
        id: ReplicaId,
        seq: Seq,
        digest: Digest,
        now: u64,
    ) -> Result<(), Violation> {
        self.times.entry(seq).or_insert(now);
        let first = *self.decided.entry(seq).or_insert(digest);
        if first == digest {
            self.validity(seq, &digest)
        } else {
            Err(format!("I1: {id:?} decided {digest:?} for {seq:?}, another {first:?}"))
        }
    }

    /// Returns the decision for a sequence number, if a replica was observed to execute it.
    #[must_use]
    pub fn decided(&self, seq: Seq) -> Option<Digest> {
        self.decided.get(&seq).copied()
    }

    /// Returns when a replica was first observed to execute it, or else the next one, in
    /// nanoseconds of virtual time.
    #[must_use]
    pub fn decided_at(&self, seq: Seq) -> Option<u64> {
        self.times.range(seq..).next().map(|(_, at)| *at)
    }

    /// Returns the last sequence number that any correct replica decided.
    #[must_use]
    pub fn last(&self) -> Seq {
        self.decided.last_key_value().map_or(Seq(0), |(seq, _)| *seq)
    }

    /// I4 (validity, section 4.1): every executed request was sent by the client that it names. The
    /// workload checks that nothing is executed twice.
    fn validity(&self, seq: Seq, digest: &Digest) -> Result<(), Violation> {
        let Some(requests) = self.batches.get(digest) else {
            return Err(format!(
                "I4: {seq:?} is decided as {digest:?}, which no correct replica accepted"
            ));
        };
        match requests.iter().find(|request| !self.issued.contains_key(*request)) {
            Some(request) => Err(format!("I4: {seq:?} holds {request:?}, which no client sent")),
            None => Ok(()),
        }
    }

    /// I5 (total order, section 4.2): a replica executes in order and undoes nothing while it is
    /// up. With `restarted`, its previous run does not count.
    ///
    /// # Errors
    /// The violation.
    pub fn order(&mut self, id: ReplicaId, seq: Seq, restarted: bool) -> Result<(), Violation> {
        match self.executed.insert(id, seq) {
            Some(last) if last > seq && !restarted => {
                Err(format!("I5: {id:?} had executed {last:?} and now {seq:?}"))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// I7 (section 4.3): equal sequence numbers imply equal states, and the digest of the state
    /// matches its content.
    ///
    /// # Errors
    /// The violation.
    pub fn equal_states(
        &mut self,
        id: ReplicaId,
        seq: Seq,
        digest: Digest,
    ) -> Result<(), Violation> {
        let first = *self.states.entry(seq).or_insert(digest);
        if first == digest {
            Ok(())
        } else {
            Err(format!("I7: {id:?} has state {digest:?} at {seq:?}, another {first:?}"))
        }
    }
}

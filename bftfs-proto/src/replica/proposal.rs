//! The primary proposes batches (OSDI'99 section 4.2).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bftfs_state::Digest;

use crate::config::PIPELINE_BATCHES;
use crate::engine::Record;
use crate::message::{Batch, Data, Message, PrePrepare, Request, Tag};
use crate::service::Service;
use crate::types::{ClientId, Lsn, Seq};

use super::Replica;
use super::pool::Signed;

/// The sequence number that the primary assigns next. Only these methods change it.
#[derive(Debug)]
pub(super) struct NextSeq(Seq);

impl NextSeq {
    /// The number after the last executed one.
    pub(super) fn after(executed: Seq) -> Self {
        Self(executed.next())
    }

    pub(super) fn get(&self) -> Seq {
        self.0
    }

    fn take(&mut self) -> Seq {
        let seq = self.0;
        self.0 = seq.next();
        seq
    }

    /// Skips the numbers up to `seq`, which are in use.
    pub(super) fn skip(&mut self, seq: Seq) {
        self.0 = self.0.max(seq.next());
    }

    /// Begins a view in which `last` is the highest number in use. Numbers above it that earlier
    /// views assigned are free again.
    pub(super) fn begin_view(&mut self, last: Seq) {
        self.0 = last.next();
    }
}

impl<S: Service> Replica<S> {
    /// Proposes batches while the pipeline has room. Requests that arrive in the meantime are
    /// collected for the next batch, so batches grow with the load and no timer is needed.
    pub(super) fn propose(&mut self) {
        // Until a new key is decided, nobody can tell which requests have a valid signature.
        if !self.may_propose() || self.undecided.changes_keys() {
            return;
        }
        let last = self.last_to_propose();
        while self.pipeline.next_seq.get() <= last {
            let trusting = self.faults.proposes_unsigned();
            let patient = self.faults.checks_all_of_forgers();
            let mut flight = self.pool.in_flight(self.unprepared());
            let (cluster, state, signatures) = (&self.cluster, &self.state, &mut self.signatures);
            let mut forgers: BTreeMap<ClientId, Tag> = BTreeMap::new();
            let requests =
                self.pool.next_batch(cluster.batch_bytes, &mut flight, |digest, body| {
                    let request = &body.request;
                    if state.is_done(request) {
                        return false;
                    }
                    // After one invalid signature of a client, its others are not checked.
                    let known = !patient && forgers.contains_key(&request.client);
                    let good = body.is_checked()
                        || trusting
                        || (!known && signatures.is_signed(cluster, digest, request));
                    if !good && body.signed == Signed::Claimed {
                        forgers.entry(request.client).or_insert_with(|| request.tag());
                    }
                    good
                });
            for (client, tag) in forgers {
                let (pool, outputs) = (&mut self.pool, &mut self.outputs);
                self.offences.reject_forger(client, tag, pool, outputs, self.faults);
            }
            if requests.is_empty() {
                return;
            }
            // A replica waits for the decision, and must not drive the primary ahead of the others.
            let fast =
                requests.len() == 1 && self.may_hurry() && self.of_replicas(&requests).is_empty();
            // If a client misses a reply to a large request, it repeats that behind all its others.
            let fast = fast && self.pool.bytes_of(&requests) <= self.cluster.bulk_bytes;
            // On the fast path, the votes that end the use of credit come late.
            let fast = fast && self.pool.has_credit(&flight, &requests[0]);
            self.propose_batch(requests, fast);
        }
    }

    /// The requests that were proposed in this view, and that a quorum is not known to have.
    fn unprepared(&self) -> impl Iterator<Item = &Digest> {
        let open = self.log.iter().rev().take_while(|(seq, _)| *seq > self.settled());
        let open = open.filter(|(_, slot)| slot.prepared.is_none() && slot.decided.is_none());
        let open = open.filter_map(|(_, slot)| slot.accepted.as_ref());
        open.filter(|it| it.view == self.view).flat_map(|it| &it.batch.requests)
    }

    /// Whether a single request may take the fast path: all replicas take part, and at most one
    /// batch is in flight, so that batches grow with the load. A client that waits for each answer
    /// may have the last one before this replica has executed it.
    fn may_hurry(&self) -> bool {
        self.fast_path.is_open() && self.pipeline.next_seq.get().0 <= self.state.executed().0 + 2
    }

    fn last_to_propose(&mut self) -> Seq {
        let last = Seq(self.state.executed().0 + PIPELINE_BATCHES).min(self.log.high());
        let end = self.membership().last_of_epoch().filter(|_| !self.faults.ignores_end_of_epoch());
        end.map_or(last, |end| last.min(end))
    }

    fn may_propose(&self) -> bool {
        self.leads() && !self.lag.is_transferring()
    }

    /// Proposes a batch at once, while the journal is written. The proposal is no vote: this
    /// replica votes like the others, once the batch is durable.
    fn propose_batch(&mut self, requests: Vec<Digest>, fast: bool) {
        let batch = Batch { requests, time: self.now.wall };
        let (view, seq) = (self.view, self.pipeline.next_seq.take());
        let after = self.name_view();
        let message = Message::PrePrepare(PrePrepare { view, seq, batch: batch.clone(), fast });
        self.broadcast_after(after, message);
        // Backups lack the requests of replicas, and the pause before a fetch holds up all others.
        for request in self.of_replicas(&batch.requests) {
            self.broadcast_after(after, Message::Data(Data::Request(request)));
        }
        self.accept(seq, batch, fast);
    }

    /// Copies of those of these requests whose client is a replica.
    fn of_replicas(&self, requests: &[Digest]) -> Vec<Request> {
        let all = requests.iter().filter_map(|digest| Some(&self.pool.get(digest)?.request));
        all.filter(|request| request.client.as_replica().is_some()).cloned().collect()
    }

    /// Returns the record after which this replica may propose: one that names its view. If it
    /// finds that after a restart, it proposes nothing more in that view.
    fn name_view(&mut self) -> Lsn {
        if let Some(named) = self.views.named {
            return named;
        }
        if self.cluster.n() > 1 {
            self.outputs.append(Record::View(self.view));
        }
        *self.views.named.insert(self.outputs.appended())
    }

    /// Called once in a STATUS period: proposes empty batches while another replica needs them to
    /// recover without its state, or new members wait for a stable checkpoint. A replica cannot ask
    /// for more than the windows that it missed.
    pub(super) fn propose_empty_batches(&mut self) {
        let low = self.log.low();
        let near = Seq(low.0 + 2 * self.cluster.window);
        let awaited = self.peers.recovering().any(|(_, _, (seq, _))| low < seq && seq <= near);
        if !(awaited || self.membership().last_of_epoch().is_some()) || !self.may_propose() {
            return;
        }
        // Those who wait come first.
        self.propose();
        let last = self.last_to_propose();
        while self.pipeline.next_seq.get() <= last {
            self.propose_batch(Vec::new(), false);
        }
    }
}

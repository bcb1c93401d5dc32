//! Requests: admission by every replica, proposals by the primary (OSDI'99 sections 4.1, 4.2).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bftfs_state::Digest;

use crate::auth::{PublicKey, Reject, Signature};
use crate::config::{Cluster, PIPELINE_BATCHES};
use crate::engine::{Record, To};
use crate::message::{Basis, Batch, Message, PrePrepare, Request, Tag};
use crate::service::Service;
use crate::types::{ClientId, Lsn, Seq};

use super::Replica;
use super::pool::Signed;
use super::state::{CachedAnswer, RequestState};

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
    /// Accepts a request on its client's own link iff
    /// - the client belongs to the cluster;
    /// - the request was not executed (else the reply is repeated);
    /// - the client is within its quota and has not sent an invalid signature recently.
    ///
    /// The link authenticates the request to this replica. The signature is checked before the
    /// request is proposed, or when it arrives from another replica (`docs/protocol.md`, requests).
    pub(super) fn on_request(&mut self, from: ClientId, request: Request) -> Result<(), Reject> {
        if !self.cluster.clients.contains_key(&from) {
            return Err(Reject::Role);
        }
        if self.answer_if_final(from, &request) {
            return Err(Reject::Stale);
        }
        let digest = request.digest(&self.cluster.id);
        let room = self.pool.has_room(&request) || self.ignores_quota();
        let room = room && !self.is_forger(from);
        if !self.blocked.contains_key(&digest) && !room {
            return Err(Reject::Quota);
        }
        self.add_request(digest, request, Signed::Claimed)?;
        self.forward_at_once(from, &digest);
        self.propose_next = true;
        Ok(())
    }

    /// Replies to a request that need not be ordered any more, because it was executed or is
    /// refused permanently. Returns whether that is the case.
    pub(super) fn answer_if_final(&mut self, from: ClientId, request: &Request) -> bool {
        match self.state.request_state(request) {
            RequestState::Executed(kept) => {
                self.fast_path.miss();
                if !self.answers_only_once() {
                    let digest = request.digest(&self.cluster.id);
                    self.answer_when_decided(from, request.tag(), &digest, kept);
                }
                true
            }
            // No later operation can change that, so the client need not wait for the primary.
            RequestState::Refused(answer)
                if self.state.is_refused_permanently(request, self.settled_state())
                    && !self.blocked.contains_key(&request.digest(&self.cluster.id)) =>
            {
                let answer = CachedAnswer::Whole(answer);
                self.answer_again(from, request.tag(), answer, Basis::DECIDED);
                true
            }
            // On a replica that lags, the number or the session may be valid later.
            RequestState::Fresh | RequestState::Refused(_) => false,
        }
    }

    /// Adds a request to the pool and continues with what waited for it.
    pub(super) fn add_request(
        &mut self,
        digest: Digest,
        request: Request,
        signed: Signed,
    ) -> Result<(), Reject> {
        let executed = self.state.executed();
        self.pool.add(digest, request, signed, self.now.mono, executed)?;
        self.unblock(&digest);
        Ok(())
    }

    /// Proposes batches while the pipeline has room. Requests that arrive in the meantime are
    /// collected for the next batch, so batches grow with the load and no timer is needed.
    pub(super) fn propose(&mut self) {
        if !self.may_propose() {
            return;
        }
        let last = self.last_to_propose();
        while self.next_seq.get() <= last {
            let trusting = self.proposes_unsigned();
            let patient = self.checks_all_of_forgers();
            let (cluster, state, signatures) = (&self.cluster, &self.state, &mut self.signatures);
            let mut forgers: BTreeMap<ClientId, Tag> = BTreeMap::new();
            let requests = self.pool.next_batch(cluster.batch_bytes, |digest, body| {
                let request = &body.request;
                if state.is_done(request) {
                    return false;
                }
                // After one invalid signature of a client, its other signatures are not checked.
                let known = !patient && forgers.contains_key(&request.client);
                let good = body.is_checked()
                    || trusting
                    || (!known && signatures.is_signed(cluster, digest, request));
                if !good && body.signed == Signed::Claimed {
                    forgers.entry(request.client).or_insert_with(|| request.tag());
                }
                good
            });
            forgers.into_iter().for_each(|(client, tag)| self.reject_forger(client, tag));
            if requests.is_empty() {
                return;
            }
            let fast = requests.len() == 1 && self.may_hurry();
            self.propose_batch(requests, fast);
        }
    }

    /// Whether a single request may take the fast path: all replicas take part, and at most one
    /// batch is in flight, so that batches grow with the load. A client that waits for each answer
    /// may have the last one before this replica has executed it.
    fn may_hurry(&self) -> bool {
        self.fast_path.is_open() && self.next_seq.get().0 <= self.state.executed().0 + 2
    }

    fn last_to_propose(&mut self) -> Seq {
        let last = Seq(self.state.executed().0 + PIPELINE_BATCHES).min(self.log.high());
        let end = self.last_of_epoch().filter(|_| !self.ignores_end_of_epoch());
        end.map_or(last, |end| last.min(end))
    }

    fn may_propose(&self) -> bool {
        self.leads() && self.transfer.is_none()
    }

    /// Proposes a batch at once, while the journal is written. The proposal is no vote: this
    /// replica votes like the others, once the batch is durable.
    fn propose_batch(&mut self, requests: Vec<Digest>, fast: bool) {
        let batch = Batch { requests, time: self.now.wall };
        let (view, seq) = (self.view, self.next_seq.take());
        let after = self.name_view();
        let message = Message::PrePrepare(PrePrepare { view, seq, batch: batch.clone(), fast });
        self.send_after(after, To::Replicas, message);
        self.accept(seq, batch, fast);
    }

    /// Returns the record after which this replica may propose: one that names its view. If it
    /// finds that after a restart, it proposes nothing more in that view.
    fn name_view(&mut self) -> Lsn {
        if let Some(named) = self.views.named {
            return named;
        }
        if self.cluster.n() > 1 {
            self.append(Record::View(self.view));
        }
        *self.views.named.insert(self.appended)
    }

    /// Called once in a STATUS period: proposes empty batches while another replica needs them to
    /// recover without its state, or new members wait for a stable checkpoint. A replica cannot ask
    /// for more than the windows that it missed.
    pub(super) fn propose_empty_batches(&mut self) {
        let low = self.log.low();
        let near = Seq(low.0 + 2 * self.cluster.window);
        let awaited = self.peers.recovering().any(|(_, _, (seq, _))| low < seq && seq <= near);
        if !(awaited || self.last_of_epoch().is_some()) || !self.may_propose() {
            return;
        }
        // Those who wait come first.
        self.propose();
        let last = self.last_to_propose();
        while self.next_seq.get() <= last {
            self.propose_batch(Vec::new(), false);
        }
    }
}

/// The last valid signature of each client. Further requests that it covers need not be verified.
#[derive(Debug, Default)]
pub(super) struct Signatures(BTreeMap<ClientId, (PublicKey, Digest, Signature)>);

impl Signatures {
    /// Whether the client signed the request with this digest. A cluster of one needs no
    /// signatures.
    pub(super) fn is_signed(
        &mut self,
        cluster: &Cluster,
        digest: &Digest,
        request: &Request,
    ) -> bool {
        if cluster.n() == 1 {
            return true;
        }
        let Some(key) = cluster.clients.get(&request.client) else { return false };
        let signed = (*key, request.signed_above(&cluster.id, *digest), request.signature);
        if self.0.get(&request.client) == Some(&signed) {
            return true;
        }
        let valid = (cluster.verify)(key, &signed.1, &request.signature).is_ok();
        if valid {
            self.0.insert(request.client, signed);
        }
        valid
    }
}

//! What the liar has heard, and can use.

use std::collections::{BTreeMap, VecDeque};

use bftfs_proto::Digest;
use bftfs_proto::message::{
    Batch, Checkpoint, Data, Message, PrePrepare, Reply, Request, Tag, ViewChange, Vote,
};
use bftfs_proto::types::{ClientId, Seq, View};

/// The messages that are kept to be replayed.
const RECENT_MAX: usize = 16;

/// Each list has the oldest first.
#[derive(Debug, Default)]
pub(crate) struct Heard {
    pub(super) requests: Vec<Request>,
    /// Its own requests that it has proposed and not sent.
    pub(super) secrets: Vec<Request>,
    pub(super) batches: BTreeMap<Digest, Batch>,
    pub(super) proposals: Vec<Vote>,
    /// The last number that was proposed to a correct replica, without a gap, and its view.
    pub(super) top: (View, Seq),
    pub(super) claims: Vec<Checkpoint>,
    pub(super) changes: Vec<ViewChange>,
    pub(super) replies: Vec<Reply>,
    /// Certificates, NEW-VIEWs and changes of the members.
    pub(super) proofs: Vec<Message>,
    pub(super) recent: VecDeque<Message>,
    /// The client and tag of each request by its digest, also of those that were not sent.
    names: BTreeMap<Digest, (ClientId, Tag)>,
}

fn add<T: Clone + PartialEq>(all: &mut Vec<T>, one: &T) -> bool {
    let is_new = !all.iter().rev().any(|other| other == one);
    all.extend(is_new.then(|| one.clone()));
    is_new
}

impl Heard {
    pub(super) fn note(&mut self, cluster: &Digest, message: &Message) {
        match message {
            Message::Request(request) | Message::Data(Data::Request(request)) => {
                let is_new = add(&mut self.requests, request);
                if is_new {
                    self.note_name(cluster, request);
                }
            }
            Message::PrePrepare(PrePrepare { view, seq, batch, .. }) => {
                let digest = batch.digest(cluster);
                add(&mut self.proposals, &Vote { view: *view, seq: *seq, digest });
                self.batches.insert(digest, batch.clone());
            }
            Message::Checkpoint(claim) => _ = add(&mut self.claims, claim),
            Message::ViewChange(change) => _ = add(&mut self.changes, change),
            Message::Reply(reply) => self.replies.push(reply.clone()),
            _ => {}
        }
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(message.clone());
    }

    pub(crate) fn has_secrets(&self) -> bool {
        !self.secrets.is_empty()
    }

    pub(crate) fn has_proofs(&self) -> bool {
        !self.proofs.is_empty()
    }

    /// Returns whether it is new.
    pub(super) fn note_proof(&mut self, proof: &Message) -> bool {
        add(&mut self.proofs, proof)
    }

    pub(crate) fn note_name(&mut self, cluster: &Digest, request: &Request) {
        self.names.insert(request.digest(cluster), (request.client, request.tag()));
    }

    /// A message reaches a correct replica.
    pub(crate) fn note_delivery(&mut self, message: &Message) {
        if let Message::PrePrepare(PrePrepare { view, seq, .. }) = message
            && *view != View(u64::MAX)
            && (*view != self.top.0 || seq.0.checked_sub(1) == Some(self.top.1.0))
        {
            self.top = (*view, *seq);
        }
    }

    /// The clients and tags of the requests in a batch.
    pub(crate) fn names_in(&self, batch: &Digest) -> impl Iterator<Item = (ClientId, Tag)> {
        let requests = self.batches.get(batch).into_iter().flat_map(|batch| &batch.requests);
        requests.filter_map(|request| self.names.get(request).copied())
    }
}

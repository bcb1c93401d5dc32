//! Replies: each is what the batches give that it claims to rest on.

use std::collections::BTreeMap;

use bftfs_proto::Digest;
use bftfs_proto::message::{Answer, Basis, Phase, Read, Tag};
use bftfs_proto::service::Service;
use bftfs_proto::types::{ClientId, ReplicaId, Seq};
use bytes::Bytes;

use crate::order::Replay;

use super::answers::histories;
use super::{RunHistory, Violation};

/// A reply of a correct replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Said {
    pub(crate) client: ClientId,
    pub(crate) tag: Tag,
    pub(crate) basis: Basis,
    pub(crate) digest: Digest,
    /// The last decided batch that the replica had executed.
    pub(crate) executed: Seq,
    /// Up to here, the replica knew all decisions.
    pub(crate) known: Seq,
}

/// The fast reads with one tag, each with the decisions that its replica knew when it arrived.
type Arrivals = Vec<(Bytes, Seq)>;

/// What correct replicas were asked, and said.
#[derive(Debug, Default)]
pub(super) struct Replies {
    reads: BTreeMap<(ReplicaId, ClientId, Tag), Arrivals>,
    said: Vec<(ReplicaId, Said)>,
}

impl RunHistory {
    /// A fast read reaches a correct replica that knows the decisions up to `known`.
    pub(crate) fn asked(&mut self, id: ReplicaId, client: ClientId, read: &Read, known: Seq) {
        let key = (id, client, Tag::Read(read.session, read.number));
        self.replies.reads.entry(key).or_default().push((read.operation.clone(), known));
    }

    pub(crate) fn said(&mut self, id: ReplicaId, said: Said) {
        self.answered.note_decided(id, said.executed);
        self.replies.said.push((id, said));
    }

    /// I24 (section 5.1): a reply that says "decided" is the answer from the batches that its
    /// replica knew to be decided. Any other is the answer from the batches that it names, if those
    /// were decided in the end.
    pub(crate) fn replies_are_true<S: Service>(
        &self,
        cluster: &Digest,
        decided: &[Digest],
        replay: &Replay<S>,
    ) -> Result<(), Violation> {
        let ends: BTreeMap<Digest, Seq> = histories(decided).zip((1..).map(Seq)).collect();
        // These complete nothing: the client has the read ordered. But to an empty read,
        // `NoSession` says that its session has left no record.
        let [not_read, no_session] =
            [Answer::NotRead, Answer::NoSession].map(|it| it.digest(cluster));
        let mut answers = BTreeMap::new();
        for (id, said @ Said { client, tag, basis, digest, known, .. }) in &self.replies.said {
            let named = match basis.phase {
                Phase::Decided if known.0 <= decided.len() as u64 => None,
                Phase::Accepted(_) | Phase::Prepared(_) if ends.contains_key(&basis.history) => {
                    ends.get(&basis.history).copied()
                }
                Phase::Decided | Phase::Accepted(_) | Phase::Prepared(_) => continue,
            };
            let is_true = if let Tag::Read(session, _) = *tag {
                let arrivals = self.replies.reads.get(&(*id, *client, *tag));
                let is_inquiry = arrivals.is_some_and(|all| all.iter().all(|it| it.0.is_empty()));
                *digest == not_read
                    || *digest == no_session && !is_inquiry
                    || arrivals.into_iter().flatten().any(|(operation, known)| {
                        let (seq, reader) = (named.unwrap_or(*known), (*client, session));
                        let answer = answers.entry((seq, reader, operation));
                        *answer.or_insert_with(|| replay.read(seq, reader, operation))
                            == Some(*digest)
                    })
            } else {
                replay.has_answered(named.unwrap_or(*known), *client, *tag, *digest)
            };
            if !is_true {
                let read = self.describe_read(*id, said, decided.len(), replay);
                return Err(format!("I24: the basis of {said:?} of {id:?} gives another{read}"));
            }
        }
        Ok(())
    }

    /// What a fast read asked, and after which batches its answer would have been right.
    fn describe_read<S: Service>(
        &self,
        id: ReplicaId,
        said: &Said,
        batches: usize,
        replay: &Replay<S>,
    ) -> String {
        let arrivals = self.replies.reads.get(&(id, said.client, said.tag));
        let Some((arrivals, session)) = arrivals.zip(said.tag.session()) else {
            return String::new();
        };
        let describe = |(operation, known): &(Bytes, Seq)| {
            let answer = |seq| replay.read(Seq(seq), (said.client, session), operation);
            let right = (0..=batches as u64).filter(|seq| answer(*seq) == Some(said.digest));
            let right: Vec<u64> = right.collect();
            format!("; {operation:?} came after {known:?}, and has that answer after {right:?}")
        };
        arrivals.iter().map(describe).collect()
    }
}

//! Records the agreement while somebody watches.
//!
//! Messages are recorded by their receiver, since a faulty sender would not tell what it has sent.
//! The watcher fetches the events. If it is too slow, the oldest are forgotten.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bftfs_fs::Call;
use bftfs_ops::trace::{Answered, Party, TraceEvent, TraceEvents, Traced, TracedBatch, TracedCall};
use bftfs_proto::Digest;
use bftfs_proto::engine::To;
use bftfs_proto::message::{
    Batch, Body, Checkpoint, Data, Message, NewView, Phase, Request, Tag, Vote,
};
use bftfs_proto::types::{Principal, ReplicaId, Seq, View};
use bytes::Bytes;

use crate::ops::view_name;

/// Maximum number of events that are kept.
const EVENTS_MAX: usize = 8192;
/// Recording ends when nobody has asked for so long.
const UNWATCHED: Duration = Duration::from_secs(5);

/// The latest events of a replica. It has none of these while nobody watches.
#[derive(Debug)]
pub(crate) struct Tracer {
    me: ReplicaId,
    cluster: Digest,
    events: VecDeque<TraceEvent>,
    complete_after: u64,
    asked: Instant,
    stable: Seq,
    /// The last view whose primary each replica suspected. It says so in every STATUS.
    suspected: BTreeMap<Principal, View>,
}

impl Tracer {
    /// Begins to record replica `me`, which has this stable checkpoint.
    pub(crate) fn new(me: ReplicaId, cluster: Digest, stable: Seq) -> Self {
        let (events, suspected) = Default::default();
        let (complete_after, asked) = (now(), Instant::now());
        Self { me, cluster, events, complete_after, asked, stable, suspected }
    }

    /// The events after this time.
    pub(crate) fn fetch(&mut self, after: u64) -> TraceEvents {
        self.asked = Instant::now();
        let first = self.events.partition_point(|event| event.at <= after);
        let events = self.events.range(first..).cloned().collect();
        TraceEvents { complete_after: self.complete_after, events }
    }

    /// Whether the watchers have left.
    pub(crate) fn is_unwatched(&self) -> bool {
        self.asked.elapsed() > UNWATCHED
    }

    /// Records a message, before the core has judged it.
    pub(crate) fn received(&mut self, from: Principal, message: &Message) {
        if from == Principal::Client(self.me.as_client()) {
            return;
        }
        for what in self.describe(from, message) {
            self.record(party(from), Party::Replica(self.me.0), what);
        }
    }

    /// Records a reply, because clients record nothing. And a NEW-VIEW as a change in its sender,
    /// because the first votes of its view can overtake it.
    pub(crate) fn sent(&mut self, to: To, message: &Message) {
        if let (To::Replicas, Message::NewView(_)) = (to, message) {
            self.received(Principal::Replica(self.me), message);
        }
        let (To::One(to), Message::Reply(reply)) = (to, message) else { return };
        let answered = match (reply.tag, reply.basis.phase) {
            (Tag::Read(..), _) => Answered::Unordered,
            (_, Phase::Accepted(_)) => Answered::Accepted,
            (_, Phase::Prepared(_)) => Answered::Prepared,
            (_, Phase::Decided) => Answered::Committed,
        };
        let what = Traced::Reply { tag: format!("{:?}", reply.tag), answered };
        self.record(Party::Replica(self.me.0), party(to), what);
    }

    /// Records the certificate of the stable checkpoint, if that is new.
    pub(crate) fn stable(&mut self, certificate: &[Checkpoint]) {
        let Some(first) = certificate.first().filter(|it| it.seq > self.stable) else { return };
        self.stable = first.seq;
        let signers = sorted(certificate.iter().map(|it| it.replica));
        let me = Party::Replica(self.me.0);
        self.record(
            me,
            me,
            Traced::Stable { seq: first.seq.0, state: short(first.state), signers },
        );
    }

    fn record(&mut self, from: Party, to: Party, what: Traced) {
        let at = now().max(self.events.back().map_or(self.complete_after, |last| last.at) + 1);
        if self.events.len() == EVENTS_MAX
            && let Some(oldest) = self.events.pop_front()
        {
            self.complete_after = oldest.at;
        }
        self.events.push_back(TraceEvent { at, from, to, what });
    }

    fn describe(&mut self, from: Principal, message: &Message) -> Vec<Traced> {
        let one = match message {
            Message::Request(request) => Traced::Request(requested(request)),
            Message::Data(Data::Request(request)) => Traced::Relay(requested(request)),
            Message::Read(read) => {
                let tag = Tag::Read(read.session, read.number);
                Traced::ReadOnly(call(tag, operation(&read.operation)))
            }
            Message::PrePrepare(proposal) => {
                let digest = proposal.batch.digest(&self.cluster);
                let batch = batch(&Vote { view: proposal.view, seq: proposal.seq, digest });
                Traced::PrePrepare { batch, requests: proposal.batch.requests.len() }
            }
            Message::Prepare(votes) => {
                return votes.iter().map(batch).map(Traced::Prepare).collect();
            }
            Message::Commit(votes) => return votes.iter().map(batch).map(Traced::Commit).collect(),
            Message::Decided(decided) => {
                let one = |&(Seq(seq), digest)| Traced::Decided { seq, digest: short(digest) };
                return decided.batches.iter().map(one).collect();
            }
            // That is how a new replica greets the others.
            Message::Checkpoint(Checkpoint { seq: Seq(0), .. }) => return Vec::new(),
            Message::Checkpoint(it) => Traced::Checkpoint { seq: it.seq.0, state: short(it.state) },
            Message::Status(status)
                if status.suspects
                    && self.suspected.insert(from, status.view) != Some(status.view) =>
            {
                Traced::Suspect { view: view_name(status.view.0) }
            }
            Message::ViewChange(change) => Traced::ViewChange {
                view: view_name(change.view.0),
                stable: change.stable.0,
                prepared: change.prepared.iter().map(|vote| vote.seq.0).collect(),
            },
            Message::NewView(new_view) => begun(new_view, Batch::null().digest(&self.cluster)),
            Message::Status(_)
            | Message::Data(_)
            | Message::Fetch(_)
            | Message::Ask(_)
            | Message::Reply(_)
            | Message::Nudge(..)
            | Message::Offer(..)
            | Message::Offers(_)
            | Message::Want(_)
            | Message::Lacks(..)
            | Message::Renew(..)
            | Message::Renewed(..)
            | Message::Recall(..)
            | Message::Dropped(..)
            | Message::AskMembers(_)
            | Message::Members(_)
            | Message::Complaint(_)
            | Message::AskCondition
            | Message::Condition(_)
            | Message::Vitals { .. }
            | Message::Scrub(_)
            | Message::ScrubProgress(_)
            | Message::Introduction { .. } => return Vec::new(),
        };
        vec![one]
    }
}

fn begun(new_view: &NewView, null_digest: Digest) -> Traced {
    let stable = new_view.stable.0;
    // A faulty primary may name any checkpoint.
    let numbered = (1..).map(|above| stable.saturating_add(above)).zip(&new_view.chosen);
    let numbers = |is_null: bool| {
        let these = numbered.clone().filter(|(_, digest)| (**digest == null_digest) == is_null);
        these.map(|(seq, _)| seq).collect()
    };
    Traced::NewView {
        view: view_name(new_view.view.0),
        senders: sorted(new_view.changes.iter().map(|change| change.replica)),
        stable,
        carried: numbers(false),
        null: numbers(true),
    }
}

fn requested(request: &Request) -> TracedCall {
    let name = match &request.body {
        Body::Open(..) => "open session",
        Body::Close(..) => "close session",
        Body::Operation(.., bytes) => operation(bytes),
    };
    call(request.tag(), name)
}

fn operation(bytes: &Bytes) -> &'static str {
    Call::decode(bytes).map_or("no operation", |call| call.operation.name())
}

fn call(tag: Tag, operation: &str) -> TracedCall {
    TracedCall { tag: format!("{tag:?}"), operation: operation.to_owned() }
}

fn batch(vote: &Vote) -> TracedBatch {
    TracedBatch { view: view_name(vote.view.0), seq: vote.seq.0, digest: short(vote.digest) }
}

fn short(Digest([a, b, c, ..]): Digest) -> String {
    format!("{a:02x}{b:02x}{c:02x}")
}

fn sorted(replicas: impl Iterator<Item = ReplicaId>) -> Vec<u32> {
    let mut ids: Vec<_> = replicas.map(|id| id.0).collect();
    ids.sort_unstable();
    ids
}

fn party(principal: Principal) -> Party {
    match principal {
        Principal::Replica(id) => Party::Replica(id.0),
        Principal::Client(id) => Party::Client(id.0),
    }
}

fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_nanos().try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use bftfs_proto::auth::Signature;

    use super::*;

    #[test]
    fn a_slow_watcher_gets_the_newest_events_and_learns_of_the_gap() {
        let mut tracer = Tracer::new(ReplicaId(0), Digest::ZERO, Seq(0));
        let vote = |seq| Vote { view: View(0), seq: Seq(seq), digest: Digest::ZERO };
        let from = Principal::Replica(ReplicaId(1));
        tracer.received(from, &Message::Commit(vec![vote(1), vote(2)]));
        let first = tracer.fetch(0);
        let seen = first.events[0].at;
        assert!(first.complete_after < seen);
        assert_eq!(tracer.fetch(seen).events.len(), 1);

        (3..).take(EVENTS_MAX).for_each(|n| tracer.received(from, &Message::Commit(vec![vote(n)])));
        let late = tracer.fetch(seen);
        assert!(late.complete_after > seen);
        assert_eq!(late.events.len(), EVENTS_MAX);
        assert_eq!(late.events[0].what, Traced::Commit(batch(&vote(3))));
    }

    #[test]
    fn a_new_view_tells_carried_batches_from_null_ones_whatever_its_checkpoint() {
        let (null, other) = (Digest::ZERO, Digest::of(b"other"));
        let numbers = |stable| {
            let (view, chosen, signature) = (View(1), vec![other, null, other], Signature::NONE);
            let new_view = NewView { view, changes: Vec::new(), stable, chosen, signature };
            let Traced::NewView { carried, null, .. } = begun(&new_view, null) else { panic!() };
            (carried, null)
        };
        assert_eq!(numbers(Seq(128)), (vec![129, 131], vec![130]));
        assert_eq!(numbers(Seq(u64::MAX)).1, [u64::MAX]);
    }
}

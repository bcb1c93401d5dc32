//! Counters of messages and refusals.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bftfs_proto::auth::Reject;
use bftfs_proto::message::Message;
use bftfs_proto::types::Principal;
use serde::Serialize;

/// Number and size of messages of one kind, without MAC and length of their frames.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Tally {
    /// Number of messages.
    pub messages: u64,
    /// Their total size.
    pub bytes: u64,
}

impl Tally {
    fn add(&mut self, bytes: usize) {
        self.messages += 1;
        self.bytes += bytes as u64;
    }
}

/// A snapshot of all counters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CounterReport {
    /// Messages sent, by kind.
    pub sent: BTreeMap<&'static str, Tally>,
    /// Messages received and verified, by kind.
    pub received: BTreeMap<&'static str, Tally>,
    /// Refusals, by sender and reason. Failed handshakes are attributed to `nobody`.
    pub rejects: BTreeMap<String, u64>,
    /// Those of them that are about frames.
    #[serde(skip)]
    pub bad_frames: BTreeMap<(Option<Principal>, Reject), u64>,
    /// Messages that were not sent because the peer's queue was full or the peer was not connected.
    pub unsent: BTreeMap<String, u64>,
}

impl CounterReport {
    /// Total of all messages sent.
    #[must_use]
    pub fn total_sent(&self) -> Tally {
        total(&self.sent)
    }

    /// Total of all messages received and verified.
    #[must_use]
    pub fn total_received(&self) -> Tally {
        total(&self.received)
    }
}

fn total(tallies: &BTreeMap<&'static str, Tally>) -> Tally {
    tallies.values().fold(Tally::default(), |sum, tally| Tally {
        messages: sum.messages + tally.messages,
        bytes: sum.bytes + tally.bytes,
    })
}

#[derive(Debug, Default)]
struct Counts {
    sent: BTreeMap<&'static str, Tally>,
    received: BTreeMap<&'static str, Tally>,
    rejects: BTreeMap<(Option<Principal>, String), u64>,
    bad_frames: BTreeMap<(Option<Principal>, Reject), u64>,
    unsent: BTreeMap<Principal, u64>,
}

/// Counters that all tasks of the links share. Their number is bounded by the number of members and
/// reasons.
#[derive(Debug, Default)]
pub(crate) struct Counters(Mutex<Counts>);

impl Counters {
    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn sent(&self, kind: &'static str, bytes: usize) {
        self.counts().sent.entry(kind).or_default().add(bytes);
    }

    pub(crate) fn received(&self, kind: &'static str, bytes: usize) {
        self.counts().received.entry(kind).or_default().add(bytes);
    }

    pub(crate) fn reject(&self, peer: Option<Principal>, reason: impl Into<String>) {
        *self.counts().rejects.entry((peer, reason.into())).or_default() += 1;
    }

    pub(crate) fn bad_frame(&self, peer: Option<Principal>, reject: Reject) {
        *self.counts().bad_frames.entry((peer, reject)).or_default() += 1;
        self.reject(peer, format!("{reject:?}"));
    }

    /// Forgets what was counted against a member whose place another one has now.
    pub(crate) fn forgive(&self, peer: Principal) {
        let mut counts = self.counts();
        counts.rejects.retain(|(of, _), _| *of != Some(peer));
        counts.bad_frames.retain(|(of, _), _| *of != Some(peer));
    }

    pub(crate) fn unsent(&self, peer: Principal, messages: u64) {
        *self.counts().unsent.entry(peer).or_default() += messages;
    }

    pub(crate) fn report(&self) -> CounterReport {
        let counts = self.counts();
        let who = |peer: &Option<Principal>| {
            peer.map_or_else(|| "nobody".to_owned(), |peer| peer.to_string())
        };
        let reject = |((peer, why), n): (&(Option<Principal>, String), &u64)| {
            (format!("{}: {why}", who(peer)), *n)
        };
        CounterReport {
            sent: counts.sent.clone(),
            received: counts.received.clone(),
            rejects: counts.rejects.iter().map(reject).collect(),
            bad_frames: counts.bad_frames.clone(),
            unsent: counts.unsent.iter().map(|(peer, n)| (peer.to_string(), *n)).collect(),
        }
    }
}

/// Returns the name of a message's kind.
pub(crate) fn kind(message: &Message) -> &'static str {
    match message {
        Message::Request(_) => "request",
        Message::Read(_) => "read",
        Message::Ask(_) => "ask",
        Message::Reply(_) => "reply",
        Message::PrePrepare(_) => "pre-prepare",
        Message::Prepare(_) => "prepare",
        Message::Commit(_) => "commit",
        Message::Checkpoint(_) => "checkpoint",
        Message::ViewChange(_) => "view-change",
        Message::NewView(_) => "new-view",
        Message::Status(_) => "status",
        Message::Decided(_) => "decided",
        Message::Fetch(_) => "fetch",
        Message::Data(_) => "data",
        Message::Nudge(..) => "nudge",
        Message::Offer(..) => "offer",
        Message::Want(_) => "want",
        Message::Renew(..) => "renew",
        Message::Renewed(..) => "renewed",
        Message::Recall(..) => "recall",
        Message::Dropped(..) => "dropped",
        Message::AskMembers(_) => "ask-members",
        Message::Members(_) => "members",
        Message::Complaint(_) => "complaint",
        Message::Offers(_) => "offers",
        Message::Lacks(..) => "lacks",
        Message::AskCondition => "ask-condition",
        Message::Condition(_) => "condition",
        Message::Vitals { .. } => "vitals",
        Message::Scrub(_) => "scrub",
        Message::ScrubProgress(_) => "scrub-progress",
        Message::Introduction { .. } => "introduction",
    }
}

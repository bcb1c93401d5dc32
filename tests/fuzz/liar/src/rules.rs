//! The rules by which the network or the liar loses, holds or delays messages.

use bftfs_proto::message::{Data, Message};
use bftfs_sim::scripted::{End, HOP, Packet, Routing};
use fastrand::Rng;

use crate::run::{Run, trace};

/// A set of ends: machines are in the lower byte, mounts in the higher one.
pub(crate) type Ends = u16;

pub(crate) fn bit(end: End) -> Ends {
    match end {
        End::Machine(at) => 1 << at,
        End::Mount(at) => 0x100 << at,
    }
}

/// The kinds of messages that rules tell apart. A set of them has a bit for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Request,
    Read,
    Reply,
    Lease,
    Recall,
    Members,
    PrePrepare,
    Prepare,
    Commit,
    Checkpoint,
    ViewChange,
    NewView,
    Status,
    Decided,
    Stable,
    Content,
}

impl Kind {
    /// Those between mounts and machines come first.
    pub(crate) const ALL: [Self; 16] = {
        use Kind::*;
        [
            Request, Read, Reply, Lease, Recall, Members, PrePrepare, Prepare, Commit, Checkpoint,
            ViewChange, NewView, Status, Decided, Stable, Content,
        ]
    };

    pub(crate) fn bit(self) -> u16 {
        1 << self as u16
    }

    pub(crate) fn of(message: &Message) -> Self {
        match message {
            Message::Request(_) | Message::Offer(..) | Message::Lacks(..) | Message::Want(_) => {
                Self::Request
            }
            Message::Read(_)
            | Message::Ask(_)
            | Message::Complaint(_)
            | Message::AskCondition
            | Message::Scrub(_) => Self::Read,
            Message::Reply(_) | Message::Condition(_) | Message::ScrubProgress(_) => Self::Reply,
            Message::Renew(..) | Message::Renewed(..) => Self::Lease,
            Message::Recall(..) | Message::Dropped(..) | Message::Nudge(..) => Self::Recall,
            Message::Members(_) | Message::AskMembers(_) => Self::Members,
            Message::PrePrepare(_) => Self::PrePrepare,
            Message::Prepare(_) => Self::Prepare,
            Message::Commit(_) => Self::Commit,
            Message::Checkpoint(_) => Self::Checkpoint,
            Message::ViewChange(_) => Self::ViewChange,
            Message::NewView(_) => Self::NewView,
            Message::Status(_) | Message::Vitals { .. } | Message::Introduction { .. } => {
                Self::Status
            }
            Message::Decided(_) => Self::Decided,
            Message::Data(Data::Stable(..)) => Self::Stable,
            Message::Fetch(_) | Message::Data(_) | Message::Offers(_) => Self::Content,
        }
    }
}

/// What happens to some messages between one end and its peers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rule {
    pub(crate) end: End,
    pub(crate) peers: Ends,
    pub(crate) outward: bool,
    pub(crate) inward: bool,
    pub(crate) kinds: u16,
    pub(crate) routing: Routing,
    /// The liar does this, and not the network. It may go on for ever.
    pub(crate) is_lie: bool,
}

impl Rule {
    /// The network loses everything from and to this end.
    pub(crate) fn cut(end: End) -> Self {
        let (peers, kinds, routing) = (Ends::MAX, u16::MAX, Routing::Lose);
        Self { end, peers, outward: true, inward: true, kinds, routing, is_lie: false }
    }

    fn concerns(&self, Packet { from, to, message }: &Packet) -> bool {
        let leaves = self.outward && *from == self.end && self.peers & bit(*to) != 0;
        let comes = self.inward && *to == self.end && self.peers & bit(*from) != 0;
        (leaves || comes) && self.kinds & Kind::of(message).bit() != 0
    }
}

impl Run<'_> {
    /// Whether the network does anything wrong.
    pub(crate) fn has_faults(&self) -> bool {
        self.rules.iter().any(|rule| !rule.is_lie)
    }

    pub(crate) fn add_rule(&mut self, rule: Rule) {
        let kinds = Kind::ALL.iter().filter(|kind| rule.kinds & kind.bit() != 0);
        let peers = self.net.ends().filter(|end| rule.peers & bit(*end) != 0 && *end != rule.end);
        let way = [if rule.inward { "<" } else { "" }, if rule.outward { ">" } else { "" }];
        let (Rule { end, routing, .. }, way) = (rule, way.join("-"));
        trace!(
            self,
            "{routing:?} {end:?} {way} {:?}: {:?}",
            Vec::from_iter(peers),
            Vec::from_iter(kinds)
        );
        self.rules.push(rule);
        self.apply_rules();
    }

    /// Lifts these rules, and sends on what they held.
    pub(crate) fn lift(&mut self, mut is_lifted: impl FnMut(&Rule) -> bool) {
        self.rules.retain(|rule| !is_lifted(rule));
        trace!(self, "{} rules remain", self.rules.len());
        self.apply_rules();
    }

    /// The last rule that concerns a packet decides. Otherwise the liar's links are the fastest, so
    /// that it hears of everything first.
    pub(crate) fn apply_rules(&mut self) {
        let (rules, cast) = (self.rules.clone(), self.cast);
        let mut rng = Rng::with_seed(self.net.counter << 8 | u64::from(cast.jitter));
        self.net.rule(move |packet| match rules.iter().rev().find(|rule| rule.concerns(packet)) {
            Some(rule) => rule.routing,
            None if packet.concerns(cast.liar) => Routing::Delay(HOP / 2),
            None if cast.jitter == 0 => Routing::Pass,
            None => Routing::Delay(HOP * rng.u64(1..5)),
        });
    }
}

//! Links, and the rules by which the network or the liar loses, holds or delays messages.

use std::collections::BTreeMap;
use std::mem;
use std::rc::Rc;

use bftfs_proto::Digest;
use bftfs_proto::auth::MacKey;
use bftfs_proto::client::ClientInput;
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::{Input, To};
use bftfs_proto::frame::{Verified, verify};
use bftfs_proto::message::{Data, Message};
use bftfs_proto::types::{ClientId, Principal};
use fastrand::Rng;

use super::{CLIENT_KEYS, HOP, Net, signer, trace};

/// One end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Machine(usize),
    Mount(usize),
}
use End::{Machine, Mount};

/// A set of ends: machines are in the lower byte, mounts in the higher one.
pub(crate) type Ends = u16;

impl End {
    pub(crate) fn bit(self) -> Ends {
        match self {
            Machine(at) => 1 << at,
            Mount(at) => 0x100 << at,
        }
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

    fn of(message: &Message) -> Self {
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
            Message::Status(_) | Message::Vitals { .. } => Self::Status,
            Message::Decided(_) => Self::Decided,
            Message::Data(Data::Stable(..)) => Self::Stable,
            Message::Fetch(_) | Message::Data(_) | Message::Offers(_) => Self::Content,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fate {
    Lose,
    /// Until the rule is lifted.
    Hold,
    Delay(u64),
}

/// What happens to some messages between one end and its peers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rule {
    pub(crate) end: End,
    pub(crate) peers: Ends,
    pub(crate) outward: bool,
    pub(crate) inward: bool,
    pub(crate) kinds: u16,
    pub(crate) fate: Fate,
    /// The liar does this, and not the network. It may go on for ever.
    pub(crate) is_lie: bool,
}

impl Rule {
    /// The network loses everything from and to this end.
    pub(crate) fn cut(end: End) -> Self {
        let (peers, kinds, fate) = (Ends::MAX, u16::MAX, Fate::Lose);
        Self { end, peers, outward: true, inward: true, kinds, fate, is_lie: false }
    }

    fn concerns(&self, Packet { from, to, kind, .. }: &Packet) -> bool {
        let leaves = self.outward && *from == self.end && self.peers & to.bit() != 0;
        let comes = self.inward && *to == self.end && self.peers & from.bit() != 0;
        (leaves || comes) && self.kinds & kind.bit() != 0
    }
}

#[derive(Debug)]
struct Packet {
    from: End,
    /// The key that its sender had.
    key: usize,
    to: End,
    kind: Kind,
    message: Rc<Verified<Message>>,
}

#[derive(Debug, Default)]
pub(crate) struct Links {
    pub(crate) rules: Vec<Rule>,
    under_way: BTreeMap<(u64, u64), Packet>,
    held: Vec<Packet>,
    /// For each kind, how many messages have reached correct machines, and the last of those.
    pub(crate) arrivals: [(u64, usize); Kind::ALL.len()],
    sent: u64,
}

impl Links {
    /// When the next message arrives.
    pub(super) fn due(&self) -> u64 {
        self.under_way.first_key_value().map_or(u64::MAX, |((at, _), _)| *at)
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.under_way.is_empty()
    }

    /// Whether the network does anything wrong.
    pub(crate) fn has_faults(&self) -> bool {
        self.rules.iter().any(|rule| !rule.is_lie)
    }
}

/// The message as it comes out of a frame, unless it is malformed or not for this sender to send.
pub(crate) fn framed(from: Principal, message: &Message) -> Option<Verified<Message>> {
    thread_local! {
        static KEY: MacKey = {
            let anybody = Principal::Client(ClientId(0));
            MacKey::derive(&[0; 32], &Digest::ZERO, anybody, anybody)
        };
    }
    KEY.with(|key| verify(key, from, &key.seal(&message.encode())).ok())
}

impl Net<'_> {
    pub(crate) fn ends(&self) -> impl Iterator<Item = End> + use<> {
        (0..self.machines.len()).map(Machine).chain((0..self.mounts.len()).map(Mount))
    }

    pub(crate) fn name(&self, end: End) -> Principal {
        match end {
            Machine(at) => Principal::Replica(self.machines[at].id),
            Mount(at) => Principal::Client(self.mounts[at].id),
        }
    }

    fn key(&self, end: End) -> usize {
        match end {
            Machine(at) => self.machines[at].key,
            Mount(at) => CLIENT_KEYS + at,
        }
    }

    fn known_by(&self, end: End) -> &Cluster {
        match end {
            Machine(at) => &self.machines[at].known,
            Mount(at) => &self.mounts[at].known,
        }
    }

    /// Sends what a program sends, by the rules.
    pub(super) fn send(&mut self, from: End, receivers: To, message: &Message) {
        let (name, key, kind) = (self.name(from), self.key(from), Kind::of(message));
        let framed = Rc::new(framed(name, message).expect("a program sends what is well-formed"));
        for to in self.ends() {
            let is_meant = match receivers {
                To::One(one) => self.name(to) == one,
                To::Replicas => matches!(to, Machine(_)) && self.name(to) != name,
            };
            if is_meant {
                self.route(Packet { from, key, to, kind, message: framed.clone() });
            }
        }
        self.overhear(from, receivers, message);
    }

    /// The liar sends a message beside its program, whatever the rules are. It arrives `later`, or
    /// before anything else happens.
    pub(crate) fn say(&mut self, receivers: Ends, message: &Message, later: Option<u64>) {
        let (from, kind) = (Machine(self.cast.liar), Kind::of(message));
        let Some(framed) = framed(self.name(from), message).map(Rc::new) else { return };
        for to in self.ends().filter(|to| receivers & to.bit() != 0 && *to != from) {
            let packet = Packet { from, key: self.key(from), to, kind, message: framed.clone() };
            match later {
                Some(nanos) => self.enqueue(nanos, packet),
                None => self.deliver(packet),
            }
        }
    }

    pub(crate) fn add_rule(&mut self, rule: Rule) {
        let kinds = Kind::ALL.iter().filter(|kind| rule.kinds & kind.bit() != 0);
        let peers = self.ends().filter(|end| rule.peers & end.bit() != 0 && *end != rule.end);
        let way = [if rule.inward { "<" } else { "" }, if rule.outward { ">" } else { "" }];
        let (Rule { end, fate, .. }, way) = (rule, way.join("-"));
        trace!(
            self,
            "{fate:?} {end:?} {way} {:?}: {:?}",
            Vec::from_iter(peers),
            Vec::from_iter(kinds)
        );
        self.links.rules.push(rule);
    }

    /// Lifts these rules, and sends on what they held.
    pub(crate) fn lift(&mut self, mut is_lifted: impl FnMut(&Rule) -> bool) {
        self.links.rules.retain(|rule| !is_lifted(rule));
        trace!(self, "{} rules remain", self.links.rules.len());
        mem::take(&mut self.links.held).into_iter().for_each(|packet| self.route(packet));
    }

    /// The liar's links are the fastest, so that it hears of everything first.
    fn route(&mut self, packet: Packet) {
        let is_liars = [packet.from, packet.to].contains(&Machine(self.cast.liar));
        let rule = self.links.rules.iter().rev().find(|rule| rule.concerns(&packet));
        match rule.map(|rule| rule.fate) {
            None if is_liars => self.enqueue(HOP / 2, packet),
            None if self.cast.jitter == 0 => self.enqueue(HOP, packet),
            None => {
                let mut rng = Rng::with_seed(self.links.sent << 8 | u64::from(self.cast.jitter));
                self.enqueue(HOP * rng.u64(1..5), packet);
            }
            Some(Fate::Delay(nanos)) => self.enqueue(nanos, packet),
            Some(Fate::Hold) => self.links.held.push(packet),
            Some(Fate::Lose) => {}
        }
    }

    fn enqueue(&mut self, delay: u64, packet: Packet) {
        self.links.sent += 1;
        self.links.under_way.insert((self.nanos + delay, self.links.sent), packet);
    }

    pub(super) fn deliver_next(&mut self) {
        if let Some((_, packet)) = self.links.under_way.pop_first() {
            self.deliver(packet);
        }
    }

    fn knows(&self, who: End, of: End, key: usize) -> bool {
        matches!(of, Mount(_))
            || self.known_by(who).key(self.name(of)) == Some(&signer(key).public())
    }

    /// If only one end knows the key of the other, a link carries nothing but the members. It asks
    /// a stranger for them.
    fn deliver(&mut self, Packet { from, key, to, kind, message }: Packet) {
        let carries = match (self.knows(from, to, self.key(to)), self.knows(to, from, key)) {
            (true, true) => true,
            (true, false) if kind == Kind::Status && self.runs(to) => {
                let question = Message::AskMembers(self.known_by(to).members.generation);
                return self.send(to, To::One(self.name(from)), &question);
            }
            (true, false) => matches!(**message, Message::Members(_)),
            (false, true) => matches!(**message, Message::AskMembers(_)),
            (false, false) => false,
        };
        if !carries || !self.runs(to) {
            return;
        }
        trace!(self, "    {from:?} -> {to:?}: {:?}", **message);
        let message = Rc::unwrap_or_clone(message);
        match (to, self.name(from)) {
            (Machine(at), from) => {
                if at != self.cast.liar {
                    let (count, last) = &mut self.links.arrivals[kind as usize];
                    (*count, *last) = (*count + 1, at);
                }
                self.step(at, Input::Message(from, message));
            }
            (Mount(at), Principal::Replica(id)) => self.tell(at, ClientInput::Message(id, message)),
            (Mount(_), Principal::Client(_)) => {}
        }
    }

    fn runs(&self, end: End) -> bool {
        match end {
            Machine(at) => self.machines[at].runs,
            Mount(at) => self.mounts[at].runs,
        }
    }
}

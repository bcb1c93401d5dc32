//! The links, and the packets on them.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::{fmt, mem};

use bftfs_proto::Digest;
use bftfs_proto::auth::{MacKey, PublicKey};
use bftfs_proto::client::ClientInput;
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::{Input, To};
use bftfs_proto::frame::{Verified, verify};
use bftfs_proto::message::{Message, Reply};
use bftfs_proto::types::{ClientId, Principal};

use super::{HOP, Net, Note};

use End::{Machine, Mount};

/// One end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// A place in [`Net::hosts`]. The first machines have the numbers of their replicas.
    Machine(usize),
    /// A place in [`Net::users`].
    Mount(usize),
}

/// A message for one receiver.
#[derive(Clone, Debug)]
pub struct Packet {
    /// Its sender.
    pub from: End,
    /// Its receiver.
    pub to: End,
    /// What it says.
    pub message: Message,
}

impl Packet {
    /// Whether it is sent by this machine or to it.
    pub fn concerns(&self, machine: usize) -> bool {
        [self.from, self.to].contains(&Machine(machine))
    }

    /// Whether no mount sends or gets it.
    pub fn is_between_machines(&self) -> bool {
        matches!((self.from, self.to), (Machine(_), Machine(_)))
    }
}

/// A packet on its way.
#[derive(Debug)]
pub struct Flight {
    /// The packet.
    pub packet: Packet,
    /// The key that its sender had, if that is a machine.
    key: Option<PublicKey>,
    /// The receivers of a broadcast share it.
    framed: Rc<Verified<Message>>,
}

/// What the network, or a faulty sender, does with a packet.
#[derive(Clone, Copy, Debug)]
pub enum Routing {
    /// It takes a [`HOP`].
    Pass,
    /// It never arrives.
    Lose,
    /// It takes so long.
    Delay(u64),
    /// It waits until the next rule is set.
    Hold,
}

pub(super) struct Links {
    /// By the time of their arrival, and then in the order in which they were sent.
    under_way: BTreeMap<(u64, u64), Flight>,
    held: Vec<Flight>,
    rule: Box<dyn FnMut(&Packet) -> Routing>,
}

impl Default for Links {
    fn default() -> Self {
        Self { under_way: BTreeMap::new(), held: Vec::new(), rule: Box::new(|_| Routing::Pass) }
    }
}

impl fmt::Debug for Links {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} packets under way, {} held", self.under_way.len(), self.held.len())
    }
}

impl Links {
    /// When the next packet arrives.
    pub(super) fn due(&self) -> Option<u64> {
        self.under_way.keys().next().map(|(due, _)| *due)
    }

    pub(super) fn take_due(&mut self, nanos: u64) -> Option<Flight> {
        Some(self.under_way.first_entry().filter(|first| first.key().0 <= nanos)?.remove())
    }
}

/// The message as it comes out of a frame, unless it is malformed or not for this sender to send.
pub fn framed(from: Principal, message: &Message) -> Option<Verified<Message>> {
    thread_local! {
        static KEY: MacKey = {
            let anybody = Principal::Client(ClientId(0));
            MacKey::derive(&[0; 32], &Digest::ZERO, anybody, anybody)
        };
    }
    KEY.with(|key| verify(key, from, &key.seal(&message.encode())).ok())
}

impl Net {
    /// Sets the rule for packets, also for those that are held.
    pub fn rule(&mut self, rule: impl FnMut(&Packet) -> Routing + 'static) {
        self.links.rule = Box::new(rule);
        mem::take(&mut self.links.held).into_iter().for_each(|flight| self.route(flight));
    }

    /// Sets the rule that these packets are lost, and the others pass.
    pub fn lose(&mut self, these: impl Fn(&Packet) -> bool + 'static) {
        self.rule(move |packet| if these(packet) { Routing::Lose } else { Routing::Pass });
    }

    /// Sets the rule that every packet passes.
    pub fn heal(&mut self) {
        self.rule(|_| Routing::Pass);
    }

    /// Whether no packet is under way.
    pub fn is_quiet(&self) -> bool {
        self.links.under_way.is_empty()
    }

    /// All machines, then all mounts.
    pub fn ends(&self) -> impl Iterator<Item = End> + use<> {
        (0..self.hosts.len()).map(Machine).chain((0..self.users.len()).map(Mount))
    }

    /// The member that a machine or a mount runs as.
    pub fn name(&self, end: End) -> Principal {
        match end {
            Machine(at) => Principal::Replica(self.hosts[at].id),
            Mount(at) => Principal::Client(self.users[at].id),
        }
    }

    fn known_by(&self, who: End) -> &Cluster {
        match who {
            Machine(at) => &self.hosts[at].known,
            Mount(at) => &self.users[at].known,
        }
    }

    fn key_of(&self, end: End) -> Option<PublicKey> {
        let Machine(at) = end else { return None };
        Some(self.hosts[at].signer.public())
    }

    /// Whether the sender knows the key of the receiver, and the receiver that of the sender.
    fn acquaintance(&self, flight: &Flight) -> (bool, bool) {
        let Packet { from, to, .. } = flight.packet;
        let knows = |who, of, key: Option<PublicKey>| {
            key.is_none_or(|key| self.known_by(who).key(self.name(of)) == Some(&key))
        };
        (knows(from, to, self.key_of(to)), knows(to, from, flight.key))
    }

    /// Whether its receiver would get a packet that arrived now. As in the simulator
    /// (`Machines::carries`), a link carries only the members if one end does not know the other.
    pub fn carries(&self, flight: &Flight) -> bool {
        let Packet { to, message, .. } = &flight.packet;
        let runs = match *to {
            Machine(at) => self.hosts[at].runs,
            Mount(at) => self.users[at].runs,
        };
        runs && match self.acquaintance(flight) {
            (true, true) => true,
            (true, false) => matches!(message, Message::Members(_)),
            (false, true) => matches!(message, Message::AskMembers(_)),
            (false, false) => false,
        }
    }

    pub(super) fn deliver(&mut self, flight: Flight) {
        let Packet { from, to, .. } = flight.packet;
        if self.carries(&flight) {
            let message = Rc::unwrap_or_clone(flight.framed);
            match (to, self.name(from)) {
                (Machine(at), from) => self.step(at, Input::Message(from, message)),
                (Mount(at), Principal::Replica(id)) => {
                    self.tell(at, ClientInput::Message(id, message));
                }
                (Mount(_), Principal::Client(_)) => {}
            }
        } else if matches!(flight.packet.message, Message::Status(_))
            && self.acquaintance(&flight) == (true, false)
        {
            // Links ask a stranger for the members.
            let question = Message::AskMembers(self.known_by(to).members.generation);
            let flights = self.flights(to, [from], &question).expect("it is well-formed");
            flights.into_iter().for_each(|flight| self.route(flight));
        }
    }

    /// Frames a message for these receivers. `None` if they would refuse it from this sender.
    pub fn flights(
        &self,
        from: End,
        receivers: impl IntoIterator<Item = End>,
        message: &Message,
    ) -> Option<Vec<Flight>> {
        let (key, framed) = (self.key_of(from), Rc::new(framed(self.name(from), message)?));
        let packets = receivers.into_iter().map(|to| Packet { from, to, message: message.clone() });
        Some(packets.map(|packet| Flight { packet, key, framed: framed.clone() }).collect())
    }

    /// Sends what a program sends, by the rule.
    pub(super) fn send(&mut self, from: End, receivers: To, message: &Message) {
        let meant = self.ends().filter(|to| match receivers {
            To::One(one) => self.name(*to) == one,
            To::Replicas => matches!(to, Machine(_)) && self.name(*to) != self.name(from),
        });
        for flight in self.flights(from, meant, message).expect("a program's message is valid") {
            self.sent.push(flight.packet.clone());
            self.route(flight);
        }
        self.note(|| Note::Sent(from, receivers, message.clone()));
    }

    fn route(&mut self, flight: Flight) {
        match (self.links.rule)(&flight.packet) {
            Routing::Pass => self.launch(HOP, flight),
            Routing::Delay(nanos) => self.launch(nanos, flight),
            Routing::Hold => self.links.held.push(flight),
            Routing::Lose => {}
        }
    }

    /// Has a packet arrive after so long, whatever the rule is.
    pub fn launch(&mut self, nanos: u64, flight: Flight) {
        self.counter += 1;
        self.links.under_way.insert((self.nanos + nanos, self.counter), flight);
    }

    /// Sends a message, whatever the rule is.
    #[track_caller]
    pub fn say(&mut self, from: End, to: End, message: Message) {
        let framed = framed(self.name(from), &message).expect("a valid message of its sender");
        let (packet, key) = (Packet { from, to, message }, self.key_of(from));
        self.launch(HOP, Flight { packet, key, framed: Rc::new(framed) });
    }

    /// The last message that `pick` accepts.
    pub fn last<T>(&self, pick: impl Fn(&Packet) -> Option<T>) -> Option<T> {
        self.sent.iter().rev().find_map(pick)
    }

    /// The last reply of a machine to a mount.
    #[track_caller]
    pub fn last_reply(&self, machine: usize, mount: usize) -> Reply {
        let reply = self.last(|Packet { from, to, message }| {
            let Message::Reply(reply) = message else { return None };
            ((*from, *to) == (Machine(machine), Mount(mount))).then(|| reply.clone())
        });
        reply.expect("it has replied")
    }

    /// A faulty machine gives a mount the same reply as another did last. It could compute that
    /// itself.
    #[track_caller]
    pub fn echo(&mut self, faulty: usize, other: usize, mount: usize) {
        self.say(Machine(faulty), Mount(mount), Message::Reply(self.last_reply(other, mount)));
    }
}

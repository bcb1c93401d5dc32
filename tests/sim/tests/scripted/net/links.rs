//! The links, and the packets on them.

use std::mem;

use bftfs_proto::Digest;
use bftfs_proto::auth::MacKey;
use bftfs_proto::client::ClientInput;
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::{Input, To};
use bftfs_proto::frame::{Verified, verify};
use bftfs_proto::message::{Message, Reply};
use bftfs_proto::types::Principal;

use super::End::{Machine, Mount};
use super::{End, Fate, HOP, Net, Packet};

fn verified(from: Principal, message: &Message) -> Verified<Message> {
    let key = MacKey::derive(&[0; 32], &Digest::ZERO, from, from);
    verify(&key, from, &key.seal(&message.encode())).expect("a well-formed message of its sender")
}

impl Net {
    /// Sets the rule for packets, also for those that are held.
    pub(crate) fn rule(&mut self, rule: impl Fn(&Packet) -> Fate + 'static) {
        self.rule = Box::new(rule);
        mem::take(&mut self.held).into_iter().for_each(|packet| self.route(packet));
    }

    /// Sets the rule that these packets are lost, and the others pass.
    pub(crate) fn lose(&mut self, these: impl Fn(&Packet) -> bool + 'static) {
        self.rule(move |packet| if these(packet) { Fate::Lose } else { Fate::Pass });
    }

    /// Sets the rule that every packet passes.
    pub(crate) fn heal(&mut self) {
        self.rule(|_| Fate::Pass);
    }

    fn name(&self, end: End) -> Principal {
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

    fn knows(&self, who: End, of: End) -> bool {
        let Machine(other) = of else { return true };
        self.known_by(who).key(self.name(of)) == Some(&self.hosts[other].signer.public())
    }

    /// Links carry what they do in the simulator (`Machines::carries`). They ask a stranger
    /// for the members.
    pub(super) fn deliver(&mut self, Packet { from, to, message }: &Packet) {
        let carries = match (self.knows(*from, *to), self.knows(*to, *from)) {
            (true, true) => true,
            (true, false) if matches!(message, Message::Status(_)) => {
                let message = Message::AskMembers(self.known_by(*to).members.generation);
                return self.route(Packet { from: *to, to: *from, message });
            }
            (true, false) => matches!(message, Message::Members(_)),
            (false, true) => matches!(message, Message::AskMembers(_)),
            (false, false) => false,
        };
        match (*to, self.name(*from)) {
            (Machine(at), from) if carries => {
                self.step(at, Input::Message(from, verified(from, message)));
            }
            (Mount(at), from @ Principal::Replica(id)) if carries => {
                self.tell(at, ClientInput::Message(id, verified(from, message)));
            }
            _ => {}
        }
    }

    pub(super) fn send(&mut self, from: End, receivers: To, message: &Message) {
        for to in (0..self.hosts.len()).map(Machine).chain((0..self.users.len()).map(Mount)) {
            let is_meant = match receivers {
                To::One(one) => self.name(to) == one,
                To::Replicas => matches!(to, Machine(_)) && self.name(to) != self.name(from),
            };
            if is_meant {
                let packet = Packet { from, to, message: message.clone() };
                self.sent.push(packet.clone());
                self.route(packet);
            }
        }
    }

    fn route(&mut self, packet: Packet) {
        match (self.rule)(&packet) {
            Fate::Pass => self.enqueue(HOP, packet),
            Fate::Delay(nanos) => self.enqueue(nanos, packet),
            Fate::Hold => self.held.push(packet),
            Fate::Lose => {}
        }
    }

    fn enqueue(&mut self, delay: u64, packet: Packet) {
        self.counter += 1;
        self.under_way.insert((self.nanos + delay, self.counter), packet);
    }

    /// Sends a message, whatever the rule is.
    pub(crate) fn say(&mut self, from: End, to: End, message: Message) {
        self.enqueue(HOP, Packet { from, to, message });
    }

    /// The last message that `pick` accepts.
    pub(crate) fn last<T>(&self, pick: impl Fn(&Packet) -> Option<T>) -> Option<T> {
        self.sent.iter().rev().find_map(pick)
    }

    /// The last reply of a machine to a mount.
    #[track_caller]
    pub(crate) fn last_reply(&self, machine: usize, mount: usize) -> Reply {
        let reply = self.last(|Packet { from, to, message }| match message {
            Message::Reply(reply) if (*from, *to) == (Machine(machine), Mount(mount)) => {
                Some(reply.clone())
            }
            _ => None,
        });
        reply.expect("it has replied")
    }

    /// A faulty machine gives a mount the same reply as another did last. It could compute that
    /// itself.
    #[track_caller]
    pub(crate) fn echo(&mut self, faulty: usize, other: usize, mount: usize) {
        self.say(Machine(faulty), Mount(mount), Message::Reply(self.last_reply(other, mount)));
    }
}

//! Who has a link to whom.
//!
//! Two machines may claim to be one replica, and mounts with two keys to be one client. So events,
//! the network and the checkers know each by an *address*, and the core knows it by its *name*.
//! Whoever is there from the beginning has its name for its address.

use std::collections::BTreeMap;
use std::ops::Range;

use bftfs_proto::auth::PublicKey;
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::To;
use bftfs_proto::message::Message;
use bftfs_proto::types::{ClientId, Principal, ReplicaId};

use crate::clock::MILLI;
use crate::coverage::Branch;
use crate::invariants::Violation;
use crate::workload::Workload;

use super::{Event, World};

/// The pause until a link asks again who followed the known members, in nanoseconds.
const ASK_NANOS: u64 = 100 * MILLI;

/// The mounts of a client that were started together.
#[derive(Debug)]
pub(super) struct ClientEnd {
    pub(super) name: ClientId,
    pub(super) key: PublicKey,
    /// Their cluster file.
    pub(super) file: Cluster,
}

/// What links keep.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// By address.
    pub(super) clients: BTreeMap<ClientId, ClientEnd>,
    /// When those who do not know the other end of a link ask it again.
    asked: BTreeMap<(Principal, Principal), u64>,
    /// Members that are off while others change.
    pub(super) asleep: BTreeMap<Principal, Range<u64>>,
}

impl Links {
    /// The links of a cluster that was just made.
    pub(super) fn new(cluster: &Cluster) -> Self {
        let clients = cluster.clients.iter().filter(|(id, _)| id.as_replica().is_none());
        let end = |name, key| (name, ClientEnd { name, key, file: cluster.clone() });
        Self { clients: clients.map(|(id, key)| end(*id, *key)).collect(), ..Self::default() }
    }
}

impl<W: Workload> World<W> {
    pub(super) fn name(&self, address: Principal) -> Principal {
        match address {
            Principal::Replica(id) => Principal::Replica(self.node(id).name()),
            Principal::Client(id) => {
                Principal::Client(self.links.clients.get(&id).map_or(id, |end| end.name))
            }
        }
    }

    /// The addresses of all that a message is meant for.
    pub(super) fn receivers(&self, from: Principal, to: To) -> Vec<Principal> {
        if let To::One(Principal::Client(name)) = to {
            let ends = self.links.clients.iter().filter(|(_, end)| end.name == name);
            return ends.map(|(address, _)| Principal::Client(*address)).collect();
        }
        let is_meant = |address: &Principal| match to {
            To::One(name) => self.name(*address) == name,
            To::Replicas => self.name(*address) != self.name(from),
        };
        self.machines().map(Principal::Replica).filter(is_meant).collect()
    }

    /// Restores all links. Between replicas, those that were cut begin anew.
    pub(super) fn heal(&mut self) {
        let cut = self.network.heal();
        for (from, to) in cut.iter().filter(|(from, to)| from < to || !cut.contains(&(*to, *from)))
        {
            if let (Principal::Replica(one), Principal::Replica(other)) = (*from, *to) {
                self.connect(one, other);
            }
        }
    }

    /// Tells two machines of a new connection between them, if both run and know each other.
    pub(super) fn connect(&mut self, one: ReplicaId, other: ReplicaId) {
        let (ends, addresses) =
            ([(one, other), (other, one)], [one, other].map(Principal::Replica));
        let runs = |id: ReplicaId| self.machines().any(|it| it == id) && !self.node(id).is_down();
        let is_linked = one != other
            && runs(one)
            && runs(other)
            && self.knows(addresses[0], addresses[1])
            && self.knows(addresses[1], addresses[0]);
        for (to, about) in ends.into_iter().filter(|_| is_linked) {
            self.after(self.plan.delay, Event::Connected(to, self.node(about).name()));
        }
    }

    /// Whether this member sleeps, or is gone.
    pub(super) fn is_away(&self, who: Principal) -> bool {
        let is_there = match who {
            Principal::Replica(id) => self.node(id).is_on,
            Principal::Client(id) => self.links.clients.contains_key(&id),
        };
        !is_there || self.links.asleep.get(&who).is_some_and(|asleep| asleep.contains(&self.now))
    }

    fn file(&self, of: Principal) -> &Cluster {
        match of {
            Principal::Replica(id) => &self.node(id).linked,
            Principal::Client(id) => &self.links.clients[&id].file,
        }
    }

    /// Whether `who` takes the key of the other one.
    fn knows(&self, who: Principal, other: Principal) -> bool {
        let Principal::Replica(other) = other else { return true };
        let node = self.node(other);
        self.file(who).replicas.get(node.name().0 as usize) == Some(&node.key())
    }

    /// Whether the registry of a replica lets the mounts at this address in.
    fn admits(&self, id: ReplicaId, address: ClientId) -> bool {
        let ClientEnd { name, key, .. } = &self.links.clients[&address];
        let standing = self.node(id).standings.get(name).copied().unwrap_or_default();
        let known = standing.key.as_ref().or_else(|| self.cluster.clients.get(name));
        !standing.revoked && known == Some(key)
    }

    /// Whether a link carries this message. If only one end knows the key of the other, it can show
    /// who followed the members that the other one knows, and nothing else. The other one asks.
    pub(super) fn carries(&mut self, from: Principal, to: Principal, message: &Message) -> bool {
        if self.is_away(from) || self.is_away(to) {
            return false;
        }
        if let (Principal::Replica(id), Principal::Client(client))
        | (Principal::Client(client), Principal::Replica(id)) = (from, to)
            && !self.admits(id, client)
        {
            return false;
        }
        match (self.knows(from, to), self.knows(to, from)) {
            (true, true) => return true,
            (true, false) if matches!(message, Message::Members(_)) => return true,
            (false, true) if matches!(message, Message::AskMembers(_)) => return true,
            (true, false) => self.ask_members(to, from),
            (false, true) => self.ask_members(from, to),
            (false, false) => {}
        }
        false
    }

    fn ask_members(&mut self, who: Principal, whom: Principal) {
        let next = self.links.asked.entry((who, whom)).or_default();
        if self.now >= *next {
            *next = self.now + ASK_NANOS;
            let question = Message::AskMembers(self.file(who).members.generation);
            let frame = self.network.key(who, whom).seal(&question.encode());
            self.put_on_link(who, whom, 0, &frame);
        }
    }

    /// Has the links and the core of a replica follow its registry of clients, as a node does.
    /// `followed` counts the changes that they know from this run of it.
    ///
    /// I27: none of these is ever undone.
    pub(super) fn follow_registry(&mut self, id: ReplicaId) -> Result<(), Violation> {
        let node = self.node(id);
        let Some(replica) = node.replica() else { return Ok(()) };
        let (changes, followed) = (self.workload.registry_changes(replica.tree()), node.followed);
        if followed == Some(changes) {
            return Ok(());
        }
        if followed > Some(changes) && self.is_correct(id) {
            return Err(format!("I27: the links of {id:?} followed a change that was undone"));
        }
        let standings = self.workload.standings(replica.tree(), &self.rogue_ids());
        let before = std::mem::replace(&mut self.node_mut(id).standings, standings.clone());
        self.node_mut(id).followed = Some(changes);
        for (client, standing) in standings {
            let former = before.get(&client).copied().unwrap_or_default();
            let in_file = self.cluster.clients.get(&client).copied();
            if followed.is_some() && standing.revoked && !former.revoked {
                self.reach_by(id, Branch::Revocation);
            }
            if followed.is_some() && standing.key.or(in_file) != former.key.or(in_file) {
                self.reach_by(id, Branch::ClientKey);
            }
        }
        Ok(())
    }
}

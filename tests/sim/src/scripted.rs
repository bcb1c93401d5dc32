//! A cluster on virtual time that does what a script says: real replicas, mounts and file service,
//! and the links between them. It has no seed and no faults of its own.
//!
//! A scripted test runs it with [`Net::until`], and then looks at its fields. A fuzzer must see
//! each step, so it takes one [`Occurrence`] at a time and reads the [`Note`]s that follow.

mod hosts;
mod links;
mod mounts;
mod programs;

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::iter;

use bftfs_fs::policy::{SILENCE_NANOS_MAX, TICK_NANOS};
use bftfs_fs::{FileSystem, Outcome};
use bftfs_proto::Digest;
use bftfs_proto::auth::Signer;
use bftfs_proto::client::Failure;
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::{Record, To};
use bftfs_proto::evidence::Evidence;
use bftfs_proto::level::{LEVEL, cluster_id, first_level};
use bftfs_proto::message::{Message, Request};
use bftfs_proto::replica::Fault;
use bftfs_proto::types::{ClientId, Mono, Now, Principal, Seq, Wall};

pub use hosts::Server;
use links::Links;
pub use links::{End, Flight, Packet, Routing, framed};
pub use mounts::User;
pub use programs::{Descriptor, as_root, encode, lookup, mkdir};

/// A millisecond, in nanoseconds like all times here.
pub const MILLI: u64 = 1_000_000;
/// A second.
pub const SECOND: u64 = 1000 * MILLI;
/// The time that a message takes.
pub const HOP: u64 = MILLI / 10;
/// The time that a mount has to return a delegation, whether or not it gives signs of life.
pub const PATIENCE: u64 = SILENCE_NANOS_MAX;

thread_local! {
    /// The fault with which every [`Net`] of this thread begins.
    pub static FAULT: Cell<Option<Fault>> = const { Cell::new(None) };
}

/// What happens next.
#[derive(Debug)]
pub enum Occurrence {
    /// A message reaches the end of its link.
    Arrival(Box<Flight>),
    /// A timer or a read of this machine or mount is due.
    Wake(End),
    /// All machines run their policies.
    Policy,
}

/// Something that a machine or a mount has done. Numbers are places in `hosts` or `users`.
#[derive(Debug)]
pub enum Note {
    /// A machine has executed this decided batch.
    Decided(usize, Seq, Digest),
    /// A machine has made a record durable.
    Wrote(usize, Record),
    /// A program has sent a message, whatever its fate. A replica also replies to itself.
    Sent(End, To, Message),
    /// The policy of a machine has submitted a request.
    Reported(usize, Request),
    /// A machine has evidence against a member.
    Accused(usize, Principal, Box<Evidence>),
    /// The call of a file client with this ticket has ended.
    Returned(u64, Result<Outcome, Failure>),
    /// A mount has lost so many acknowledged changes.
    Lost(usize, u64),
    /// A mount has lost its session.
    Expelled(usize),
    /// A mount has accepted an answer that it cannot decode.
    Undecodable(usize),
}

/// The cluster.
#[derive(Debug)]
pub struct Net {
    /// What all monotonic clocks show.
    pub nanos: u64,
    /// What all wall clocks add to that.
    pub epoch: u64,
    /// The cluster file of new machines and mounts.
    pub cluster: Cluster,
    /// What the replicas execute.
    pub service: FileSystem,
    /// The level that machines report which start from now on. At first, that of the cluster.
    pub level: u32,
    /// The time that such machines give a mount to return a delegation.
    pub patience: u64,
    /// What machines and mounts do wrong that start from now on. Needs the feature `faults`.
    pub fault: Option<Fault>,
    /// What only the machines do wrong besides.
    pub replica_faults: Vec<Fault>,
    /// Whether journals drop the records that a stored checkpoint covers.
    pub truncates: bool,
    /// The machines, in the order in which they were added.
    pub hosts: Vec<Server>,
    /// The mounts, likewise.
    pub users: Vec<User>,
    /// Everything that was sent, whatever its fate.
    pub sent: Vec<Packet>,
    /// The answers to operations, by ticket.
    pub outcomes: BTreeMap<u64, Outcome>,
    /// The operations that have ended without one.
    pub failures: BTreeMap<u64, Failure>,
    /// Those against whom any replica has evidence.
    pub accused: Vec<Principal>,
    /// The notes that were not read yet, if the script wants any.
    pub notes: Option<VecDeque<Note>>,
    /// The last number of a ticket or a packet.
    pub counter: u64,
    /// When [`Occurrence::Policy`] is due.
    pub policy_at: u64,
    links: Links,
}

/// Replica k begins with key k, client k with key 100 + k.
pub fn key(number: u32) -> Signer {
    Signer::from_seed(&Digest::of(&number.to_le_bytes()).0)
}

impl Net {
    /// n replicas at the present level, and clients 1 to 3, which are administrators.
    pub fn new(n: u32) -> Self {
        Self::at_level(n, LEVEL)
    }

    /// The same with programs of this level.
    pub fn at_level(n: u32, level: u32) -> Self {
        let replicas = (0..n).map(|id| key(id).public()).collect();
        let clients = (1..=3).map(|id| (ClientId(id), key(100 + id).public())).collect();
        let cluster = Cluster::new(cluster_id(Digest::of(b"cluster").0, level), replicas, clients);
        let mut net = Self::founded(cluster, (1..=3).map(ClientId).collect());
        for id in 0..n {
            net.start(id, key(id), Vec::new());
        }
        net
    }

    /// A cluster of which nothing runs yet.
    pub fn founded(cluster: Cluster, administrators: Vec<ClientId>) -> Self {
        let founders = cluster.n();
        Self {
            nanos: SECOND,
            epoch: 1_800_000_000 * SECOND,
            level: first_level(&cluster.id),
            cluster,
            service: FileSystem { founders, administrators, ..FileSystem::new(1 << 40, 1 << 30) },
            patience: PATIENCE,
            fault: FAULT.get(),
            replica_faults: Vec::new(),
            truncates: false,
            hosts: Vec::new(),
            users: Vec::new(),
            sent: Vec::new(),
            outcomes: BTreeMap::new(),
            failures: BTreeMap::new(),
            accused: Vec::new(),
            notes: None,
            counter: 0,
            policy_at: 0,
            links: Links::default(),
        }
    }

    /// What all clocks show.
    pub fn now(&self) -> Now {
        self.clocks(self.nanos)
    }

    fn clocks(&self, nanos: u64) -> Now {
        Now { mono: Mono(nanos), wall: Wall(self.epoch + nanos) }
    }

    fn note(&mut self, note: impl FnOnce() -> Note) {
        if let Some(notes) = &mut self.notes {
            notes.push_back(note());
        }
    }

    /// A line for each machine that runs.
    pub fn summary(&self) -> String {
        let line = |host: &Server| {
            let (s, generation) = (host.replica.status(), host.replica.members().generation);
            format!(
                "\n  replica {}: generation {generation}, view {} (begun: {}), executed {}, \
                 stable {}, waiting {}, undone {}, suspicions {:?}",
                s.id,
                s.view,
                s.active,
                s.last_executed,
                s.last_stable,
                s.waiting,
                s.undone,
                s.suspicions
            )
        };
        self.hosts.iter().filter(|host| host.runs).map(line).collect()
    }

    /// Runs for so long.
    pub fn run(&mut self, nanos: u64) {
        self.until(nanos, |_| false);
    }

    /// Runs until `done`, or for so long. Returns whether it is done. Time passes by at least a
    /// [`HOP`], and `done` is asked when all that was due by then has happened.
    pub fn until(&mut self, nanos: u64, done: impl Fn(&Self) -> bool) -> bool {
        let end = self.nanos + nanos;
        while self.nanos < end && !done(self) {
            self.nanos = self.next_due().0.min(end).max(self.nanos + HOP);
            let arrived: Vec<Flight> = iter::from_fn(|| self.links.take_due(self.nanos)).collect();
            arrived.into_iter().for_each(|flight| self.deliver(flight));
            self.ends().for_each(|end| self.handle(Occurrence::Wake(end)));
            if self.policy_at <= self.nanos {
                self.handle(Occurrence::Policy);
            }
        }
        done(self)
    }

    /// Lets time pass until the next event, which the caller must [handle](Self::handle), or else
    /// until `end`.
    pub fn next_event(&mut self, end: u64) -> Option<Occurrence> {
        let (due, timer) = self.next_due();
        self.nanos = due.clamp(self.nanos, end);
        let event = || match self.links.take_due(due) {
            Some(flight) => Occurrence::Arrival(Box::new(flight)),
            None => timer.map_or(Occurrence::Policy, Occurrence::Wake),
        };
        (due <= end).then(event)
    }

    /// The time of the next event, and whose timer is due then, if any.
    fn next_due(&self) -> (u64, Option<End>) {
        let timers = self.ends().filter_map(|end| match end {
            End::Machine(at) => Some((self.hosts[at].due()?, Some(end))),
            End::Mount(at) => Some((self.users[at].due()?, Some(end))),
        });
        let others = self.links.due().into_iter().chain([self.policy_at]).map(|due| (due, None));
        timers.chain(others).min_by_key(|(due, _)| *due).expect("the policy is always due again")
    }

    /// Lets an event happen now.
    pub fn handle(&mut self, event: Occurrence) {
        match event {
            Occurrence::Arrival(flight) => self.deliver(*flight),
            Occurrence::Wake(End::Machine(at)) => self.wake_machine(at),
            Occurrence::Wake(End::Mount(at)) => self.wake_mount(at),
            Occurrence::Policy => {
                self.policy_at = self.nanos + TICK_NANOS;
                (0..self.hosts.len()).for_each(|at| self.follow_policy(at));
            }
        }
    }
}

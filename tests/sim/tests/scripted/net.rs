//! Machines, mounts and the links between them, on virtual time.

mod hosts;
mod links;
mod mounts;
mod programs;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use bftfs_fs::policy::{Reporter, SILENCE_NANOS_MAX, TICK_NANOS};
use bftfs_fs::{Call, Credentials, FileSystem, Ino, Operation, Outcome};
use bftfs_host::ReplicaHost;
use bftfs_proto::Digest;
use bftfs_proto::auth::Signer;
use bftfs_proto::client::ClientInput;
use bftfs_proto::client::Failure;
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::{Input, Record};
use bftfs_proto::level::{LEVEL, cluster_id, first_level};
use bftfs_proto::message::{Message, StateRoot};
use bftfs_proto::replica::Fault;
use bftfs_proto::types::{ClientId, Mono, Now, Principal, ReplicaId, Wall};
use bftfs_sim::host::ClientHost;
use bftfs_state_memory::Memory;
use bytes::Bytes;

pub(crate) const MILLI: u64 = 1_000_000;
pub(crate) const SECOND: u64 = 1000 * MILLI;
/// The time that a message takes.
const HOP: u64 = MILLI / 10;
/// The time that a mount has to return a delegation, whether or not it gives signs of life.
pub(crate) const PATIENCE: u64 = SILENCE_NANOS_MAX;

thread_local! {
    /// The fault with which every [`Net`] of this thread begins.
    pub(crate) static FAULT: Cell<Option<Fault>> = const { Cell::new(None) };
}

/// One end of a link. The first machines have the numbers of their replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Machine(usize),
    Mount(usize),
}

#[derive(Clone, Debug)]
pub(crate) struct Packet {
    pub(crate) from: End,
    pub(crate) to: End,
    pub(crate) message: Message,
}

impl Packet {
    /// Whether it is sent by this machine or to it.
    pub(crate) fn concerns(&self, machine: usize) -> bool {
        [self.from, self.to].contains(&End::Machine(machine))
    }

    pub(crate) fn is_between_machines(&self) -> bool {
        matches!((self.from, self.to), (End::Machine(_), End::Machine(_)))
    }
}

/// What the network, or a faulty sender, does with a packet.
pub(crate) enum Fate {
    Pass,
    Lose,
    Delay(u64),
    /// Until the next rule is set.
    Hold,
}

pub(crate) struct Host {
    id: ReplicaId,
    signer: Signer,
    pub(crate) replica: ReplicaHost<FileSystem>,
    /// The members that its links know.
    pub(crate) known: Cluster,
    pub(crate) blocks: Arc<Memory>,
    pub(crate) records: Vec<Record>,
    /// If not, its journal is busy until the next start: it keeps no new record, and nothing is
    /// sent that depends on one.
    pub(crate) syncs: bool,
    pub(crate) stored: Option<StateRoot>,
    /// For [`Net::report`].
    reporter: Reporter,
    /// If not, only the script speaks for it.
    pub(crate) runs: bool,
    /// If not, its store is still busy with the last checkpoint.
    pub(crate) stores: bool,
    /// The state transfers that it completed.
    pub(crate) transfers: u64,
    /// How long the read of a cold block takes, and whether it succeeds.
    pub(crate) bucket: (u64, bool),
    /// The reads under way, each with its end.
    pub(crate) reads: Vec<(u64, Digest)>,
}

pub(crate) struct User {
    id: ClientId,
    pub(crate) host: ClientHost,
    /// Acknowledged changes that its file client has lost.
    pub(crate) lost: u64,
    known: Cluster,
}

pub(crate) struct Net {
    pub(crate) nanos: u64,
    /// What all wall clocks add to that.
    pub(crate) epoch: u64,
    pub(crate) cluster: Cluster,
    service: FileSystem,
    /// The level that machines report which start from now on. At first, that of the cluster.
    pub(crate) level: u32,
    /// What machines and mounts do wrong that start from now on. Needs the feature `faults`.
    pub(crate) fault: Option<Fault>,
    pub(crate) hosts: Vec<Host>,
    pub(crate) users: Vec<User>,
    under_way: BTreeMap<(u64, u64), Packet>,
    held: Vec<Packet>,
    rule: Box<dyn Fn(&Packet) -> Fate>,
    /// Everything that was sent, whatever its fate.
    pub(crate) sent: Vec<Packet>,
    pub(crate) outcomes: BTreeMap<u64, Outcome>,
    pub(crate) failures: BTreeMap<u64, Failure>,
    /// Those against whom any replica has evidence.
    pub(crate) accused: Vec<Principal>,
    pub(crate) counter: u64,
    report_at: u64,
}

/// Replica k begins with key k, client k with key 100 + k.
pub(crate) fn key(number: u32) -> Signer {
    Signer::from_seed(&Digest::of(&number.to_le_bytes()).0)
}

pub(crate) fn mkdir(parent: Ino, name: &str) -> Operation {
    Operation::Mkdir { parent, name: Bytes::copy_from_slice(name.as_bytes()), mode: 0o755 }
}

pub(crate) fn lookup(parent: Ino, name: &str) -> Operation {
    Operation::Lookup { parent, name: Bytes::copy_from_slice(name.as_bytes()) }
}

pub(crate) fn encode(operation: Operation) -> Bytes {
    Call { credentials: Credentials::default(), operation }.encode()
}

impl Net {
    pub(crate) fn new(n: u32) -> Self {
        Self::at_level(n, LEVEL)
    }

    /// n replicas, and clients 1 to 3, which are administrators.
    pub(crate) fn at_level(n: u32, level: u32) -> Self {
        let id = cluster_id(Digest::of(b"cluster").0, level);
        let replicas = (0..n).map(|id| key(id).public()).collect();
        let clients = (1..=3).map(|id| (ClientId(id), key(100 + id).public())).collect();
        let (founders, administrators) = (n as usize, (1..=3).map(ClientId).collect());
        let mut net = Self {
            nanos: SECOND,
            epoch: 1_800_000_000 * SECOND,
            cluster: Cluster::new(id, replicas, clients),
            level: first_level(&id),
            fault: FAULT.get(),
            service: FileSystem { founders, administrators, ..FileSystem::new(1 << 40, 1 << 30) },
            hosts: Vec::new(),
            users: Vec::new(),
            under_way: BTreeMap::new(),
            held: Vec::new(),
            rule: Box::new(|_| Fate::Pass),
            sent: Vec::new(),
            outcomes: BTreeMap::new(),
            failures: BTreeMap::new(),
            accused: Vec::new(),
            counter: 0,
            report_at: 0,
        };
        for id in 0..n {
            net.start(id, key(id), Vec::new());
        }
        net
    }

    pub(crate) fn now(&self) -> Now {
        Now { mono: Mono(self.nanos), wall: Wall(self.epoch + self.nanos) }
    }

    pub(crate) fn summary(&self) -> String {
        let line = |host: &Host| {
            let (s, generation) = (host.replica.status(), host.replica.members().generation);
            format!(
                "\n  replica {}: generation {generation}, view {} (begun: {}), executed {}, \
                 stable {}, undone {}, suspicions {:?}",
                s.id, s.view, s.active, s.last_executed, s.last_stable, s.undone, s.suspicions
            )
        };
        self.hosts.iter().filter(|host| host.runs).map(line).collect()
    }

    pub(crate) fn run(&mut self, nanos: u64) {
        self.until(nanos, |_| false);
    }

    /// Runs until `done`, or for so long. Returns whether it is done.
    pub(crate) fn until(&mut self, nanos: u64, done: impl Fn(&Self) -> bool) -> bool {
        let end = self.nanos + nanos;
        while self.nanos < end && !done(self) {
            let hosts = self.hosts.iter().filter(|host| host.runs);
            let timers = hosts.map(|host| host.replica.poll_timeout());
            let timers = timers.chain(self.users.iter().map(|user| user.host.poll_timeout()));
            let packet = self.under_way.keys().next().map(|(at, _)| *at);
            let due = timers.flatten().map(|at| at.0).chain(packet).chain([self.report_at]);
            let due = due.chain(self.hosts.iter().flat_map(|host| &host.reads).map(|(at, _)| *at));
            self.nanos = due.fold(end, u64::min).max(self.nanos + HOP);
            self.tick();
        }
        done(self)
    }

    fn tick(&mut self) {
        let later = self.under_way.split_off(&(self.nanos + 1, 0));
        mem::replace(&mut self.under_way, later).values().for_each(|packet| self.deliver(packet));
        let now = self.now().mono;
        for at in 0..self.hosts.len() {
            self.end_reads(at);
            if self.hosts[at].replica.poll_timeout().is_some_and(|due| due <= now) {
                self.step(at, Input::Timeout);
            }
        }
        for at in 0..self.users.len() {
            if self.users[at].host.poll_timeout().is_some_and(|due| due <= now) {
                self.tell(at, ClientInput::Timeout);
                self.wake_files(at);
            }
        }
        if self.report_at <= self.nanos {
            self.report_at = self.nanos + TICK_NANOS;
            (0..self.hosts.len()).for_each(|at| self.follow_policy(at));
        }
    }
}

//! Machines, mounts and the links between them. Journals are instant and lose nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use bftfs_fs::{Call, Credentials, FileSystem, Ino, Operation, Outcome, decode_outcome};
use bftfs_proto::Digest;
use bftfs_proto::auth::{MacKey, Signer};
use bftfs_proto::client::{Client, ClientInput, ClientOutput, How};
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::{Input, Output, Record, To};
use bftfs_proto::frame::{Verified, verify};
use bftfs_proto::message::{Batch, Data, Message, PrePrepare, Request, StateRoot, Vote};
use bftfs_proto::replica::{Loaded, Replica, Setup};
use bftfs_proto::types::{ClientId, Mono, Now, Principal, ReplicaId, Seq, View, Wall};
use bftfs_state::Source;
use bftfs_state_memory::Memory;
use bytes::Bytes;

pub(crate) const MILLI: u64 = 1_000_000;
pub(crate) const SECOND: u64 = 1000 * MILLI;
/// The time that a message takes.
const HOP: u64 = MILLI / 10;

/// One end of a link. Machines have the numbers of their replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Machine(usize),
    Mount(usize),
}
use End::{Machine, Mount};

#[derive(Clone, Debug)]
pub(crate) struct Packet {
    pub(crate) from: End,
    pub(crate) to: End,
    pub(crate) message: Message,
}

/// What the network, or a faulty sender, does with a packet.
pub(crate) enum Fate {
    Pass,
    Lose,
}

pub(crate) struct Host {
    id: ReplicaId,
    pub(crate) replica: Replica<FileSystem>,
    blocks: Arc<Memory>,
    records: Vec<Record>,
    stored: Option<StateRoot>,
    /// If not, only the script speaks for it.
    pub(crate) runs: bool,
    /// If not, its store is still busy with the last checkpoint.
    pub(crate) stores: bool,
    /// The state transfers that it completed.
    pub(crate) transfers: u64,
}

struct User {
    id: ClientId,
    client: Client,
}

pub(crate) struct Net {
    pub(crate) nanos: u64,
    pub(crate) cluster: Cluster,
    service: FileSystem,
    pub(crate) hosts: Vec<Host>,
    users: Vec<User>,
    under_way: BTreeMap<(u64, u64), Packet>,
    rule: Box<dyn Fn(&Packet) -> Fate>,
    /// Everything that was sent, whatever its fate.
    pub(crate) sent: Vec<Packet>,
    pub(crate) outcomes: BTreeMap<u64, Outcome>,
    counter: u64,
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

fn encode(operation: Operation) -> Bytes {
    Call { credentials: Credentials::default(), operation }.encode()
}

fn verified(from: Principal, message: &Message) -> Verified<Message> {
    let key = MacKey::derive(&[0; 32], &Digest::ZERO, from, from);
    verify(&key, from, &key.seal(&message.encode())).expect("a well-formed message of its sender")
}

impl Net {
    /// n replicas, and clients 1 to 3, which are administrators.
    pub(crate) fn new(n: u32) -> Self {
        let replicas = (0..n).map(|id| key(id).public()).collect();
        let clients = (1..=3).map(|id| (ClientId(id), key(100 + id).public())).collect();
        let (founders, administrators) = (n as usize, (1..=3).map(ClientId).collect());
        let mut net = Self {
            nanos: SECOND,
            cluster: Cluster::new(Digest::of(b"cluster"), replicas, clients),
            service: FileSystem { founders, administrators, ..FileSystem::new(1 << 40, 1 << 30) },
            hosts: Vec::new(),
            users: Vec::new(),
            under_way: BTreeMap::new(),
            rule: Box::new(|_| Fate::Pass),
            sent: Vec::new(),
            outcomes: BTreeMap::new(),
            counter: 0,
        };
        for id in 0..n {
            net.hosts.push(net.boot(ReplicaId(id), Memory::new(), Vec::new(), None));
        }
        net
    }

    pub(crate) fn now(&self) -> Now {
        Now { mono: Mono(self.nanos), wall: Wall(1_800_000_000 * SECOND + self.nanos) }
    }

    /// Starts a machine again, with its disk.
    pub(crate) fn restart(&mut self, at: usize) {
        let Host { id, blocks, records, stored, .. } = &self.hosts[at];
        self.hosts[at] = self.boot(*id, blocks.clone(), records.clone(), *stored);
    }

    fn boot(
        &self,
        id: ReplicaId,
        blocks: Arc<Memory>,
        records: Vec<Record>,
        stored: Option<StateRoot>,
    ) -> Host {
        let source: Arc<dyn Source> = blocks.clone();
        let loaded = stored.map(|root| Loaded::open(root, &source).expect("as stored"));
        let setup = Setup { cluster: self.cluster.clone(), me: id, signer: key(id.0), source };
        let (service, now) = (self.service.clone(), self.now());
        let replica = Replica::recover(setup, service, now, loaded, records.clone()).unwrap();
        Host { id, replica, blocks, records, stored, runs: true, stores: true, transfers: 0 }
    }

    /// Starts a mount of a client, and gives it the time to open its session.
    pub(crate) fn mount(&mut self, client: u32) -> usize {
        let (id, signer, at) = (ClientId(client), key(100 + client), self.users.len());
        let client = Client::new(self.cluster.clone(), id, signer, 1000 * at as u64, self.now());
        self.users.push(User { id, client });
        self.tell(at, ClientInput::Timeout);
        self.run(50 * MILLI);
        at
    }

    /// Sets the rule for packets.
    pub(crate) fn rule(&mut self, rule: impl Fn(&Packet) -> Fate + 'static) {
        self.rule = Box::new(rule);
    }

    /// Submits an operation without a deadline. Returns its key in `outcomes`.
    pub(crate) fn submit(&mut self, mount: usize, operation: Operation) -> u64 {
        self.counter += 1;
        let how = if operation.effect().allows_fast_read() { How::Read } else { How::Ordered };
        let (ticket, deadline) = (self.counter, Mono(self.nanos + 86_400 * SECOND));
        let operation = encode(operation);
        self.tell(mount, ClientInput::Submit { ticket, operation, how, deadline });
        ticket
    }

    /// The outcome of an operation, if there is one within a minute.
    pub(crate) fn wait(&mut self, ticket: u64) -> Option<Outcome> {
        self.until(60 * SECOND, |net| net.outcomes.contains_key(&ticket));
        self.outcomes.get(&ticket).cloned()
    }

    #[track_caller]
    pub(crate) fn call(&mut self, mount: usize, operation: Operation) -> Outcome {
        let ticket = self.submit(mount, operation);
        let Some(outcome) = self.wait(ticket) else {
            panic!("no answer in 60 s{}", self.summary())
        };
        outcome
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
            let timers = timers.chain(self.users.iter().map(|user| user.client.poll_timeout()));
            let packet = self.under_way.keys().next().map(|(at, _)| *at);
            let due = timers.flatten().map(|at| at.0).chain(packet);
            self.nanos = due.fold(end, u64::min).max(self.nanos + HOP);
            self.tick();
        }
        done(self)
    }

    fn tick(&mut self) {
        let later = self.under_way.split_off(&(self.nanos + 1, 0));
        std::mem::replace(&mut self.under_way, later)
            .values()
            .for_each(|packet| self.deliver(packet));
        let now = self.now().mono;
        for at in 0..self.hosts.len() {
            if self.hosts[at].replica.poll_timeout().is_some_and(|due| due <= now) {
                self.step(at, Input::Timeout);
            }
        }
        for at in 0..self.users.len() {
            if self.users[at].client.poll_timeout().is_some_and(|due| due <= now) {
                self.tell(at, ClientInput::Timeout);
            }
        }
    }

    fn name(&self, end: End) -> Principal {
        match end {
            Machine(at) => Principal::Replica(self.hosts[at].id),
            Mount(at) => Principal::Client(self.users[at].id),
        }
    }

    fn deliver(&mut self, Packet { from, to, message }: &Packet) {
        match (*to, self.name(*from)) {
            (Machine(at), from) => {
                self.step(at, Input::Message(from, verified(from, message)));
            }
            (Mount(at), from @ Principal::Replica(id)) => {
                self.tell(at, ClientInput::Message(id, verified(from, message)));
            }
            (Mount(_), Principal::Client(_)) => panic!("mounts do not talk to each other"),
        }
    }

    pub(crate) fn step(&mut self, at: usize, input: Input) {
        let now = self.now();
        let host = &mut self.hosts[at];
        if !host.runs {
            return;
        }
        host.replica.handle(now, input);
        while let Some(output) = self.hosts[at].replica.poll_output() {
            let host = &mut self.hosts[at];
            match output {
                Output::Append(record) => host.records.push(record),
                Output::Send { to, message, .. } => self.send(Machine(at), to, &message),
                Output::Checkpoint(snapshots) => {
                    snapshots.added.iter().for_each(|block| host.blocks.keep(block));
                    host.transfers += u64::from(snapshots.rewrite);
                    if host.stores {
                        host.stored = Some(snapshots.root);
                        host.replica.handle(now, Input::CheckpointDurable(snapshots.root.seq));
                    }
                }
                Output::Serve(to, digest) => {
                    if let Some(bytes) = host.blocks.get(&digest) {
                        let block = Message::Data(Data::Block(digest, bytes));
                        self.send(Machine(at), To::One(to), &block);
                    }
                }
                Output::Accuse(whom, _) => println!("replica {} accuses {whom}", host.id),
                Output::Truncate(_) | Output::Close(..) => {}
            }
        }
    }

    fn tell(&mut self, at: usize, input: ClientInput) {
        let now = self.now();
        self.users[at].client.handle(now, input);
        while let Some(output) = self.users[at].client.poll_output() {
            match output {
                ClientOutput::Send { to, message } => self.send(Mount(at), to, &message),
                ClientOutput::Complete { ticket, result: Ok(result) } => {
                    self.outcomes.insert(ticket, decode_outcome(&result).expect("an outcome"));
                }
                ClientOutput::Complete { .. }
                | ClientOutput::Members(_)
                | ClientOutput::Event(_)
                | ClientOutput::Left => {}
            }
        }
    }

    fn send(&mut self, from: End, receivers: To, message: &Message) {
        for to in (0..self.hosts.len()).map(Machine).chain((0..self.users.len()).map(Mount)) {
            let is_meant = match receivers {
                To::One(one) => self.name(to) == one,
                To::Replicas => matches!(to, Machine(_)) && self.name(to) != self.name(from),
            };
            if is_meant {
                let packet = Packet { from, to, message: message.clone() };
                self.sent.push(packet.clone());
                if let Fate::Pass = (self.rule)(&packet) {
                    self.enqueue(packet);
                }
            }
        }
    }

    fn enqueue(&mut self, packet: Packet) {
        self.counter += 1;
        self.under_way.insert((self.nanos + HOP, self.counter), packet);
    }

    /// Sends a message, whatever the rule is.
    pub(crate) fn say(&mut self, from: End, to: End, message: Message) {
        self.enqueue(Packet { from, to, message });
    }

    /// The last message that `pick` accepts.
    pub(crate) fn last<T>(&self, pick: impl Fn(&Packet) -> Option<T>) -> Option<T> {
        self.sent.iter().rev().find_map(pick)
    }

    /// The last request of a mount.
    pub(crate) fn last_request(&self, mount: usize) -> Request {
        let request = self.last(|packet| match &packet.message {
            Message::Request(request) if packet.from == Mount(mount) => Some(request.clone()),
            _ => None,
        });
        request.expect("it sent one")
    }
}

/// A faulty primary. It says what the script has it say, and nothing else.
pub(crate) struct Liar {
    me: usize,
    view: View,
    /// The number of its present proposal.
    pub(crate) seq: Seq,
    /// What it proposed last.
    pub(crate) last_batch: Batch,
}

impl Liar {
    pub(crate) fn take_over(net: &mut Net, me: usize) -> Self {
        net.run(50 * MILLI);
        let host = &mut net.hosts[me];
        host.runs = false;
        Self {
            me,
            view: host.replica.view(),
            seq: host.replica.reached().next(),
            last_batch: Batch::null(),
        }
    }

    pub(crate) fn say(&self, net: &mut Net, to: &[usize], message: &Message) {
        to.iter().for_each(|to| net.say(Machine(self.me), Machine(*to), message.clone()));
    }

    /// Proposes a batch for the present number to these replicas.
    pub(crate) fn propose(
        &mut self,
        net: &mut Net,
        to: &[usize],
        of: &[&Request],
        fast: bool,
    ) -> Vote {
        let (view, seq, id) = (self.view, self.seq, net.cluster.id);
        let requests = of.iter().map(|request| request.digest(&id)).collect();
        let batch = Batch { requests, time: net.now().wall };
        let digest = batch.digest(&id);
        self.last_batch = batch.clone();
        self.say(net, to, &Message::PrePrepare(PrePrepare { view, seq, batch, fast }));
        Vote { view, seq, digest }
    }

    /// Proposes a batch, votes for it, and goes on to the next number.
    pub(crate) fn order(&mut self, net: &mut Net, to: &[usize], of: &[&Request]) {
        let vote = self.propose(net, to, of, false);
        self.say(net, to, &Message::Prepare(vec![vote]));
        self.say(net, to, &Message::Commit(vec![vote]));
        self.seq = self.seq.next();
    }

    /// Gives a mount the same reply as another replica did last. It could compute that itself.
    pub(crate) fn echo(&self, net: &mut Net, other: usize, mount: usize) {
        let reply = net.last(|Packet { from, to, message }| {
            let is_it = (*from, *to) == (Machine(other), Mount(mount));
            (is_it && matches!(message, Message::Reply(_))).then(|| message.clone())
        });
        net.say(Machine(self.me), Mount(mount), reply.expect("it has replied"));
    }
}

//! Machines, mounts and the links between them. Journals are instant and lose nothing.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use bftfs_fs::policy::{PolicyOutput, ReplicaPolicy, Reporter, SILENCE_NANOS_MAX, TICK_NANOS};
use bftfs_fs::{
    Call, Credentials, FileSystem, Ino, Logged, Operation, Outcome, ROOT, Response, decode_outcome,
};
use bftfs_proto::Digest;
use bftfs_proto::auth::{MacKey, Signer};
use bftfs_proto::client::{Client, ClientInput, ClientOutput, How};
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::{Input, Output, Record, To};
use bftfs_proto::frame::{Verified, verify};
use bftfs_proto::level::{LEVEL_MIN, cluster_id, first_level};
use bftfs_proto::message::{Body, Data, Message, Request, StateRoot};
use bftfs_proto::replica::{Fault, Loaded, Replica, Setup};
use bftfs_proto::types::{ClientId, Mono, Now, Principal, ReplicaId, Wall};
use bftfs_state::Source;
use bftfs_state_memory::Memory;
use bytes::Bytes;

pub(crate) const MILLI: u64 = 1_000_000;
pub(crate) const SECOND: u64 = 1000 * MILLI;
/// The time that a message takes.
const HOP: u64 = MILLI / 10;
/// The time that a mount has to return a delegation, whether or not it gives signs of life.
pub(crate) const PATIENCE: u64 = SILENCE_NANOS_MAX;

/// One end of a link. The first machines have the numbers of their replicas.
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
    Delay(u64),
    /// Until the next rule is set.
    Hold,
}

pub(crate) struct Host {
    id: ReplicaId,
    signer: Signer,
    pub(crate) replica: Replica<FileSystem>,
    /// The members that its links know.
    known: Cluster,
    pub(crate) blocks: Arc<Memory>,
    records: Vec<Record>,
    stored: Option<StateRoot>,
    /// If there is none, it reports only what the script has it report.
    pub(crate) policy: Option<ReplicaPolicy>,
    /// For [`Net::report`].
    reporter: Reporter,
    /// If not, only the script speaks for it.
    pub(crate) runs: bool,
    /// If not, its store is still busy with the last checkpoint.
    pub(crate) stores: bool,
    /// The state transfers that it completed.
    pub(crate) transfers: u64,
}

pub(crate) struct User {
    id: ClientId,
    pub(crate) client: Client,
    known: Cluster,
}

pub(crate) struct Net {
    pub(crate) nanos: u64,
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
    /// Those against whom any replica has evidence.
    pub(crate) accused: Vec<Principal>,
    counter: u64,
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

fn encode(operation: Operation) -> Bytes {
    Call { credentials: Credentials::default(), operation }.encode()
}

fn verified(from: Principal, message: &Message) -> Verified<Message> {
    let key = MacKey::derive(&[0; 32], &Digest::ZERO, from, from);
    verify(&key, from, &key.seal(&message.encode())).expect("a well-formed message of its sender")
}

impl Net {
    /// A cluster that begins at the first level, and stays there.
    pub(crate) fn new(n: u32) -> Self {
        Self::at_level(n, LEVEL_MIN)
    }

    /// n replicas, and clients 1 to 3, which are administrators.
    pub(crate) fn at_level(n: u32, level: u32) -> Self {
        let id = cluster_id(Digest::of(b"cluster").0, level);
        let replicas = (0..n).map(|id| key(id).public()).collect();
        let clients = (1..=3).map(|id| (ClientId(id), key(100 + id).public())).collect();
        let (founders, administrators) = (n as usize, (1..=3).map(ClientId).collect());
        let mut net = Self {
            nanos: SECOND,
            cluster: Cluster::new(id, replicas, clients),
            level: first_level(&id),
            fault: None,
            service: FileSystem { founders, administrators, ..FileSystem::new(1 << 40, 1 << 30) },
            hosts: Vec::new(),
            users: Vec::new(),
            under_way: BTreeMap::new(),
            held: Vec::new(),
            rule: Box::new(|_| Fate::Pass),
            sent: Vec::new(),
            outcomes: BTreeMap::new(),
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
        Now { mono: Mono(self.nanos), wall: Wall(1_800_000_000 * SECOND + self.nanos) }
    }

    /// Starts a new machine for a replica.
    pub(crate) fn start(&mut self, id: u32, signer: Signer, records: Vec<Record>) -> usize {
        let disk = (Memory::new(), records, None);
        self.hosts.push(self.boot(ReplicaId(id), signer, self.cluster.clone(), disk));
        self.hosts.len() - 1
    }

    /// Starts a machine again, with its disk and its cluster file.
    pub(crate) fn restart(&mut self, at: usize, signer: Signer) {
        let Host { id, known, blocks, records, stored, .. } = &self.hosts[at];
        let disk = (blocks.clone(), records.clone(), *stored);
        self.hosts[at] = self.boot(*id, signer, known.clone(), disk);
    }

    fn boot(
        &self,
        id: ReplicaId,
        signer: Signer,
        known: Cluster,
        (blocks, records, stored): (Arc<Memory>, Vec<Record>, Option<StateRoot>),
    ) -> Host {
        let source: Arc<dyn Source> = blocks.clone();
        let loaded = stored.map(|root| Loaded::open(root, &source).expect("as stored"));
        let setup = Setup { cluster: known.clone(), me: id, signer: signer.clone(), source };
        let (service, now) = (self.service.clone(), self.now());
        let replica = match self.fault {
            #[cfg(feature = "faults")]
            Some(fault) => {
                Replica::recover_breaking(fault, setup, service, now, loaded, records.clone())
            }
            _ => Replica::recover(setup, service, now, loaded, records.clone()),
        };
        let replica = replica.unwrap();
        let reporter = Reporter::new(id, known.id, signer.clone());
        let policy = ReplicaPolicy::new(id, known.id, signer.clone(), self.level, None);
        let (policy, runs, transfers) = (Some(policy.with_patience(PATIENCE)), true, 0);
        Host {
            id,
            signer,
            replica,
            known,
            blocks,
            records,
            stored,
            reporter,
            policy,
            runs,
            stores: true,
            transfers,
        }
    }

    /// Starts a mount of a client, and gives it the time to open its session.
    pub(crate) fn mount(&mut self, client: u32) -> usize {
        self.mount_with(client, key(100 + client), false)
    }

    pub(crate) fn mount_with(&mut self, client: u32, signer: Signer, caches: bool) -> usize {
        let (id, known, at) = (ClientId(client), self.cluster.clone(), self.users.len());
        let mut client = Client::new(known.clone(), id, signer, 1000 * at as u64, self.now());
        #[cfg(feature = "faults")]
        {
            client = client.breaking(self.fault);
        }
        if caches {
            client = client.with_cache(Arc::new(self.service.clone()), 1 << 20);
        }
        self.users.push(User { id, client, known });
        self.tell(at, ClientInput::Timeout);
        self.run(50 * MILLI);
        at
    }

    /// Sets the rule for packets, also for those that are held.
    pub(crate) fn rule(&mut self, rule: impl Fn(&Packet) -> Fate + 'static) {
        self.rule = Box::new(rule);
        mem::take(&mut self.held).into_iter().for_each(|packet| self.route(packet));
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

    /// The mount makes a delegated directory, and `new` in it. Returns the directory, and the log
    /// with which the mount returns it.
    pub(crate) fn work_alone(&mut self, mount: usize) -> (Ino, Operation) {
        let make = Operation::MkdirDelegated { parent: ROOT, name: "top".into(), mode: 0o755 };
        let Ok(Response::Delegated { attributes, .. }) = self.call(mount, make) else { panic!() };
        let (top, time) = (attributes.ino, self.now().wall);
        let data = encode(mkdir(top, "new"));
        let entries = vec![Logged { time, bytes: data.len().try_into().unwrap() }];
        self.run(50 * MILLI);
        (top, Operation::Log { first: 0, entries, returned: vec![top], data })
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
            let due = timers.flatten().map(|at| at.0).chain(packet).chain([self.report_at]);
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
            if self.hosts[at].replica.poll_timeout().is_some_and(|due| due <= now) {
                self.step(at, Input::Timeout);
            }
        }
        for at in 0..self.users.len() {
            if self.users[at].client.poll_timeout().is_some_and(|due| due <= now) {
                self.tell(at, ClientInput::Timeout);
            }
        }
        if self.report_at <= self.nanos {
            self.report_at = self.nanos + TICK_NANOS;
            (0..self.hosts.len()).for_each(|at| self.follow_policy(at));
        }
    }

    fn follow_policy(&mut self, at: usize) {
        let now = self.now();
        let Host { policy: Some(policy), replica, runs: true, .. } = &mut self.hosts[at] else {
            return;
        };
        let me = policy.client();
        for output in policy.tick(now, replica, None) {
            match output {
                PolicyOutput::Submit(report) => self.step(at, Input::Message(me, *report)),
                PolicyOutput::Nudge(client, nudge) => {
                    self.send(Machine(at), To::One(Principal::Client(client)), &nudge);
                }
                PolicyOutput::Reclaims(..) | PolicyOutput::DiskChanged(_) => {}
            }
        }
    }

    /// Has a machine report something beside its policy, and runs until that is executed.
    pub(crate) fn report(&mut self, at: usize, operation: &Operation) {
        let me = Principal::Client(self.hosts[at].id.as_client());
        loop {
            let wall = self.now().wall;
            self.hosts[at].reporter.report(wall, operation.clone());
            let request = self.hosts[at].reporter.pending().expect("it was just made");
            let opens = matches!(&*request, Message::Request(Request { body: Body::Open(..), .. }));
            self.step(at, Input::Message(me, request));
            assert!(self.until(5 * SECOND, |net| net.hosts[at].reporter.is_free()));
            if !opens {
                return self.run(SECOND);
            }
        }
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
    fn deliver(&mut self, Packet { from, to, message }: &Packet) {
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

    pub(crate) fn step(&mut self, at: usize, input: Input) {
        let now = self.now();
        let host = &mut self.hosts[at];
        if !host.runs {
            return;
        }
        host.replica.handle(now, input);
        host.known.follow(host.replica.members().clone());
        let own = Principal::Client(host.id.as_client());
        while let Some(output) = self.hosts[at].replica.poll_output() {
            let host = &mut self.hosts[at];
            match output {
                Output::Append(record) => host.records.push(record),
                Output::Send { to: To::One(to), message, .. } if to == own => {
                    host.policy.iter_mut().for_each(|policy| policy.on_reply(&message));
                    host.reporter.on_reply(&message);
                }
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
                Output::Accuse(whom, _) => self.accused.push(whom),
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
                ClientOutput::Members(members) => drop(self.users[at].known.follow(members)),
                ClientOutput::Complete { ticket, result: Ok(result) } => {
                    self.outcomes.insert(ticket, decode_outcome(&result).expect("an outcome"));
                }
                ClientOutput::Complete { .. } | ClientOutput::Event(_) | ClientOutput::Left => {}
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

    /// The last request of a mount.
    pub(crate) fn last_request(&self, mount: usize) -> Request {
        let request = self.last(|packet| match &packet.message {
            Message::Request(request) if packet.from == Mount(mount) => Some(request.clone()),
            _ => None,
        });
        request.expect("it sent one")
    }

    /// A request that a replica signs as its own client.
    pub(crate) fn request_of(&self, at: usize, body: Body) -> Request {
        let Host { id, signer, .. } = &self.hosts[at];
        Request::new(id.as_client(), body, *id).sign(&self.cluster.id, signer)
    }
}

//! A run: its cluster, and what the judge and the liar learn from each event in it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::LazyLock;

use bftfs_fs::RETURN_NANOS_MAX;
use bftfs_fs::policy::TICK_NANOS;
use bftfs_proto::Digest;
use bftfs_proto::auth::{PublicKey, Reject, Signature, Signer};
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::{Input, Record, To};
use bftfs_proto::level::{LEVEL, cluster_id};
use bftfs_proto::message::Message;
use bftfs_proto::types::{ClientId, Principal};
use bftfs_sim::scripted::{End, MILLI, Net, Note, Occurrence, Packet, SECOND, Server};

use crate::Options;
use crate::calls::OpenCall;
use crate::judge::Judge;
use crate::liar::Liar;
use crate::moves::Change;
use crate::rules::{Kind, Rule, bit};
use crate::script::{Cast, Dice};

/// When a run begins. A machine that waits for its place may have started before.
const BEGIN: u64 = 10 * SECOND;
/// No step begins later. A mount that was away for this long still has its session.
const LAST_STEP: u64 = BEGIN + 25 * SECOND;

/// Machine k begins with key k. This one is for a new machine or a new key.
pub(crate) const NEXT_KEY: usize = 5;
/// Mount k has this key plus k, and the liar's client the one after theirs.
pub(crate) const CLIENT_KEYS: usize = 6;
/// The liar's client.
pub(crate) const ACCOMPLICE: ClientId = ClientId(4);

/// Prints a line of the trace.
macro_rules! trace {
    ($run:expr, $($text:tt)*) => {
        if $run.options.trace {
            let nanos = $run.net.nanos;
            let (seconds, micros) = (nanos / 1_000_000_000, nanos / 1000 % 1_000_000);
            println!("{seconds:3}.{micros:06} {:.400}", format!($($text)*));
        }
    };
}
pub(crate) use trace;

/// The signer with this key.
pub(crate) fn signer(key: usize) -> &'static Signer {
    static SIGNERS: LazyLock<Vec<Signer>> =
        LazyLock::new(|| (0..10).map(|key| Signer::simulated(&[key; 32], sign)).collect());
    &SIGNERS[key]
}

/// A signature that costs nothing. The liar could forge it, but uses only its own keys.
fn sign(key: &PublicKey, digest: &Digest) -> Signature {
    let mut bytes = [0; 64];
    bytes[..32].copy_from_slice(&key.0);
    bytes[32..].copy_from_slice(&digest.0);
    Signature::from_bytes(&bytes)
}

fn verify(key: &PublicKey, digest: &Digest, signature: &Signature) -> Result<(), Reject> {
    if sign(key, digest) == *signature { Ok(()) } else { Err(Reject::Signature) }
}

pub(crate) fn has_next_key(machine: &Server) -> bool {
    machine.signer.public() == signer(NEXT_KEY).public()
}

/// The cluster of a cast, before anything runs.
fn found(cast: &Cast, options: &Options) -> Net {
    let replicas = (0..cast.replicas).map(|key| signer(key).public()).collect();
    let clients = (1..=ACCOMPLICE.0).map(ClientId).zip(CLIENT_KEYS..);
    let clients = clients.map(|(id, key)| (id, signer(key).public())).collect();
    let (checkpoint_interval, id) = (cast.checkpoint_interval, cluster_id([7; 32], cast.level));
    let (window, cluster) = (2 * checkpoint_interval, Cluster::new(id, replicas, clients));
    let cluster = Cluster { checkpoint_interval, window, verify, ..cluster };
    let mut net = Net::founded(cluster, vec![ClientId(1)]);
    (net.nanos, net.policy_at) = (BEGIN, BEGIN + TICK_NANOS);
    (net.level, net.patience, net.truncates) = (LEVEL, RETURN_NANOS_MAX, true);
    net.replica_faults.clone_from(&options.faults);
    net.notes = Some(VecDeque::new());
    net
}

/// One run.
pub(crate) struct Run<'a> {
    pub(crate) options: &'a Options,
    pub(crate) cast: Cast,
    /// Call [`Self::read_notes`] after giving it any input.
    pub(crate) net: Net,
    pub(crate) rules: Vec<Rule>,
    /// By ticket.
    pub(crate) calls: BTreeMap<u64, OpenCall>,
    /// For each kind, how many messages have reached correct machines, and the last of those.
    pub(crate) arrivals: [(u64, usize); Kind::ALL.len()],
    pub(crate) liar: Liar,
    pub(crate) judge: Judge,
    /// The change of the members that the administrator has asked for. A run has at most one.
    pub(crate) change: Option<Change>,
    /// The correct machine that the last move or pause concerned. The next one mostly does, too.
    pub(crate) focus: usize,
    /// For how long correct members were down, or their links at fault.
    pub(crate) disturbed: u64,
}

impl<'a> Run<'a> {
    /// Starts the cluster and the mounts of this cast, and lets them open their sessions.
    pub(crate) fn new(cast: &[u8], options: &'a Options) -> Self {
        let cast = Cast::of(&mut Dice::new(cast));
        let mut run = Self {
            options,
            cast,
            net: found(&cast, options),
            rules: Vec::new(),
            calls: BTreeMap::new(),
            arrivals: Default::default(),
            liar: Liar::default(),
            judge: Judge::default(),
            change: None,
            focus: (cast.liar + 1) % cast.replicas,
            disturbed: 0,
        };
        trace!(run, "{cast:?}");
        run.apply_rules();
        (0..cast.replicas).for_each(|at| run.add_machine(at, at, Vec::new(), BEGIN));
        cast.mounts.into_iter().for_each(|mode| run.add_mount(mode));
        if let Some(machine) = cast.unreachable {
            let cut = Rule::cut(End::Mount(cast.victim));
            run.add_rule(Rule { peers: bit(End::Machine(machine)), ..cut });
        }
        run.run(25 * MILLI);
        run.turn_liar();
        run
    }

    /// Adds a machine for a replica, which has run since this time.
    pub(crate) fn add_machine(&mut self, id: usize, key: usize, records: Vec<Record>, since: u64) {
        let id = id.try_into().expect("there are few replicas");
        let at = self.net.start_at(since, id, signer(key).clone(), records);
        self.net.flush(at);
        self.read_notes();
    }

    /// Whether no more steps are taken.
    pub(crate) fn is_over(&self) -> bool {
        self.net.nanos >= LAST_STEP || self.judge.violation.is_some()
    }

    /// The places of all machines but the liar's.
    pub(crate) fn correct(&self) -> impl Iterator<Item = usize> + use<> {
        let liar = self.cast.liar;
        (0..self.net.hosts.len()).filter(move |at| *at != liar)
    }

    /// The highest of a number among the correct machines.
    pub(crate) fn highest<T: Ord + Default>(&self, of: impl Fn(&Server) -> T) -> T {
        self.correct().map(|at| of(&self.net.hosts[at])).max().unwrap_or_default()
    }

    pub(crate) fn run(&mut self, nanos: u64) {
        self.until(nanos, |_| false);
    }

    /// Runs until `done`, for so long, or until a rule is broken. Returns whether it is done.
    pub(crate) fn until(&mut self, nanos: u64, done: impl Fn(&Self) -> bool) -> bool {
        let (begin, end) = (self.net.nanos, self.net.nanos + nanos);
        let is_done = loop {
            if done(self) {
                break true;
            }
            if self.judge.violation.is_some() {
                break false;
            }
            let Some(event) = self.net.next_event(end) else { break false };
            self.handle(event);
            self.read_from_caches();
        };
        if self.has_faults() || self.net.hosts.iter().any(|machine| !machine.runs) {
            self.disturbed += self.net.nanos - begin;
        }
        is_done
    }

    pub(crate) fn handle(&mut self, event: Occurrence) {
        if let Occurrence::Arrival(flight) = &event
            && self.net.carries(flight)
        {
            let Packet { from, to, message } = &flight.packet;
            trace!(self, "    {from:?} -> {to:?}: {message:?}");
            if let End::Machine(at) = *to
                && at != self.cast.liar
            {
                let (count, last) = &mut self.arrivals[Kind::of(message) as usize];
                (*count, *last) = (*count + 1, at);
                self.before_input(at, self.net.name(*from), message);
            }
        }
        self.net.handle(event);
        self.read_notes();
    }

    /// Gives a machine an input that does not come over a link.
    pub(crate) fn step(&mut self, at: usize, input: Input) {
        if let Input::Message(from, message) = &input
            && at != self.cast.liar
            && self.net.hosts[at].runs
        {
            self.before_input(at, *from, message);
        }
        self.net.step(at, input);
        self.read_notes();
    }

    /// A correct machine is about to handle a message.
    fn before_input(&mut self, at: usize, from: Principal, message: &Message) {
        self.liar.heard.note_delivery(message);
        self.judge.on_input(at, &self.net.hosts[at].replica, &self.net.service, from, message);
    }

    /// Tells the judge and the liar what machines and mounts have done.
    pub(crate) fn read_notes(&mut self) {
        if let Some(at) = self.correct().find(|at| self.net.hosts[*at].replica.is_diverged()) {
            self.judge.fail(format!("halt: machine {at} has stopped as diverged"));
        }
        while let Some(note) = self.net.notes.as_mut().and_then(VecDeque::pop_front) {
            self.read_note(note);
        }
        self.net.sent.clear();
    }

    fn read_note(&mut self, note: Note) {
        let liar = self.cast.liar;
        match note {
            Note::Decided(at, seq, digest) if at != liar => {
                let view = self.highest(|machine| machine.replica.view());
                self.judge.on_decision(at, (view, seq, digest), &self.liar.heard);
            }
            Note::Wrote(at, record) => self.read_record(at, record),
            Note::Sent(from, to, message) => self.on_sent(from, to, &message),
            Note::Reported(at, request) => {
                trace!(self, "    machine {at} reports {request:?}");
                self.liar.heard.note_name(&self.net.cluster.id, &request);
            }
            Note::Accused(at, whom, evidence) if at != liar => {
                let liar = self.net.hosts.get(liar).map(|liar| liar.id);
                self.judge.on_accusation(at, whom, &evidence, liar);
            }
            Note::Returned(ticket, result) => self.returned(ticket, &result),
            Note::Lost(at, count) if !self.may_lose() => {
                self.judge.fail(format!("loss: mount {at} lives, and has lost {count} changes"));
            }
            Note::Expelled(at) => {
                self.judge.fail(format!("loss: mount {at} lives, and has lost its session"));
            }
            Note::Undecodable(at) => {
                self.judge.fail(format!("failure: mount {at} takes a malformed answer"));
            }
            Note::Decided(..) | Note::Accused(..) | Note::Lost(..) => {}
        }
    }

    fn on_sent(&mut self, from: End, to: To, message: &Message) {
        if let End::Machine(at) = from {
            let replica = &self.net.hosts[at].replica;
            if at != self.cast.liar {
                self.judge.on_output(at, replica, to, message);
            }
            if to == To::One(replica.own_client()) {
                return;
            }
        }
        self.overhear(from, to, message);
    }
}

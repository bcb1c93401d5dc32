//! Machines, mounts and the links between them, on virtual time.

pub(crate) mod links;
pub(crate) mod machines;
pub(crate) mod mounts;

use std::sync::LazyLock;

use bftfs_fs::FileSystem;
use bftfs_fs::policy::TICK_NANOS;
use bftfs_proto::Digest;
use bftfs_proto::auth::{PublicKey, Reject, Signature, Signer};
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::Input;
use bftfs_proto::level::cluster_id;
use bftfs_proto::types::{ClientId, Mono, Now, Wall};

use crate::Options;
use crate::judge::Judge;
use crate::liar::Liar;
use crate::moves::Change;
use crate::script::{Cast, Dice};

use links::{End, Links, Rule};
use machines::Machine;
use mounts::Mount;

pub(crate) const MILLI: u64 = 1_000_000;
pub(crate) const SECOND: u64 = 1000 * MILLI;
/// The time that a message takes between correct members.
pub(crate) const HOP: u64 = MILLI / 10;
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
    ($net:expr, $($text:tt)*) => {
        if $net.options.trace {
            let (seconds, micros) = ($net.nanos / 1_000_000_000, $net.nanos / 1000 % 1_000_000);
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

pub(crate) fn clocks(nanos: u64) -> Now {
    Now { mono: Mono(nanos), wall: Wall(1_800_000_000 * SECOND + nanos) }
}

/// One run.
pub(crate) struct Net<'a> {
    pub(crate) options: &'a Options,
    pub(crate) cast: Cast,
    pub(crate) nanos: u64,
    /// The cluster as it was made.
    pub(crate) cluster: Cluster,
    pub(crate) service: FileSystem,
    pub(crate) machines: Vec<Machine>,
    pub(crate) mounts: Vec<Mount>,
    pub(crate) links: Links,
    pub(crate) liar: Liar,
    pub(crate) judge: Judge,
    /// The change of the members that the administrator has asked for. A run has at most one.
    pub(crate) change: Option<Change>,
    /// The correct machine that the last move or pause concerned. The next one mostly does, too.
    pub(crate) focus: usize,
    /// For how long correct members were down, or their links at fault.
    pub(crate) disturbed: u64,
    tick_at: u64,
}

impl<'a> Net<'a> {
    /// Starts the cluster and the mounts of this cast, and lets them open their sessions.
    pub(crate) fn new(cast: &[u8], options: &'a Options) -> Self {
        let cast = Cast::of(&mut Dice::new(cast));
        let replicas = (0..cast.replicas).map(|key| signer(key).public()).collect();
        let clients = (1..=ACCOMPLICE.0).map(ClientId).zip(CLIENT_KEYS..);
        let clients = clients.map(|(id, key)| (id, signer(key).public())).collect();
        let (checkpoint_interval, id) = (cast.checkpoint_interval, cluster_id([7; 32], cast.level));
        let (window, cluster) = (2 * checkpoint_interval, Cluster::new(id, replicas, clients));
        let (founders, administrators) = (cast.replicas, vec![ClientId(1)]);
        let mut net = Self {
            options,
            cast,
            nanos: BEGIN,
            cluster: Cluster { checkpoint_interval, window, verify, ..cluster },
            service: FileSystem { founders, administrators, ..FileSystem::new(1 << 40, 1 << 30) },
            machines: Vec::new(),
            mounts: Vec::new(),
            links: Links::default(),
            liar: Liar::default(),
            judge: Judge::default(),
            change: None,
            focus: (cast.liar + 1) % cast.replicas,
            disturbed: 0,
            tick_at: BEGIN + TICK_NANOS,
        };
        trace!(net, "{cast:?}");
        (0..cast.replicas).for_each(|at| net.add_machine(at, at, Vec::new(), BEGIN));
        cast.mounts.into_iter().for_each(|mode| net.add_mount(mode));
        if let Some(machine) = cast.unreachable {
            let cut = Rule::cut(End::Mount(cast.victim));
            net.add_rule(Rule { peers: End::Machine(machine).bit(), ..cut });
        }
        net.run(25 * MILLI);
        net.turn_liar();
        net
    }

    pub(crate) fn now(&self) -> Now {
        clocks(self.nanos)
    }

    /// Whether no more steps are taken.
    pub(crate) fn is_over(&self) -> bool {
        self.nanos >= LAST_STEP || self.judge.violation.is_some()
    }

    /// The places of all machines but the liar's.
    pub(crate) fn correct(&self) -> impl Iterator<Item = usize> + use<> {
        let liar = self.cast.liar;
        (0..self.machines.len()).filter(move |at| *at != liar)
    }

    /// The highest of a number among the correct machines.
    pub(crate) fn highest<T: Ord + Default>(&self, of: impl Fn(&Machine) -> T) -> T {
        self.correct().map(|at| of(&self.machines[at])).max().unwrap_or_default()
    }

    pub(crate) fn run(&mut self, nanos: u64) {
        self.until(nanos, |_| false);
    }

    /// Runs until `done`, for so long, or until a rule is broken. Returns whether it is done.
    pub(crate) fn until(&mut self, nanos: u64, done: impl Fn(&Self) -> bool) -> bool {
        let (begin, end) = (self.nanos, self.nanos + nanos);
        let is_done = loop {
            if done(self) {
                break true;
            }
            if self.judge.violation.is_some() || !self.handle_next(end) {
                break false;
            }
        };
        if self.links.has_faults() || self.machines.iter().any(|machine| !machine.runs) {
            self.disturbed += self.nanos - begin;
        }
        is_done
    }

    /// Handles the next event, if there is one until `end`.
    fn handle_next(&mut self, end: u64) -> bool {
        let machines = self.machines.iter().map(|machine| machine.due);
        let timers = machines.chain(self.mounts.iter().map(|mount| mount.due));
        let (timer, at) = timers.zip(0..).min().unwrap_or((u64::MAX, 0));
        let packet = self.links.due();
        let next = packet.min(timer).min(self.tick_at);
        self.nanos = next.clamp(self.nanos, end);
        if next > end {
            return false;
        } else if next == packet {
            self.deliver_next();
        } else if next == timer && at < self.machines.len() {
            self.step(at, Input::Timeout);
        } else if next == timer {
            self.wake_mount(at - self.machines.len());
        } else {
            self.tick_at = self.nanos + TICK_NANOS;
            (0..self.machines.len()).for_each(|at| self.follow_policy(at));
        }
        self.read_from_caches();
        true
    }
}

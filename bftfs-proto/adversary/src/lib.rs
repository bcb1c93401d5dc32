//! The inside of tests, not a library: any release may change it.
//!
//! Byzantine replicas: a library of lies, one for each way to be faulty.
//!
//! An [`Adversary`] sits between a correct inner replica and the network. It filters the messages
//! that this replica receives and tampers with those that it sends. It has the signing key of its
//! own replica only, and those of machines that were replaced: it can lie, but not forge. For a
//! given seed it is as deterministic as the core.
//!
//! The roles are those of a test oracle for PBFT, with two left out: a Byzantine *client* is not a
//! replica (the simulator has its own), and *dispersal* of wrong fragments does not apply, because
//! bodies are not dispersed here.
//!
//! Release builds contain none of this: a node can play a role only if it was built for tests.

mod answers;
mod desertion;
mod environment;
mod floods;
mod gaps;
mod members;
mod ordering;
mod proposals;
mod reads;
mod role;
mod senders;
mod silence;
mod stalling;
mod state;
mod turncoat;
mod views;
mod wire;

use std::fmt;

use bftfs_proto::auth::Signer;
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::To;
use bftfs_proto::message::Message;
use bftfs_proto::types::{Now, Principal, ReplicaId};

pub use environment::Archive;
pub use role::{Role, UnknownRole};

use environment::Environment;

/// What a link carries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// A message with a valid MAC.
    Message(Message),
    /// A message with an invalid MAC.
    BadMac(Message),
    /// Arbitrary bytes with a valid MAC.
    Sealed(Vec<u8>),
    /// A whole frame: these bytes take the place of MAC and message.
    Raw(Vec<u8>),
}

/// Something that the faulty replica sends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outgoing {
    /// The receiver.
    pub to: Principal,
    /// Delay before it is sent, in nanoseconds.
    pub delay_nanos: u64,
    /// The content.
    pub payload: Payload,
}

impl Outgoing {
    fn now(to: impl Into<Receiver>, message: Message) -> Self {
        Self { to: to.into().0, delay_nanos: 0, payload: Payload::Message(message) }
    }
}

/// A replica id or a principal, either of which names a receiver.
struct Receiver(Principal);

impl From<Principal> for Receiver {
    fn from(to: Principal) -> Self {
        Self(to)
    }
}

impl From<ReplicaId> for Receiver {
    fn from(to: ReplicaId) -> Self {
        Self(Principal::Replica(to))
    }
}

/// One way to lie. The defaults behave correctly.
trait Lie: fmt::Debug + Send {
    /// Whether the inner replica receives this message.
    fn receive(&mut self, _: &mut Environment, _: Principal, _: &Message) -> bool {
        true
    }

    /// Returns what one receiver gets instead of `message`.
    fn send(&mut self, _: &mut Environment, to: Principal, message: Message) -> Vec<Outgoing> {
        vec![Outgoing::now(to, message)]
    }

    /// Returns what is sent spontaneously.
    fn tick(&mut self, _: &mut Environment) -> Vec<Outgoing> {
        Vec::new()
    }

    /// Describes the present moves, if the role has several.
    fn moves(&self) -> Option<String> {
        None
    }
}

/// A correct replica's Byzantine shell.
#[derive(Debug)]
pub struct Adversary {
    role: Role,
    env: Environment,
    lie: Box<dyn Lie>,
}

impl Adversary {
    /// Makes replica `me` of `cluster` play `role`. `seed` determines all random choices.
    #[must_use]
    pub fn new(role: Role, cluster: Cluster, me: ReplicaId, signer: Signer, seed: u64) -> Self {
        let mut env = Environment::new(cluster, me, signer, seed);
        let lie = lie_of(role, &mut env);
        Self { role, env, lie }
    }

    /// Gives it what an intruder took from machines that were replaced.
    #[must_use]
    pub fn with(mut self, archive: Archive) -> Self {
        self.env.archive = archive;
        self
    }

    /// Returns the role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role
    }

    /// Describes the present moves, if the role has several.
    #[must_use]
    pub fn moves(&self) -> Option<String> {
        self.lie.moves()
    }

    /// Handles a verified incoming message. Returns whether the inner replica may receive it.
    pub fn receive(&mut self, now: Now, from: Principal, message: &Message) -> bool {
        self.env.now = now;
        self.lie.receive(&mut self.env, from, message)
    }

    /// Returns what is sent instead of the inner replica's `message` to `to`.
    pub fn send(&mut self, now: Now, to: To, message: &Message) -> Vec<Outgoing> {
        self.env.now = now;
        self.env.observe(message);
        let receivers = match to {
            To::One(one) => vec![one],
            To::Replicas => self.env.peers().map(Principal::Replica).collect(),
        };
        let lie = |to| self.lie.send(&mut self.env, to, message.clone());
        let mut outgoing: Vec<Outgoing> = receivers.into_iter().flat_map(lie).collect();
        outgoing.append(&mut self.env.queued);
        outgoing
    }

    /// Returns what is sent spontaneously. Call it about every 50 ms.
    pub fn tick(&mut self, now: Now) -> Vec<Outgoing> {
        self.env.now = now;
        let mut outgoing = self.lie.tick(&mut self.env);
        outgoing.append(&mut self.env.queued);
        outgoing
    }
}

fn lie_of(role: Role, env: &mut Environment) -> Box<dyn Lie> {
    match role {
        Role::Equivocate => Box::new(ordering::Equivocate::new(env)),
        Role::Silent => Box::new(silence::Silent),
        Role::SilentToOne => Box::new(silence::SilentToOne::new(env)),
        Role::Slow => Box::new(silence::Slow),
        Role::WrongVotes => Box::new(ordering::WrongVotes),
        Role::BadAuth => Box::new(wire::BadAuth::new(env)),
        Role::Replay => Box::new(wire::Replay::default()),
        Role::Garbage => Box::new(wire::Garbage),
        Role::WithholdBodies => Box::new(proposals::WithholdBodies::default()),
        Role::VcLies => Box::new(views::VcLies),
        Role::BadNewView => Box::new(views::BadNewView::new(env)),
        Role::BadCheckpoint => Box::new(state::BadCheckpoint::default()),
        Role::PoisonTransfer => Box::new(state::PoisonTransfer::default()),
        Role::WrongReads => Box::new(reads::WrongReads::default()),
        Role::AnyAnswer => Box::new(reads::AnyAnswer::default()),
        Role::BadTime => Box::new(proposals::BadTime::new(env)),
        Role::GiantBatches => Box::new(proposals::GiantBatches::default()),
        Role::FarProposals => Box::new(proposals::FarProposals::default()),
        Role::FalseAwaits => Box::new(views::FalseAwaits),
        Role::HeldTime => Box::new(proposals::HeldTime::default()),
        Role::Starve => Box::new(proposals::Starve::new(env)),
        Role::Gaps => Box::new(gaps::Gaps::new(env)),
        Role::Drip => Box::new(floods::Drip::default()),
        Role::Flood => Box::new(floods::Flood::default()),
        Role::Deserter => Box::new(desertion::Deserter),
        Role::TwoNewViews => Box::new(desertion::TwoNewViews::default()),
        Role::EmptyPromises => Box::new(reads::EmptyPromises::default()),
        Role::FalseMembers => Box::new(members::FalseMembers),
        Role::Turncoat => Box::new(turncoat::Turncoat::default()),
        Role::Linger => Box::new(answers::Linger),
        Role::Fickle => Box::new(answers::Fickle::default()),
        Role::OneSided => Box::new(answers::OneSided),
        Role::FalseBasis => Box::new(answers::FalseBasis::default()),
        Role::Trickle => Box::new(senders::Trickle::default()),
        Role::WrongBytes => Box::new(senders::WrongBytes),
        Role::Usurper => Box::new(stalling::Staller::usurper()),
        Role::Staller => Box::new(stalling::Staller::new(env)),
    }
}

//! A map of registers: an example of another service on the same core.
//!
//! The agreement knows nothing of files. To replicate another service:
//!
//! 1. Define the operations and results, and encode both with `codec`: here [`Command`] and
//!    [`CommandResult`].
//! 2. Implement [`Service`]. Its state is the [`Tree`] that it is given, and nothing else:
//!    checkpoints contain the tree, and replicas that fell behind fetch it.
//! 3. Depend on the arguments alone. The [`Context`] contains the time; do not use clocks,
//!    randomness or files. Limits belong to the service, such as [`VALUE_BYTES_MAX`], not to the
//!    machine. Malformed operations get a result that says so: clients may be Byzantine.
//! 4. Answer in [`Service::query`] only operations that change nothing. This lets clients read
//!    without ordering. Return the time when the data that was read last changed: here, each
//!    register stores it.
//! 5. Release in [`Service::session_closed`] what a client's session held, such as locks.
//!
//! Then pass the service to `Replica::recover`, and submit encoded operations from clients. `cargo
//! run -p bftfs-sim --example registers` shows four replicas that are driven by hand.

use bftfs_host::HostedService;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::caching::{Caching, Known, KnownResult, Scope};
use bftfs_proto::codec;
use bftfs_proto::contents::Contents;
use bftfs_proto::members::{Change, Former, Members};
use bftfs_proto::service::{Context, Nudge, Reading, Service};
use bftfs_proto::types::{Object, ReplicaId, Seq, SessionId, Wall};
use bftfs_proto::{Digest, Tree};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Maximum length of a register's name, which must not be empty.
pub const NAME_BYTES_MAX: usize = 64;
/// Maximum length of a register's value.
pub const VALUE_BYTES_MAX: usize = 1 << 16;

/// An operation on the registers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Reads a register. Returns [`CommandResult::Value`].
    Get(Bytes),
    /// Writes a value to a register. Returns [`CommandResult::Length`].
    Put(Bytes, Bytes),
    /// Appends to a register. Returns [`CommandResult::Length`].
    Append(Bytes, Bytes),
    /// Writes `new` to a register if its value is `old`. Returns [`CommandResult::Length`], or
    /// [`CommandResult::Value`] with the actual value.
    Swap {
        /// The register.
        name: Bytes,
        /// The expected value.
        old: Option<Bytes>,
        /// The new value.
        new: Bytes,
    },
    /// Gives a replica another key. Returns [`CommandResult::Length`].
    SetReplica {
        /// The replica.
        replica: ReplicaId,
        /// Its key from now on. `None` to remove it.
        key: Option<PublicKey>,
        /// Its present key. `None` to add it.
        former: Option<PublicKey>,
    },
}

impl Command {
    /// Returns the bytes to submit.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        codec::encode(self).into()
    }
}

/// The result of a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandResult {
    /// The value of the register.
    Value(Option<Bytes>),
    /// The length of the register's new value.
    Length(u64),
    /// Nothing was changed: the name or the value would be too long.
    TooLong,
    /// The operation was not a [`Command`].
    Malformed,
}

/// The register that contains the [`Members`].
pub const MEMBERS: &[u8] = b"members";

/// Returns the value of [`MEMBERS`] after batch `seq` has given a replica this key.
#[must_use]
pub fn change(
    value: Option<&Bytes>,
    replica: ReplicaId,
    (key, former): (Option<PublicKey>, Option<PublicKey>),
    seq: Seq,
) -> Bytes {
    let known = value.and_then(|value| codec::decode(value).ok());
    let mut members: Members = known.unwrap_or_default();
    let (address, former) = (([127, 0, 0, 1], 1).into(), Former { key: former, until: seq });
    if members.replicas.get(&replica).is_none_or(|known| known.key != key) {
        members.change(&Change { replica, key, address, former });
    }
    codec::encode(&members).into()
}

/// The service.
#[derive(Clone, Copy, Debug, Default)]
pub struct Registers;

impl Registers {
    /// Returns the value of a register.
    #[must_use]
    pub fn value(state: &Tree, name: &[u8]) -> Option<Bytes> {
        Self::read(state, name).0
    }

    /// Returns the value of a register and when it was written. An unused register has time 0;
    /// registers are never removed.
    #[must_use]
    pub fn read(state: &Tree, name: &[u8]) -> (Option<Bytes>, Wall) {
        // The replica discards an operation that misses a block.
        let record = state.try_get(name).ok().flatten();
        match record.as_deref().and_then(|record| record.split_first_chunk()) {
            Some((time, value)) => {
                (Some(Bytes::copy_from_slice(value)), Wall(u64::from_le_bytes(*time)))
            }
            None => (None, Wall(0)),
        }
    }
}

/// Clients cache each register by its name.
impl Caching for Registers {
    fn key(&self, operation: &Bytes) -> Option<Bytes> {
        matches!(codec::decode(operation), Ok(Command::Get(_))).then(|| operation.clone())
    }

    fn scope(&self, operation: &Bytes) -> Scope {
        match codec::decode(operation) {
            Ok(Command::Put(name, _) | Command::Append(name, _) | Command::Swap { name, .. }) => {
                Scope::Objects(vec![Object(object(&name))])
            }
            Ok(Command::SetReplica { .. }) => Scope::Objects(vec![Object(object(MEMBERS))]),
            Ok(Command::Get(_)) | Err(_) => Scope::Objects(Vec::new()),
        }
    }

    /// What was put can be read.
    fn known(&self, operation: &Bytes, result: &Bytes, objects: &[Object]) -> Vec<Known> {
        let (key, result) = match (codec::decode(operation), codec::decode(result)) {
            (Ok(Command::Get(_)), _) => (operation.clone(), result.clone()),
            (Ok(Command::Put(name, value)), Ok(CommandResult::Length(_))) => {
                let value = CommandResult::Value(Some(value));
                (codec::encode(&Command::Get(name)).into(), codec::encode(&value).into())
            }
            _ => return Vec::new(),
        };
        Vec::from([Known { key, result: KnownResult::Bytes(result), objects: objects.to_vec() }])
    }
}

/// The object of a register. Registers may share one, which costs a recall.
fn object(name: &[u8]) -> u64 {
    u64::from_le_bytes(*Digest::of(name).0.first_chunk().expect("a digest is longer"))
}

impl HostedService for Registers {}

impl Service for Registers {
    fn genesis(&self, _: &mut Tree) {}

    fn execute(
        &self,
        state: &mut Tree,
        context: &Context,
        operation: &Bytes,
        _: &mut Vec<Nudge>,
    ) -> Contents {
        let result = match codec::decode(operation) {
            Ok(Command::Get(name)) => CommandResult::Value(Self::value(state, &name)),
            Ok(Command::Put(name, value)) => put(state, context.time, &name, &value),
            Ok(Command::Append(name, more)) => {
                let value = Self::value(state, &name).unwrap_or_default();
                put(state, context.time, &name, &[value, more].concat())
            }
            Ok(Command::Swap { name, old, new }) => match Self::value(state, &name) {
                now if now == old => put(state, context.time, &name, &new),
                now => CommandResult::Value(now),
            },
            Ok(Command::SetReplica { replica, key, former }) => {
                let value = Self::value(state, MEMBERS);
                let value = change(value.as_ref(), replica, (key, former), context.seq);
                put(state, context.time, MEMBERS, &value)
            }
            Err(_) => CommandResult::Malformed,
        };
        codec::encode(&result).into()
    }

    fn query(&self, state: &Tree, _: &Context, operation: &Bytes) -> Option<Reading> {
        match codec::decode(operation) {
            Ok(Command::Get(name)) => {
                let (value, version) = Self::read(state, &name);
                state.note_read(object(&name));
                Some(Reading {
                    result: codec::encode(&CommandResult::Value(value)).into(),
                    version,
                })
            }
            Ok(
                Command::Put(..)
                | Command::Append(..)
                | Command::Swap { .. }
                | Command::SetReplica { .. },
            )
            | Err(_) => None,
        }
    }

    fn unreadable(&self) -> Bytes {
        Bytes::from_static(b"unreadable")
    }

    fn session_closed(&self, _: &mut Tree, _: SessionId, _: Wall, _: &mut Vec<Nudge>) {}

    fn resident(&self) -> fn(&[u8]) -> bool {
        |key| key == MEMBERS
    }

    fn members(&self, state: &Tree, known: u64) -> Option<Members> {
        let members: Members = codec::decode(&Self::value(state, MEMBERS)?).ok()?;
        (members.generation > known).then_some(members)
    }
}

fn put(state: &mut Tree, time: Wall, name: &[u8], value: &[u8]) -> CommandResult {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || value.len() > VALUE_BYTES_MAX {
        return CommandResult::TooLong;
    }
    let length = value.len() as u64;
    state.note_changed(object(name));
    state.insert(name, [&time.0.to_le_bytes(), value].concat());
    CommandResult::Length(length)
}

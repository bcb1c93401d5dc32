//! Lists that clients append to, and registers that they overwrite.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_proto::client::How;
use bftfs_proto::config::RESULT_CACHED_BYTES_MAX;
use bftfs_proto::service::Context;
use bftfs_proto::types::{ClientId, SessionId};
use bftfs_proto::{Tree, codec};
use bytes::Bytes;
use fastrand::Rng;

use super::{Administration, Admission, Deed, Workload};
use crate::invariants::Violation;
use crate::linear::{Calls, Invocation, Marked, Model, mark, show};
use crate::order::Order;
use crate::register::{Command, CommandResult, MEMBERS, Registers, change};

/// Registers that are only appended to.
const LISTS: [u8; 3] = [0, 1, 2];
/// The register that stands for the registry of clients. It has a byte for each change.
const REGISTRY: &[u8] = b"registry";

/// Appends to a few lists, writes to a few registers, and reads of both.
///
/// All are checked against the decided order. The lists are also checked without it: their contents
/// show the order of the appends.
#[derive(Debug, Default)]
pub struct ListsLoad {
    calls: Calls,
    /// Clients only change one register back and forth, and read it without ordering.
    flips: bool,
    /// Its values are too large for the session table, and half of the reads are ordered.
    large: bool,
    /// Clients also revoke the Byzantine clients, and admit them again.
    revokes: bool,
}

impl ListsLoad {
    /// Alternates one register between two values and reads it. This reveals results that mix
    /// states, because equal values exist at different times.
    #[must_use]
    pub fn flips() -> Self {
        Self { flips: true, ..Self::default() }
    }

    /// The same with answers that replicas keep apart from their state, and have to undo apart.
    #[must_use]
    pub fn large() -> Self {
        Self { large: true, ..Self::flips() }
    }

    /// Lists and registers, and among them changes of the registry that links follow.
    #[must_use]
    pub fn revocations() -> Self {
        Self { revokes: true, ..Self::default() }
    }
}

fn flip_or_read(rng: &mut Rng, large: bool) -> (Command, How) {
    let register = Bytes::from_static(&[3]);
    let bytes = if large { RESULT_CACHED_BYTES_MAX } else { 1 };
    match rng.u8(0..6) {
        value @ 0..2 => (Command::Put(register, vec![value; bytes].into()), How::Ordered),
        2..4 if large => (Command::Get(register), How::Ordered),
        _ => (Command::Get(register), How::Read),
    }
}

impl Workload for ListsLoad {
    type Service = Marked<Registers>;

    fn service(&self) -> Self::Service {
        Marked(Registers)
    }

    fn next_operation(&mut self, rng: &mut Rng, ticket: u64) -> (Bytes, How) {
        if self.flips {
            let (command, how) = flip_or_read(rng, self.large);
            return (self.calls.invoke(ticket, command.encode()), how);
        }
        let name = |key: u8| Bytes::copy_from_slice(&[key]);
        let list = name(rng.u8(0..3));
        let register = name(rng.u8(3..5));
        let value = |rng: &mut Rng| Bytes::copy_from_slice(&[rng.u8(0..3)]);
        let read = if rng.bool() { How::Ordered } else { How::Read };
        let (command, how) = match rng.u8(0..12) {
            0..2 if self.revokes => (Command::Append(REGISTRY.into(), value(rng)), How::Ordered),
            0..4 => (Command::Append(list, ticket.to_le_bytes().to_vec().into()), How::Ordered),
            4..7 => (Command::Get(list), How::Read),
            7..9 => (Command::Get(list), read),
            9 => (Command::Get(register), read),
            10 => (Command::Put(register, value(rng)), How::Ordered),
            _ => {
                let old = rng.bool().then(|| value(rng));
                (Command::Swap { name: register, old, new: value(rng) }, How::Ordered)
            }
        };
        (self.calls.invoke(ticket, command.encode()), how)
    }

    fn repeat(&mut self, ticket: u64, earlier: u64) -> Option<Bytes> {
        let operation = self.calls.get(earlier)?.operation.clone();
        Some(self.calls.invoke(ticket, operation))
    }

    fn administration(&self) -> Administration {
        Administration::Members
    }

    fn administer(&mut self, ticket: u64, deed: Deed) -> Option<Bytes> {
        let Deed::SetReplica { replica, key, former } = deed else { return None };
        Some(self.calls.invoke(ticket, Command::SetReplica { replica, key, former }.encode()))
    }

    /// Any operation that does not touch the lists.
    fn rogue_operation(&self, rng: &mut Rng) -> Bytes {
        let name = Bytes::copy_from_slice(&[rng.u8(3..9)]);
        let value = Bytes::copy_from_slice(&[rng.u8(0..3)]);
        let command =
            if rng.bool() { Command::Append(name, value) } else { Command::Put(name, value) };
        mark(rng.u64(..), &command.encode())
    }

    fn complete(&mut self, ticket: u64, result: &Bytes) -> Result<(), Violation> {
        self.calls.complete(ticket, result)
    }

    fn registry_changes(&self, state: &Tree) -> u64 {
        let registry = self.revokes.then(|| Registers::value(state, REGISTRY));
        registry.flatten().map_or(0, |changes| changes.len() as u64)
    }

    /// Each change revokes the Byzantine clients, or admits them again.
    fn standings(&self, state: &Tree, rogues: &[ClientId]) -> BTreeMap<ClientId, Admission> {
        let revoked = !self.registry_changes(state).is_multiple_of(2);
        rogues.iter().map(|id| (*id, Admission { key: None, revoked })).collect()
    }

    fn may_be_lost(&self, ticket: u64) -> bool {
        let command = self.calls.get(ticket).map(|call| codec::decode(&call.operation));
        self.large && matches!(command, Some(Ok(Command::Get(_))))
    }

    fn judge(&self, order: &Order, state: &Tree) -> Result<(), Violation> {
        LISTS.iter().try_for_each(|name| self.judge_list(*name, state))?;
        let mut map = Map::default();
        self.calls.judge(&mut map, order)?;
        let same = |(name, value): (&Bytes, &Bytes)| {
            Registers::value(state, name).is_some_and(|held| held == *value)
        };
        if map.0.len() as u64 == state.len() && map.0.iter().all(same) {
            Ok(())
        } else {
            Err(format!("I7: the registers differ from the model: {map:?}"))
        }
    }
}

/// The registers without replication.
#[derive(Debug, Default)]
struct Map(BTreeMap<Bytes, Bytes>);

impl Map {
    fn put(&mut self, name: Bytes, value: Bytes) -> CommandResult {
        let length = value.len() as u64;
        self.0.insert(name, value);
        CommandResult::Length(length)
    }
}

impl Model for Map {
    fn perform(&mut self, context: &Context, operation: &Bytes) -> Bytes {
        let Ok(command) = codec::decode::<Command>(operation) else {
            return codec::encode(&CommandResult::Malformed).into();
        };
        let now = |name: &Bytes| self.0.get(name).cloned();
        let response = match command {
            Command::Get(name) => CommandResult::Value(now(&name)),
            Command::Put(name, value) => self.put(name, value),
            Command::Append(name, more) => {
                let value = [now(&name).unwrap_or_default(), more].concat();
                self.put(name, value.into())
            }
            Command::Swap { name, old, new } if now(&name) == old => self.put(name, new),
            Command::Swap { name, .. } => CommandResult::Value(now(&name)),
            Command::SetReplica { replica, key, former } => {
                let name = Bytes::from_static(MEMBERS);
                let value = change(now(&name).as_ref(), replica, (key, former), context.seq);
                self.put(name, value)
            }
        };
        codec::encode(&response).into()
    }

    fn query(&mut self, operation: &Bytes) -> Option<Bytes> {
        match codec::decode(operation) {
            Ok(Command::Get(name)) => {
                Some(codec::encode(&CommandResult::Value(self.0.get(&name).cloned())).into())
            }
            _ => None,
        }
    }

    fn close(&mut self, _: SessionId) {}

    fn show(result: &Bytes) -> String {
        show::<CommandResult>(result)
    }
}

/// The operations on one list and their results.
struct List<'a> {
    name: u8,
    /// The tickets of the appends, in the order of the final state.
    list: Vec<u64>,
    appends: BTreeMap<u64, (&'a Invocation, Option<CommandResult>)>,
    /// When each read completed and was invoked, and how many appends it saw.
    reads: Vec<(u64, u64, usize)>,
}

/// Returns the list that a register contains.
fn list_of(value: Option<&[u8]>) -> Vec<u64> {
    let (tickets, _) = value.unwrap_or_default().as_chunks();
    tickets.iter().map(|ticket| u64::from_le_bytes(*ticket)).collect()
}

fn responded_at(call: &Invocation) -> u64 {
    call.response.as_ref().map_or(u64::MAX, |(_, at)| *at)
}

impl ListsLoad {
    fn judge_list(&self, name: u8, state: &Tree) -> Result<(), Violation> {
        let list = list_of(Registers::value(state, &[name]).as_deref());
        let mut judged = List { name, list, appends: BTreeMap::new(), reads: Vec::new() };
        let mut reads = Vec::new();
        for (ticket, call) in self.calls.iter() {
            let response =
                call.response.as_ref().and_then(|(response, _)| codec::decode(response).ok());
            match (codec::decode(&call.operation), response) {
                (Ok(Command::Append(of, _)), response) if of[..] == [name] => {
                    judged.appends.insert(ticket, (call, response));
                }
                (Ok(Command::Get(of)), Some(CommandResult::Value(seen))) if of[..] == [name] => {
                    reads.push((ticket, call, list_of(seen.as_deref())));
                }
                _ => {}
            }
        }
        judged.appends()?;
        reads.iter().try_for_each(|(ticket, call, seen)| judged.read(*ticket, call, seen))?;
        judged.reads()
    }
}

impl List<'_> {
    /// Each append is in the list once, its result is its position, and positions follow real time.
    fn appends(&self) -> Result<(), Violation> {
        let (name, list) = (self.name, &self.list);
        let distinct: BTreeSet<_> = list.iter().collect();
        if distinct.len() != list.len() {
            return Err(format!("I4: an append was executed twice in list {name}: {list:?}"));
        }
        let mut latest_asked = 0;
        for (ticket, length) in list.iter().zip(1..) {
            let Some((call, response)) = self.appends.get(ticket) else {
                return Err(format!("I4: no client appended {ticket} to list {name}"));
            };
            if response
                .as_ref()
                .is_some_and(|response| *response != CommandResult::Length(8 * length))
            {
                return Err(format!(
                    "I10: append {ticket} returned {response:?}, but is at {length}"
                ));
            }
            if responded_at(call) < latest_asked {
                return Err(format!("I10: {ticket} is after an append that was invoked later"));
            }
            latest_asked = latest_asked.max(call.invoked);
        }
        match self
            .appends
            .iter()
            .find(|(ticket, (_, response))| response.is_some() && !distinct.contains(ticket))
        {
            Some((ticket, _)) => Err(format!("I10: append {ticket} is missing in list {name}")),
            None => Ok(()),
        }
    }

    /// A read returns a prefix with all appends that completed before its invocation, and none that
    /// was invoked after its completion.
    fn read(&mut self, ticket: u64, call: &Invocation, seen: &[u64]) -> Result<(), Violation> {
        let list = &self.list;
        if !list.starts_with(seen) {
            return Err(format!("I11: read {ticket} saw {seen:?}, the list is {list:?}"));
        }
        let append = |ticket: &u64| self.appends.get(ticket).map(|(call, _)| *call);
        let done =
            |other: &u64| append(other).is_some_and(|other| responded_at(other) < call.invoked);
        if list.iter().skip(seen.len()).any(done) {
            return Err(format!("I10: read {ticket} missed an append that completed before it"));
        }
        let later =
            |other: &u64| append(other).is_some_and(|other| other.invoked > responded_at(call));
        if seen.iter().any(later) {
            return Err(format!("I10: read {ticket} saw an append that was invoked later"));
        }
        self.reads.push((responded_at(call), call.invoked, seen.len()));
        Ok(())
    }

    /// A read returns no less than those that completed before its invocation.
    fn reads(&mut self) -> Result<(), Violation> {
        self.reads.sort_unstable();
        for (_, invoked, length) in &self.reads {
            let before = self.reads.iter().take_while(|(response, ..)| response < invoked);
            if before.map(|(.., length)| *length).max().is_some_and(|most| most > *length) {
                let name = self.name;
                return Err(format!("I10: a read of list {name} saw less than an earlier one"));
            }
        }
        Ok(())
    }
}

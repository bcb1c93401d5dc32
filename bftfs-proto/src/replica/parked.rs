//! Calls that wait for cold or damaged blocks without being ordered.
//!
//! In a batch such a call would make all execution wait, and for good if the block is lost. So its
//! client is told to be patient. When the blocks are here, the call is handled as if the network had
//! delayed it until then. A request that a batch names is taken at once.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bftfs_state::Digest;
use bytes::Bytes;

use crate::level::Feature;
use crate::message::{Message, Read, Request, Tag};
use crate::service::Service;
use crate::types::{ClientId, Lsn, Mono, Principal};

use super::Replica;
use super::cold::{BATCH_PATIENCE_NANOS, READ_PATIENCE_NANOS};

/// Parked calls of one client. It repeats those for which there is no room.
const CLIENT_CALLS_MAX: usize = 128;
/// The longest fast read that is parked, in bytes.
const READ_BYTES_MAX: usize = 8 << 10;
/// How long a call stays parked unless its client repeats it, in nanoseconds.
const PARKED_NANOS: u64 = 10_000_000_000;
/// The damaged blocks of one request that are fetched at once.
const DAMAGED_MAX: usize = 8;

#[derive(Debug)]
enum Call {
    Read(Read),
    Request(Digest, Request),
}

impl Call {
    fn read(&self) -> Option<&Read> {
        if let Self::Read(read) = self { Some(read) } else { None }
    }

    fn request(&self) -> Option<(&Digest, &Request)> {
        if let Self::Request(digest, request) = self { Some((digest, request)) } else { None }
    }

    fn repeats(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Request(one, _), Self::Request(other, _)) => one == other,
            _ => self.read() == other.read(),
        }
    }
}

#[derive(Debug)]
struct ParkedCall {
    call: Call,
    missed: BTreeSet<Digest>,
    received: Mono,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Parked(BTreeMap<ClientId, Vec<ParkedCall>>);

impl Parked {
    pub(super) fn expire(&mut self, now: Mono) {
        self.take(|parked| now >= parked.received.after(PARKED_NANOS));
    }

    pub(super) fn forget(&mut self, client: ClientId) {
        self.0.remove(&client);
    }

    /// The blocks that calls wait for.
    pub(super) fn blocks(&self) -> BTreeSet<Digest> {
        self.0.values().flatten().flat_map(|parked| &parked.missed).copied().collect()
    }

    pub(super) fn request(&self, client: ClientId, digest: &Digest) -> Option<&Request> {
        let mut requests = self.0.get(&client)?.iter().filter_map(|parked| parked.call.request());
        requests.find_map(|(of, request)| (of == digest).then_some(request))
    }

    /// Returns false if there is no room.
    fn insert(&mut self, client: ClientId, new: ParkedCall) -> bool {
        let calls = self.0.entry(client).or_default();
        calls.retain(|parked| !parked.call.repeats(&new.call));
        let has_room = calls.len() < CLIENT_CALLS_MAX;
        calls.extend(has_room.then_some(new));
        has_room
    }

    fn take(
        &mut self,
        mut which: impl FnMut(&mut ParkedCall) -> bool,
    ) -> Vec<(ClientId, ParkedCall)> {
        let mut taken = Vec::new();
        self.0.retain(|client, calls| {
            taken.extend(calls.extract_if(.., &mut which).map(|parked| (*client, parked)));
            !calls.is_empty()
        });
        taken
    }
}

impl<S: Service> Replica<S> {
    /// The fast reads that wait for cold blocks.
    pub fn parked_reads(&self) -> impl Iterator<Item = (ClientId, &Read)> {
        self.parked.0.iter().flat_map(|(client, calls)| {
            calls.iter().filter_map(|parked| Some((*client, parked.call.read()?)))
        })
    }

    /// Parks a read. If it was parked before, it was `received` at that time.
    pub(super) fn park_read(
        &mut self,
        client: ClientId,
        read: &Read,
        missed: BTreeSet<Digest>,
        received: Option<Mono>,
    ) {
        if received.is_none() {
            self.notify(client, Message::Want(Tag::Read(read.session, read.number)));
        }
        if read.operation.len() > READ_BYTES_MAX {
            return;
        }
        // A slice would keep its whole buffer alive.
        let call = Call::Read(Read { operation: Bytes::copy_from_slice(&read.operation), ..*read });
        let received = received.unwrap_or(self.now.mono);
        if self.parked.insert(client, ParkedCall { call, missed: missed.clone(), received }) {
            missed.into_iter().for_each(|it| self.fetching().await_cold(it, READ_PATIENCE_NANOS));
        }
    }

    /// Parks a request that lacks blocks, and returns whether it does. If it was parked before, it
    /// was `received` at that time.
    pub(super) fn parks(
        &mut self,
        digest: Digest,
        request: &Request,
        received: Option<Mono>,
    ) -> bool {
        if !self.source.may_lack()
            || !Feature::ParkedRequests.holds_at(self.level())
            || self.pool.get(&digest).is_some()
            || self.fetches.blocked().contains_key(&digest)
        {
            return false;
        }
        let (cold, mut damaged): (Vec<_>, Vec<_>) =
            self.state.dry_run(request).into_iter().partition(|it| self.source.is_coming(it));
        // A single replica executes such a request, with an error as its result.
        damaged.truncate(if self.cluster.n() > 1 { DAMAGED_MAX } else { 0 });
        // Its cold blocks have all come once. Only for a batch does the source keep them together.
        if damaged.is_empty() && (cold.is_empty() || received.is_some()) {
            return false;
        }
        self.notify(request.client, Message::Lacks(request.tag(), damaged.first().copied()));
        let parked = ParkedCall {
            call: Call::Request(digest, request.clone()),
            missed: cold.iter().chain(&damaged).copied().collect(),
            received: received.unwrap_or(self.now.mono),
        };
        if self.parked.insert(request.client, parked) {
            cold.into_iter().for_each(|it| self.fetching().await_cold(it, BATCH_PATIENCE_NANOS));
            damaged.into_iter().for_each(|it| self.fetching().repair_for_parked(it));
        }
        true
    }

    /// Tells a client why its call waits. That depends on no record.
    pub(super) fn notify(&mut self, client: ClientId, notice: Message) {
        self.outputs.send_after(Lsn(0), Principal::Client(client), notice);
    }

    /// Goes on with the calls that have waited only for these blocks.
    pub(super) fn resume_parked(&mut self, blocks: &[Digest]) {
        let ready = self.parked.take(|parked| {
            blocks.iter().any(|digest| parked.missed.remove(digest) && parked.missed.is_empty())
        });
        self.handle_again(ready);
    }

    /// Goes on with the requests that a batch names. Its primary has their blocks.
    pub(super) fn resume_proposed(&mut self) {
        let named = self.fetches.blocked();
        if !named.is_empty() {
            let is_named = |(digest, _): (&Digest, &Request)| named.contains_key(digest);
            let ready = self.parked.take(|parked| parked.call.request().is_some_and(is_named));
            self.handle_again(ready);
        }
    }

    fn handle_again(&mut self, calls: Vec<(ClientId, ParkedCall)>) {
        for (client, ParkedCall { call, received, .. }) in calls {
            let resumed = match call {
                Call::Read(read) => self.on_read(client, &read, Some(received)),
                Call::Request(_, request) if self.state.is_done(&request) => Ok(()),
                Call::Request(_, request) => self.on_request(client, request, Some(received)),
            };
            if let Err(reject) = resumed {
                self.offences.count_reject(Some(Principal::Client(client)), reject);
            }
            self.unload_pages();
        }
    }
}

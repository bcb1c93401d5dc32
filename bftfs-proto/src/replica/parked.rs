//! Calls that wait for cold or damaged blocks without being ordered.
//!
//! In a batch such a call would make all execution wait, and for good if the block is lost. So its
//! client is told to be patient. When the blocks are here, the call is handled as if the network
//! had delayed it until then. So a backup does not accept a batch with such a request either, until
//! a correct replica has.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bftfs_state::Digest;
use bytes::Bytes;

use crate::level::Feature;
use crate::message::{Message, Read, Request, Tag};
use crate::service::Service;
use crate::types::{ClientId, Lsn, Mono, Principal, ReplicaId};

use super::Replica;
use super::cold::{BATCH_PATIENCE_NANOS, READ_PATIENCE_NANOS};

/// Parked calls of one client. It repeats those for which there is no room.
const CLIENT_CALLS_MAX: usize = 128;
/// The longest fast read that is parked, in bytes.
const READ_BYTES_MAX: usize = 8 << 10;
/// How long a call stays parked unless its client repeats it, in nanoseconds.
const PARKED_NANOS: u64 = 10_000_000_000;
/// The damaged blocks of one call that are fetched at once.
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

    fn digest(&self) -> Option<&Digest> {
        if let Self::Request(digest, _) = self { Some(digest) } else { None }
    }

    fn repeats(&self, other: &Self) -> bool {
        (self.digest(), self.read()) == (other.digest(), other.read())
    }
}

#[derive(Debug)]
struct ParkedCall {
    call: Call,
    missed: BTreeSet<Digest>,
    received: Mono,
    /// The replicas that have sent this request, and were asked for its blocks.
    asked: BTreeSet<ReplicaId>,
}

/// The blocks that a call waits for, each kind in the order of the digests.
struct Missed {
    cold: Vec<Digest>,
    damaged: Vec<Digest>,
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

    fn find(&mut self, client: ClientId, digest: &Digest) -> Option<&mut ParkedCall> {
        self.0.get_mut(&client)?.iter_mut().find(|parked| parked.call.digest() == Some(digest))
    }

    pub(super) fn has(&mut self, client: ClientId, digest: &Digest) -> bool {
        self.find(client, digest).is_some()
    }

    pub(super) fn request(&mut self, client: ClientId, digest: &Digest) -> Option<Request> {
        let Call::Request(_, request) = &self.find(client, digest)?.call else { return None };
        Some(request.clone())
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
    /// The fast reads that wait for blocks.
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
        let (tag, missed) = (Tag::Read(read.session, read.number), self.sort(missed));
        if received.is_none() {
            self.notify(client, Message::Want(tag));
        }
        if let Some(block) = missed.damaged.first() {
            self.notify(client, Message::Lacks(tag, Some(*block)));
        }
        if read.operation.len() <= READ_BYTES_MAX {
            // A slice would keep its whole buffer alive.
            let read = Read { operation: Bytes::copy_from_slice(&read.operation), ..*read };
            self.park(client, Call::Read(read), missed, received);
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
            || self.is_vouched_for(&digest)
        {
            return false;
        }
        let missed = self.sort(self.state.dry_run(request));
        // Its cold blocks have all come once. Only for a batch does the source keep them together.
        let has_waited = received.is_some();
        if missed.damaged.is_empty() && (missed.cold.is_empty() || has_waited) {
            return false;
        }
        self.notify(request.client, Message::Lacks(request.tag(), missed.damaged.first().copied()));
        self.park(request.client, Call::Request(digest, request.clone()), missed, received);
        true
    }

    fn sort(&self, missed: BTreeSet<Digest>) -> Missed {
        let (cold, mut damaged): (Vec<_>, Vec<_>) =
            missed.into_iter().partition(|it| self.source.is_coming(it));
        // A single replica answers such a call with an error.
        damaged.truncate(if self.cluster.n() > 1 { DAMAGED_MAX } else { 0 });
        Missed { cold, damaged }
    }

    fn park(
        &mut self,
        client: ClientId,
        call: Call,
        Missed { cold, damaged }: Missed,
        received: Option<Mono>,
    ) {
        let patience = call.read().map_or(BATCH_PATIENCE_NANOS, |_| READ_PATIENCE_NANOS);
        let missed = cold.iter().chain(&damaged).copied().collect();
        let (received, asked) = (received.unwrap_or(self.now.mono), BTreeSet::new());
        if self.parked.insert(client, ParkedCall { call, missed, received, asked }) {
            cold.into_iter().for_each(|it| self.fetching().await_cold(it, patience));
            damaged.into_iter().for_each(|it| self.fetching().repair_for_parked(it));
        }
    }

    /// Another replica sends or offers a request. If that is parked here, asks the sender for its
    /// blocks, and returns true.
    pub(super) fn asks_sender(
        &mut self,
        from: ReplicaId,
        client: ClientId,
        digest: &Digest,
    ) -> bool {
        let Some(parked) = self.parked.find(client, digest) else { return false };
        if parked.asked.insert(from) {
            let missed = parked.missed.clone();
            self.fetching().fetch_from(from, missed);
        }
        true
    }

    /// Tells a client why its call waits. That depends on no record.
    fn notify(&mut self, client: ClientId, notice: Message) {
        self.outputs.send_after(Lsn(0), Principal::Client(client), notice);
    }

    /// Goes on with the calls that have waited only for these blocks.
    pub(super) fn resume_parked(&mut self, blocks: &[Digest]) {
        let ready = self.parked.take(|parked| {
            blocks.iter().any(|digest| parked.missed.remove(digest) && parked.missed.is_empty())
        });
        self.handle_again(ready);
    }

    /// Goes on with the requests that a correct replica has accepted: they may be decided.
    pub(super) fn resume_vouched(&mut self) {
        if self.fetches.blocked().is_empty() {
            return;
        }
        let parked = self.parked.0.values().flatten().filter_map(|parked| parked.call.digest());
        let vouched: Vec<Digest> = parked.filter(|it| self.is_vouched_for(it)).copied().collect();
        let ready = self.parked.take(|it| it.call.digest().is_some_and(|of| vouched.contains(of)));
        self.handle_again(ready);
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

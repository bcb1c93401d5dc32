//! Fast reads that wait for cold blocks.
//!
//! If such a read were ordered, all execution would wait. So its client is told to be patient. When
//! the blocks are here, the read is handled as if the network had delayed it until then.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bftfs_state::Digest;
use bytes::Bytes;

use crate::message::{Message, Read, Tag};
use crate::service::Service;
use crate::types::{ClientId, Lsn, Mono, Principal};

use super::Replica;
use super::cold::READ_PATIENCE_NANOS;

/// Parked reads of one client. It repeats those for which there is no room.
const CLIENT_READS_MAX: usize = 128;
/// The longest operation that is parked, in bytes.
const PARKED_BYTES_MAX: usize = 8 << 10;
/// How long a read stays parked unless its client repeats it, in nanoseconds.
const PARKED_NANOS: u64 = 10_000_000_000;

#[derive(Debug)]
struct ParkedRead {
    read: Read,
    missed: BTreeSet<Digest>,
    received: Mono,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Parked(BTreeMap<ClientId, Vec<ParkedRead>>);

impl Parked {
    pub(super) fn expire(&mut self, now: Mono) {
        self.0.retain(|_, reads| {
            reads.retain(|parked| now < parked.received.after(PARKED_NANOS));
            !reads.is_empty()
        });
    }

    /// The blocks that reads wait for.
    pub(super) fn blocks(&self) -> BTreeSet<Digest> {
        self.0.values().flatten().flat_map(|parked| &parked.missed).copied().collect()
    }
}

impl<S: Service> Replica<S> {
    /// The fast reads that wait for cold blocks.
    pub fn parked_reads(&self) -> impl Iterator<Item = (ClientId, &Read)> {
        let clients = self.parked.0.iter();
        clients.flat_map(|(client, reads)| reads.iter().map(|parked| (*client, &parked.read)))
    }

    /// Parks a read. If it was parked before, it was `received` at that time.
    pub(super) fn park(
        &mut self,
        client: ClientId,
        read: &Read,
        missed: BTreeSet<Digest>,
        received: Option<Mono>,
    ) {
        if received.is_none() {
            let notice = Message::Want(Tag::Read(read.session, read.number));
            self.outputs.send_after(Lsn(0), Principal::Client(client), notice);
        }
        let reads = self.parked.0.entry(client).or_default();
        reads.retain(|parked| parked.read != *read);
        if reads.len() >= CLIENT_READS_MAX || read.operation.len() > PARKED_BYTES_MAX {
            return;
        }
        // A slice would keep its whole buffer alive.
        let read = Read { operation: Bytes::copy_from_slice(&read.operation), ..*read };
        let received = received.unwrap_or(self.now.mono);
        reads.push(ParkedRead { read, missed: missed.clone(), received });
        missed.into_iter().for_each(|it| self.fetching().await_cold(it, READ_PATIENCE_NANOS));
    }

    /// Answers the reads that have waited only for these blocks.
    pub(super) fn resume_reads(&mut self, blocks: &[Digest]) {
        let is_ready = |parked: &mut ParkedRead| {
            blocks.iter().any(|digest| parked.missed.remove(digest) && parked.missed.is_empty())
        };
        let mut ready = Vec::new();
        for (client, reads) in &mut self.parked.0 {
            ready.extend(reads.extract_if(.., is_ready).map(|parked| (*client, parked)));
        }
        for (client, ParkedRead { read, received, .. }) in ready {
            if let Err(reject) = self.on_read(client, &read, Some(received)) {
                self.offences.count_reject(Some(Principal::Client(client)), reject);
            }
            self.unload_pages();
        }
    }
}

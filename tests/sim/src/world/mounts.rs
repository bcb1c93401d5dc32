//! Mounts that are started, and killed when their client gets another key.

use std::sync::Arc;

use bftfs_file_client::{BehindSettings, ClientHost, FileClient};
use bftfs_fs::{Response, encode_outcome};
use bftfs_proto::auth::Signer;
use bftfs_proto::client::Client;
use bftfs_proto::types::ClientId;

use crate::faults::Sabotage;
use crate::invariants::Violation;
use crate::workload::{Deed, Workload};

use super::links::ClientEnd;
use super::operator::TOOL;
use super::tap::Tap;
use super::{Mount, World};

/// Size of a client's cache: some answers are evicted.
const CACHE_BYTES: usize = 16 << 10;
/// The address of a client whose mounts begin with number k is this plus k.
const LATER_ADDRESSES: u32 = 1000;

impl<W: Workload> World<W> {
    /// Adds a mount to those at an address.
    pub(super) fn mount(&mut self, id: Mount, address: ClientId, signer: Signer, nonce: u64) {
        let ClientEnd { name, file, .. } = &self.links.clients[&address];
        let mut known = file.clone();
        if self.plan.sabotage == Some(Sabotage::SmallReadQuorum) {
            known.replicas.pop();
        }
        let mut client = Client::new(known, *name, signer, nonce, self.client_clock(id));
        #[cfg(feature = "faults")]
        {
            client = client.breaking(self.choices.fault);
        }
        if self.caches && id != TOOL {
            client = client.with_cache(Arc::new(self.workload.service()), CACHE_BYTES);
        }
        let settings = (id != TOOL).then(|| self.workload.mount(id.0, *name)).flatten();
        client.set_urgent(W::is_urgent);
        let mut tap = Tap::new(client, settings.is_some());
        tap.wrap = W::wrap;
        if self.plan.sabotage == Some(Sabotage::TrustDelegation) {
            tap.forged = Some(encode_outcome(&Ok(Response::Done)));
        }
        let files = FileClient::new(settings.unwrap_or(BehindSettings::direct(u64::MAX)));
        let host = ClientHost::new(tap, files, u64::MAX);
        self.addresses.insert(id, address);
        self.clients.insert(id, (host, None));
    }

    /// The address of the client of a mount.
    pub(super) fn client_of(&self, mount: Mount) -> ClientId {
        self.addresses[&mount]
    }

    /// The running mounts at an address.
    pub(super) fn mounts_at(&self, address: ClientId) -> Vec<Mount> {
        self.clients.keys().copied().filter(|id| self.client_of(*id) == address).collect()
    }

    pub(super) fn address_of(&self, client: ClientId) -> ClientId {
        let mut ends = self.links.clients.iter();
        ends.find(|(_, end)| end.name == client).map_or(client, |(address, _)| *address)
    }

    /// If this deed shuts the mounts of a client out, nothing is promised to them any more.
    pub(super) fn doom_mounts(&mut self, client: ClientId, deed: Deed) {
        let address = self.address_of(client);
        if deed != Deed::Admit(client, self.links.clients[&address].key) {
            for id in self.mounts_at(address) {
                self.doomed.insert(id);
                self.workload.excuse(id.0);
            }
        }
    }

    /// Kills the mounts of a client, and starts as many with this key.
    pub(super) fn remount(&mut self, client: ClientId, signer: &Signer) -> Result<(), Violation> {
        let old = self.address_of(client);
        for id in self.mounts_at(old) {
            self.abandon(id);
            self.outstanding.retain(|_, of| *of != id);
            self.uplinks.remove(id);
        }
        let Some(end) = self.links.clients.remove(&old) else { return Ok(()) };
        let first = self.addresses.range(..TOOL).next_back().map_or(0, |(last, _)| last.0 + 1);
        let address = ClientId(LATER_ADDRESSES + first);
        self.links.clients.insert(address, ClientEnd { key: signer.public(), ..end });
        for id in (first..first + self.plan.mounts).map(Mount) {
            // No two mounts may have the same nonce, also after they have counted it up.
            self.mount(id, address, signer.clone(), u64::from(id.0) << 32);
            self.submitted.insert(id, self.operations(id));
            self.drain_client(id)?;
        }
        self.burst()
    }
}

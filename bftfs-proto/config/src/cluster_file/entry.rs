//! A client's own `[[client]]` entry, which tells its id. The cluster files of other machines lack
//! it, so the client keeps a copy beside its certificate and key, as `client.entry`.

use std::io::Write as _;
use std::path::Path;

use bftfs_proto::auth::PublicKey;
use bftfs_proto::types::{ClientId, Principal};
use serde::Deserialize;
use tracing::debug;

use super::{ClientMember, ClientSchema, ClusterFile, client_entry, hex, is_client_name, read};
use crate::nofollow;

#[derive(Deserialize)]
struct Entry {
    client: [ClientSchema; 1],
}

impl ClusterFile {
    /// If this file has a client with the key of a certificate, keeps that entry beside the
    /// certificate. Otherwise adds the entry that was kept, if there is one. The file on disk stays
    /// as it is.
    #[must_use]
    pub fn with_entry(mut self, certificate: &Path, key: PublicKey) -> Self {
        let path = certificate.with_extension("entry");
        let kept = read(&path).unwrap_or_default();
        // Every file has the founders, and its fingerprint covers them.
        let is_founder = |id| self.is_joint() && self.administrators().contains(&id);
        match self.principal(&key) {
            Some(Principal::Client(id)) if !is_founder(id) => {
                let entry = client_entry(id, &self.clients[&id]);
                let write = || nofollow::create(&path, 0o644)?.write_all(entry.as_bytes());
                if entry != kept
                    && let Err(error) = write()
                {
                    debug!("cannot keep this client's entry in {}: {error}", path.display());
                }
            }
            None if let Ok(Entry { client: [entry] }) = toml::from_str(&kept) => {
                // The entry may be from a cluster of one owner, and must not add a founder.
                let admin = entry.admin && !self.is_joint();
                let (id, name) = (ClientId(entry.id), entry.name);
                let is_valid = id.as_replica().is_none() && is_client_name(&name);
                if entry.key == hex(&key) && is_valid && !is_founder(id) {
                    self.clients.insert(id, ClientMember { name, key, admin });
                }
            }
            _ => {}
        }
        self
    }
}

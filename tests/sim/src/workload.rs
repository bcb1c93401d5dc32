//! The operations of clients, and the checks of their histories.

mod diaries;
mod files;
mod history;
mod lists;
mod mixed;

use std::collections::{BTreeMap, BTreeSet};

use bftfs_file_client::BehindSettings;
use bftfs_host::HostedService;
use bftfs_proto::Tree;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::client::How;
use bftfs_proto::level::LEVEL;
use bftfs_proto::types::{ClientId, ReplicaId};
use bytes::Bytes;
use fastrand::Rng;

use crate::coverage::Sight;
use crate::invariants::Violation;
use crate::order::Order;

pub use diaries::DiariesLoad;
pub use files::FilesLoad;
pub use history::HistoryLoad;
pub use lists::ListsLoad;
pub use mixed::MixedLoad;

/// The client that administers, if there is one.
pub(crate) const ADMINISTRATOR: ClientId = ClientId(100);
/// The tickets of each mount.
const MOUNT_TICKETS: u64 = 1_000_000;

/// What the administrator of a service can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Administration {
    /// There is none.
    Nothing,
    /// Change the members, in runs that ask for it.
    Members,
    /// Every [`Deed`], as each seed chooses.
    Everything,
}

/// What an administrator asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deed {
    /// Gives a replica another key.
    SetReplica {
        /// The replica.
        replica: ReplicaId,
        /// Its key from now on. `None` to remove it.
        key: Option<PublicKey>,
        /// Its present key. `None` to add it.
        former: Option<PublicKey>,
    },
    /// Gives a client access with this key.
    Admit(ClientId, PublicKey),
    /// Revokes its access.
    Revoke(ClientId),
    /// Raises the level to that of this program.
    RaiseLevel,
}

/// What the registry tells the links about a client.
#[derive(Clone, Copy, Debug, Default)]
pub struct Admission {
    /// Its key, unless that of the cluster file counts.
    pub key: Option<PublicKey>,
    /// Whether it is refused.
    pub revoked: bool,
}

/// The lowest ticket of a mount.
pub(crate) fn first_ticket(mount: u32) -> u64 {
    (u64::from(mount) + 1) * MOUNT_TICKETS
}

/// The mount that submits a ticket.
fn mount_of(ticket: u64) -> u64 {
    ticket / MOUNT_TICKETS - 1
}

/// A workload and its checker.
pub trait Workload {
    /// The service that it uses.
    type Service: HostedService + Clone + Send + Sync + 'static;

    /// Learns the number of replicas, before the service is asked for.
    fn set_founders(&mut self, _replicas: usize) {}

    /// Returns the service.
    fn service(&self) -> Self::Service;

    /// Returns the next operation, identified by `ticket`.
    fn next_operation(&mut self, rng: &mut Rng, ticket: u64) -> (Bytes, How);

    /// Repeats the operation of an earlier ticket.
    fn repeat(&mut self, ticket: u64, earlier: u64) -> Option<Bytes>;

    /// Returns an operation for a Byzantine client. It is part of the order, but its result is not
    /// checked.
    fn rogue_operation(&self, rng: &mut Rng) -> Bytes;

    /// Handles the result of an operation.
    ///
    /// # Errors
    /// A violation that is evident immediately.
    fn complete(&mut self, ticket: u64, result: &Bytes) -> Result<(), Violation>;

    /// What an administrator can do.
    fn administration(&self) -> Administration {
        Administration::Nothing
    }

    /// Returns the operation for a deed, if the service has one.
    fn administer(&mut self, _ticket: u64, _deed: Deed) -> Option<Bytes> {
        None
    }

    /// Whether this result says that a deed is done. Otherwise it is too early for it.
    ///
    /// # Errors
    /// If it is refused for good.
    fn is_granted(&self, _deed: Deed, _result: &Bytes) -> Result<bool, Violation> {
        Ok(true)
    }

    /// Whether the result of an operation may be lost: a large one that no replica keeps on disk.
    fn may_be_lost(&self, _ticket: u64) -> bool {
        false
    }

    /// How often the registry of clients has changed in this state.
    fn registry_changes(&self, _state: &Tree) -> u64 {
        0
    }

    /// The registry in this state, given the Byzantine clients.
    fn standings(&self, _state: &Tree, _rogues: &[ClientId]) -> BTreeMap<ClientId, Admission> {
        BTreeMap::new()
    }

    /// The level at which the cluster begins.
    fn level(&self) -> u32 {
        LEVEL
    }

    /// Whether replicas run the policy of a node, and report to the file service.
    fn has_policies(&self) -> bool {
        false
    }

    /// A mount of this client starts. Returns how it writes behind, if it does.
    fn mount(&mut self, _mount: u32, _client: ClientId) -> Option<BehindSettings> {
        None
    }

    /// Returns the bytes to submit for a request of write-behind.
    fn wrap(operation: Bytes) -> Bytes {
        operation
    }

    /// Whether such bytes are [urgent](bftfs_fs::is_urgent).
    fn is_urgent(wrapped: &Bytes) -> bool {
        bftfs_fs::is_urgent(wrapped)
    }

    /// A mount reports that acknowledged changes were lost.
    fn lost(&mut self, _mount: u32, _changes: u64) {}

    /// The run has made a mount unhealthy, so that it may lose changes which were not flushed.
    fn excuse(&mut self, _mount: u32) {}

    /// Whether mounts have uplinks of limited rates, which slow down and fail.
    fn is_far(&self) -> bool {
        false
    }

    /// Checks the whole history against the decided order and the final state.
    ///
    /// # Errors
    /// The violation.
    fn judge(&self, order: &Order, state: &Tree) -> Result<(), Violation>;

    /// What [`Self::judge`] saw of snapshots and retention, if the workload has those.
    fn sights(&self) -> Option<BTreeSet<Sight>> {
        None
    }
}

//! The operations of clients, and the checks of their histories.

mod diaries;
mod files;
mod lists;

use bftfs_fs::behind::BehindSettings;
use bftfs_proto::Tree;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::client::How;
use bftfs_proto::service::Service;
use bftfs_proto::types::ReplicaId;
use bytes::Bytes;
use fastrand::Rng;

use crate::invariants::Violation;
use crate::order::Order;

pub use diaries::DiariesLoad;
pub use files::FilesLoad;
pub use lists::ListsLoad;

/// A workload and its checker.
pub trait Workload {
    /// The service that it uses.
    type Service: Service + Clone + Send + Sync + 'static;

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

    /// Has a client give a replica another key, as an administrator would. One without a key is not
    /// there. Returns false if the service cannot do that.
    fn set_replica(
        &mut self,
        _replica: ReplicaId,
        _key: Option<PublicKey>,
        _former: Option<PublicKey>,
    ) -> bool {
        false
    }

    /// Whether the result of an operation may be lost: a large one that no replica keeps on disk.
    fn may_be_lost(&self, _ticket: u64) -> bool {
        false
    }

    /// How often the Byzantine clients were revoked or admitted again in this state. While the
    /// number is odd, links drop what they send.
    fn registry_changes(&self, _state: &Tree) -> usize {
        0
    }

    /// How mounts write behind, if they do.
    fn behind(&self) -> Option<BehindSettings> {
        None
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
}

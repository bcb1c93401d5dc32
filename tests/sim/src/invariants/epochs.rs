//! Epochs: the members are agreed, and each sequence number is ordered among one set of them.

use std::collections::BTreeMap;

use bftfs_proto::config::Cluster;
use bftfs_proto::members::Members;
use bftfs_proto::types::{Principal, ReplicaId, Seq, View};

use super::{RunHistory, Violation};

/// The epochs that any replica has begun.
#[derive(Debug, Default)]
pub(super) struct Epochs {
    /// The members of each, and the checkpoint with which it began.
    begun: BTreeMap<u64, (Members, Seq)>,
}

impl RunHistory {
    /// An epoch has begun, of which `liars` replicas are not correct.
    pub fn begin_epoch(&mut self, cluster: &Cluster, liars: usize) {
        let known = (cluster.members.clone(), cluster.begun());
        self.epochs.begun.insert(cluster.members.generation, known);
        self.tolerate(cluster, liars);
    }

    /// I23 (members): replicas that know the same generation know the same members.
    ///
    /// # Errors
    /// The violation.
    pub fn same_members(&self, id: ReplicaId, members: &Members) -> Result<(), Violation> {
        match self.epochs.begun.get(&members.generation) {
            Some((known, _)) if known != members => {
                Err(format!("I23: {id:?} follows {members:?}, another {known:?}"))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// I23 (members): clients follow only members that replicas follow.
    ///
    /// # Errors
    /// The violation.
    pub fn agreed_members(&self, who: Principal, members: &Members) -> Result<(), Violation> {
        match self.epochs.begun.get(&members.generation) {
            Some((known, _)) if known == members => Ok(()),
            known => Err(format!("I23: {who:?} follows {members:?}, replicas {known:?}")),
        }
    }

    /// The checkpoint with which an epoch began, unless it is the first or has not begun.
    pub(crate) fn begun(&self, epoch: u64) -> Option<Seq> {
        self.epochs.begun.get(&epoch).map(|(_, begun)| *begun)
    }

    /// I23 (members): no correct replica votes on a batch in a view of an epoch to which that does
    /// not belong.
    pub(super) fn in_epoch(&self, id: ReplicaId, view: View, seq: Seq) -> Result<(), Violation> {
        let early = self.begun(view.epoch()).is_some_and(|begun| seq <= begun);
        let late = self.begun(view.epoch() + 1).is_some_and(|next| seq > next);
        if early || late {
            Err(format!("I23: {id:?} voted for {seq:?} in {view:?}, of another epoch"))
        } else {
            Ok(())
        }
    }
}

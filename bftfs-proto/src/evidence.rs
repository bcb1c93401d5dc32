//! Evidence: messages that prove that their signer is faulty, to anybody who has the cluster file.
//!
//! Only signatures prove something to others. A MAC convinces its receiver alone, who could have
//! made it itself.

use alloc::boxed::Box;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::config::Cluster;
use crate::message::{Checkpoint, NewView, Request, ViewChange};
use crate::types::Principal;

/// Signed messages that no correct member signs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Evidence {
    /// A replica signed a state. A quorum or the replica itself signed another one after the same
    /// batch.
    State(Checkpoint, Vec<Checkpoint>),
    /// One VIEW-CHANGE that breaks a rule, or two of one replica that contradict each other.
    ViewChanges(Vec<ViewChange>),
    /// A NEW-VIEW that does not follow from its VIEW-CHANGEs, or two for one view.
    NewViews(Vec<NewView>),
    /// Two requests of one client with the same number, of which neither cancels the other.
    Requests(Box<[Request; 2]>),
}

impl Evidence {
    /// The member against which this is evidence. It is not proven before [`Self::holds`].
    #[must_use]
    pub fn accused(&self, cluster: &Cluster) -> Option<Principal> {
        let replica = match self {
            Self::State(claim, _) => claim.replica,
            Self::ViewChanges(changes) => changes.first()?.replica,
            Self::NewViews(new_views) => {
                let view = new_views.first()?.view;
                cluster.epochs().find(|of| of.members.generation == view.epoch())?.primary(view)
            }
            Self::Requests(requests) => return Some(Principal::Client(requests[0].client)),
        };
        Some(Principal::Replica(replica))
    }

    /// A short name of the offence. One piece of evidence for each is enough.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::State(..) => "state",
            Self::ViewChanges(_) => "view-change",
            Self::NewViews(_) => "new-view",
            Self::Requests(_) => "requests",
        }
    }
}

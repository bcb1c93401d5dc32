//! What a start keeps of the checkpoint and the journal.
//!
//! | found | among other replicas | a single replica |
//! |---|---|---|
//! | votes may be lost | it listens before it votes again | the journal is refused |
//! | a damaged checkpoint | it fetches the state | it is refused |
//! | a checkpoint older than the journal | it fetches the state | it is refused |
//! | a checkpoint unknown to the journal | it is refused, unless it listens | it is refused |

use alloc::vec::Vec;

use bftfs_proto::Digest;
use bftfs_proto::engine::{Record, Recovery};
use bftfs_proto::message::StateRoot;
use bftfs_proto::replica::{Contradiction, Fault, Loaded, Replica, Setup};
use bftfs_proto::types::{Now, Seq};
use bftfs_state::OpenError;

use crate::service::HostedService;
use crate::store::HostStore;

/// What the last run has left on the disk. The default is a new replica.
#[derive(Clone, Debug, Default)]
pub struct Remains {
    /// The newest stored checkpoint.
    pub checkpoint: Option<StateRoot>,
    /// A page of that checkpoint which is known to be damaged.
    pub unreadable: Option<Digest>,
    /// The records of the journal, oldest first.
    pub records: Vec<Record>,
    /// Whether the last run has ended its promises to clients that cache.
    pub are_promises_over: bool,
}

/// Faults that tests put into a replica. They need the feature `faults`.
#[derive(Clone, Debug, Default)]
pub struct Injected {
    /// Those of the core.
    pub core: Vec<Fault>,
    /// A start without its checkpoint replays the batches that the checkpoint contains.
    pub replays_stored: bool,
}

/// Why a replica must not start.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum RecoveryError {
    /// A checkpoint is stored only after the journal has recorded it as stable. Without that
    /// record, later votes are lost.
    #[error("the journal has no record of the checkpoint")]
    UnknownCheckpoint,
    /// The checkpoint is damaged, and no other replica can have it.
    #[error(transparent)]
    Checkpoint(OpenError),
    /// No correct replica has written the journal.
    #[error(transparent)]
    Journal(Contradiction),
    /// The store and the journal of a single replica do not lead to this stable checkpoint.
    #[error("the store lacks checkpoint {0}")]
    Outdated(Seq),
}

fn stable_seq(record: &Record) -> Option<Seq> {
    if let Record::Stable(_, root) = record { Some(root.seq) } else { None }
}

impl Remains {
    /// For a journal that may have lost records: the replica keeps its checkpoint, and listens like
    /// one that lost its disk. The driver must restart the journal with the new `records`.
    pub fn forget_votes(&mut self) {
        let proofs = self.records.drain(..).filter(|record| stable_seq(record).is_some());
        let last = proofs.max_by_key(stable_seq);
        self.records.extend(last.into_iter().chain([Record::Recovery(Recovery::Begun)]));
    }

    /// Whether the journal says that it may have lost the record of this checkpoint. With one
    /// beyond the end of the recovery, the journal is an old copy.
    fn may_have_lost(&self, checkpoint: Seq) -> bool {
        match self.records.iter().rfind(|record| matches!(record, Record::Recovery(_))) {
            Some(Record::Recovery(Recovery::Until(end, _))) => checkpoint < *end,
            last => last == Some(&Record::Recovery(Recovery::Begun)),
        }
    }

    fn last_stable(&self) -> Option<Seq> {
        self.records.iter().filter_map(stable_seq).max()
    }

    /// Opens the trees of the checkpoint. `None` if the replica must do without it.
    pub(crate) fn load(
        &self,
        setup: &Setup,
        service: &impl HostedService,
        store: &dyn HostStore,
    ) -> Result<Option<Loaded>, RecoveryError> {
        let Some(root) = self.checkpoint else { return Ok(None) };
        let is_known = self.last_stable() >= Some(root.seq) || root.seq == Seq(0);
        if !is_known && !self.may_have_lost(root.seq) {
            return Err(RecoveryError::UnknownCheckpoint);
        }
        // Nobody serves checkpoint 0, that of a restore or an import.
        let can_fetch = setup.cluster.n() > 1 && root.seq > Seq(0);
        let loaded = match self.unreadable {
            Some(page) => Err(OpenError::Missing(page)),
            None => Loaded::open(root, &setup.source).and_then(|it| it.with_resident(service)),
        };
        match loaded {
            Ok(loaded) => Ok(is_known.then_some(loaded)),
            Err(why @ (OpenError::Missing(_) | OpenError::Mismatch(_))) if can_fetch => {
                store.distrust(root.seq.0, &why);
                Ok(None)
            }
            Err(why) => Err(RecoveryError::Checkpoint(why)),
        }
    }

    /// Drops the batches that the unusable checkpoint contains, as if the journal had been
    /// truncated. They need not begin with an empty file system.
    pub(crate) fn drop_stored_batches(&mut self) {
        let stored = self.checkpoint.map(|root| root.seq);
        self.records.retain(|record| record.seq().is_none_or(|seq| Some(seq) > stored));
    }

    /// Replays the journal on what [`Self::load`] has returned.
    pub(crate) fn replay<S: HostedService>(
        self,
        setup: Setup,
        service: S,
        now: Now,
        mut loaded: Option<Loaded>,
        store: &dyn HostStore,
        faults: &[Fault],
    ) -> Result<Replica<S>, RecoveryError> {
        loaded.iter_mut().for_each(|loaded| service.adopt(loaded));
        // Only its journal leads a single replica to its stable checkpoint.
        let goal = self.last_stable().filter(|_| setup.cluster.n() == 1);
        store.set_replaying(goal > self.checkpoint.map(|root| root.seq));
        let replica = match faults {
            [] => Replica::recover(setup, service, now, loaded, self.records),
            #[cfg(feature = "faults")]
            _ => Replica::recover_breaking(faults, setup, service, now, loaded, self.records),
            #[cfg(not(feature = "faults"))]
            _ => panic!("faults are injected only with the feature `faults`"),
        };
        store.set_replaying(false);
        let mut replica = replica.map_err(RecoveryError::Journal)?;
        if self.are_promises_over {
            replica.forget_earlier_promises();
        }
        match goal {
            Some(goal) if goal > replica.executed() => Err(RecoveryError::Outdated(goal)),
            Some(_) | None => Ok(replica),
        }
    }
}

#[cfg(test)]
mod tests {
    use bftfs_proto::types::View;

    use super::*;

    #[test]
    fn each_start_knows_of_lost_votes_until_the_replica_votes_again() {
        let mut first = Remains::default();
        assert!(!first.may_have_lost(Seq(8)));
        first.forget_votes();
        let mut later = Remains { records: first.records, ..Remains::default() };
        assert!(later.may_have_lost(Seq(8)));
        later.records.push(Record::Recovery(Recovery::Until(Seq(16), View(2))));
        assert!(later.may_have_lost(Seq(8)) && !later.may_have_lost(Seq(16)));
        later.records.push(Record::Recovery(Recovery::Done));
        assert!(!later.may_have_lost(Seq(8)));
    }
}

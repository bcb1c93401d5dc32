//! Work that Byzantine members can impose on a correct replica.

use std::collections::{BTreeMap, VecDeque};

use bftfs_proto::auth::PublicKey;
use bftfs_proto::types::ReplicaId;

use crate::clock::MILLI;

use super::{RunHistory, Violation};

/// The period over which work is counted, in nanoseconds.
const PERIOD_NANOS: u64 = 100 * MILLI;
/// Wrong signatures in one replica's name that another verifies in that period: a burst of a tenth
/// of a second's work, and an eighth of the time.
const REPLICA_CHECKS_MAX: usize = 2_900;
/// The same for a client: the signature that exposes it, and those that others forward.
const CLIENT_CHECKS_MAX: usize = 120;

/// The recent work of each correct replica.
#[derive(Debug, Default)]
pub(super) struct Works {
    /// When wrong signatures were verified, by replica and by the key that they claim.
    wrong: BTreeMap<(ReplicaId, PublicKey), VecDeque<u64>>,
}

impl RunHistory {
    /// I20 (work): whatever others send, few of their wrong signatures are verified.
    ///
    /// # Errors
    /// The violation.
    pub fn checked(
        &mut self,
        id: ReplicaId,
        now: u64,
        wrong: &[PublicKey],
        replicas: &[PublicKey],
    ) -> Result<(), Violation> {
        for key in wrong {
            let times = self.works.wrong.entry((id, *key)).or_default();
            times.push_back(now);
            while times.pop_front_if(|at| *at + PERIOD_NANOS < now).is_some() {}
            let of_replica = replicas.contains(key);
            let most = if of_replica { REPLICA_CHECKS_MAX } else { CLIENT_CHECKS_MAX };
            if times.len() > most {
                return Err(format!(
                    "I20: {id:?} checks more than {most} wrong signatures of {key:?}"
                ));
            }
        }
        Ok(())
    }
}

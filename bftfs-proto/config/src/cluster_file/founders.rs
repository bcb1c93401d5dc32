//! Who has founded a cluster, also in the place of a former one (decision 0071).

use std::collections::BTreeMap;
use std::ops::Range;

use bftfs_proto::auth::PublicKey;
use bftfs_proto::types::{ClientId, ReplicaId};
use bftfs_proto::{Digest, codec};

use super::ClusterFile;

/// The ids of administrators that a restore appoints. They are chosen before the backup is read, so
/// no other client gets one.
pub const REFOUNDER_IDS: Range<u32> = 1_000_000_000..2_000_000_000;

/// The key in the place of an absent organisation. It is a digest, so nobody has its private half.
///
/// # Panics
/// Never: about half of all digests are points of the curve.
#[must_use]
pub fn absent_key(replica: ReplicaId) -> PublicKey {
    let digest = |trial: u32| Digest::of(&codec::encode(&("bftfs absent replica", replica, trial)));
    let mut keys = (0..=u32::MAX).map(|trial| PublicKey(digest(trial).0));
    keys.find(PublicKey::is_sound).expect("there are many trials")
}

impl ClusterFile {
    /// Whether this replica's place waits for an organisation that was absent at the founding.
    #[must_use]
    pub fn is_absent(&self, replica: ReplicaId) -> bool {
        self.replicas.get(replica.0 as usize).is_some_and(|it| it.key == absent_key(replica))
    }

    /// Whether a member has this key, or a replica has had it.
    #[must_use]
    pub fn knows(&self, key: &PublicKey) -> bool {
        self.principal(key).is_some()
            || self.members.owner_of_former(key).is_some()
            || self.replaces.values().any(|other| other == key)
    }

    /// The administrator who came with each replica when a joint cluster was founded. In the order
    /// of their names, they took the places that were not left to absent organisations.
    #[must_use]
    pub fn founders(&self) -> BTreeMap<ReplicaId, ClientId> {
        let founders = self.clients.iter().filter(|(_, client)| client.admin && self.is_joint());
        let by_name: BTreeMap<_, _> = founders.map(|(id, client)| (&client.name, *id)).collect();
        let was_absent = |id: &ReplicaId| {
            let key = absent_key(*id);
            self.is_absent(*id)
                || self.members.is_former(*id, &key)
                || self.replaces.get(id) == Some(&key)
        };
        let places = (0..u32::MAX).map(ReplicaId).filter(|id| !was_absent(id));
        places.zip(by_name.into_values()).collect()
    }
}

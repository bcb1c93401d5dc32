//! What a report says of single members, and how its JSON names them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bftfs_proto::auth::Reject;
use bftfs_proto::types::Principal;
use serde::{Serialize, Serializer};

/// Whose certificate it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holder {
    Ca,
    Member(Principal),
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ca => f.write_str("CA"),
            Self::Member(member) => member.fmt(f),
        }
    }
}

impl Serialize for Holder {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

/// Writes members as "client 1" and "replica 2".
pub(super) fn names<S: Serializer>(all: &BTreeSet<Principal>, to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(BTreeSet::from_iter(all.iter().map(ToString::to_string)))
}

/// Counts by the names of member and reason, as they are shown and stored.
pub type Caught = BTreeMap<String, BTreeMap<String, u64>>;

type Rejects = BTreeMap<(Option<Principal>, Reject), u64>;

/// Counts of the messages that no correct member sends.
#[derive(Debug)]
pub(crate) struct Faults(BTreeMap<(Principal, Reject), u64>);

impl Faults {
    /// Selects them from what the core and the links have rejected.
    pub(crate) fn among(core: &Rejects, links: &Rejects) -> Self {
        let mut faults = BTreeMap::new();
        for (&(sender, why), count) in core.iter().chain(links) {
            if let Some(sender) = sender.filter(|sender| why.is_fault_of(*sender)) {
                *faults.entry((sender, why)).or_default() += count;
            }
        }
        Self(faults)
    }

    pub(super) fn has(&self, member: Principal) -> bool {
        self.0.keys().any(|(sender, _)| *sender == member)
    }

    pub(crate) fn named(&self) -> Caught {
        let mut caught = Caught::new();
        for ((sender, why), count) in &self.0 {
            caught.entry(sender.to_string()).or_default().insert(format!("{why:?}"), *count);
        }
        caught
    }
}

impl Serialize for Faults {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.named().serialize(to)
    }
}

#[cfg(test)]
mod tests {
    use bftfs_proto::types::{ClientId, ReplicaId};
    use serde_json::json;

    use super::*;

    #[test]
    fn only_what_no_correct_member_sends_is_a_fault_and_each_keeps_its_spelling() {
        use Reject::{
            Choice, Conflict, Damaged, Hash, Mac, Malformed, Quota, Role, Shape, Signature, Size,
            Stale, Testimony, Time, Unasked, View, Watermark,
        };
        let all = [
            Size, Mac, Malformed, Shape, Role, Signature, View, Watermark, Conflict, Time, Quota,
            Stale, Damaged, Hash, Unasked, Testimony, Choice,
        ];
        let (replica, client) = (Principal::Replica(ReplicaId(2)), Principal::Client(ClientId(1)));
        let senders = [Some(replica), Some(client), None];
        let core = senders.iter().flat_map(|sender| all.map(|why| ((*sender, why), 1))).collect();
        let faults = Faults::among(&core, &[((Some(replica), Mac), 2)].into());
        let expected = json!({
            "client 1": { "Malformed": 1, "Shape": 1, "Signature": 1, "Size": 1 },
            "replica 2": {
                "Choice": 1, "Conflict": 1, "Hash": 1, "Mac": 3, "Malformed": 1, "Role": 1,
                "Shape": 1, "Size": 1, "Testimony": 1,
            },
        });
        assert_eq!(json!(faults), expected);
        assert!(faults.has(client) && !faults.has(Principal::Replica(ReplicaId(1))));
    }
}

//! What administrators and operators do.

use bftfs_fs::{Operation, Response};
use bftfs_proto::engine::{Record, Recovery};
use bftfs_proto::types::ReplicaId;
use bftfs_sim::scripted::{Net, key};

/// A replica with the key of this number gets another, or is removed.
pub(crate) fn set(replica: u32, former: u32, new: Option<u32>) -> Operation {
    let address = ([192, 0, 2, u8::try_from(replica).unwrap()], 4800).into();
    let (key, former) = (new.map(|new| key(new).public()), Some(key(former).public()));
    Operation::SetReplica { replica: ReplicaId(replica), key, address, former }
}

/// The journal that `bftfs-node recover` makes.
pub(crate) fn recovered() -> Vec<Record> {
    vec![Record::Recovery(Recovery::Begun)]
}

/// The replica that was changed and has not reported that it votes.
pub(crate) fn awaited(net: &mut Net, admin: usize) -> Option<ReplicaId> {
    match net.call(admin, Operation::ListReplicas) {
        Ok(Response::Replicas { awaited, .. }) => awaited,
        other => panic!("{other:?}"),
    }
}

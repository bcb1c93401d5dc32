//! The events of a run.

use bftfs_proto::auth::MAC_BYTES;
use bftfs_proto::message::Message;
use bftfs_proto::types::{Principal, ReplicaId};
use bftfs_proto::{Digest, codec};

use crate::workload::Deed;

use super::Mount;

/// An event. It names members by their addresses. Its `Debug` text is part of the trace of a run.
#[derive(Debug)]
pub(super) enum Event {
    Frame {
        from: Principal,
        to: Principal,
        bytes: Vec<u8>,
    },
    Timer(ReplicaId, u64),
    ClientTimer(Mount),
    Synced(ReplicaId, u64),
    Stored(ReplicaId, u64),
    /// The read of a cold block ends.
    Arrived(ReplicaId, u64, Digest),
    /// The plan has a replica crash, if it is up.
    Doom(ReplicaId),
    Crash(ReplicaId),
    /// The first replica notices that the one with the second name does not answer.
    Silence(ReplicaId, ReplicaId),
    /// The first replica has a new connection to the one with the second name.
    Connected(ReplicaId, ReplicaId),
    /// A replica ends that was told so before.
    Stop(ReplicaId),
    PowerCut,
    Restart(ReplicaId),
    Trouble(ReplicaId),
    Wipe(ReplicaId),
    Partition,
    Heal,
    /// The network scheduler of the Byzantine replicas inspects all states.
    Scheme,
    /// The one that works with turncoats does.
    Plot,
    /// A Byzantine replica may send spontaneously.
    Tick(ReplicaId),
    /// A Byzantine replica changes to its next role.
    Turn(ReplicaId),
    /// A Byzantine client sends requests.
    Rogue(usize),
    /// A correct replica loses its disk before the Byzantine replicas start.
    LoseDisk(ReplicaId),
    /// The Byzantine replicas start, if that replica votes again.
    Betray(ReplicaId),
    /// The Byzantine replicas of a timed run begin to lie.
    Attack,
    /// An operator changes the next replica, if the last one votes.
    Change,
    /// A new machine is switched on.
    Install(ReplicaId),
    /// The machine that is changed gives up its key.
    Part,
    /// The administrator goes on with the registry of clients.
    Errand,
    /// A replica gets the later program.
    Upgrade(ReplicaId),
    /// The administrator asks for its level, if that does not come by itself.
    Raise,
    /// The administrator asks again.
    Ask(Deed),
    /// Mounts get more work.
    Burst,
    /// A member has slept enough.
    Wake,
    /// A replica has finished its work.
    Free(ReplicaId),
    /// The policy of a replica looks at it.
    Policy(ReplicaId, u64),
    /// The uplink of a mount has carried some bytes.
    Slice(Mount),
    /// Its trouble ends.
    Mended(Mount),
    /// The uplinks of the sites have carried some bytes.
    Uplinks,
    /// The faulty organisation acts.
    Organisation,
}

impl Event {
    /// Formats the event for people: a frame as the message in it.
    pub(super) fn text(&self) -> String {
        let Self::Frame { from, to, bytes } = self else { return format!("{self:?}") };
        let encoded = bytes.get(MAC_BYTES..).unwrap_or_default();
        match codec::decode::<Message>(encoded) {
            Ok(message) => format!("{from:?} → {to:?}: {message:?}"),
            Err(_) => format!("{from:?} → {to:?}: {} bytes that are not a message", bytes.len()),
        }
    }

    /// Returns the replica that has to handle the event.
    pub(super) fn replica(&self) -> Option<ReplicaId> {
        match self {
            Self::Frame { to: Principal::Replica(id), .. }
            | Self::Timer(id, _)
            | Self::Policy(id, _)
            | Self::Arrived(id, ..)
            | Self::Synced(id, _)
            | Self::Stored(id, _) => Some(*id),
            _ => None,
        }
    }
}

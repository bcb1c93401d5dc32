//! What replicas tell a mount without a request from it.

use bftfs_fs::{Ino, LockNudge, Response, decode_outcome, nudged_owner};
use bftfs_proto::client::ClientEvent;

use super::locks::Owner;

/// A message of the replicas, decoded.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// An owner that waits for a lock may have it. One correct replica says so: the owner has to
    /// ask.
    LockGranted(Owner),
    /// A question whether a locked file is still open, or the answer to one.
    LockInDoubt(LockNudge),
    /// The replicas closed the session and released all that they kept for it. Another one follows.
    SessionLost,
    /// The replicas may keep these orphans for this mount: an operation that timed out was executed
    /// after all, or their release was lost.
    KeptOrphans(Vec<Ino>),
}

impl Event {
    /// `None` if there is nothing to do about it.
    pub(super) fn decode(event: ClientEvent) -> Option<Self> {
        match event {
            ClientEvent::Nudge(about) => {
                let granted = |(ino, number)| Self::LockGranted(Owner { ino, number });
                let in_doubt = || LockNudge::decode(&about).map(Self::LockInDoubt);
                nudged_owner(&about).map(granted).or_else(in_doubt)
            }
            ClientEvent::SessionLost => Some(Self::SessionLost),
            ClientEvent::Late(result) => match decode_outcome(&result) {
                Ok(Ok(Response::Removed { kept: Some(ino) })) => Some(Self::KeptOrphans(vec![ino])),
                Ok(Ok(Response::Unnamed(made))) => Some(Self::KeptOrphans(vec![made.ino])),
                Ok(Ok(Response::Held { inos })) => Some(Self::KeptOrphans(inos)),
                _ => None,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bftfs_fs::encode_outcome;
    use bytes::Bytes;

    #[test]
    fn late_results_matter_only_if_an_orphan_was_kept() {
        let late = |response| Event::decode(ClientEvent::Late(encode_outcome(&Ok(response))));
        let kept = Response::Removed { kept: Some(Ino(7)) };
        assert_eq!(late(kept), Some(Event::KeptOrphans(vec![Ino(7)])));
        assert_eq!(late(Response::Removed { kept: None }), None);
        assert_eq!(late(Response::Done), None);
        assert_eq!(Event::decode(ClientEvent::Nudge(Bytes::from_static(b"odd"))), None);
    }
}

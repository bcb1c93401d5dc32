//! Tells the holders of delegations that the replicas may be unable to read old blocks.
//!
//! A log must neither wait for a bucket nor fail, so a holder then keeps such blocks out of it
//! (`behind/cold.rs`). It believes w replicas. Earlier releases ignore these nudges.

use alloc::vec::Vec;

use bftfs_proto::message::Message;
use bftfs_proto::replica::Replica;
use bftfs_proto::service::Service;
use bftfs_proto::types::Mono;
use bytes::Bytes;

use crate::sessions::delegation::holding_sessions;

use super::PolicyOutput;

/// The time between two warnings, in nanoseconds.
pub const WARNING_NANOS: u64 = 2_000_000_000;
/// Each warning, with the age up to which a block is then taken to be local, in nanoseconds. There
/// are few, because replicas with different settings must send the same one.
pub const WARNINGS: [(&[u8], u64); 2] =
    [(b"cold0", 4_000_000_000), (b"cold1", 8 * 60 * 1_000_000_000)];

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Warner {
    /// How long a block stays local at least, in nanoseconds.
    pub(super) settle_nanos: u64,
    due: Mono,
}

impl Warner {
    /// The nudges to send now, for a replica that may lack blocks.
    pub(super) fn warnings(
        &mut self,
        now: Mono,
        replica: &Replica<impl Service>,
    ) -> Vec<PolicyOutput> {
        if now < self.due {
            return Vec::new();
        }
        self.due = now.after(WARNING_NANOS);
        let warn = |session| {
            subjects(self.settle_nanos).filter_map(move |about| {
                let nudge = Message::Nudge(session, Bytes::from_static(about));
                Some(PolicyOutput::Nudge(replica.client_of(session)?, nudge.into()))
            })
        };
        holding_sessions(replica.tree()).flat_map(warn).collect()
    }
}

/// The warning that fits this time, and those for longer ones, which it implies.
fn subjects(settle_nanos: u64) -> impl Iterator<Item = &'static [u8]> {
    let first = WARNINGS.iter().rposition(|(_, age)| *age <= settle_nanos).unwrap_or(0);
    WARNINGS.into_iter().skip(first).map(|(about, _)| about)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_replica_whose_packs_go_cold_soon_says_so() {
        let sent = |seconds: u64| subjects(seconds * 1_000_000_000).collect::<Vec<_>>().concat();
        assert_eq!([0, 60, 479].map(sent), [b"cold0cold1"; 3]);
        assert_eq!([480, 600].map(sent), [b"cold1"; 2]);
    }
}

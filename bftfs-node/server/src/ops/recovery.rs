//! Says how far a replica is that fetches the state.

use bftfs_net::counters::CounterReport;
use bftfs_proto::replica::ReplicaStatus;

use super::views::view_name;
use crate::reservations::with_unit;

/// The phase of a recovery or a state transfer, if there is one. How much is left is not told: only
/// other replicas could say that.
pub(super) fn phase(at: &ReplicaStatus, counters: &CounterReport) -> Option<String> {
    let fetched = with_unit(counters.received.get("data").map_or(0, |data| data.bytes));
    let fetches =
        format!("fetches the state from other replicas, and has got {fetched} since its start");
    let waits = match at.listening {
        None => return at.transferring.then(|| format!("it {fetches}")),
        Some(_) if at.transferring => fetches,
        Some(None) => "waits for the others to tell it how far they are".to_owned(),
        Some(Some((seq, _))) if at.last_stable < seq => format!(
            "has fetched {fetched}, is at checkpoint {}, and waits for checkpoint {seq}",
            at.last_stable
        ),
        Some(Some((_, view))) => {
            return Some(format!(
                "it has its state again, and votes when view {} has begun. After an earlier \
                 recovery, the others wait up to ten minutes with that",
                view_name(view.max(at.view))
            ));
        }
    };
    Some(format!("it recovers without its state and does not vote: it {waits}"))
}

//! What operators are told about views.

use bftfs_proto::config::{EPOCH_VIEWS, quorum};
use bftfs_proto::replica::PeerStatus;

/// Views begin at 0 again with each change of the replicas.
pub fn view_name(view: u64) -> String {
    match (view / EPOCH_VIEWS, view % EPOCH_VIEWS) {
        (0, view) => view.to_string(),
        (epoch, view) => format!("{epoch}.{view}"),
    }
}

/// Says for whom replica `me` of `n` waits in a view that has not begun. The link to a dead replica
/// lasts for some seconds, so this goes by what the others have said.
pub(super) fn why_not_begun(view: u64, me: u32, n: usize, peers: &[PeerStatus]) -> String {
    let is_primary = |id: u32, view: u64| view % n as u64 == u64::from(id);
    let has_joined = |id: u32| id == me || peers.iter().any(|it| it.id == id && it.view >= view);
    let absent = (0..).take(n).filter(|id| !has_joined(*id));
    let lacks_quorum = n - absent.clone().count() < quorum(n);
    let awaited = (0..).take(n).filter_map(|id| match () {
        () if id != me && is_primary(id, view) && !(lacks_quorum && has_joined(id)) => {
            Some(format!("replica {id} (its primary)"))
        }
        () if has_joined(id) || !lacks_quorum => None,
        () if !view.is_multiple_of(EPOCH_VIEWS) && is_primary(id, view - 1) => {
            Some(format!("replica {id} (the primary before)"))
        }
        () => Some(format!("replica {id}")),
    });
    match (view_name(view), awaited.collect::<Vec<_>>().join(", ")) {
        (view, awaited) if awaited.is_empty() => format!("view {view} has not begun"),
        (view, awaited) => format!("view {view} has not begun: it waits for {awaited}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_that_has_not_begun_names_those_who_are_silent() {
        let why = |view: u64, others: [u64; 3]| {
            let base = 2 * EPOCH_VIEWS;
            let peer = |(id, view)| PeerStatus { id, view: base + view, ..PeerStatus::default() };
            why_not_begun(base + view, 0, 4, &(1..).zip(others).map(peer).collect::<Vec<_>>())
        };
        assert_eq!(
            why(4, [4, 0, 3]),
            "view 2.4 has not begun: it waits for replica 2, replica 3 (the primary before)"
        );
        assert_eq!(
            why(5, [4, 5, 5]),
            "view 2.5 has not begun: it waits for replica 1 (its primary)"
        );
        assert_eq!(why(4, [4, 4, 3]), "view 2.4 has not begun");
    }
}

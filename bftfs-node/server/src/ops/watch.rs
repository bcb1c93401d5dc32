//! Finds the replicas that are connected and still cannot be counted on, without clock or link.
//!
//! A replica's word counts only against itself. A client counts if f+1 replicas have it, and
//! can neither raise nor silence a warning against two others.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use bftfs_proto::message::{Message, VITALS_CLIENTS_MAX};
use bftfs_proto::replica::PeerStatus;
use bftfs_proto::types::{Mono, Principal, ReplicaId};
use serde::Serialize;

/// The interval of vitals and reviews.
const PERIOD_NANOS: u64 = 1_000_000_000;
/// For how long vitals are believed.
const VALID_NANOS: u64 = 10 * PERIOD_NANOS;
/// A shorter absence or standstill is that of a restart or a slow link.
const PATIENCE_NANOS: u64 = 30 * PERIOD_NANOS;

/// What is wrong with replicas, by their ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Findings {
    /// With the clients that do not reach them, if those are more than the clients that do.
    pub(crate) unreached: BTreeMap<u32, Vec<u32>>,
    /// They are behind, and execute nothing. This replica also if its disk stores nothing.
    pub(crate) stalled: Vec<u32>,
    pub(crate) short_of_files: Vec<u32>,
}

#[derive(Debug, Default)]
struct Standstill(Option<(u64, Mono)>);

impl Standstill {
    fn note(&mut self, now: Mono, waits_at: Option<u64>) {
        self.0 = waits_at.map(|at| self.0.filter(|it| it.0 == at).unwrap_or((at, now)));
    }
}

#[derive(Debug, Default)]
pub(crate) struct Watch {
    due: Mono,
    /// The last vitals of each replica, after their arrival.
    heard: BTreeMap<u32, (Mono, BTreeSet<u32>, bool)>,
    /// Since when a replica lacks a client.
    absent: BTreeMap<(u32, u32), Mono>,
    /// Since when a replica is behind at one batch.
    behind: BTreeMap<(u32, u64), Mono>,
    /// Where and since when this replica stands still: behind others, and waiting for its disk.
    own: [Standstill; 2],
    pub(crate) findings: Findings,
}

impl Watch {
    /// Open `files` are near their `limit` at 80 %.
    pub(crate) fn vitals(connected: &BTreeSet<Principal>, [files, limit]: [u64; 2]) -> Message {
        let id = |who: &Principal| if let Principal::Client(id) = who { Some(*id) } else { None };
        let clients = connected.iter().filter_map(id).take(VITALS_CLIENTS_MAX).collect();
        Message::Vitals { clients, lacks_files: files >= limit - limit / 5 }
    }

    pub(crate) fn hear(&mut self, now: Mono, from: u32, message: &Message) {
        if let Message::Vitals { clients, lacks_files } = message {
            self.heard.insert(from, (now, clients.iter().map(|id| id.0).collect(), *lacks_files));
        }
    }

    pub(crate) fn is_due(&self, now: Mono) -> bool {
        now >= self.due
    }

    /// Renews the findings about `n` replicas. This one has `executed` so many batches.
    pub(crate) fn review(
        &mut self,
        now: Mono,
        n: usize,
        executed: u64,
        peers: &[PeerStatus],
        connected: &BTreeSet<Principal>,
    ) {
        (self.due, self.findings) = (now.after(PERIOD_NANOS), Findings::default());
        self.heard.retain(|_, (at, ..)| now < at.after(VALID_NANOS));
        let (absent, behind) = (mem::take(&mut self.absent), mem::take(&mut self.behind));
        let has_lasted = |since: &Mono| now >= since.after(PATIENCE_NANOS);
        let lists = || self.heard.values().map(|(_, clients, _)| clients);
        let mut all: BTreeSet<u32> = lists().flatten().copied().collect();
        all.retain(|client| lists().filter(|it| it.contains(client)).count() > (n - 1) / 3);
        for (&id, (_, clients, lacks_files)) in &self.heard {
            let mut lacked: Vec<u32> = all.difference(clients).copied().collect();
            lacked.retain(|&client| {
                let since = *absent.get(&(id, client)).unwrap_or(&now);
                has_lasted(self.absent.entry((id, client)).or_insert(since))
            });
            if lacked.len() > all.intersection(clients).count() {
                self.findings.unreached.insert(id, lacked);
            }
            self.findings.short_of_files.extend(lacks_files.then_some(id));
        }
        for &PeerStatus { id, last_executed: at, .. } in peers {
            if at < executed && connected.contains(&Principal::Replica(ReplicaId(id))) {
                let since = *behind.get(&(id, at)).unwrap_or(&now);
                self.behind.insert((id, at), since);
                self.findings.stalled.extend(has_lasted(&since).then_some(id));
            }
        }
        let ahead = peers.iter().filter(|peer| peer.last_executed > executed).count();
        self.own[0].note(now, (ahead > (n - 1) / 3).then_some(executed));
    }

    /// Renews the finding about this replica, which may wait for its disk with so many `durable`
    /// records. It goes on executing then, but sends nothing.
    pub(crate) fn review_own(&mut self, now: Mono, me: u32, durable: Option<u64>) {
        self.own[1].note(now, durable);
        let mut waits = self.own.iter().filter_map(|it| it.0);
        let is_stalled = waits.any(|(_, since)| now >= since.after(PATIENCE_NANOS));
        self.findings.stalled.retain(|id| *id != me);
        self.findings.stalled.extend(is_stalled.then_some(me));
    }
}

#[cfg(test)]
mod tests {
    use bftfs_proto::types::ClientId;

    use super::*;

    /// Replica 0 of four, second by second.
    #[derive(Default)]
    struct Scene {
        watch: Watch,
        now: Mono,
    }

    impl Scene {
        /// The first replicas say that they have these clients. Returns who is out of whose reach.
        fn clients(&mut self, seconds: u64, lists: &[&[u32]]) -> Vec<(u32, Vec<u32>)> {
            for _ in 0..seconds {
                self.now = self.now.after(PERIOD_NANOS);
                for (id, list) in (0..).zip(lists) {
                    let connected = list.iter().map(|id| Principal::Client(ClientId(*id)));
                    self.watch.hear(self.now, id, &Watch::vitals(&connected.collect(), [0, 1024]));
                }
                self.watch.review(self.now, 4, 0, &[], &BTreeSet::new());
            }
            self.watch.findings.unreached.clone().into_iter().collect()
        }

        /// Replica 3 is at one batch, and this one at 100. Returns whether that is a stall.
        fn stays(&mut self, seconds: u64, last_executed: u64, is_connected: bool) -> bool {
            let peers = [PeerStatus { id: 3, last_executed, ..PeerStatus::default() }];
            let connected = is_connected.then_some(Principal::Replica(ReplicaId(3)));
            for _ in 0..seconds {
                self.now = self.now.after(PERIOD_NANOS);
                self.watch.review(self.now, 4, 100, &peers, &connected.into_iter().collect());
            }
            self.watch.findings.stalled == [3]
        }
    }

    #[test]
    fn a_closed_port_is_found_after_a_while_and_forgotten_at_once() {
        let (mut scene, closed) = (Scene::default(), [&[5][..], &[5], &[5], &[]]);
        assert_eq!(scene.clients(30, &closed), []);
        assert_eq!(scene.clients(1, &closed), [(3, vec![5])]);
        assert_eq!(scene.clients(1, &[&[5], &[5], &[5], &[5]]), []);
        assert_eq!(scene.clients(30, &closed), []);
    }

    #[test]
    fn one_member_raises_no_warning() {
        for (what, lists) in [
            ("idle", &[&[][..], &[], &[], &[]][..]),
            ("a firewall", &[&[5, 6], &[5, 6], &[5, 6], &[6]]),
            ("a client of one replica", &[&[5], &[], &[], &[]]),
            ("invented clients", &[&[5], &[5, 7, 8, 9], &[5], &[5]]),
            ("0.4.0 sends no vitals", &[&[5], &[5], &[5]]),
        ] {
            assert_eq!(Scene::default().clients(99, lists), [], "{what}");
        }
    }

    #[test]
    fn one_member_silences_no_warning() {
        let inside = [&[5, 6, 7][..], &[5, 6, 7], &[5, 6, 7], &[7]];
        assert_eq!(Scene::default().clients(99, &inside), [(3, vec![5, 6])]);
        let denied = Scene::default().clients(99, &[&[5], &[5], &[], &[]]);
        assert!(denied.contains(&(3, vec![5])), "{denied:?}");
    }

    #[test]
    fn neither_a_restart_nor_passing_clients_raise_a_warning() {
        let mut scene = Scene::default();
        scene.clients(1, &[&[5], &[5], &[5], &[]]);
        assert_eq!(scene.clients(99, &[&[5], &[5], &[5]]), []);
        for id in 5..20 {
            assert_eq!(scene.clients(20, &[&[id], &[id], &[id], &[]]), []);
        }
    }

    #[test]
    fn a_stall_is_a_long_standstill_of_a_connected_replica_that_is_behind() {
        let mut scene = Scene::default();
        assert!(!scene.stays(99, 100, true), "idle");
        assert!(!scene.stays(99, 50, false) && !scene.stays(30, 50, true), "a restart");
        assert!((51..60).all(|at| !scene.stays(30, at, true)), "a slow link");
        assert!(scene.stays(1, 59, true));
        assert!(!scene.stays(1, 60, true));
    }

    #[test]
    fn a_replica_finds_its_own_stall() {
        let Scene { mut watch, mut now } = Scene::default();
        let mut stays = |seconds, ahead: u32, durable| {
            let peer = |id| PeerStatus { id, last_executed: 101, ..PeerStatus::default() };
            let peers: Vec<_> = (1..=ahead).map(peer).collect();
            for _ in 0..seconds {
                now = now.after(PERIOD_NANOS);
                watch.review(now, 4, 100, &peers, &BTreeSet::new());
                watch.review_own(now, 0, durable);
            }
            watch.findings.stalled == [0]
        };
        assert!(!stays(99, 1, None), "one replica may lie");
        assert!(!stays(30, 2, None) && stays(1, 2, None) && !stays(1, 0, None), "behind");
        assert!((1..9).all(|at| !stays(30, 0, Some(at))), "a slow disk");
        assert!(stays(1, 0, Some(8)) && !stays(1, 0, None), "a disk that hangs");
    }

    #[test]
    fn vitals_are_bounded_and_only_of_replicas() {
        let client = |id| Principal::Client(ClientId(id));
        let vitals = Watch::vitals(&(0..5000).map(client).collect(), [0, 1024]);
        let replica = Principal::Replica(ReplicaId(1));
        assert!(vitals.check(replica).is_ok() && vitals.check(client(1)).is_err());
        let clients = vec![ClientId(1); VITALS_CLIENTS_MAX + 1];
        assert!(Message::Vitals { clients, lacks_files: false }.check(replica).is_err());
    }
}

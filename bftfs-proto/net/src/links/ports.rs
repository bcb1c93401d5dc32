//! From which UDP port an address is dialled next (`docs/decisions/0062-ports-of-diallers.md`).
//!
//! A NAT keeps its entry for a pair of ports as long as packets arrive, also if the entry leads to
//! a container that is gone. A fresh port gets a new entry, but a firewall may admit only the own
//! port. So that one is tried too, and now and then rests until any entry has expired.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bftfs_proto::config::REPLICAS_MAX;
use bftfs_proto::types::ReplicaId;
use rustix::io::Errno;

/// For how long the own port rests after an unanswered attempt.
const REST: Duration = Duration::from_secs(4);
/// The same if it is the turn of the replica that is dialled. Linux keeps an entry for 120 s, or
/// 180 s before version 5.0.
const LONG_REST: Duration = Duration::from_secs(190);
/// An address is forgotten if the own port's turn has been due for this long.
const FORGET: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Port {
    /// The lasting one. A replica listens there.
    Own,
    /// One for this attempt and its connection.
    Fresh,
}

/// What is known about the addresses that are dialled.
#[derive(Debug, Default)]
pub(super) struct Ports(BTreeMap<SocketAddr, Dialled>);

#[derive(Debug)]
struct Dialled {
    /// Since when there is no answer.
    since: Instant,
    /// When the rest of the own port ends.
    due: Instant,
    /// Why the kernel has refused a packet since the last attempt began.
    refusal: Option<Errno>,
}

impl Dialled {
    fn new(due: Instant) -> Self {
        Self { since: due, due, refusal: None }
    }
}

impl Ports {
    /// Returns the port for an attempt that begins.
    pub(super) fn begin(&mut self, to: SocketAddr, now: Instant) -> Port {
        self.0.retain(|_, dialled| now < dialled.due + FORGET);
        let dialled = self.0.entry(to).or_insert_with(|| Dialled::new(now));
        dialled.refusal = None;
        if now >= dialled.due { Port::Own } else { Port::Fresh }
    }

    /// The attempt got an answer, if only a refusal. The next one may use the same kind of port.
    pub(super) fn answer(&mut self, to: SocketAddr, port: Port, now: Instant) {
        self.0.insert(to, Dialled::new(if port == Port::Own { now } else { now + REST }));
    }

    /// The attempt got no answer. Returns the cause, if that lies with this machine.
    pub(super) fn miss(
        &mut self,
        (to, id): (SocketAddr, ReplicaId),
        port: Port,
        now: Instant,
    ) -> Option<Errno> {
        let dialled = self.0.entry(to).or_insert_with(|| Dialled::new(now));
        match (port, dialled.refusal) {
            (Port::Own, None) => {
                // After a cut of the whole network, the other replicas can still make a quorum.
                let turn = now.duration_since(dialled.since).as_secs() / LONG_REST.as_secs();
                let is_long = turn % (REPLICAS_MAX as u64 + 1) == u64::from(id.0) + 1;
                dialled.due = now + if is_long { LONG_REST } else { REST };
                None
            }
            // This machine's firewall may pass only the own port.
            (Port::Fresh, Some(Errno::PERM)) => None,
            // What has not left keeps no entry alive.
            (_, refusal) => refusal,
        }
    }

    /// The kernel has refused a packet. Returns whether its address is dialled.
    pub(super) fn refuse(&mut self, to: SocketAddr, errno: Errno) -> bool {
        self.0.get_mut(&to).map(|dialled| dialled.refusal.get_or_insert(errno)).is_some()
    }

    /// A knock has come from this address to the own port, so no stale entry is in the way.
    pub(super) fn knock(&mut self, from: SocketAddr, now: Instant) {
        self.0.entry(from).and_modify(|dialled| *dialled = Dialled::new(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(last: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, last], 4800))
    }

    /// Dials a replica every 3 s, in vain. Returns the seconds at which the own port is used.
    fn own_turns(ports: &mut Ports, id: u32, start: Instant, seconds: u32) -> Vec<u32> {
        let is_own = |second: &u32| {
            let port = ports.begin(at(1), start + *second * SECOND);
            let end = start + (second + 2) * SECOND;
            assert_eq!(ports.miss((at(1), ReplicaId(id)), port, end), None);
            port == Port::Own
        };
        (0..seconds).step_by(3).filter(is_own).collect()
    }

    #[test]
    fn the_own_port_rests_longer_than_any_entry_of_linux_lives_and_for_one_replica_at_a_time() {
        let long_rests = [0, 1, 2].map(|id| {
            let turns = own_turns(&mut Ports::default(), id, Instant::now(), 4800);
            let rests = turns.array_windows().filter(|[from, to]| to - from > 6);
            Vec::from_iter(rests.copied())
        });
        let expected =
            [[[192, 384], [3990, 4182]], [[378, 570], [4182, 4374]], [[570, 762], [4368, 4560]]];
        assert_eq!(long_rests, expected);
    }

    #[test]
    fn a_knock_ends_the_rest_for_its_address_only() {
        let (mut ports, start) = (Ports::default(), Instant::now());
        own_turns(&mut ports, 0, start, 200);
        let now = start + 202 * SECOND;
        ports.knock(at(2), now);
        assert_eq!(ports.0.len(), 1, "knocks take no memory");
        assert_eq!(ports.begin(at(1), now), Port::Fresh);
        assert_eq!(ports.begin(at(2), now), Port::Own);
        ports.knock(at(1), now);
        assert_eq!(own_turns(&mut ports, 0, now, 15), [0, 6, 12]);
        assert_eq!(ports.begin(at(1), now + 70 * SECOND), Port::Own);
        assert_eq!(ports.0.len(), 1, "an address that is not dialled is forgotten");
    }

    #[test]
    fn a_port_that_is_answered_stays_and_a_later_loss_begins_anew() {
        for port in [Port::Own, Port::Fresh] {
            let (mut ports, start) = (Ports::default(), Instant::now());
            own_turns(&mut ports, 0, start, 100);
            for second in 102..200 {
                ports.answer(at(1), port, start + second * SECOND);
                assert_eq!(ports.begin(at(1), start + (second + 1) * SECOND), port);
            }
            assert_eq!(own_turns(&mut ports, 0, start + 210 * SECOND, 15), [0, 6, 12]);
        }
    }

    #[test]
    fn a_refusal_of_the_kernel_is_the_cause_unless_it_is_about_fresh_ports() {
        let (mut ports, now) = (Ports::default(), Instant::now());
        assert!(!ports.refuse(at(1), Errno::PERM), "nobody dials it");
        let mut attempt = |refusal: Option<Errno>| {
            let port = ports.begin(at(1), now);
            assert!(refusal.is_none_or(|errno| ports.refuse(at(1), errno)));
            (port, ports.miss((at(1), ReplicaId(0)), port, now))
        };
        assert_eq!(attempt(Some(Errno::PERM)), (Port::Own, Some(Errno::PERM)));
        assert_eq!(attempt(None), (Port::Own, None));
        assert_eq!(attempt(Some(Errno::PERM)), (Port::Fresh, None));
        assert_eq!(attempt(Some(Errno::NETUNREACH)), (Port::Fresh, Some(Errno::NETUNREACH)));
    }
}

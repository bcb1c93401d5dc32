//! From which UDP port an address is dialled next (`docs/decisions/0062-ports-of-diallers.md`).
//!
//! A NAT keeps its entry for a pair of ports as long as packets arrive, also if the entry leads to
//! a container that is gone. A fresh port gets a new entry, but a firewall may admit only the own
//! port. So that one is tried too, and now and then rests until any entry has expired.
//!
//! If such an entry is in the dialler's own NAT, that replaces the own port with another. Linux
//! then uses the replacement for all addresses, while any entry has it. So they also rest together.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bftfs_proto::config::REPLICAS_MAX;
use bftfs_proto::types::ReplicaId;
use rustix::io::Errno;

/// For how long the own port rests after an unanswered attempt.
const REST: Duration = Duration::from_secs(4);
/// The same in the turn of a replica at either end. Linux keeps an entry for 120 s, or 180 s before
/// version 5.0. One without an answer expires after 30 s, and is removed up to 120 s later.
const LONG_REST: Duration = Duration::from_secs(190);
/// Rests for several addresses end together, this often. There is time for the end of an attempt
/// from a fresh port, a pause, an attempt from the own port, and [`REST`].
const ROUND: Duration = Duration::from_secs(9);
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
pub(super) struct Ports {
    /// The dialler, if it is a replica.
    me: Option<ReplicaId>,
    all: BTreeMap<SocketAddr, Dialled>,
}

#[derive(Debug)]
struct Dialled {
    /// Since when there is no answer.
    since: Instant,
    /// When the rest of the own port ends.
    due: Instant,
    /// Whether the own port has been tried since then.
    is_unanswered: bool,
    /// Why the kernel has refused a packet since the last attempt began.
    refusal: Option<Errno>,
}

impl Dialled {
    fn new(due: Instant) -> Self {
        Self { since: due, due, is_unanswered: false, refusal: None }
    }
}

/// Whether a replica's links have their long rest, after this time without an answer. One replica
/// has it at a time, so that the others can make a quorum after a cut of the whole network.
fn is_turn_of(id: ReplicaId, unanswered: Duration) -> bool {
    let turn = unanswered.as_secs() / LONG_REST.as_secs();
    turn % (REPLICAS_MAX as u64 + 1) == u64::from(id.0) + 1
}

impl Ports {
    pub(super) fn new(me: Option<ReplicaId>) -> Self {
        Self { me, all: BTreeMap::new() }
    }

    /// Returns the port for an attempt that begins.
    pub(super) fn begin(&mut self, to: SocketAddr, now: Instant) -> Port {
        self.all.retain(|_, dialled| now < dialled.due + FORGET);
        let dialled = self.all.entry(to).or_insert_with(|| Dialled::new(now));
        dialled.refusal = None;
        if now >= dialled.due { Port::Own } else { Port::Fresh }
    }

    /// The attempt got an answer, if only a refusal. The next one may use the same kind of port.
    pub(super) fn answer(&mut self, to: SocketAddr, port: Port, now: Instant) {
        self.all.insert(to, Dialled::new(if port == Port::Own { now } else { now + REST }));
    }

    /// The attempt got no answer. Returns the cause, if that lies with this machine.
    pub(super) fn miss(
        &mut self,
        (to, id): (SocketAddr, ReplicaId),
        port: Port,
        now: Instant,
    ) -> Option<Errno> {
        let dialled = self.all.entry(to).or_insert_with(|| Dialled::new(now));
        match (port, dialled.refusal) {
            (Port::Own, None) => {
                let is_long = is_turn_of(id, now.duration_since(dialled.since));
                dialled.due = dialled.due.max(now + if is_long { LONG_REST } else { REST });
                dialled.is_unanswered = true;
                self.rest_together(to, now);
                None
            }
            // This machine's firewall may pass only the own port.
            (Port::Fresh, Some(Errno::PERM)) => None,
            // What has not left keeps no entry alive.
            (_, refusal) => refusal,
        }
    }

    /// Lengthens the rest that begins for `to`, if other addresses do not answer either.
    fn rest_together(&mut self, to: SocketAddr, now: Instant) {
        let unanswered = || self.all.values().filter(|dialled| dialled.is_unanswered);
        if unanswered().count() < 2 {
            return;
        }
        // The latest counts, so that a replica that is down for long delays no other link.
        let since = unanswered().map(|dialled| dialled.since).max().unwrap_or(now);
        let is_long = self.me.is_some_and(|me| is_turn_of(me, now.duration_since(since)));
        let rounds = (now + REST).duration_since(since).as_millis().div_ceil(ROUND.as_millis());
        let next_round = since + ROUND * u32::try_from(rounds).unwrap_or(u32::MAX);
        for (address, dialled) in self.all.iter_mut().filter(|(_, it)| it.is_unanswered) {
            if is_long {
                dialled.due = dialled.due.max(now + LONG_REST);
            } else if *address == to {
                dialled.due = dialled.due.max(next_round);
            }
        }
    }

    /// The kernel has refused a packet. Returns whether its address is dialled.
    pub(super) fn refuse(&mut self, to: SocketAddr, errno: Errno) -> bool {
        self.all.get_mut(&to).map(|dialled| dialled.refusal.get_or_insert(errno)).is_some()
    }

    /// A knock has come from this address to the own port, so no stale entry is in the way.
    pub(super) fn knock(&mut self, from: SocketAddr, now: Instant) {
        self.all.entry(from).and_modify(|dialled| *dialled = Dialled::new(now));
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

    /// The NAT of Linux before replica 3, which has restarted and dials the others through
    /// firewalls. All times are in seconds.
    struct Nat {
        /// When the entries for the former container expire.
        stale_until: u32,
        /// How long an entry without an answer lasts.
        timeout: u32,
        /// How often expired entries are removed.
        sweep: u32,
    }

    impl Nat {
        /// Each replica is dialled every 3 s, from its start. Returns when the last has answered.
        fn is_passed_at(&self, starts: [u32; 3]) -> Option<u32> {
            let (mut ports, start) = (Ports::new(Some(ReplicaId(3))), Instant::now());
            // When the entry for each expires, if it has another port than the own.
            let mut replaced = [None; 3];
            let (mut attempts, mut is_linked) = ([Port::Fresh; 3], [false; 3]);
            (0..7200).find(|second| {
                for entry in replaced.iter_mut().filter(|_| second % self.sweep == 0) {
                    entry.take_if(|expiry| *expiry <= *second);
                }
                for id in 0..3 {
                    let (index, now) = (usize::from(id), start + *second * SECOND);
                    let age = second.checked_sub(starts[index]).filter(|_| !is_linked[index]);
                    match age.map(|age| age % 3) {
                        Some(0) => attempts[index] = ports.begin(at(id), now),
                        Some(2) => {
                            ports.miss((at(id), ReplicaId(id.into())), attempts[index], now);
                        }
                        Some(_) => {}
                        None => continue,
                    }
                    if attempts[index] == Port::Own {
                        replaced[index].take_if(|expiry| *expiry <= *second);
                        if *second < self.stale_until || replaced.iter().any(Option::is_some) {
                            replaced[index] = Some(second + self.timeout);
                        } else {
                            ports.answer(at(id), Port::Own, now);
                            is_linked[index] = true;
                        }
                    }
                }
                is_linked == [true; 3]
            })
        }
    }

    #[test]
    fn a_dialler_gets_its_own_port_back_from_a_nat_that_shares_the_replacement() {
        for starts in (0..100).map(|both| [0, both / 10, both % 10]) {
            for sweep in [1, 60, 120] {
                let passed = Nat { stale_until: 190, timeout: 30, sweep }.is_passed_at(starts);
                assert!(passed.is_some_and(|at| at < 17 * 60), "{starts:?}, {sweep}: {passed:?}");
            }
            let passed = Nat { stale_until: 12, timeout: 3, sweep: 1 }.is_passed_at(starts);
            assert!(passed.is_some_and(|at| at < 40), "{starts:?}: {passed:?}");
        }
    }

    #[test]
    fn a_replica_that_is_down_or_keeps_knocking_gives_no_other_link_a_long_rest() {
        for knocks in [false, true] {
            let (mut ports, start) = (Ports::new(Some(ReplicaId(3))), Instant::now());
            for second in 0..7200 {
                let now = start + second * SECOND;
                if knocks {
                    ports.knock(at(2), now);
                }
                if ports.begin(at(2), now) == Port::Own {
                    ports.miss((at(2), ReplicaId(2)), Port::Own, now);
                }
                if second % 13 == 0 {
                    assert_eq!(ports.begin(at(1), now), Port::Own, "after {second} s");
                    ports.answer(at(1), Port::Own, now);
                    ports.miss((at(1), ReplicaId(1)), Port::Own, now);
                }
            }
        }
    }

    #[test]
    fn a_knock_ends_the_rest_for_its_address_only() {
        let (mut ports, start) = (Ports::default(), Instant::now());
        own_turns(&mut ports, 0, start, 200);
        let now = start + 202 * SECOND;
        ports.knock(at(2), now);
        assert_eq!(ports.all.len(), 1, "knocks take no memory");
        assert_eq!(ports.begin(at(1), now), Port::Fresh);
        assert_eq!(ports.begin(at(2), now), Port::Own);
        ports.knock(at(1), now);
        assert_eq!(own_turns(&mut ports, 0, now, 15), [0, 6, 12]);
        assert_eq!(ports.begin(at(1), now + 70 * SECOND), Port::Own);
        assert_eq!(ports.all.len(), 1, "an address that is not dialled is forgotten");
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

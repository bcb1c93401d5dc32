//! From which UDP port an address is dialled next (`docs/decisions/0062-ports-of-diallers.md`).
//!
//! A NAT keeps its entry for a pair of ports as long as packets arrive, also if the entry leads to
//! a container that is gone. A fresh port gets a new entry, but a firewall may admit only the own
//! port. So that one is tried too, after rests that grow until any entry has expired in one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rustix::io::Errno;

/// Seconds for which the own port rests after each unanswered attempt; the last is repeated. Linux
/// keeps an entry for 30 s if it was never answered, and otherwise for 120 s, or 180 s before 5.0.
const RESTS_SECONDS: [u64; 6] = [2, 4, 8, 32, 125, 185];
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
    /// Attempts from the own port since the last answer.
    misses: usize,
    /// When the rest of the own port ends.
    due: Instant,
    /// Why the kernel has refused a packet since the last attempt began.
    refusal: Option<Errno>,
}

impl Dialled {
    fn new(due: Instant) -> Self {
        Self { misses: 0, due, refusal: None }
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
        let rest = if port == Port::Own { 0 } else { RESTS_SECONDS[0] };
        self.0.insert(to, Dialled::new(now + Duration::from_secs(rest)));
    }

    /// The attempt got no answer. Returns the cause, if that lies with this machine.
    pub(super) fn miss(&mut self, to: SocketAddr, port: Port, now: Instant) -> Option<Errno> {
        let dialled = self.0.entry(to).or_insert_with(|| Dialled::new(now));
        match (port, dialled.refusal) {
            (Port::Own, None) => {
                let rest = RESTS_SECONDS[dialled.misses.min(RESTS_SECONDS.len() - 1)];
                dialled.misses += 1;
                dialled.due = now + Duration::from_secs(rest);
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

    /// Dials every 3 s, in vain. Returns the seconds at which the own port is used.
    fn own_turns(ports: &mut Ports, start: Instant, seconds: u32) -> Vec<u32> {
        let is_own = |second: &u32| {
            let port = ports.begin(at(1), start + *second * SECOND);
            assert_eq!(ports.miss(at(1), port, start + (second + 2) * SECOND), None);
            port == Port::Own
        };
        (0..seconds).step_by(3).filter(is_own).collect()
    }

    #[test]
    fn the_own_port_rests_until_any_entry_of_linux_has_expired_and_never_gives_up() {
        let turns = own_turns(&mut Ports::default(), Instant::now(), 800);
        assert_eq!(turns, [0, 6, 12, 24, 60, 189, 378, 567, 756]);
    }

    #[test]
    fn a_knock_ends_the_rest_for_its_address_only() {
        let (mut ports, start) = (Ports::default(), Instant::now());
        own_turns(&mut ports, start, 100);
        let now = start + 102 * SECOND;
        ports.knock(at(2), now);
        assert_eq!(ports.0.len(), 1, "knocks take no memory");
        assert_eq!(ports.begin(at(1), now), Port::Fresh);
        assert_eq!(ports.begin(at(2), now), Port::Own);
        ports.knock(at(1), now);
        assert_eq!(own_turns(&mut ports, now, 15), [0, 6, 12]);
        assert_eq!(ports.begin(at(1), now + 70 * SECOND), Port::Own);
        assert_eq!(ports.0.len(), 1, "an address that is not dialled is forgotten");
    }

    #[test]
    fn a_port_that_is_answered_stays_and_a_later_loss_begins_anew() {
        for port in [Port::Own, Port::Fresh] {
            let (mut ports, start) = (Ports::default(), Instant::now());
            own_turns(&mut ports, start, 100);
            for second in 102..400 {
                ports.answer(at(1), port, start + second * SECOND);
                assert_eq!(ports.begin(at(1), start + (second + 1) * SECOND), port);
            }
            assert_eq!(own_turns(&mut ports, start + 410 * SECOND, 15), [0, 6, 12]);
        }
    }

    #[test]
    fn a_refusal_of_the_kernel_is_the_cause_unless_it_is_about_fresh_ports() {
        let (mut ports, now) = (Ports::default(), Instant::now());
        assert!(!ports.refuse(at(1), Errno::PERM), "nobody dials it");
        let mut attempt = |refusal: Option<Errno>| {
            let port = ports.begin(at(1), now);
            assert!(refusal.is_none_or(|errno| ports.refuse(at(1), errno)));
            (port, ports.miss(at(1), port, now))
        };
        assert_eq!(attempt(Some(Errno::PERM)), (Port::Own, Some(Errno::PERM)));
        assert_eq!(attempt(None), (Port::Own, None));
        assert_eq!(attempt(Some(Errno::PERM)), (Port::Fresh, None));
        assert_eq!(attempt(Some(Errno::NETUNREACH)), (Port::Fresh, Some(Errno::NETUNREACH)));
    }
}

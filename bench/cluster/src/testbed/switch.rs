//! The switch's model: when a packet arrives, and which are lost. It has no clock of its own.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// Bytes that wait for a link before further packets are dropped.
const QUEUE_BYTES: u64 = 512 << 10;

/// The link between a host and the switch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// How long a packet is under way, in either direction. Between two hosts, the longer delay of
    /// their links counts.
    pub delay: Duration,
    /// Bits per second in each direction; as many as the machine can forward if `None`.
    pub rate: Option<NonZeroU64>,
    /// Nothing passes.
    pub cut: bool,
}

/// Parses a rate as tc(8) does, in bits per second.
///
/// # Errors
/// If it has no unit, or no positive number.
pub fn parse_rate(text: &str) -> Result<NonZeroU64, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let unit = match unit {
        "kbit" => 1_000,
        "mbit" => 1_000_000,
        "gbit" => 1_000_000_000,
        _ => return Err("it needs a whole number and a unit: kbit, mbit or gbit".to_owned()),
    };
    let rate = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit));
    rate.and_then(NonZeroU64::new).ok_or_else(|| format!("{number:?} is not a positive number"))
}

/// The link of a host and what it is doing.
struct Port {
    link: Link,
    /// When the last packet from the host, and to the host, has passed the link.
    free_at: [Instant; 2],
    /// How many of a thousand packets are lost.
    loss_permille: u16,
    /// If it is an uplink, how long packets can wait for it.
    uplink_queue: Option<Duration>,
    random: fastrand::Rng,
}

const FROM_HOST: usize = 0;
const TO_HOST: usize = 1;

impl Port {
    /// When the last bit of a packet that arrives at `at` has passed. `None` if it is lost.
    fn pass(&mut self, direction: usize, at: Instant, bytes: usize) -> Option<Instant> {
        if self.link.cut || self.random.u16(..1000) < self.loss_permille {
            return None;
        }
        let is_limited = direction == FROM_HOST || self.uplink_queue.is_none();
        let Some(rate) = self.link.rate.filter(|_| is_limited) else { return Some(at) };
        let time = |bytes: u64| Duration::from_nanos(bytes * 8 * 1_000_000_000 / rate);
        let start = self.free_at[direction].max(at);
        if start - at > self.uplink_queue.unwrap_or_else(|| time(QUEUE_BYTES)) {
            return None;
        }
        self.free_at[direction] = start + time(bytes as u64);
        Some(self.free_at[direction])
    }
}

/// A packet on its way: first to the switch, then to the receiver.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Transit {
    at: Instant,
    /// Packets of the same time keep their order.
    number: u64,
    at_switch: bool,
    from: usize,
    to: usize,
    packet: Vec<u8>,
}

/// The links of all hosts, and the packets that are under way.
pub(crate) struct Switch {
    ports: Vec<Port>,
    under_way: BinaryHeap<Reverse<Transit>>,
    packets: u64,
}

impl Switch {
    pub(crate) fn new(hosts: usize, link: Link, now: Instant) -> Self {
        let port = |host| {
            let random = fastrand::Rng::with_seed(host as u64);
            Port { link, free_at: [now; 2], loss_permille: 0, uplink_queue: None, random }
        };
        let ports = (0..hosts).map(port).collect();
        Self { ports, under_way: BinaryHeap::new(), packets: 0 }
    }

    pub(crate) fn link(&mut self, host: usize) -> &mut Link {
        &mut self.ports[host].link
    }

    pub(crate) fn set_loss(&mut self, host: usize, permille: u16) {
        self.ports[host].loss_permille = permille;
    }

    pub(crate) fn make_uplink(&mut self, host: usize, queue: Duration) {
        self.ports[host].uplink_queue = Some(queue);
    }

    /// A host sends a packet.
    pub(crate) fn send(&mut self, at: Instant, from: usize, to: usize, packet: Vec<u8>) {
        if let Some(at) = self.ports[from].pass(FROM_HOST, at, packet.len()) {
            self.packets += 1;
            let number = self.packets;
            let transit = Transit { at, number, at_switch: true, from, to, packet };
            self.under_way.push(Reverse(transit));
        }
    }

    /// When [`deliver`](Self::deliver) is due.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.under_way.peek().map(|Reverse(first)| first.at)
    }

    /// The next packet that has reached its receiver by `now`.
    pub(crate) fn deliver(&mut self, now: Instant) -> Option<(usize, Vec<u8>)> {
        while self.due().is_some_and(|at| at <= now) {
            let Reverse(transit) = self.under_way.pop()?;
            if !transit.at_switch {
                return Some((transit.to, transit.packet));
            }
            let delay = self.ports[transit.from].link.delay.max(self.ports[transit.to].link.delay);
            let passed = self.ports[transit.to].pass(TO_HOST, transit.at, transit.packet.len());
            if let Some(passed) = passed {
                let arrived = Transit { at: passed + delay, at_switch: false, ..transit };
                self.under_way.push(Reverse(arrived));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Sends packets of these sizes from host 0 to host 1 at once. Returns when each arrives.
    fn arrivals(switch: &mut Switch, start: Instant, sizes: &[usize]) -> Vec<Duration> {
        sizes.iter().for_each(|size| switch.send(start, 0, 1, vec![0; *size]));
        let mut arrivals = Vec::new();
        while let Some(at) = switch.due() {
            arrivals.extend(switch.deliver(at).map(|_| at - start));
        }
        arrivals
    }

    fn mbit(rate: u64) -> Option<NonZeroU64> {
        NonZeroU64::new(rate * 1_000_000)
    }

    #[test]
    fn a_packet_takes_the_longer_delay_and_its_time_on_both_links() {
        let start = Instant::now();
        let mut switch = Switch::new(2, Link { rate: mbit(8), ..Link::default() }, start);
        switch.link(0).delay = 5 * MS;
        switch.link(1).delay = 20 * MS;
        // A kilobyte takes 1 ms on each link; the second follows the first.
        assert_eq!(arrivals(&mut switch, start, &[1000, 1000]), [22 * MS, 23 * MS]);
    }

    #[test]
    fn a_full_queue_drops_what_comes_last() {
        let start = Instant::now();
        let mut switch = Switch::new(2, Link { rate: mbit(100), ..Link::default() }, start);
        let arrived = arrivals(&mut switch, start, &[64 << 10; 20]).len();
        assert_eq!(arrived, 9, "one that is being sent, and those that fit into the queue");
        switch.link(0).rate = None;
        switch.link(1).rate = None;
        assert_eq!(arrivals(&mut switch, start, &[64 << 10; 20]), [Duration::ZERO; 20]);
    }

    #[test]
    fn an_uplink_has_its_own_queue_and_limits_only_what_its_host_sends() {
        let start = Instant::now();
        let mut switch = Switch::new(2, Link { rate: mbit(8), ..Link::default() }, start);
        (0..2).for_each(|host| switch.make_uplink(host, 2 * MS));
        assert_eq!(arrivals(&mut switch, start, &[1000; 9]), [MS, 2 * MS, 3 * MS]);
    }

    #[test]
    fn rates_are_written_as_for_tc() {
        assert_eq!(parse_rate("100mbit").map(NonZeroU64::get), Ok(100_000_000));
        assert_eq!(parse_rate("1gbit").map(NonZeroU64::get), Ok(1_000_000_000));
        for wrong in ["100", "0mbit", "mbit", "99999999999999gbit", "1 mbit", "-1mbit"] {
            assert!(parse_rate(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_lossy_link_loses_its_share_in_each_direction() {
        let start = Instant::now();
        for host in [0, 1] {
            let mut switch = Switch::new(2, Link::default(), start);
            switch.set_loss(host, 100);
            let arrived = arrivals(&mut switch, start, &[100; 10_000]).len();
            assert!((8_900..9_100).contains(&arrived), "{arrived}");
            switch.set_loss(host, 0);
            assert_eq!(arrivals(&mut switch, start, &[100; 1000]).len(), 1000);
        }
    }

    #[test]
    fn nothing_passes_a_cut_link() {
        let start = Instant::now();
        for host in [0, 1] {
            let mut switch = Switch::new(2, Link::default(), start);
            switch.link(host).cut = true;
            assert!(arrivals(&mut switch, start, &[100]).is_empty());
            switch.link(host).cut = false;
            assert_eq!(arrivals(&mut switch, start, &[100]), [Duration::ZERO]);
        }
    }
}

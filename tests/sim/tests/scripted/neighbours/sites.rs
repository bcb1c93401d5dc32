//! Four sites with a replica each, and a fifth without one.
//!
//! The connections that leave a site share its uplink, equally or by weights that change. Every
//! message takes its part of that. On each connection, small messages overtake large ones.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use bftfs_proto::config::BULK_BYTES;
use bftfs_proto::message::{Data, Message};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;
use fastrand::Rng;

/// The site without a replica.
pub(crate) const AWAY: usize = 4;
/// As in `docs/protocol.md`, queues.
const QUEUED_BYTES_MAX: u64 = 96 << 20;
const SLICE: u64 = 2 * MILLI;
/// For so long a connection keeps its weight.
const WEIGHT_NANOS: u64 = 3 * SECOND;

type Link = (usize, usize);

pub(crate) struct Sites {
    /// Round trips in milliseconds.
    pub(crate) trips: [[u64; 5]; 5],
    pub(crate) megabits: [u64; 5],
    /// A site whose rate also limits what it receives.
    pub(crate) thin: Option<usize>,
    /// The site of each mount.
    pub(crate) homes: Vec<usize>,
    /// Of the packets to and from [`AWAY`]. Each loss delays its stream until it is repeated.
    pub(crate) lost_percent: u8,
    /// How many times the share of another connection one may get, for some seconds.
    pub(crate) unevenness: u64,
    /// The bytes of large requests that replicas have sent each other.
    pub(crate) copied_bytes: u64,
    dice: Rng,
    queues: [BTreeMap<Link, VecDeque<(u64, Packet)>>; 5],
    /// The bytes of the next slice that small messages have taken without waiting for it.
    taken: [u64; 5],
    last_arrival: BTreeMap<Link, u64>,
    under_way: BTreeMap<u64, Vec<Packet>>,
    slice_at: u64,
}

fn link(packet: &Packet) -> Link {
    let number = |end| match end {
        Machine(at) => at,
        Mount(at) => 100 + at,
    };
    (number(packet.from), number(packet.to))
}

/// The size of the request or block in a packet.
fn contents(packet: &Packet) -> Option<usize> {
    match &packet.message {
        Message::Request(request) | Message::Data(Data::Request(request)) => Some(request.bytes()),
        Message::Data(Data::Block(_, bytes)) => Some(bytes.len()),
        _ => None,
    }
}

/// The repetition of a large request follows that request.
fn is_bulk(packet: &Packet) -> bool {
    contents(packet) > Some(BULK_BYTES) || matches!(packet.message, Message::Offer(..))
}

impl Sites {
    pub(crate) fn new(trip: u64, megabits: u64) -> Self {
        Self {
            trips: std::array::from_fn(|a| std::array::from_fn(|b| trip * u64::from(a != b))),
            megabits: [megabits; 5],
            thin: None,
            homes: Vec::new(),
            lost_percent: 0,
            unevenness: 1,
            copied_bytes: 0,
            dice: Rng::with_seed(1),
            queues: Default::default(),
            taken: [0; 5],
            last_arrival: BTreeMap::new(),
            under_way: BTreeMap::new(),
            slice_at: 0,
        }
    }

    /// Puts one site at this distance from all others.
    pub(crate) fn with_far(mut self, site: usize, trip: u64) -> Self {
        for other in (0..5).filter(|other| *other != site) {
            (self.trips[site][other], self.trips[other][site]) = (trip, trip);
        }
        self
    }

    fn ends(&self, packet: &Packet) -> [usize; 2] {
        [packet.from, packet.to].map(|end| match end {
            Machine(at) => at,
            Mount(at) => self.homes[at],
        })
    }

    /// The site whose rate limits a packet. All that concerns a thin site shares its link.
    fn carrier(&self, packet: &Packet) -> usize {
        let ends = self.ends(packet);
        self.thin.filter(|site| ends.contains(site)).unwrap_or(ends[0])
    }

    fn slice_bytes(&self, site: usize) -> u64 {
        self.megabits[site] * SLICE / 8000
    }

    pub(crate) fn send(&mut self, now: u64, packet: Packet) {
        let [from, to] = self.ends(&packet);
        if from == to {
            return self.launch(now, packet);
        }
        let (site, bytes) = (self.carrier(&packet), contents(&packet));
        self.copied_bytes += bytes.filter(|_| packet.is_between_machines()).unwrap_or(0) as u64;
        let bytes = bytes.unwrap_or_else(|| packet.message.encode().len()) as u64;
        let queue = self.queues[site].get(&link(&packet)).into_iter().flatten();
        let ahead = queue.take_while(|(_, it)| is_bulk(&packet) || !is_bulk(it)).count();
        if ahead == 0 && self.taken[site] + bytes <= self.slice_bytes(site) / 2 {
            self.taken[site] += bytes;
            return self.launch(now, packet);
        }
        let queue = self.queues[site].entry(link(&packet)).or_default();
        queue.insert(ahead, (bytes, packet));
        while queue.iter().map(|(bytes, _)| bytes).sum::<u64>() > QUEUED_BYTES_MAX {
            queue.remove(1);
        }
    }

    fn launch(&mut self, now: u64, packet: Packet) {
        let [from, to] = self.ends(&packet);
        let trip = self.trips[from][to] * MILLI;
        let (mut at, mut pause) = (now + trip / 2, trip * 3 / 2 + 25 * MILLI);
        while [from, to].contains(&AWAY) && self.dice.u8(..100) < self.lost_percent {
            (at, pause) = (at + pause, 2 * pause);
        }
        let last = self.last_arrival.entry(link(&packet)).or_default();
        *last = at.max(*last);
        self.under_way.entry(*last).or_default().push(packet);
    }

    pub(crate) fn due(&self) -> Option<u64> {
        let is_busy = self.queues.iter().any(|queues| !queues.is_empty());
        let is_busy = is_busy || self.taken != [0; 5];
        self.under_way
            .keys()
            .next()
            .copied()
            .into_iter()
            .chain(is_busy.then_some(self.slice_at))
            .min()
    }

    pub(crate) fn arrived(&mut self, now: u64) -> Vec<Packet> {
        if self.slice_at <= now {
            self.slice_at = now + SLICE;
            (0..5).for_each(|site| self.carry(now, site));
        }
        self.under_way.extract_if(..=now, |_, _| true).flat_map(|(_, packets)| packets).collect()
    }

    /// What one connection leaves of its share goes to the others.
    fn carry(&mut self, now: u64, site: usize) {
        let mut spare = self.slice_bytes(site) - mem::take(&mut self.taken[site]);
        let (queues, mut carried) = (&mut self.queues[site], Vec::new());
        let weight = |(from, to): Link| {
            let seed = (now / WEIGHT_NANOS) << 32 | (from << 16 | to) as u64;
            Rng::with_seed(seed).u64(1..=self.unevenness)
        };
        while spare > 0 && !queues.is_empty() {
            let (bytes, all) =
                (mem::take(&mut spare), queues.keys().copied().map(weight).sum::<u64>());
            queues.retain(|link, queue| {
                let mut left = bytes * weight(*link) / all;
                while let Some((bytes, packet)) = queue.pop_front_if(|(bytes, _)| *bytes <= left) {
                    left -= bytes;
                    carried.push(packet);
                }
                queue
                    .front_mut()
                    .map(|(bytes, _)| *bytes -= left)
                    .ok_or_else(|| spare += left)
                    .is_ok()
            });
        }
        carried.into_iter().for_each(|packet| self.launch(now, packet));
    }
}

//! Four sites with a replica each, and a fifth without one.
//!
//! The connections that leave a site share its uplink, equally or by weights that change. Small
//! messages take none of it, and overtake large ones.

use std::collections::{BTreeMap, VecDeque};

use bftfs_proto::config::BULK_BYTES;
use bftfs_proto::message::{Data, Message};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;
use fastrand::Rng;

/// The site without a replica.
pub(crate) const AWAY: usize = 4;
/// As in `docs/network.md`.
const QUEUED_BYTES_MAX: u64 = 96 << 20;
const SLICE: u64 = 2 * MILLI;
/// For so long a connection keeps its weight.
const WEIGHT_NANOS: u64 = 3 * SECOND;
/// Requests above this size use the uplink. They overtake larger ones only up to `BULK_BYTES`.
const FREE_BYTES: usize = 1024;

type Link = (usize, usize);

pub(crate) struct Sites {
    /// Round trips in milliseconds.
    pub(crate) trips: [[u64; 5]; 5],
    pub(crate) megabits: [u64; 5],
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

fn size(packet: &Packet) -> usize {
    match &packet.message {
        Message::Request(request) | Message::Data(Data::Request(request)) => request.bytes(),
        Message::Data(Data::Block(_, bytes)) => bytes.len(),
        _ => 0,
    }
}

impl Sites {
    pub(crate) fn new(trip: u64, megabits: u64) -> Self {
        Self {
            trips: std::array::from_fn(|a| std::array::from_fn(|b| trip * u64::from(a != b))),
            megabits: [megabits; 5],
            homes: Vec::new(),
            lost_percent: 0,
            unevenness: 1,
            copied_bytes: 0,
            dice: Rng::with_seed(1),
            queues: Default::default(),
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

    pub(crate) fn send(&mut self, now: u64, packet: Packet) {
        let bytes = size(&packet);
        let [from, to] = self.ends(&packet);
        // The repetition of a large request follows that request.
        if bytes <= FREE_BYTES && !matches!(packet.message, Message::Offer(..)) || from == to {
            return self.launch(now, packet);
        }
        self.copied_bytes += bytes as u64 * u64::from(packet.is_between_machines());
        let queue = self.queues[from].entry(link(&packet)).or_default();
        let is_small = |packet: &Packet| (1..=BULK_BYTES).contains(&size(packet));
        let ahead = queue.iter().take_while(|(_, it)| is_small(it) || !is_small(&packet)).count();
        queue.insert(ahead, (bytes as u64, packet));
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

    fn carry(&mut self, now: u64, site: usize) {
        let (queues, mut carried) = (&mut self.queues[site], Vec::new());
        let weight = |(from, to): Link| {
            let seed = (now / WEIGHT_NANOS) << 32 | (from << 16 | to) as u64;
            Rng::with_seed(seed).u64(1..=self.unevenness)
        };
        let all: u64 = queues.keys().copied().map(weight).sum();
        queues.retain(|link, queue| {
            let mut left = self.megabits[site] * SLICE / 8000 * weight(*link) / all;
            while let Some((bytes, packet)) = queue.pop_front_if(|(bytes, _)| *bytes <= left) {
                left -= bytes;
                carried.push(packet);
            }
            queue.front_mut().map(|(bytes, _)| *bytes -= left).is_some()
        });
        carried.into_iter().for_each(|packet| self.launch(now, packet));
    }
}

//! Sites with one replica each, and their uplinks.
//!
//! As in `bftfs-net`, a link has two streams that keep their order, and small messages overtake
//! large ones. The links that leave a site share its uplink unevenly, as congestion control has
//! them do. Except at a straggler, nothing is lost, and nothing limits what a site receives.

use std::collections::{BTreeMap, VecDeque};

use bftfs_proto::types::Principal;
use fastrand::Rng;

use crate::clock::MILLI;

/// The number of sites.
pub(crate) const SITES: u32 = 4;
/// Uplinks carry large messages in slices of this time, in nanoseconds.
pub(crate) const SLICE_NANOS: u64 = 5 * MILLI;
/// The rates of uplinks, in Mbit/s.
const MEGABITS: [u64; 5] = [20, 20, 20, 50, 100];
/// The longest round trip between sites, in nanoseconds. Longer ones lengthen the view timeout.
const TRIP_NANOS_MAX: u64 = 24 * MILLI;
/// A link gets at most so many times the share of another.
const WEIGHT_MAX: u64 = 4;
/// A link keeps its share for about so many slices.
const WEIGHT_SLICES: u32 = 400;

/// The rate of all uplinks beside a straggler, and that of a thin link, in Mbit/s.
const EVEN_MEGABITS: u64 = 100;
const THIN_MEGABITS: u64 = 5;

/// What sets the site of a correct replica apart.
#[derive(Clone, Copy, Debug)]
enum Handicap {
    /// Its messages take so many nanoseconds more, in both directions.
    Far(u64),
    /// Both directions share a thin link.
    Thin,
    /// No client reaches it.
    Unreached,
}

/// A site with a handicap.
#[derive(Clone, Copy, Debug)]
struct Straggler {
    site: usize,
    since: u64,
    handicap: Handicap,
}

/// A frame between two addresses.
#[derive(Debug)]
pub(crate) struct SiteFrame {
    pub(crate) from: Principal,
    pub(crate) to: Principal,
    pub(crate) bytes: Vec<u8>,
    /// Its delay beside the time on the uplink, in nanoseconds.
    pub(crate) delay: u64,
}

/// The large frames of one link.
#[derive(Debug, Default)]
struct Stream {
    weight: u64,
    frames: VecDeque<SiteFrame>,
    /// The bytes of the first frame that have left.
    carried: u64,
}

#[derive(Debug, Default)]
struct Site {
    /// The time of one byte on its uplink, in nanoseconds.
    byte_nanos: u64,
    /// When the last small frame has left.
    small_until: u64,
    /// The time that small frames have taken from the next slices, in nanoseconds.
    taken: u64,
    streams: BTreeMap<(Principal, Principal), Stream>,
}

impl Site {
    /// Adds the frames that the next slice completes.
    fn slice(&mut self, done: &mut Vec<SiteFrame>) {
        let taken = self.taken.min(SLICE_NANOS);
        self.taken -= taken;
        let bytes = (SLICE_NANOS - taken) / self.byte_nanos;
        let weights: u64 = self.streams.values().map(|stream| stream.weight).sum();
        self.streams.retain(|_, Stream { weight, frames, carried }| {
            *carried += bytes * *weight / weights;
            while let Some(frame) = frames.pop_front_if(|it| it.bytes.len() as u64 <= *carried) {
                *carried -= frame.bytes.len() as u64;
                done.push(frame);
            }
            !frames.is_empty()
        });
    }
}

/// All sites. Replica k is at site k.
#[derive(Debug)]
pub(crate) struct Sites {
    rng: Rng,
    sites: Vec<Site>,
    /// The sites of the clients, from client 1 on.
    homes: Vec<u32>,
    /// The round trip between any two, in nanoseconds.
    pub(crate) trip_nanos: u64,
    /// The most by which shares differ in this run.
    weight_max: u64,
    straggler: Option<Straggler>,
}

impl Sites {
    pub(crate) fn new(mut rng: Rng, homes: Vec<u32>) -> Self {
        let mut site = |_| {
            let byte_nanos = 8000 / MEGABITS[rng.usize(..MEGABITS.len())];
            Site { byte_nanos, ..Site::default() }
        };
        let sites = (0..SITES).map(&mut site).collect();
        let (trip_nanos, weight_max) = (rng.u64(MILLI..TRIP_NANOS_MAX), rng.u64(1..=WEIGHT_MAX));
        Self { rng, sites, homes, trip_nanos, weight_max, straggler: None }
    }

    /// Makes all sites equal, until this one gets a handicap at the time `since`.
    pub(crate) fn single_out(&mut self, site: u32, since: u64) {
        let far = Handicap::Far(self.rng.u64(40 * MILLI..100 * MILLI));
        let handicap = [far, Handicap::Thin, Handicap::Unreached][self.rng.usize(..3)];
        self.sites.iter_mut().for_each(|site| site.byte_nanos = 8000 / EVEN_MEGABITS);
        self.weight_max = 1;
        self.straggler = Some(Straggler { site: site as usize, since, handicap });
    }

    fn home(&self, of: Principal) -> usize {
        let site = match of {
            Principal::Replica(id) => id.0,
            Principal::Client(id) => self.homes[id.0 as usize - 1],
        };
        site as usize
    }

    /// Takes a frame. Returns it, with all its delay, unless it has to wait for [`Self::slice`],
    /// or is lost.
    pub(crate) fn send(
        &mut self,
        now: u64,
        mut frame: SiteFrame,
        is_large: bool,
    ) -> Option<SiteFrame> {
        let (ends, mut home) = ([frame.from, frame.to], self.home(frame.from));
        if home == self.home(frame.to) {
            return Some(frame);
        }
        let is_hit =
            |it: &Straggler| now >= it.since && ends.map(|end| self.home(end)).contains(&it.site);
        match self.straggler.filter(is_hit) {
            Some(Straggler { handicap: Handicap::Far(nanos), .. }) => frame.delay += nanos,
            Some(Straggler { handicap: Handicap::Thin, site, .. }) => {
                (home, self.sites[site].byte_nanos) = (site, 8000 / THIN_MEGABITS);
            }
            Some(_) if ends.iter().any(|end| matches!(end, Principal::Client(_))) => return None,
            Some(_) | None => {}
        }
        frame.delay += self.trip_nanos / 2;
        let site = &mut self.sites[home];
        if is_large {
            let new = || Stream { weight: self.rng.u64(1..=self.weight_max), ..Stream::default() };
            site.streams.entry((frame.from, frame.to)).or_insert_with(new).frames.push_back(frame);
            return None;
        }
        let takes = frame.bytes.len() as u64 * site.byte_nanos;
        site.taken += if site.streams.is_empty() { 0 } else { takes };
        site.small_until = site.small_until.max(now) + takes;
        frame.delay += site.small_until - now;
        Some(frame)
    }

    /// Returns the large frames that leave in the next slice.
    pub(crate) fn slice(&mut self) -> Vec<SiteFrame> {
        let mut done = Vec::new();
        for site in &mut self.sites {
            for stream in site.streams.values_mut() {
                if self.rng.u32(..WEIGHT_SLICES) == 0 {
                    stream.weight = self.rng.u64(1..=self.weight_max);
                }
            }
            site.slice(&mut done);
        }
        done
    }

    /// Whether large frames wait anywhere.
    pub(crate) fn is_busy(&self) -> bool {
        self.sites.iter().any(|site| !site.streams.is_empty())
    }

    /// The bytes of the large frames that wait at the site of a member.
    pub(crate) fn queued_bytes(&self, at: Principal) -> usize {
        let streams = self.sites[self.home(at)].streams.values();
        streams.flat_map(|stream| &stream.frames).map(|frame| frame.bytes.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use bftfs_proto::types::{ClientId, ReplicaId};

    use super::*;

    #[test]
    fn large_frames_share_an_uplink_unevenly_and_a_small_one_overtakes_them() {
        let mut sites = Sites { weight_max: WEIGHT_MAX, ..Sites::new(Rng::with_seed(1), vec![0]) };
        sites.sites[0].byte_nanos = 8000 / 20;
        let frame = |to, bytes| {
            let (from, to) = (Principal::Client(ClientId(1)), Principal::Replica(ReplicaId(to)));
            SiteFrame { from, to, bytes: vec![0; bytes], delay: 0 }
        };
        let at_once = (0..4).map(|to| sites.send(0, frame(to, 1 << 20), true).is_some());
        assert_eq!(at_once.collect::<Vec<_>>(), [true, false, false, false]);
        assert!(sites.send(0, frame(1, 100), false).unwrap().delay < TRIP_NANOS_MAX);
        let left = (1..1000).flat_map(|slice| vec![slice * SLICE_NANOS; sites.slice().len()]);
        let millis: Vec<u64> = left.map(|nanos| nanos / MILLI).collect();
        assert!(millis[0] < 1200 && (1255..1275).contains(&millis[2]), "{millis:?}");
    }
}

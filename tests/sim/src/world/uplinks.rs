//! The links of mounts that are far from the replicas, and their troubles.
//!
//! All that a mount sends shares its uplink. Small messages go first. Large ones are in order for
//! each replica, and the replicas get equal shares.

use std::collections::{BTreeMap, VecDeque};

use bftfs_proto::client::ClientInput;
use bftfs_proto::config::BULK_BYTES;
use bftfs_proto::engine::To;
use bftfs_proto::message::Message;
use bftfs_proto::types::Principal;
use fastrand::Rng;

use crate::clock::MILLI;
use crate::invariants::Violation;
use crate::workload::{Administration, Workload};

use super::{Event, Mount, World};

/// Separates the random choices about uplinks from the others.
const UPLINK_SEED: u64 = 0x6c69_6e6b;
const SECOND: u64 = 1_000 * MILLI;
/// A link carries bytes in slices of this time, in nanoseconds.
const SLICE_NANOS: u64 = 4 * MILLI;
/// The bytes of a slice at 1 Mbit/s: the least that a healthy link carries.
const MBIT_BYTES: usize = 500;
/// The most by which a healthy link slows at once.
const SLOWING_MAX: usize = 50;
/// The longest absence of a healthy mount, in nanoseconds.
const AWAY_NANOS_MAX: u64 = 10 * SECOND;
/// An absence after which the replicas have taken what others wanted, in nanoseconds.
pub(super) const GONE_NANOS: u64 = 19 * SECOND;
/// Troubles in one run. One operation of so many is followed by one.
const TROUBLES_MAX: u32 = 2;
const TROUBLE_OPERATIONS: u8 = 40;
/// A holder that has executed more operations itself, and has sent them, may take a nap.
const NAP_OPERATIONS: u64 = 2;

/// What is wrong with a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    Slow,
    /// Its connections end, with all that is queued.
    Away,
}

/// A frame, its receiver, and the bytes of it that are still to be carried.
type Queued = (Principal, Vec<u8>, usize);

#[derive(Debug, Default)]
struct Uplink {
    /// Bytes in a slice.
    rate: usize,
    trouble: Option<Trouble>,
    small: VecDeque<Queued>,
    large: BTreeMap<Principal, VecDeque<Queued>>,
    /// Whether the end of a slice is scheduled.
    is_busy: bool,
    /// Until when the programs on its mount do nothing.
    idle_until: u64,
}

/// Carries up to `bytes` of a queue. Returns what is left of them.
fn carry(queue: &mut VecDeque<Queued>, mut bytes: usize, done: &mut Vec<Queued>) -> usize {
    while let Some(whole) = queue.pop_front_if(|(.., left)| *left <= bytes) {
        bytes -= whole.2;
        done.push(whole);
    }
    let Some((.., left)) = queue.front_mut() else { return bytes };
    *left -= bytes;
    0
}

impl Uplink {
    fn push(&mut self, to: Principal, frame: Vec<u8>, is_large: bool) {
        let queue = if is_large { self.large.entry(to).or_default() } else { &mut self.small };
        let bytes = frame.len();
        queue.push_back((to, frame, bytes));
    }

    /// The frames that the next slice completes.
    fn slice(&mut self) -> Vec<Queued> {
        let slow = (self.rate / SLOWING_MAX).max(MBIT_BYTES);
        let rate = if self.trouble == Some(Trouble::Slow) { slow } else { self.rate };
        let mut done = Vec::new();
        let mut bytes = carry(&mut self.small, rate, &mut done);
        for (sharing, queue) in (1..=self.large.len()).rev().zip(self.large.values_mut()) {
            let share = bytes / sharing;
            bytes -= share - carry(queue, share, &mut done);
        }
        self.large.retain(|_, queue| !queue.is_empty());
        self.is_busy = !self.small.is_empty() || !self.large.is_empty();
        done
    }
}

/// The uplinks of all mounts, if they are far.
#[derive(Debug)]
pub(super) struct Uplinks {
    links: BTreeMap<Mount, Uplink>,
    rng: Rng,
    troubles: u32,
}

impl Uplinks {
    /// Links of 5 to 50 Mbit/s for so many mounts.
    pub(super) fn new(seed: u64, mounts: u32) -> Self {
        let mut rng = Rng::with_seed(seed ^ UPLINK_SEED);
        let link = |id| {
            let rate = [5, 20, 50][rng.usize(0..3)] * MBIT_BYTES;
            (Mount(id), Uplink { rate, ..Uplink::default() })
        };
        Self { links: (0..mounts).map(link).collect(), rng, troubles: 0 }
    }

    pub(super) fn remove(&mut self, id: Mount) {
        self.links.remove(&id);
    }

    pub(super) fn is_idle(&self, id: Mount, now: u64) -> bool {
        self.links.get(&id).is_some_and(|link| now < link.idle_until)
    }

    /// Whether a mount sends and hears nothing.
    pub(super) fn is_away(&self, id: Mount) -> bool {
        self.links.get(&id).is_some_and(|link| link.trouble == Some(Trouble::Away))
    }
}

impl<W: Workload> World<W> {
    /// Sends a message of a mount, over its uplink if it has one.
    pub(super) fn send_up(&mut self, id: Mount, to: To, message: &Message) {
        let from = Principal::Client(self.client_of(id));
        let receivers = self.receivers(from, to);
        let Some(link) = self.uplinks.links.get_mut(&id) else {
            return self.send(from, to, message);
        };
        if link.trouble == Some(Trouble::Away) {
            return;
        }
        let encoded = message.encode();
        // As in `bftfs-net`, an offer follows the request that it is about.
        let is_large = encoded.len() > BULK_BYTES || matches!(message, Message::Offer(..));
        for to in receivers {
            link.push(to, self.network.key(from, to).seal(&encoded), is_large);
        }
        if !std::mem::replace(&mut link.is_busy, true) {
            self.after(SLICE_NANOS, Event::Slice(id));
        }
    }

    pub(super) fn on_slice(&mut self, id: Mount) {
        let from = Principal::Client(self.client_of(id));
        let Some(link) = self.uplinks.links.get_mut(&id) else { return };
        let done = link.slice();
        if link.is_busy {
            self.after(SLICE_NANOS, Event::Slice(id));
        }
        done.into_iter().for_each(|(to, frame, _)| self.put_on_link(from, to, 0, &frame));
    }

    /// A mount has just taken an operation. Now and then, that is when the link of a holder fails.
    pub(super) fn trouble_uplink(&mut self, id: Mount) {
        let status = self.behind_status(id);
        // Without the bursts that an administrator causes, only this makes a holder work late.
        let may_nap = self.workload.administration() == Administration::Nothing
            && status.unsent == 0
            && status.local > NAP_OPERATIONS;
        let Uplinks { links, rng, troubles } = &mut self.uplinks;
        let Some(link) = links.get_mut(&id).filter(|link| link.trouble.is_none()) else { return };
        if status.delegations == 0 || *troubles == TROUBLES_MAX {
            return;
        }
        let naps = may_nap && *troubles == 0 && rng.u8(0..4) == 0;
        if !naps && rng.u8(0..TROUBLE_OPERATIONS) > 0 {
            return;
        }
        let (trouble, lasts) = match if naps { 1 } else { rng.u8(0..4) } {
            0 => (Trouble::Slow, rng.u64(SECOND..30 * SECOND)),
            1 => (Trouble::Away, GONE_NANOS),
            _ => (Trouble::Away, rng.u64(AWAY_NANOS_MAX / 2..=AWAY_NANOS_MAX)),
        };
        (link.trouble, *troubles) = (Some(trouble), *troubles + 1);
        self.waits.holders_nanos += lasts;
        if trouble == Trouble::Away {
            link.small.clear();
            link.large.clear();
            if lasts > AWAY_NANOS_MAX {
                self.workload.excuse(id.0);
            }
        }
        if naps {
            // Its programs go on just before the link does, with files that others have changed.
            link.idle_until = self.now + lasts - SECOND;
            self.after(lasts - SECOND, Event::Wake);
        }
        self.after(lasts, Event::Mended(id));
    }

    pub(super) fn mend_uplink(&mut self, id: Mount) -> Result<(), Violation> {
        let trouble = self.uplinks.links.get_mut(&id).and_then(|link| link.trouble.take());
        if trouble == Some(Trouble::Away) {
            for replica in self.cluster.ids() {
                self.client_input(id, ClientInput::Connected(replica))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bftfs_proto::types::ReplicaId;

    use super::*;

    #[test]
    fn a_mebibyte_takes_34_seconds_to_four_replicas_and_a_small_message_overtakes_it() {
        let (rate, trouble) = (50 * MBIT_BYTES, Some(Trouble::Slow));
        let mut link = Uplink { rate, trouble, ..Uplink::default() };
        let replicas = (0..4).map(|id| Principal::Replica(ReplicaId(id)));
        replicas.clone().for_each(|to| link.push(to, vec![0; 1 << 20], true));
        replicas.for_each(|to| link.push(to, vec![0; 100], false));
        let mut arrivals = Vec::new();
        for slice in 1..10_000 {
            let second = (slice * SLICE_NANOS).div_ceil(SECOND);
            arrivals.extend(link.slice().iter().map(|(_, frame, _)| (frame.len(), second)));
        }
        assert_eq!(arrivals, [[(100, 1); 4], [(1 << 20, 34); 4]].concat());
    }
}

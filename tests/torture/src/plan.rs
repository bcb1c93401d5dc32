//! The faults of a round, drawn from a seed. A *lane* is a sequence of faults; lanes run at once.
//!
//! A new fault is a variant of [`Fault`], drawn in a lane here and made in `nemesis.rs`. Faults of
//! replicas share one lane, so that only an outage affects more than f of them.

mod members;

use std::ops::Range;
use std::time::Duration;

use bftfs_adversary::Role;
use bftfs_dev::BucketFault;
use fastrand::Rng;
use serde::Serialize;

use crate::cluster::{COLD, CONFINED, REPLICAS, SPARES};
use crate::history::MOUNTS;
use members::Members;
pub(crate) use members::{Change, Trouble};

/// How long an uplink is slow at the start of a round.
const SLOW_START_MS: u64 = 15_000;
/// The time that is planned for a change of members.
const CHANGE_MS: u64 = 8000;
/// The part of a round in which buckets fail, and no replica does.
const BUCKET_MS: u64 = 15_000;
/// A replica with cold packs is replaced in the first round, and again after so many.
const REPLACEMENT_ROUNDS: usize = 5;

/// What happens to replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Temper {
    /// They fail, but do not lie.
    Benign,
    /// They also lie and change.
    Hostile,
    /// One change of members follows the other.
    Changing,
}

/// How a process is taken away.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Means {
    Stop,
    Cut,
    Kill,
}

const MEANS: [Means; 3] = [Means::Stop, Means::Cut, Means::Kill];

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Fault {
    /// A link that is bad, but healthy.
    Link {
        host: &'static str,
        mbit: u64,
        delay_ms: u64,
        loss_permille: u16,
    },
    Mount(usize, Means),
    Unmount(usize),
    /// Nobody reads the log of any replica or mount. That excuses nothing.
    Logs,
    /// One replica, or more in an outage.
    Replicas(Vec<&'static str>, Means),
    /// The bucket fails for one replica, which counts as faulty meanwhile.
    Bucket(&'static str, BucketFault),
    /// A replica plays this role of the adversary.
    Lie(&'static str, &'static str),
    /// The members change. The length is the time for which the trouble lasts after that, or a
    /// former member lingers.
    Change {
        kind: &'static str,
        change: Change,
        trouble: Option<Trouble>,
    },
}

impl Fault {
    /// Its name in the report.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Link { .. } => "bad link",
            Self::Mount(_, Means::Stop) => "mount stopped",
            Self::Mount(_, Means::Cut) => "mount cut off",
            Self::Mount(_, Means::Kill) => "mount killed",
            Self::Unmount(_) => "unmount",
            Self::Logs => "logs stalled",
            Self::Replicas(hosts, _) if hosts.len() > 1 => "outage",
            Self::Replicas(_, Means::Stop) => "replica stopped",
            Self::Replicas(_, Means::Cut) => "replica cut off",
            Self::Replicas(_, Means::Kill) => "replica killed",
            Self::Bucket(_, BucketFault::Delay(_)) => "bucket slow",
            Self::Bucket(_, BucketFault::Error(_)) => "bucket refuses",
            Self::Bucket(_, BucketFault::WrongBytes) => "bucket sends wrong bytes",
            Self::Bucket(_, BucketFault::Down) => "bucket down",
            Self::Lie(..) => "replica lies",
            Self::Change { kind, .. } => kind,
        }
    }

    /// Whether the round waits for it. Later plans count on a change, and a liar needs work to lie
    /// about. Faults of buckets come last in their lane, and would often be cut off.
    pub(crate) fn is_awaited(&self) -> bool {
        matches!(self, Self::Bucket(..) | Self::Lie(..) | Self::Change { .. })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Step {
    /// Since the fault before it was mended.
    pub(crate) pause_ms: u64,
    pub(crate) fault: Fault,
    pub(crate) length_ms: u64,
}

pub(crate) type Lane = Vec<Step>;

/// Draws one round after the other.
#[derive(Debug)]
pub(crate) struct Planner {
    pub(crate) temper: Temper,
    is_cold: bool,
    rounds: usize,
    members: Members,
}

impl Planner {
    pub(crate) fn new(temper: Temper, is_cold: bool) -> Self {
        Self { temper, is_cold, rounds: 0, members: Members::new() }
    }

    /// The lanes of the next round, which has this length.
    pub(crate) fn draw(&mut self, random: &mut Rng, round_ms: u64) -> Vec<Lane> {
        let mut lanes = vec![lane(random, round_ms, 4000..8000, mount_fault)];
        let mut hosts = self.members.hosts.clone();
        let replicas_ms = if self.is_cold { round_ms - BUCKET_MS } else { round_ms };
        let mut replicas = if self.temper == Temper::Benign {
            lane(random, replicas_ms, 4000..10_000, |it| replica_fault(it, &hosts))
        } else {
            hosts = REPLICAS.into_iter().chain(SPARES).collect();
            self.hostile_lane(random, replicas_ms)
        };
        if self.is_cold {
            replicas.extend(self.cold_steps(random));
        }
        lanes.push(replicas);
        self.rounds += 1;
        lanes.push(lane(random, round_ms, 2000..10_000, |random| replica_link(random, &hosts)));
        // The first trees are copied at once, one of them over the slowest uplink.
        let slow = MOUNTS[random.usize(..CONFINED)];
        for host in MOUNTS {
            let fault = Fault::Link { host, mbit: 5, delay_ms: 5, loss_permille: 0 };
            let first = Step { pause_ms: 0, fault, length_ms: SLOW_START_MS };
            let first = (host == slow).then_some(first);
            let left_ms = round_ms - first.as_ref().map_or(0, |step| step.length_ms);
            let rest = lane(random, left_ms, 0..4000, |random| mount_link(random, host));
            lanes.push(first.into_iter().chain(rest).collect());
        }
        lanes.push(lane(random, round_ms, 2000..20_000, |_| (Fault::Logs, 5000..25_000)));
        lanes
    }

    /// Faults of buckets, and perhaps a replacement, which makes the round longer.
    fn cold_steps(&mut self, random: &mut Rng) -> Lane {
        let hosts = COLD.map(|id| self.members.hosts[id]);
        let mut steps = lane(random, BUCKET_MS, 2000..4000, |it| bucket_fault(it, &hosts));
        if self.rounds.is_multiple_of(REPLACEMENT_ROUNDS) {
            let fault = self.members.replace(pick(random, &hosts));
            steps.push(Step { pause_ms: 0, fault, length_ms: 0 });
        }
        steps
    }

    /// As [`lane`], but a change is only drawn when it is known to fit.
    fn hostile_lane(&mut self, random: &mut Rng, mut left_ms: u64) -> Lane {
        let mut steps = Vec::new();
        for _ in 0..20 {
            let hosts = &self.members.hosts;
            let lie = Fault::Lie(pick(random, hosts), pick(random, Role::ALL).name());
            let (fault, lengths_ms) = match random.u8(..3) {
                0 if self.temper == Temper::Hostile => (Some(lie), 10_000..30_000),
                1 if self.temper == Temper::Hostile => {
                    let (fault, lengths_ms) = replica_fault(random, hosts);
                    (Some(fault), lengths_ms)
                }
                _ => (None, 2000..8000),
            };
            let (pause_ms, length_ms) = (random.u64(1000..8000), random.u64(lengths_ms));
            let change_ms = if fault.is_none() { CHANGE_MS } else { 0 };
            if let Some(left) = left_ms.checked_sub(pause_ms + change_ms + length_ms) {
                left_ms = left;
                let fault = fault.unwrap_or_else(|| self.members.change(random));
                steps.push(Step { pause_ms, fault, length_ms });
            }
        }
        steps
    }
}

/// The kinds of faults that are due in a round that is cut short to this length.
pub(crate) fn kinds(lanes: &[Lane], round_ms: u64) -> Vec<&'static str> {
    let mut kinds = Vec::new();
    for lane in lanes {
        let mut end_ms = 0;
        for step in lane {
            end_ms += step.pause_ms + step.length_ms;
            kinds
                .extend((end_ms <= round_ms || step.fault.is_awaited()).then(|| step.fault.kind()));
        }
    }
    kinds
}

/// Whether a mount may die with a lock, which then blocks others for longer than a round.
pub(crate) fn kills_a_mount(lanes: &[Lane]) -> bool {
    lanes.iter().flatten().any(|step| matches!(step.fault, Fault::Mount(_, Means::Kill)))
}

fn lane(
    random: &mut Rng,
    mut left_ms: u64,
    pauses_ms: Range<u64>,
    fault: impl Fn(&mut Rng) -> (Fault, Range<u64>),
) -> Lane {
    let mut steps = Vec::new();
    for _ in 0..20 {
        let (fault, lengths_ms) = fault(random);
        let (pause_ms, length_ms) = (random.u64(pauses_ms.clone()), random.u64(lengths_ms));
        if let Some(left) = left_ms.checked_sub(pause_ms + length_ms) {
            left_ms = left;
            steps.push(Step { pause_ms, fault, length_ms });
        }
    }
    steps
}

pub(crate) fn pick<T: Copy>(random: &mut Rng, choices: &[T]) -> T {
    choices[random.usize(..choices.len())]
}

fn mount_fault(random: &mut Rng) -> (Fault, Range<u64>) {
    let mount = random.usize(..MOUNTS.len());
    let away = Fault::Mount(mount, pick(random, &[Means::Stop, Means::Cut]));
    match random.u8(..10) {
        0..4 => (away, 1000..8000),
        // Long enough to lose its directories, and too short to lose its session.
        4..6 => (away, 22_000..36_000),
        6..8 => (Fault::Mount(mount, Means::Kill), 0..2000),
        _ => (Fault::Unmount(mount), 0..1000),
    }
}

fn replica_fault(random: &mut Rng, hosts: &[&'static str]) -> (Fault, Range<u64>) {
    let mut hosts = hosts.to_vec();
    random.shuffle(&mut hosts);
    let (count, lengths_ms) = match random.u8(..12) {
        0..9 => (1, 1000..15_000),
        9..11 => (random.usize(2..=4), 2000..12_000),
        // Longer than the deadline of `-o soft`.
        _ => (random.usize(2..=4), 31_000..36_000),
    };
    hosts.truncate(count);
    (Fault::Replicas(hosts, pick(random, &MEANS)), lengths_ms)
}

fn bucket_fault(random: &mut Rng, hosts: &[&'static str]) -> (Fault, Range<u64>) {
    let slow = BucketFault::Delay(Duration::from_millis(pick(random, &[20, 200, 2000])));
    let error = BucketFault::Error(pick(random, &[403, 404, 500, 503]));
    let how = pick(random, &[slow, error, BucketFault::WrongBytes, BucketFault::Down]);
    (Fault::Bucket(pick(random, hosts), how), 3000..11_000)
}

fn mount_link(random: &mut Rng, host: &'static str) -> (Fault, Range<u64>) {
    // Congestion control carries about 1 / (delay × √loss). With these pairs that stays well above
    // the 1 Mbit/s of a healthy link.
    let (delay_ms, loss_max) =
        pick(random, &[(1, 20), (2, 20), (5, 20), (10, 10), (20, 5), (40, 3), (150, 1)]);
    let loss_permille = if random.bool() { random.u16(1..=loss_max) } else { 0 };
    let mbit = pick(random, &[5, 5, 10, 20, 50, 100]);
    (Fault::Link { host, mbit, delay_ms, loss_permille }, 6000..25_000)
}

fn replica_link(random: &mut Rng, hosts: &[&'static str]) -> (Fault, Range<u64>) {
    let (host, mbit) = (pick(random, hosts), pick(random, &[20, 50, 100]));
    let (delay_ms, loss_permille) = (random.u64(1..=20), random.u16(..=3));
    (Fault::Link { host, mbit, delay_ms, loss_permille }, 4000..15_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_determines_a_plan_that_fits_its_round() {
        let plan = |seed: u8| {
            let temper = [Temper::Benign, Temper::Hostile, Temper::Changing][usize::from(seed % 3)];
            Planner::new(temper, seed >= 50).draw(&mut Rng::with_seed(seed.into()), 55_000)
        };
        assert_eq!(plan(1), plan(1));
        assert_ne!(plan(1), plan(4));
        for lane in (0..100).flat_map(plan) {
            let length: u64 = lane.iter().map(|step| step.pause_ms + step.length_ms).sum();
            assert!((1..=55_000).contains(&length), "{lane:?}");
        }
    }
}

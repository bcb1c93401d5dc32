//! What goes wrong between mounts and replicas, and what that excuses.

use std::collections::BTreeMap;
use std::ops::Range;

use bftfs_fs::{Call, nudged_delegation};
use bftfs_proto::message::{Body, Message, Tag};
use fastrand::Rng;

use crate::clock::MILLI;

pub(super) const SECOND: u64 = 1000 * MILLI;
/// The replicas close a session that is unused for so long.
pub(crate) const SESSION_NANOS: u64 = 40 * SECOND;
/// A mount that is disconnected for less than this keeps its delegations.
const HEALTHY_NANOS: u64 = 10 * SECOND;
/// The same for its session: less the time between renewals, and between retries.
const SAFE_NANOS: u64 = 25 * SECOND;
/// After so long, others can have what was delegated to a mount that has died.
const RECLAIMED_NANOS: u64 = 20 * SECOND;
/// So long after a trouble, the mounts have repeated what it had held up.
const RECOVERY_NANOS: u64 = 10 * SECOND;

/// What a program has just done. Outages begin at such points, where they do the most harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Point {
    Removed,
    Wrote,
    Locked,
    Appended,
    /// It has made, renamed or removed a name.
    Named,
    /// It has changed attributes.
    Changed,
    Closed,
}

/// How an outage goes, in a run that checks what has returned.
#[derive(Clone, Copy, Debug)]
enum Absence {
    /// For so long, only the replies are lost.
    Cut(u64),
    Sleep,
    /// So long after the start of the outage.
    Death(u64),
}

/// A mount is disconnected.
#[derive(Clone, Debug)]
pub(super) struct Outage {
    pub(super) mount: usize,
    pub(super) time: Range<u64>,
    /// Until then its requests still arrive, and only the replies are lost.
    pub(super) heard_until: u64,
    /// The calls up to this number began before it, even if in the same nanosecond.
    pub(super) last_before: u64,
    /// Neither its timers nor its programs run.
    pub(super) sleeps: bool,
    pub(super) dies_at: Option<u64>,
}

/// The troubles of one run: at most one outage, and some requests that are held up.
#[derive(Debug)]
pub(super) struct Troubles {
    rng: Rng,
    /// Whether troubles may begin.
    pub(super) are_on: bool,
    /// The outage to come: at which point, after how many of these, and for how long.
    planned: Option<(Point, u32, u64)>,
    /// Without one, a mount is only cut off.
    absence: Option<Absence>,
    pub(super) outage: Option<Outage>,
    /// Whether all notifications about locks are lost.
    pub(super) loses_notifications: bool,
    /// Half of the requests whose names contain this is held up, and so many in all.
    stalled: (&'static str, u32),
    /// Until when each request is lost, however often it is repeated.
    arrivals: BTreeMap<Tag, u64>,
    /// When the last trouble that has begun is over.
    last_end: Option<u64>,
}

impl Troubles {
    /// Those of a run in which programs come to these points.
    pub(super) fn new(mut rng: Rng, points: &[Point]) -> Self {
        let point = rng.choice(points).copied();
        // It outlasts nothing, a session or a delegation.
        let lasts = match (rng.u8(0..12), point) {
            (0, _) => Some(rng.u64(SECOND..6 * SECOND)),
            (1, _) | (2 | 3, Some(Point::Locked)) | (2..6, Some(Point::Appended)) => {
                Some(SESSION_NANOS + rng.u64(4 * SECOND..8 * SECOND))
            }
            (2..5, _) | (5..8, Some(Point::Wrote)) | (6 | 7, Some(Point::Appended)) => {
                Some(rng.u64(19 * SECOND..22 * SECOND))
            }
            _ => None,
        };
        let names: &[&str] = match point {
            Some(Point::Removed) => &["release", "release", "link", "hold", "tmpfile", ""],
            Some(Point::Wrote) => &["mkdir", "log", "write", "delegate", ""],
            Some(Point::Locked) => &["lock", "write", ""],
            Some(Point::Appended) => &["write", "write", "log", "delegate", ""],
            Some(Point::Named | Point::Changed | Point::Closed) | None => &[""],
        };
        Self {
            are_on: false,
            planned: point.zip(lasts).map(|(point, lasts)| (point, rng.u32(0..4), lasts)),
            absence: None,
            outage: None,
            loses_notifications: rng.u8(0..4) == 0,
            stalled: (names[rng.usize(..names.len())], if rng.bool() { rng.u32(1..8) } else { 0 }),
            arrivals: BTreeMap::new(),
            last_end: None,
            rng,
        }
    }

    /// Has a mount die, sleep or be cut off, in a cluster with such sessions. A death does the most
    /// harm at one of the calls that `wait`, and anything else at a write. Unless the cluster
    /// `keeps_records`, most outages cost the session, and an answer with it.
    pub(super) fn plan_absence(&mut self, wait: &[Point], session_nanos: u64, keeps_records: bool) {
        let rng = &mut self.rng;
        let lasts = match rng.u8(0..if keeps_records { 10 } else { 20 }) {
            0 => rng.u64(SECOND..6 * SECOND),
            1..5 => rng.u64(19 * SECOND..24 * SECOND),
            _ => session_nanos + rng.u64(4 * SECOND..8 * SECOND),
        };
        let (absence, lasts) = match rng.u8(0..if keeps_records { 24 } else { 72 }) {
            0..3 => (Absence::Death(0), RECLAIMED_NANOS),
            3..7 => (Absence::Death(rng.u64(0..SECOND)), RECLAIMED_NANOS),
            // While it sends its changes again.
            7 => (Absence::Death(lasts + rng.u64(0..3 * MILLI)), lasts),
            8..11 => (Absence::Sleep, lasts),
            11..20 => (Absence::Cut(0), lasts),
            _ => (Absence::Cut(if rng.bool() { lasts } else { 2 * SECOND }), lasts),
        };
        let dies_soon = matches!(absence, Absence::Death(after) if after < lasts);
        let is_at_write = dies_soon == (rng.u8(0..4) == 0);
        let point = if is_at_write { Point::Wrote } else { wait[rng.usize(..wait.len())] };
        (self.planned, self.absence) = (Some((point, rng.u32(0..6), lasts)), Some(absence));
    }

    /// A program has come to a point. Returns the end of the outage, if that begins now.
    pub(super) fn reach(
        &mut self,
        (now, last_before): (u64, u64),
        mount: usize,
        point: Point,
    ) -> Option<u64> {
        let (_, left, lasts) = self.planned.as_mut().filter(|it| self.are_on && it.0 == point)?;
        if *left > 0 {
            *left -= 1;
            return None;
        }
        let is_later = !matches!(self.absence, None | Some(Absence::Cut(0))) && self.rng.bool();
        let start = now + if is_later { self.rng.u64(0..3 * MILLI) } else { 0 };
        let (end, heard) = (start + *lasts, if self.rng.u8(0..4) == 0 { 2 * SECOND } else { 0 });
        let (heard, sleeps, dies_at) = match self.absence.unwrap_or(Absence::Cut(heard)) {
            Absence::Cut(heard) => (heard, false, None),
            Absence::Sleep => (0, true, None),
            Absence::Death(after) => (0, false, Some(start + after)),
        };
        let heard_until = end.min(start + heard);
        let outage = Outage { mount, time: start..end, heard_until, last_before, sleeps, dies_at };
        (self.planned, self.outage) = (None, Some(outage));
        self.last_end = self.last_end.max(Some(end)).max(dies_at.map(|at| at + RECLAIMED_NANOS));
        Some(end)
    }

    /// When a mount that sleeps now wakes.
    pub(super) fn wakes_at(&self, now: u64, mount: usize) -> Option<u64> {
        let sleep = self.outage_of(mount).filter(|it| it.sleeps && it.time.contains(&now));
        sleep.map(|outage| outage.time.end)
    }

    pub(super) fn outage_of(&self, mount: usize) -> Option<&Outage> {
        self.outage.as_ref().filter(|outage| outage.mount == mount)
    }

    /// Whether the replicas get this message of a mount.
    pub(super) fn carries_up(&mut self, now: u64, mount: usize, message: &Message) -> bool {
        if self.outage_of(mount).is_some_and(|it| (it.heard_until..it.time.end).contains(&now)) {
            return false;
        }
        let Message::Request(request) = message else { return true };
        let Body::Operation(.., call) = &request.body else { return true };
        let arrival = self.arrivals.entry(request.tag()).or_insert_with(|| {
            let (name, left) = &mut self.stalled;
            let is_meant =
                || Call::decode(call).is_ok_and(|it| it.operation.name().contains(*name));
            if !self.are_on || *left == 0 || !is_meant() || self.rng.bool() {
                return now;
            }
            *left -= 1;
            let end = now + self.rng.u64(SECOND / 4..3 * SECOND);
            self.last_end = self.last_end.max(Some(end));
            end
        });
        *arrival <= now
    }

    /// Whether a mount gets this message.
    pub(super) fn carries_down(&self, now: u64, mount: usize, message: &Message) -> bool {
        let is_lost = self.loses_notifications
            && matches!(message, Message::Nudge(_, about) if nudged_delegation(about).is_none());
        let is_cut = self.outage_of(mount).is_some_and(|outage| outage.time.contains(&now));
        !is_lost && !is_cut
    }

    /// From when on the troubles so far hold up no call.
    pub(super) fn calm_at(&self) -> u64 {
        self.last_end.map_or(0, |end| end + RECOVERY_NANOS)
    }

    /// The outage of a mount, if it has lasted for so long by now.
    fn outage_beyond(&self, now: u64, mount: usize, nanos: u64) -> Option<&Outage> {
        self.outage_of(mount).filter(|it| it.time.start + nanos < now.min(it.time.end))
    }

    pub(super) fn may_have_lost_changes(&self, now: u64, mount: usize) -> bool {
        self.outage_beyond(now, mount, HEALTHY_NANOS).is_some()
    }

    /// Whether its delegations may have been taken from a mount at some moment of this time.
    pub(super) fn may_have_lost_delegations(&self, time: Range<u64>, mount: usize) -> bool {
        let outage = self.outage_beyond(time.end, mount, HEALTHY_NANOS);
        outage.is_some_and(|outage| time.start < outage.time.end + RECOVERY_NANOS)
    }

    /// Whether a mount may have been without a session at some moment of this time.
    pub(super) fn may_have_lost_session(&self, time: Range<u64>, mount: usize) -> bool {
        let outage = self.outage_beyond(time.end, mount, SAFE_NANOS);
        outage.is_some_and(|outage| time.start < outage.time.end + RECOVERY_NANOS)
    }
}

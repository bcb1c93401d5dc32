//! What faults excuse. A mount that was killed, or away for more than 10 s, may lose changes that
//! were not synced, and its calls may fail meanwhile. Calls may time out while their mount is away
//! or the cluster has no quorum. The nemesis makes no link so slow that it would excuse anything.
//!
//! The calls of such a mount may fail until it is mounted again or has been back for 15 s, and so
//! may the next fsync of each file. After 60 s away it may also lose its locks.

use rustix::io::Errno;

use crate::history::{Call, Effect, Episode, Failure, Kind, Micros, SECOND, Span};

/// A mount that is away for longer is not healthy.
const HEALTHY_ABSENCE_MAX: Micros = 10 * SECOND;
/// Time in which a mount that is back connects again, and learns what it has lost.
const RETURN: Micros = 15 * SECOND;
/// A mount that is away for longer may have lost its session. Only an overloaded machine makes an
/// absence so long.
const SESSION_ABSENCE_MAX: Micros = 60 * SECOND;

pub(super) fn is_long_absence(episode: &Episode, mount: usize) -> bool {
    episode.effect == Effect::Away(mount) && episode.span.length() > HEALTHY_ABSENCE_MAX
}

pub(super) struct Excuses<'a> {
    /// Those that may concern the round.
    episodes: Vec<&'a Episode>,
    syncs: Vec<&'a Call>,
}

impl<'a> Excuses<'a> {
    pub(super) fn new(calls: &'a [Call], episodes: &'a [Episode]) -> Self {
        let start = calls.first().map_or(0, |call| call.span.start);
        Self {
            episodes: episodes.iter().filter(|e| e.span.end + RETURN >= start).collect(),
            syncs: calls.iter().filter(|call| call.synced()).collect(),
        }
    }

    /// Whether `change` may have been lost by the time `by`.
    pub(super) fn may_lose(&self, change: &Call, by: Micros) -> bool {
        let safe = self.synced_at(change).min(by);
        !change.synced()
            && self.unhealthy(change.mount, Span { start: change.span.start, end: safe })
    }

    /// Whether the replicas surely had `change` before this time.
    pub(super) fn is_durable(&self, change: &Call, by: Micros) -> bool {
        self.synced_at(change) < by && !self.may_lose(change, by)
    }

    /// The end of the first fsync that covers `change`, unless that was lost before.
    fn synced_at(&self, change: &Call) -> Micros {
        let covers =
            |sync: &&&Call| sync.mount == change.mount && sync.span.start >= change.effective();
        let own = if change.synced() { change.span.end } else { Micros::MAX };
        self.syncs.iter().filter(covers).map(|sync| sync.span.end).fold(own, Micros::min)
    }

    pub(super) fn may_fail(&self, call: &Call, failure: &Failure) -> bool {
        // An episode does not tell whether it has cut the administrators off.
        if call.op.kind == Kind::Snapshot || failure.call == "admin" {
            return self.episodes.iter().any(|episode| episode.span.overlaps(call.span));
        }
        let may_be = |errno: Errno| failure.errno.is_none_or(|it| it == errno.raw_os_error());
        let unreachable = self.episodes.iter().any(|episode| {
            [Effect::Outage, Effect::Away(call.mount)].contains(&episode.effect)
                && episode.span.overlaps(call.span)
        });
        let syncs = ["fsync", "sqlite3"].contains(&failure.call.as_str());
        self.unhealthy(call.mount, call.span)
            || (may_be(Errno::TIMEDOUT) && unreachable)
            || (may_be(Errno::IO) && syncs && self.loss_may_be_untold(call))
    }

    pub(super) fn may_lose_locks(&self, call: &Call) -> bool {
        self.episodes.iter().any(|episode| {
            episode.effect == Effect::Away(call.mount)
                && episode.span.length() > SESSION_ABSENCE_MAX
                && episode.span.overlaps(call.span)
        })
    }

    fn unhealthy(&self, mount: usize, during: Span) -> bool {
        self.episodes.iter().any(|episode| {
            let until_back = Span { end: episode.span.end + RETURN, ..episode.span };
            (episode.effect == Effect::Killed(mount) && episode.span.overlaps(during))
                || (is_long_absence(episode, mount) && until_back.overlaps(during))
        })
    }

    /// A loss is told by the next fsync of what it concerns, however late that comes.
    fn loss_may_be_untold(&self, call: &Call) -> bool {
        let same = |sync: &&&Call| sync.mount == call.mount && sync.op.path == call.op.path;
        let earlier = self.syncs.iter().filter(same).filter(|sync| sync.span.end < call.span.start);
        let told = earlier.map(|sync| sync.span.start).max().unwrap_or(0);
        self.episodes.iter().any(|episode| {
            is_long_absence(episode, call.mount)
                && episode.span.start < call.span.end
                && told < episode.span.end + RETURN
        })
    }
}

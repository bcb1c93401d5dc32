//! What faults excuse. The nemesis makes no link so slow that it would excuse anything.
//!
//! Nothing excuses the loss of a change that has returned on a default mount. Its calls may fail
//! when it is killed, or after 60 s away, when it may also lose its locks. After more than 10 s
//! away, a change may also give EIO if its writes cannot be sent again, and so may the next fsync
//! of each file.
//!
//! A mount that writes behind may lose changes that were not synced, if it was killed or away for
//! more than 10 s. Its calls may fail until it is mounted again or has been back for 15 s, and so
//! may the next fsync of each file. They may time out while it is away or there is no quorum.

use rustix::io::Errno;

use crate::history::{
    Call, Effect, Episode, Failure, Kind, Micros, Promise, Promises, SECOND, Span,
};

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
    promises: Promises,
    syncs: Vec<&'a Call>,
    changes: Vec<&'a Call>,
}

impl<'a> Excuses<'a> {
    pub(super) fn new(calls: &'a [Call], episodes: &'a [Episode], promises: Promises) -> Self {
        let start = calls.first().map_or(0, |call| call.span.start);
        Self {
            episodes: episodes.iter().filter(|e| e.span.end + RETURN >= start).collect(),
            promises,
            syncs: calls.iter().filter(|call| call.synced()).collect(),
            changes: calls.iter().filter(|call| call.id().is_some()).collect(),
        }
    }

    /// Whether `change` may have been lost by the time `by`.
    pub(super) fn may_lose(&self, change: &Call, by: Micros) -> bool {
        let safe = self.safe_at(change).min(by);
        !self.returns_safe(change)
            && self.unhealthy(change.mount, Span { start: change.span.start, end: safe })
    }

    /// Whether `read` may have seen the append of `change` unsent, in a delegation that was then
    /// revoked. The append is sent again, and follows those of other mounts.
    pub(super) fn may_precede(&self, read: &Call, change: &Call) -> bool {
        read.mount == change.mount
            && change.op.kind == Kind::Log
            && !self.writes_behind(change)
            && read.span.overlaps(change.span)
            && self.was_long_away(change.mount, change.span)
    }

    /// Whether the replicas surely had `change` before this time.
    pub(super) fn is_durable(&self, change: &Call, by: Micros) -> bool {
        self.safe_at(change) < by && !self.may_lose(change, by)
    }

    fn writes_behind(&self, call: &Call) -> bool {
        self.promises[call.mount] == Promise::Synced
    }

    fn returns_safe(&self, change: &Call) -> bool {
        change.synced() || (change.succeeded() && !self.writes_behind(change))
    }

    /// The end of `change` or of the first fsync that covers it, unless it was lost before.
    fn safe_at(&self, change: &Call) -> Micros {
        let covers =
            |sync: &&&Call| sync.mount == change.mount && sync.span.start >= change.effective();
        let own = if self.returns_safe(change) { change.span.end } else { Micros::MAX };
        self.syncs.iter().filter(covers).map(|sync| sync.span.end).fold(own, Micros::min)
    }

    pub(super) fn may_fail(&self, call: &Call, failure: &Failure) -> bool {
        // An episode does not tell whether it has cut the administrators off.
        if call.op.kind == Kind::Snapshot || failure.call == "admin" {
            return self.episodes.iter().any(|episode| episode.span.overlaps(call.span));
        }
        let may_be = |errno: Errno| failure.errno.is_none_or(|it| it == errno.raw_os_error());
        let syncs = ["fsync", "sqlite3"].contains(&failure.call.as_str());
        let tells_a_loss = may_be(Errno::IO) && syncs && self.loss_may_be_untold(call);
        if self.writes_behind(call) {
            let unreachable = self.episodes.iter().any(|episode| {
                [Effect::Outage, Effect::Away(call.mount)].contains(&episode.effect)
                    && episode.span.overlaps(call.span)
            });
            return self.unhealthy(call.mount, call.span)
                || (may_be(Errno::TIMEDOUT) && unreachable)
                || tells_a_loss;
        }
        // Each loss fails the change that it concerns, at the latest when that closes its file.
        let has_lost = |change: &&Call| {
            change.mount == call.mount
                && !change.succeeded()
                && change.span.start < call.span.end
                && self.may_lose_writes(change)
        };
        self.was_killed(call.mount, call.span)
            || (may_be(Errno::IO) && self.may_lose_writes(call))
            || (tells_a_loss && self.changes.iter().any(has_lost))
    }

    /// Whether a default mount may be unable to send the writes of `call` again.
    fn may_lose_writes(&self, call: &Call) -> bool {
        use Kind::{Attribute, Contents, Database, Large, Replaced, Tree};
        let conflicts = |other: &&Call| {
            other.mount != call.mount
                && other.op.path == call.op.path
                && other.span.start < call.span.end
                && call.span.start < other.effective()
        };
        let is_refused = match (self.promises[call.mount], call.op.kind) {
            (Promise::Safe, Contents | Attribute) => self.changes.iter().any(conflicts),
            (Promise::SafeAtLevel5, Contents | Attribute | Replaced | Database | Tree | Large) => {
                true
            }
            _ => false,
        };
        self.may_lose_locks(call)
            || (is_refused && call.id().is_some() && self.was_long_away(call.mount, call.span))
    }

    pub(super) fn may_lose_locks(&self, call: &Call) -> bool {
        self.episodes.iter().any(|episode| {
            episode.effect == Effect::Away(call.mount)
                && episode.span.length() > SESSION_ABSENCE_MAX
                && episode.span.overlaps(call.span)
        })
    }

    fn unhealthy(&self, mount: usize, during: Span) -> bool {
        self.was_killed(mount, during) || self.was_long_away(mount, during)
    }

    fn was_killed(&self, mount: usize, during: Span) -> bool {
        let kills = |episode: &&&Episode| episode.effect == Effect::Killed(mount);
        self.episodes.iter().filter(kills).any(|episode| episode.span.overlaps(during))
    }

    fn was_long_away(&self, mount: usize, during: Span) -> bool {
        self.episodes.iter().any(|episode| {
            let until_back = Span { end: episode.span.end + RETURN, ..episode.span };
            is_long_absence(episode, mount) && until_back.overlaps(during)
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

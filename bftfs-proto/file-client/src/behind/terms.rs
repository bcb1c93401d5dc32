//! The terms on which a mount writes behind: the budget that the replicas gave it, and their time.

use bftfs_fs::{Operation, Response, Time};
use bftfs_proto::client::{Failure, How};
use bftfs_proto::types::{Mono, Now, Wall};
use bytes::Bytes;

use super::answers::outcome_of;
use super::{Request, WriteBehind};

/// How long an answer is used, in nanoseconds. Clocks drift.
const TERMS_NANOS: u64 = 30_000_000_000;

#[derive(Debug, Default)]
pub(super) struct Terms {
    /// The bytes and the number of changes that may be unsent.
    budget: Option<(u64, u64)>,
    pub(super) clock: Clock,
    /// When the replicas were last asked, and whether they have not answered yet.
    asked: Option<Mono>,
    pub(super) is_asking: bool,
    /// When the replicas last said that room is short. A grant from before brings no budget.
    pub(super) short_at: Option<Mono>,
    /// A log that was given up may still reach the replicas. It must find no delegation there.
    pub(super) is_barred: bool,
}

impl Terms {
    pub(super) fn has_budget(&self) -> bool {
        self.budget.is_some()
    }

    /// When the replicas were last asked. `None` while they have not answered.
    pub(super) fn answered_since(&self) -> Option<Mono> {
        (!self.is_asking).then(|| self.asked.unwrap_or_default())
    }
}

/// Tells the agreed time without asking.
#[derive(Debug, Default)]
pub(super) struct Clock {
    /// An agreed time, and the times here between which it was the present one.
    agreed: Wall,
    between: (Mono, Mono),
    /// The clocks of this machine.
    local: Option<Now>,
    /// The latest time that anything has.
    last: Wall,
}

impl Clock {
    pub(super) fn set(&mut self, now: Now) {
        self.local = Some(now);
    }

    /// The time for the next change. A request tells the agreed time only to within its round
    /// trip; the clock of the machine decides within that.
    pub(super) fn time(&self, now: Mono) -> Wall {
        let from = |Wall(then), at: Mono| then.saturating_add(now.0.saturating_sub(at.0));
        let (asked, answered) = self.between;
        let (earliest, latest) = (from(self.agreed, answered), from(self.agreed, asked));
        let local = self.local.map_or(earliest, |local| from(local.wall, local.mono));
        Wall(local.min(latest).max(earliest).max(self.last.0.saturating_add(1)))
    }

    /// Something has this time.
    pub(super) fn used(&mut self, time: Wall) {
        self.last = self.last.max(time);
    }
}

impl WriteBehind {
    /// Whether to keep a delegation.
    pub(super) fn may_hold(&self) -> bool {
        self.asks_for_delegations() && self.terms.has_budget() && self.is_clear()
    }

    /// Whether the logs that were given up have been refused. A new delegation would accept them,
    /// or end with them.
    pub(super) fn is_clear(&self) -> bool {
        !self.terms.is_barred && !self.log.has_stale() && self.resends.is_empty()
    }

    /// The bytes of the budget that the next change may take.
    pub(super) fn budget_left(&self) -> u64 {
        let (bytes, changes) = self.terms.budget.unwrap_or_default();
        if self.log.len() < changes { bytes.saturating_sub(self.log.charged()) } else { 0 }
    }

    /// Asks for the terms if the last answer is old.
    pub(super) fn renew_terms(&mut self) {
        let is_old = self.terms.asked.is_none_or(|asked| asked.after(TERMS_NANOS) <= self.now);
        if self.asks_for_delegations() && is_old {
            self.ask_for_terms();
        }
    }

    pub(super) fn ask_for_terms(&mut self) {
        if !self.terms.is_asking {
            (self.terms.asked, self.terms.is_asking) = (Some(self.now), true);
            self.ask(Request::Budget, Operation::Budget, How::Ordered);
        }
    }

    pub(super) fn on_budget(&mut self, sent_at: Mono, result: &Result<Bytes, Failure>) {
        self.terms.is_asking = false;
        if let Some(Ok(Response::Budget { bytes, changes, time })) = outcome_of(result) {
            self.terms.budget = Some((bytes, changes));
            // The level may have risen.
            self.log.has_lanes.take_if(|has_lanes| !*has_lanes);
            self.learn_time(time, sent_at);
        }
    }

    /// A small request that was sent then was executed at this agreed time.
    pub(super) fn learn_time(&mut self, agreed: Time, sent_at: Mono) {
        let clock = &mut self.terms.clock;
        (clock.agreed, clock.between) = (agreed.to_wall(), (sent_at, self.now));
        clock.used(agreed.to_wall());
        if self.log.is_empty() && !self.pace.is_passing() {
            self.pace.set_round_trip(self.now.0.saturating_sub(sent_at.0));
        }
    }
}

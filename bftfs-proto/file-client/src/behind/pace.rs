//! How much a mount may acknowledge before it is sent: what its link carried in the last second.
//!
//! That needs no model of the link. It begins small, doubles with each round trip while the link
//! keeps up, and is forgotten after a pause, in which the link may have changed.

use bftfs_fs::internals::limit;
use bftfs_proto::client::Failure;
use bftfs_proto::types::Mono;
use bytes::Bytes;

use crate::rate::RateMeter;

use super::{Request, Submission, WriteBehind};

/// The time in which the link should carry what is acknowledged, in nanoseconds. A round trip is
/// added, up to as much again.
const BACKLOG_NANOS: u64 = 1_000_000_000;
/// What a link of 1 Mbit/s carries to four replicas in that time.
const BACKLOG_BYTES_MIN: u64 = limit(32 << 10, 4 << 10);

/// What is known of the link to the replicas.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// Bytes that the replicas confirmed.
    carried: RateMeter,
    /// The time that a small request takes, in nanoseconds.
    round_trip: u64,
    /// Bytes of large operations under way that are not logs. A log may queue behind them.
    passing: u64,
    /// Such an operation was given up, and may occupy the link until a later one arrives.
    is_clogged: bool,
    /// When the replicas last answered an ordered request.
    pub(super) heard: Mono,
    /// When they last took a large operation, or changes from the log.
    pub(super) moved: Mono,
}

impl Pace {
    fn horizon(&self) -> u64 {
        BACKLOG_NANOS + self.round_trip
    }

    /// The bytes that may be acknowledged and not sent.
    pub(super) fn window(&self, now: Mono) -> u64 {
        self.carried.bytes(now, self.horizon()).max(BACKLOG_BYTES_MIN)
    }

    /// Whether the link can be expected to carry a log of this size in time.
    pub(super) fn carries(&self, now: Mono, bytes: u64) -> bool {
        let window = if self.is_clogged { BACKLOG_BYTES_MIN / 4 } else { self.window(now) };
        self.passing + bytes <= window
    }

    pub(super) fn is_passing(&self) -> bool {
        self.passing > 0
    }

    /// A large operation is sent that is not a log.
    pub(super) fn passes(&mut self, bytes: u64) {
        self.passing += bytes;
    }

    /// A small request took so long, with nothing queued before it.
    pub(super) fn set_round_trip(&mut self, nanos: u64) {
        self.round_trip = nanos.min(BACKLOG_NANOS);
    }

    /// The replicas confirmed these bytes. If that took longer than the horizon, only a part of
    /// them was carried within it.
    fn confirmed(&mut self, bytes: u64, sent_at: Mono, now: Mono) {
        let horizon = self.horizon();
        let took = now.0.saturating_sub(sent_at.0).max(horizon);
        self.is_clogged &= bytes < BACKLOG_BYTES_MIN;
        self.carried.add(now, horizon, bytes * horizon / took);
    }
}

impl WriteBehind {
    /// Whether an operation with these bulk bytes may be sent now. A log would queue behind all
    /// large operations under way, and the replicas do not wait for a holder without end.
    pub(super) fn is_in_turn(&self, bytes: u64) -> bool {
        bytes == 0 || !self.asks_for_delegations() || self.large.is_empty() && self.may_pass(bytes)
    }

    fn may_pass(&self, bytes: u64) -> bool {
        // What is under way may be parked. A mount that leaves has no time to wait for that.
        let has_sent_last_log = !self.asks_for_delegations() && self.log.is_empty();
        has_sent_last_log || !self.pace.is_passing() || self.pace.carries(self.now, bytes)
    }

    /// Sends the large operations for which the link has room by now.
    pub(super) fn pass_large(&mut self) {
        while self.large.front().is_some_and(|next| self.may_pass(next.bulk_bytes()))
            && let Some(next) = self.large.pop_front()
        {
            self.pass_now(next);
        }
    }

    /// Learns about the link from the result of a request.
    pub(super) fn measure(
        &mut self,
        sent_at: Mono,
        request: &Request,
        result: &Result<Bytes, Failure>,
    ) {
        let (bytes, is_ordered) = match request {
            Request::Log(sent) => (sent.bytes, true),
            Request::Grant
            | Request::Budget
            | Request::Custody(_)
            | Request::Knock
            | Request::Mkdir(..)
            | Request::Create(..) => (0, true),
            Request::Pass(passed) => (passed.bulk_bytes(), !passed.how.is_read()),
            Request::Search(..)
            | Request::Outside(..)
            | Request::Proof(_)
            | Request::Retained(_)
            | Request::Copy(_)
            | Request::Blocks(..) => (0, false),
        };
        let passed = request.submission().map_or(0, Submission::bulk_bytes);
        self.pace.passing -= passed;
        if result.is_err() {
            self.pace.is_clogged |= passed > 0;
        } else if is_ordered {
            self.pace.heard = self.now;
            if passed > 0 {
                self.pace.moved = self.now;
            }
            self.pace.confirmed(bytes, sent_at, self.now);
        }
    }
}

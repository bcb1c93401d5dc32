//! How long bulk on the link excuses a late call (decision 0037).
//!
//! Another copy of an answer cures a replier that trickles, but makes a slow link slower. So while
//! bulk arrives, a call is retried only if the link is known to be faster than that, or if half of
//! its timeout has passed.
//!
//! While bulk arrives:
//! - A read is repeated only if another replica is known to be three times as fast, or if its
//!   replier has been alone on the link for half of the timeout or has answered a later read.
//! - If w replicas owe large answers, no more are asked until a later answer has arrived. If none
//!   arrives in time, the link has become slow, and all known rates are forgotten.
//! - An answer that a quorum has forgotten is still awaited, for at most 16 s.
//! - Missing votes are waited for, until a later call has overtaken them.
//! - The timeout of such a read and of later calls restarts, for 150 s and 17 s for each MiB that
//!   other replicas have announced.
//! - A repeated request names no replier. Replicas that have executed it then send only the digest
//!   of an answer above 16 KiB.
//!
//! Faulty replicas can use this patience. A replier that stops sending holds up a full read-ahead
//! for about 0.5 s. One that trickles the first large answer of a mount can hold it for 3 s or 256
//! round trips; two together can for half of the timeout. One that sends junk can delay the
//! repetition of a lost request by 8 s, or longer while large answers are awaited.

use crate::config::RESULT_BYTES_MAX;
use crate::message::Tag;
use crate::types::Mono;

use super::Client;
use super::calls::Call;
use super::repliers::PIECE_BYTES;
use super::retry::{
    ASKS_MAX, BYTE_NANOS_MAX, REPLIER_NANOS, REPLIER_NANOS_MAX, RETRY_NANOS_MAX, has_replier_failed,
};

/// Bulk may take so many times as long as the pace of the link predicts.
const PACE_FACTOR: u64 = 3;
/// Bulk that is still arriving may pause for as long as it has taken so far, within these bounds in
/// nanoseconds.
const GAP_NANOS: u64 = 1_000_000_000;
const GAP_NANOS_MAX: u64 = 4_000_000_000;
/// How long a digest may queue behind bulk in the buffers of a link, in nanoseconds.
const QUEUE_NANOS: u64 = 8_000_000_000;
/// While no other replica has been measured, a replier has the link to itself for so many
/// round trips, and for at least so many nanoseconds.
const UNRIVALLED_ROUND_TRIPS: u64 = 256;
const UNRIVALLED_NANOS: u64 = 3_000_000_000;

/// The nanoseconds that these bytes may take on a link that needs `pace` for a KiB.
fn time_for(bytes: u64, pace: u64) -> u64 {
    (PACE_FACTOR * pace.min(BYTE_NANOS_MAX << 10)).saturating_mul(bytes >> 10)
}

/// Whether an ordered answer that took so many nanoseconds makes the link look slow, although the
/// primary may have caused the delay.
pub(super) fn may_be_ordering(took: u64, bytes: usize) -> bool {
    let pace = took / (bytes as u64 >> 10).max(1);
    took < UNRIVALLED_NANOS && time_for(RESULT_BYTES_MAX as u64, pace) > UNRIVALLED_NANOS
}

impl Client {
    /// When the first call was sent whose answer is bulk, and when bulk last arrived.
    pub(super) fn bulk_under_way(&self) -> Option<(Mono, Mono)> {
        self.calls.first_bulk(&self.cluster).zip(self.repliers.heard(1))
    }

    /// Forgets the pace if bulk arrives, but that of a correct replica is overdue.
    pub(super) fn check_pace(&mut self) {
        if self.repliers.heard(1).is_some_and(|at| self.now < at.after(GAP_NANOS))
            && let Some(pace) = self.repliers.pace(1, None)
            && let Some(since) = self.calls.owed_since(self.cluster.weak())
        {
            let patience = time_for(self.calls.announced(), pace).max(GAP_NANOS);
            if since.max(self.repliers.last_served()).after(patience) <= self.now {
                self.repliers.forget_pace();
            }
        }
    }

    /// Until when the link may be busy with the bulk that is announced. Each copy that was asked
    /// for doubles the time.
    pub(super) fn excused_until(&self, call: &Call) -> Option<Mono> {
        let (since, copies, most) = match call.announced {
            _ if has_replier_failed(call) => return None,
            // It may have been sent before it was forgotten.
            Some((since, _)) if call.tally.is_forgotten(&self.cluster) => {
                let heard = self.repliers.heard(1).filter(|_| call.asks >= ASKS_MAX)?;
                let most = call.submission.halfway(since).min(since.after(REPLIER_NANOS_MAX));
                return Some(heard.after(GAP_NANOS).min(most));
            }
            Some((since, _)) => (since, 1 << call.asks.min(ASKS_MAX), REPLIER_NANOS_MAX),
            None if call.quorum_at.is_some() => return None,
            None => (call.sent_at, 1, RETRY_NANOS_MAX),
        };
        let backlog = call.backlog.max(self.calls.announced()) * copies;
        let pace = self.repliers.pace(self.cluster.weak(), None).unwrap_or(0);
        let left = call.submission.deadline.map_or(u64::MAX, |at| at.0.saturating_sub(since.0));
        let expected = since.after(time_for(backlog, pace).min(most).min(left / 2));
        Some(expected).max(self.arriving_until(call, backlog.max(PIECE_BYTES)))
    }

    /// The same while bulk is seen to arrive.
    fn arriving_until(&self, call: &Call, backlog: u64) -> Option<Mono> {
        let since = call.owed_since().unwrap_or(call.sent_at);
        // A replica sends its answers in order, so it has dropped this one.
        if self.repliers.served_asked(call.question.replier()) > since.after(GAP_NANOS) {
            return None;
        }
        let mut heard = self.repliers.heard(1);
        let is_queued = self.may_votes_be_queued(call);
        let expected = if is_queued {
            // The first digest can be well ahead of the first bytes.
            heard = heard.max(call.tally.announced_bulk(1).map(|_| call.sent_at));
            let ahead = match call.owed_since() {
                // Nobody announces its answers.
                _ if self.cluster.n() == 1 => u64::MAX,
                Some(_) if self.calls.announced() > 0 => backlog,
                Some(_) | None => 0,
            };
            since.after(time_for(ahead, u64::MAX).max(QUEUE_NANOS))
        } else if call.missed.is_some() || matches!(call.tag, Tag::Read(..)) {
            self.answer_due(call, since, backlog)
        } else {
            // A request without an answer may be lost.
            return None;
        };
        let quiet = heard?.after(heard?.0.saturating_sub(since.0).clamp(GAP_NANOS, GAP_NANOS_MAX));
        let stalled = if is_queued || call.announced.is_some() {
            self.stalled_at(call, since)
        } else {
            call.submission.halfway(since)
        };
        Some(expected.min(quiet).min(stalled))
    }

    /// When the replier has had the link to itself for too long, without getting to an end.
    fn stalled_at(&self, call: &Call, since: Mono) -> Mono {
        let (weak, replier) = (self.cluster.weak(), call.question.replier());
        let shared = self.repliers.heard(weak).map_or(since, |at| at.max(since));
        let alone = shared.max(self.repliers.served(replier));
        // It may first have to send an answer that another has sent meanwhile.
        let pace = self.repliers.pace(weak - 1, Some(replier));
        // A copy that is queued behind the first answer must not bring a third.
        let is_only_copy = call.asks == 0
            || self.repliers.is_heard_since(replier, since)
                && self.repliers.heard(weak) <= Some(call.sent_at);
        if pace.is_none() && weak > 1 && call.agreed.is_some() && is_only_copy {
            let trips = self.repliers.round_trip(weak).unwrap_or(0) * UNRIVALLED_ROUND_TRIPS;
            let began = if call.asks == 0 { alone } else { call.sent_at };
            let end = began.after(trips.max(UNRIVALLED_NANOS)).max(alone.after(GAP_NANOS));
            return call.submission.halfway(alone).min(end);
        }
        let least = time_for(call.announced.map_or(0, |(_, size)| size.into()), pace.unwrap_or(0));
        call.submission.halfway(alone).max(alone.after(least))
    }

    /// Whether the answer may be bulk, and the votes that a quorum lacks may be on their way. No
    /// later call overtakes them, but a small one overtakes the vote that comes with the answer.
    fn may_votes_be_queued(&self, call: &Call) -> bool {
        let is_overtaken = self.delays.last_agreed > call.sent_at;
        let is_passed = self.repliers.has_served(call.sent_at, call.sent_at.after(GAP_NANOS));
        call.agreed.is_none()
            && !call.tally.has_quorum(&self.cluster)
            && !call.tally.is_small(self.cluster.weak())
            && (!is_overtaken || call.lacks_only_replier(&self.cluster) && !is_passed)
    }

    /// When a faster replica shows that the replier trickles, and that the link is not to blame.
    fn answer_due(&self, call: &Call, since: Mono, backlog: u64) -> Mono {
        let pace = self.repliers.pace(1, Some(call.question.replier())).unwrap_or(u64::MAX);
        let due = since.after(time_for(backlog, pace));
        // The pace may be outdated. If a correct replica owes bulk too, that will tell.
        let is_undecided = due <= self.now
            && call.announced.is_some()
            && pace <= BYTE_NANOS_MAX << 10
            && !self.repliers.has_served(since, due)
            && self.calls.owed_since(self.cluster.weak()).is_some();
        if is_undecided { self.now.after(REPLIER_NANOS) } else { due }
    }
}

//! Sends the log, returns delegations with it, and follows the answers.

use alloc::vec::Vec;

use bftfs_fs::internals::{DELEGATIONS_MAX, unmarked_file};
use bftfs_fs::{Errno, Ino, Lane, Response, Time};
use bftfs_proto::client::{Failure, How};
use bytes::Bytes;

use crate::cache::AnswerStore;

use super::answers::outcome_of;
use super::ending::Ending;
use super::held::Held;
use super::log::{LANES, Sent};
use super::{Request, WriteBehind};

/// The answer to a log in either form.
#[derive(Clone, Copy)]
struct Replayed {
    executed: u64,
    refused: u32,
    is_short: bool,
    time: Option<Time>,
}

impl WriteBehind {
    /// Sends the parts of the log that are due, and returns delegations and custodies.
    pub(crate) fn send_log(&mut self) {
        self.send_custodies();
        while let Some(lane) = LANES.into_iter().find(|lane| self.is_log_ready(*lane)) {
            let (held, strays) = (&self.held, self.strays.iter().flatten().copied());
            let returned = |position| {
                let done = held.values().filter(|held| held.is_returning && held.until <= position);
                done.map(Held::number).chain(strays).take(DELEGATIONS_MAX as usize).collect()
            };
            // Programs may know numbers of files in a stray that the replicas never saw.
            let is_known = |top| held.values().any(|held| held.top() == top);
            let is_stray = |top| unmarked_file(top).is_none() && !is_known(top);
            let has_losses = |top| is_stray(top) && self.terms.has_budget();
            let number = |top: Ino| Ino(top.0 + u64::from(has_losses(top)));
            let (sent, operation) = self.log.send((lane, &self.settings), returned, number);
            self.send(Request::Log(sent), operation, How::Ordered);
        }
    }

    fn is_log_ready(&self, lane: Lane) -> bool {
        if lane == Lane::Express && self.log.lane(lane).bytes == 0 {
            return false;
        }
        let is_due = self.log.lane(lane).due(&self.settings).is_some_and(|due| due <= self.now)
            || self.held.values().any(|held| held.is_returning)
            || self.strays.as_ref().is_some_and(|strays| !strays.is_empty());
        self.log.is_ready(lane, self.pace.window(self.now), is_due)
    }

    pub(super) fn on_log(
        &mut self,
        sent: Sent,
        result: Result<Bytes, Failure>,
        known: &dyn AnswerStore,
    ) {
        let lane = sent.lane;
        self.log.lane_mut(lane).add_answer(sent, result);
        while let Some((sent, result)) = self.log.lane_mut(lane).next_answer() {
            self.on_oldest_log(&sent, &result, known);
            if self.log.is_broken() && self.log.is_final() {
                self.end_delegations(Ending::Refused, known);
            }
        }
    }

    fn on_oldest_log(
        &mut self,
        sent: &Sent,
        result: &Result<Bytes, Failure>,
        known: &dyn AnswerStore,
    ) {
        // A mount that leaves does not insist on returns: the end of its session brings them.
        let insists = self.asks_for_delegations() || !self.log.is_empty();
        if insists && matches!(result, Err(Failure::Deadline | Failure::ResultLost)) {
            return self.log.lane_mut(sent.lane).unanswered(sent);
        }
        if let Err(failure) = *result {
            // The client sends it again when its access is restored.
            self.terms.is_barred |= failure == Failure::Refused && !self.log.is_empty();
            return self.end_delegations(Ending::Unknown(failure), known);
        }
        let replayed = match outcome_of(result) {
            Some(Ok(Response::Replayed { executed, refused, is_short })) => {
                Replayed { executed, refused, is_short, time: None }
            }
            Some(Ok(Response::LaneReplayed { executed, refused, is_short, time, .. })) => {
                self.log.has_lanes = Some(true);
                Replayed { executed, refused, is_short, time: Some(time) }
            }
            Some(Err(Errno::EOPNOTSUPP)) if sent.names_lane && sent.lane == Lane::Main => {
                self.log.has_lanes.get_or_insert(false);
                return self.log.lane_mut(sent.lane).end_turn(true);
            }
            Some(Err(Errno::ESTALE)) => return self.on_refused(sent.lane),
            _ => return self.end_delegations(Ending::Unknown(Failure::ResultLost), known),
        };
        self.on_replayed(sent, replayed, known);
    }

    fn on_replayed(&mut self, sent: &Sent, replayed: Replayed, known: &dyn AnswerStore) {
        let Replayed { executed, refused, is_short, time } = replayed;
        // The replicas accept nothing after the first change that they refuse.
        let accepted = match refused {
            0 => executed,
            _ => executed.min(sent.end).saturating_sub(refused.into()),
        };
        let doubtful = self.log.lane(sent.lane).unheard(accepted);
        if doubtful > 0 {
            self.doubt_first(sent.lane, doubtful);
        }
        for entry in self.log.confirm(sent, accepted, self.now) {
            self.pace.moved = self.now;
            let Some(held) = self.held.get_mut(&entry.last) else { continue };
            held.stood_at = held.stood_at.max(time.unwrap_or_default());
            if let Some(file) = held.file.as_mut().filter(|_| entry.awaited_by.is_some()) {
                file.active = self.now;
            }
        }
        self.settle(known);
        if refused > 0 {
            return self.on_refused(sent.lane);
        }
        if is_short {
            self.terms.short_at = Some(self.now);
        }
        if is_short || doubtful > 0 {
            self.give_all_back();
        }
        // Otherwise the rest is sent again: an earlier log is missing.
        if executed >= sent.end {
            sent.returned.iter().for_each(|top| self.on_returned(*top, known));
        }
        self.ages.confirmed(self.now, !self.held.is_empty());
        self.drop_blocks();
        let blocked = core::mem::take(&mut self.blocked);
        blocked.into_iter().for_each(|submission| self.again(submission, known));
    }

    /// The session has no delegations any more. What the other lane has under way may have been
    /// executed before, so nothing is given up without its answers.
    fn on_refused(&mut self, lane: Lane) {
        self.log.lane_mut(lane).is_broken = true;
        self.give_all_back();
    }

    fn on_returned(&mut self, top: Ino, known: &dyn AnswerStore) {
        if let Some(strays) = &mut self.strays {
            strays.remove(&top);
        }
        // A stray may have become known meanwhile.
        let is_done = |_: &Ino, held: &mut Held| {
            held.number() == top && held.is_returning && held.until <= self.log.first()
        };
        let Some((_, held)) = self.held.extract_if(.., is_done).next() else { return };
        let directory = held.directory_of_file();
        held.waiting.into_iter().for_each(|submission| self.again(submission, known));
        directory.into_iter().for_each(|directory| self.wish(directory));
    }

    pub(super) fn give_back(&mut self, last: Ino) {
        self.custodies.give_back(last);
        self.held.get_mut(&last).into_iter().for_each(|held| held.is_returning = true);
        self.log.hurry();
    }

    pub(super) fn give_all_back(&mut self) {
        self.custodies.give_all_back();
        self.held.values_mut().for_each(|held| held.is_returning = true);
        self.log.hurry();
    }

    /// A session holds only so many delegations. Before it has them all, returns those that were
    /// not used for the longest time, if that is at least `idle` nanoseconds.
    pub(super) fn make_way(&mut self, idle: u64) {
        let (most, spare) = (DELEGATIONS_MAX as usize, DELEGATIONS_MAX as usize / 8);
        let kept = self.held.iter().filter(|(_, held)| !held.is_returning && held.file.is_none());
        if kept.clone().count() <= most - spare {
            return;
        }
        let mut kept: Vec<_> = kept.map(|(last, held)| (held.used, *last)).collect();
        kept.sort_unstable();
        for (used, last) in kept.into_iter().take(spare) {
            if used.after(idle) <= self.now {
                self.give_back(last);
            }
        }
    }

    /// Drops blocks, and then returns the largest delegations, while the files take too much
    /// memory.
    pub(super) fn make_room(&mut self) {
        if self.held.values().map(Held::bytes).sum::<u64>() <= self.settings.bytes_max {
            return;
        }
        self.drop_blocks();
        let kept = self.held.iter().filter(|(_, held)| !held.is_returning);
        let sizes = kept.map(|(last, held)| (held.bytes(), *last));
        let mut bytes: u64 = sizes.clone().map(|(bytes, _)| bytes).sum();
        if bytes <= self.settings.bytes_max {
            return;
        }
        let mut sizes: Vec<(u64, Ino)> = sizes.collect();
        sizes.sort_unstable();
        while bytes > self.settings.bytes_max
            && let Some((largest, last)) = sizes.pop()
        {
            bytes -= largest;
            self.give_back(last);
        }
        self.wish.refused(self.now);
    }
}

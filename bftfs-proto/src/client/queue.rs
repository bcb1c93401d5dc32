//! Ordered operations that wait for a free slot, by priority and in the order of submission.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::config::URGENT_SLOT;
use crate::types::{Mono, SlotIndex};

use super::How;
use super::calls::Submission;

/// See [`super::Client::set_urgent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    Urgent,
    Normal,
}

type Place = (Priority, u64);

/// The submissions that were not sent yet.
#[derive(Debug, Default)]
pub(super) struct Queue {
    submissions: BTreeMap<Place, Submission>,
    /// The submissions that have a deadline, ordered by it.
    by_deadline: BTreeSet<(Mono, Place)>,
    last: u64,
}

impl Queue {
    pub(super) fn push(&mut self, submission: Submission, priority: Priority) {
        self.last += 1;
        self.insert((priority, self.last), submission);
    }

    fn insert(&mut self, place: Place, submission: Submission) {
        self.by_deadline.extend(submission.deadline.map(|deadline| (deadline, place)));
        self.submissions.insert(place, submission);
    }

    /// Removes the next submission for a free slot. Fenced ones stay while `is_closed`.
    pub(super) fn pop(
        &mut self,
        slot: SlotIndex,
        is_closed: impl Fn() -> bool,
    ) -> Option<Submission> {
        let last = if slot == URGENT_SLOT { Priority::Urgent } else { Priority::Normal };
        let mut all = self.submissions.range(..=(last, u64::MAX));
        let (place, _) = all.find(|(_, next)| next.how != How::Fenced || !is_closed())?;
        self.remove(*place)
    }

    fn remove(&mut self, place: Place) -> Option<Submission> {
        let submission = self.submissions.remove(&place)?;
        submission.deadline.map(|deadline| self.by_deadline.remove(&(deadline, place)));
        Some(submission)
    }

    /// The earliest deadline.
    pub(super) fn due(&self) -> Option<Mono> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    /// Removes and returns the submissions whose deadline has passed. While other operations are
    /// completed, the last of them at `served`, a queued one is not late: its turn will come.
    /// Nor is it while `bulk` arrives that was asked for before.
    pub(super) fn expire(
        &mut self,
        now: Mono,
        served: Mono,
        bulk: Option<(Mono, Mono)>,
    ) -> Vec<Submission> {
        let mut late = Vec::new();
        while let Some((_, place)) = self.by_deadline.first().copied().filter(|(at, _)| *at <= now)
            && let Some(mut submission) = self.remove(place)
        {
            let ahead = bulk.filter(|(first, _)| *first <= submission.submitted.max(served));
            submission.extend_deadline(ahead.map_or(served, |(_, heard)| heard.max(served)));
            if submission.deadline.is_some_and(|deadline| deadline > now) {
                self.insert(place, submission);
            } else {
                late.push(submission);
            }
        }
        late
    }

    pub(super) fn tickets(&self) -> impl Iterator<Item = u64> {
        self.submissions.values().filter_map(|submission| submission.ticket)
    }

    /// Removes the submission with this ticket.
    pub(super) fn withdraw(&mut self, ticket: u64) -> Option<Submission> {
        let found =
            self.submissions.iter().find(|(_, submission)| submission.ticket == Some(ticket));
        let place = *found?.0;
        self.remove(place)
    }

    /// Removes all submissions.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = Submission> + use<> {
        self.by_deadline.clear();
        core::mem::take(&mut self.submissions).into_values()
    }
}

//! Waiting for earlier operations, but not for later ones.

use std::collections::BTreeSet;

use super::timer::Action;

/// Operations in progress, and actions that wait until those that had started by then have ended.
#[derive(Default)]
pub(super) struct InProgress {
    last: u64,
    running: BTreeSet<u64>,
    waiting: Vec<(u64, Action)>,
}

impl InProgress {
    pub(super) fn start(&mut self) -> u64 {
        self.last += 1;
        self.running.insert(self.last);
        self.last
    }

    /// Returns the actions that need not wait any longer.
    pub(super) fn end(&mut self, ticket: u64) -> Vec<Action> {
        self.running.remove(&ticket);
        let oldest = self.running.first().copied().unwrap_or(u64::MAX);
        let (ready, waiting) = std::mem::take(&mut self.waiting)
            .into_iter()
            .partition::<Vec<_>, _>(|(last, _)| *last < oldest);
        self.waiting = waiting;
        ready.into_iter().map(|(_, action)| action).collect()
    }

    /// Returns the action if it need not wait.
    pub(super) fn after(&mut self, action: Action) -> Option<Action> {
        let Some(last) = self.running.last().copied() else { return Some(action) };
        self.waiting.push((last, action));
        None
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// Whether an action waits for this operation.
    pub(super) fn is_awaited(&self, ticket: u64) -> bool {
        self.waiting.iter().any(|(last, _)| ticket <= *last)
    }
}

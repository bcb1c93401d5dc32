//! Reads or writes that are under way, for those who must not overtake them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// How long to wait for a pause between transfers. They may never cease.
const PAUSE_PATIENCE: Duration = Duration::from_millis(50);

/// See the module. They wait only for the replicas.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    state: Mutex<State>,
    ended: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The number of the last transfer, and when it began.
    last: u64,
    began: Option<Instant>,
    running: BTreeMap<u64, Instant>,
}

/// One transfer, until it is dropped.
#[derive(Debug)]
pub(crate) struct Transfer(Arc<Transfers>, u64);

impl Transfers {
    pub(crate) fn begin(self: &Arc<Self>) -> Transfer {
        let state = &mut *self.state.lock();
        (state.last, state.began) = (state.last + 1, Some(Instant::now()));
        state.running.insert(state.last, Instant::now());
        Transfer(Arc::clone(self), state.last)
    }

    pub(crate) fn are_under_way(&self) -> bool {
        !self.state.lock().running.is_empty()
    }

    /// Whether one has begun so recently.
    pub(crate) fn began_within(&self, time: Duration) -> bool {
        self.state.lock().began.is_some_and(|began| began.elapsed() < time)
    }

    /// Blocks until the present ones have ended.
    pub(crate) fn wait(&self) {
        let mut state = self.state.lock();
        let last = state.last;
        self.ended.wait_while(&mut state, |it| it.running.range(..=last).next().is_some());
    }

    /// Blocks until the present ones have ended or taken longer than `patience`, and then for a
    /// while until none is under way.
    pub(crate) fn wait_for_pause(&self, patience: Duration) {
        let mut state = self.state.lock();
        let last = state.last;
        while let Some((_, &began)) = state.running.range(..=last).next_back()
            && !self.ended.wait_until(&mut state, began + patience).timed_out()
        {}
        self.ended.wait_while_for(&mut state, |it| !it.running.is_empty(), PAUSE_PATIENCE);
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.0.state.lock().running.remove(&self.1);
        self.0.ended.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_that_never_ends_holds_up_no_wait_for_a_pause() {
        let transfers = Arc::<Transfers>::default();
        let _stuck = transfers.begin();
        drop(transfers.begin());
        transfers.wait_for_pause(Duration::from_millis(1));
        assert!(transfers.are_under_way());
    }
}

//! The kernel's notice that the thread which waits for a call has a signal.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use super::timer::Action;

/// Ends a wait for a lock, or the call of a thread that cannot be watched. Clones share everything.
#[derive(Clone, Default)]
pub struct Interrupt {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    is_raised: bool,
    action: Option<Action>,
}

impl fmt::Debug for Interrupt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Interrupt").field("is_raised", &self.state.lock().is_raised).finish()
    }
}

impl Interrupt {
    /// The thread has a signal.
    pub fn raise(&self) {
        let mut state = self.state.lock();
        state.is_raised = true;
        let action = state.action.take();
        drop(state);
        action.into_iter().for_each(|action| action());
    }

    /// Calls `action` once the thread has had a signal.
    pub(super) fn then(&self, action: Action) {
        let mut state = self.state.lock();
        state.action = Some(action);
        if state.is_raised {
            drop(state);
            self.raise();
        }
    }
}

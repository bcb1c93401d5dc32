//! The locks of one mapped file that are granted, and wait until its old pages are dropped.
//!
//! One check runs at a time. Dropping pages voids any GETATTR that is under way, so a second drop
//! for the same change could leave the holder of a lock with the old size.

use std::mem;

use bftfs_fs::Attributes;
use parking_lot::Mutex;

use super::Completion;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Refresh(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// No page is older than these attributes.
    dropped: Option<Attributes>,
    is_checking: bool,
    waiting: Vec<Completion<()>>,
}

impl Refresh {
    /// Adds a lock to the next check. Returns whether the caller has to begin that.
    pub(crate) fn wait(&self, lock: Completion<()>) -> bool {
        let mut state = self.0.lock();
        state.waiting.push(lock);
        !mem::replace(&mut state.is_checking, true)
    }

    /// The locks for the next check, if one is needed.
    pub(crate) fn next_check(&self) -> Option<Vec<Completion<()>>> {
        let mut state = self.0.lock();
        state.is_checking = !state.waiting.is_empty();
        state.is_checking.then(|| mem::take(&mut state.waiting))
    }

    /// Whether the file is unchanged since its pages were dropped.
    pub(crate) fn is_fresh(&self, now: &Attributes) -> bool {
        self.0.lock().dropped.is_some_and(|then| (then.ctime, then.size) == (now.ctime, now.size))
    }

    /// The pages were dropped after the file had these attributes.
    pub(crate) fn dropped(&self, before: Option<Attributes>) {
        self.0.lock().dropped = before;
    }
}

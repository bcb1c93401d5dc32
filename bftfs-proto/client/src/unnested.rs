//! Keeps callbacks from nesting.
//!
//! A call whose outcome is known calls back at once, and the callback may submit the next step of
//! its task. Cutting a large file takes thousands of steps, which would overflow the stack. So a
//! callback that becomes due inside another one runs after it, on the same thread.

use std::cell::RefCell;
use std::collections::VecDeque;

use crate::timer::Action;

thread_local! {
    /// The callbacks that wait for the one that runs on this thread, if one does.
    static DUE: RefCell<Option<VecDeque<Action>>> = const { RefCell::new(None) };
}

/// Calls `callback` now, or after the one that runs on this thread.
pub(crate) fn unnested(callback: impl FnOnce() + Send + 'static) {
    if DUE.with_borrow(Option::is_some) {
        let later: Action = Box::new(callback);
        return DUE.with_borrow_mut(|due| due.get_or_insert_default().push_back(later));
    }
    DUE.set(Some(VecDeque::new()));
    callback();
    while let Some(next) = DUE.with_borrow_mut(|due| due.as_mut()?.pop_front()) {
        next();
    }
    DUE.set(None);
}

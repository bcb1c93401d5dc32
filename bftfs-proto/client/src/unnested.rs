//! Keeps callbacks from nesting.
//!
//! A call whose outcome is known calls back at once, and the callback may submit the next step of
//! its task. Cutting a large file takes thousands of steps, which would overflow the stack. So a
//! callback that becomes due inside another one runs after it, on the same thread.

use std::cell::RefCell;
use std::collections::VecDeque;

type Action = Box<dyn FnOnce()>;

thread_local! {
    /// The callbacks that wait for the one that runs on this thread, if one does.
    static DUE: RefCell<Option<VecDeque<Action>>> = const { RefCell::new(None) };
}

/// Calls `callback` now, or after the one that runs on this thread.
pub(crate) fn unnested(callback: impl FnOnce() + 'static) {
    if DUE.with_borrow(Option::is_some) {
        let later: Action = Box::new(callback);
        return DUE.with_borrow_mut(|due| due.get_or_insert_default().push_back(later));
    }
    DUE.set(Some(VecDeque::new()));
    let _running = Running;
    callback();
    while let Some(next) = DUE.with_borrow_mut(|due| due.as_mut()?.pop_front()) {
        next();
    }
}

/// Ends the run of callbacks, also if one panics: later ones would otherwise wait for it.
struct Running;

impl Drop for Running {
    fn drop(&mut self) {
        DUE.set(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callbacks_run_after_one_has_panicked() {
        std::panic::catch_unwind(|| unnested(|| panic!("on purpose"))).expect_err("it panics");
        let (done, called) = std::sync::mpsc::channel();
        unnested(move || done.send(()).expect("the test listens"));
        assert_eq!(called.try_recv(), Ok(()));
    }
}

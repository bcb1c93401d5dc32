//! Getting back from a tree that cannot load a page. `Source::give_up` must not return, but a
//! command still has to release its lock and to say what failed.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// Returns to [`catch`]. This is no panic: the hook, which aborts, is not called.
pub(super) fn throw(why: anyhow::Error) -> ! {
    resume_unwind(Box::new(why))
}

/// Runs `read`, which may read a damaged tree. A page that fails to load leaves the tree as it was.
pub(super) fn catch<T>(read: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    catch_unwind(AssertUnwindSafe(read))
        .unwrap_or_else(|thrown| Err(*thrown.downcast().unwrap_or_else(|it| resume_unwind(it))))
}

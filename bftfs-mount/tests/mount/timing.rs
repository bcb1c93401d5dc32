//! Bounds of time, which hold only on a machine that does nothing else.
//!
//! A test with such a bound runs in two forms. Under its own name, it only must not hang. In a
//! module `timed`, it has to keep the bound; `scripts/test --long` runs those tests alone.

use std::cell::Cell;
use std::time::Duration;

/// After this time, a single step is taken for hung. A session lives longer, so its end cannot do
/// what a test waits for.
pub(crate) const HUNG: Duration = Duration::from_secs(60);

thread_local! {
    static IS_TIMED: Cell<bool> = const { Cell::new(false) };
}

/// `time` on the thread of a timed test, and [`HUNG`] on others.
pub(crate) fn bound(time: Duration) -> Duration {
    if IS_TIMED.get() { time } else { HUNG }
}

/// Runs a test with its bounds.
pub(crate) fn with_bounds(test: impl FnOnce()) {
    IS_TIMED.set(true);
    test();
    IS_TIMED.set(false);
}

/// Makes the timed form of these tests. Those after the semicolon run in every setting.
macro_rules! also_timed {
    ($($name:ident,)* $(; $($each:ident,)*)?) => {
        mod timed {
            $(#[test]
            fn $name() {
                $crate::timing::with_bounds(super::$name);
            })*

            $($(fn $each(setting: $crate::setting::Setting) {
                $crate::timing::with_bounds(|| super::$each(setting));
            })*

            $crate::setting::in_every_setting! { $($each,)* })?
        }
    };
}

pub(crate) use also_timed;

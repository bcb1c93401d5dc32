//! Bounds of time, which hold only on a machine that does little else.
//!
//! `scripts/test --long` sets `BFTFS_TIMED`, and runs fewer tests at once. Without that, a step
//! only must not hang. The tests of several packages include this file.

use std::time::Duration;

/// After this time, a short step is taken for hung. A session expires 90 s after its last renewal,
/// and so at least 60 s after its client's end: that cannot do what a test waits for.
pub(crate) const HUNG: Duration = Duration::from_secs(50);

/// How long to wait for what takes at most `time` on an idle machine.
pub(crate) fn bound(time: Duration) -> Duration {
    if std::env::var_os("BFTFS_TIMED").is_some() { time } else { HUNG.max(3 * time) }
}

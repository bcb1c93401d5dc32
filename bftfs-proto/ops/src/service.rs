//! What a service manager such as systemd is told (sd_notify(3)). Without one, nothing happens.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::time::sleep;
use tracing::debug;

use crate::{Operated, OperatorCommand};

/// Reports that the process does its work from now on.
pub fn notify_ready(status: &str) {
    notify(&[NotifyState::Ready, NotifyState::Status(status)]);
}

/// Reports that the process is about to end, and asks not to be killed within `more` from now.
pub fn notify_stopping(status: &str, more: Duration) {
    let more = NotifyState::ExtendTimeoutUsec(more.as_micros().try_into().unwrap_or(u32::MAX));
    notify(&[NotifyState::Stopping, NotifyState::Status(status), more]);
}

/// Resets the watchdog as long as the process answers. If it hangs, it is restarted.
pub(crate) async fn feed_watchdog<P: Operated>(process: Arc<P>) -> Infallible {
    let Some(limit) = sd_notify::watchdog_enabled() else { return pending().await };
    loop {
        if process.perform(OperatorCommand::Status).await.is_ok() {
            notify(&[NotifyState::Watchdog]);
        }
        sleep(limit / 3).await;
    }
}

fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        debug!("the service manager cannot be reached: {error}");
    }
}

//! What a service manager such as systemd is told (sd_notify(3)). Without one, nothing happens.

use std::future::pending;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{io, thread};

use sd_notify::NotifyState;
use tokio::time::sleep;
use tracing::{Level, debug};

use crate::queue::{Line, Queue};
use crate::{Operated, OperatorCommand};

/// For how long a start may hold up what the manager starts after it, such as mounts and logins.
const START_PATIENCE: Duration = Duration::from_secs(10);

/// The messages for the manager. Its socket blocks the sender while it is not read.
static MESSAGES: OnceLock<Option<Arc<Queue>>> = OnceLock::new();

/// Reports that the process does its work from now on.
pub fn notify_ready(status: &str) {
    notify(&[NotifyState::Ready, NotifyState::Status(status)]);
}

/// Does the part of a start that may take days. If it takes more than some seconds, the process is
/// reported as ready with this status, and the watchdog that this begins is fed until `work` ends.
/// A start that fails sooner has never been ready.
///
/// # Errors
/// If no thread can be started. `work` is not done then.
pub fn while_starting<T>(status: &str, work: impl FnOnce() -> T) -> io::Result<T> {
    let limit = sd_notify::watchdog_enabled().unwrap_or(Duration::MAX);
    let (working, ended) = mpsc::channel::<!>();
    let report = move || {
        while ended.recv_timeout(START_PATIENCE.min(limit / 3)) == Err(RecvTimeoutError::Timeout) {
            notify(&[NotifyState::Ready, NotifyState::Status(status), NotifyState::Watchdog]);
        }
    };
    thread::scope(|scope| {
        let _working = working;
        thread::Builder::new().name("starting".into()).spawn_scoped(scope, report)?;
        Ok(work())
    })
}

/// Reports that the process is about to end, and asks not to be killed within `more` from now.
pub fn notify_stopping(status: &str, more: Duration) {
    let more = NotifyState::ExtendTimeoutUsec(more.as_micros().try_into().unwrap_or(u32::MAX));
    notify(&[NotifyState::Stopping, NotifyState::Status(status), more]);
}

/// Resets the watchdog as long as the process answers. If it hangs, it is restarted.
pub(crate) async fn feed_watchdog<P: Operated>(process: Arc<P>) -> ! {
    let Some(limit) = sd_notify::watchdog_enabled() else { pending().await };
    loop {
        if process.perform(OperatorCommand::Status).await.is_ok() {
            notify(&[NotifyState::Watchdog]);
        }
        sleep(limit / 3).await;
    }
}

/// Waits until the manager has all messages, unless it is stalled.
pub(crate) fn flush() {
    MESSAGES.get().into_iter().flatten().for_each(|queue| queue.flush());
}

fn notify(state: &[NotifyState<'_>]) {
    let start = || {
        std::env::var_os("NOTIFY_SOCKET")?;
        let send = |line: &Line, _| {
            sd_notify::notify(&[NotifyState::Custom(&String::from_utf8_lossy(&line.text))])
                .inspect_err(unreachable)
        };
        Queue::start("notify", send).inspect_err(unreachable).ok()
    };
    if let Some(queue) = MESSAGES.get_or_init(start) {
        let text = state.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
        queue.push(Line { level: Level::INFO, text: text.into_bytes() });
    }
}

fn unreachable(error: &io::Error) {
    debug!("the service manager cannot be reached: {error}");
}

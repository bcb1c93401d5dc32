//! Files are used only in a cluster that has at least the level of the last release.

use std::thread;
use std::time::{Duration, Instant};

use bftfs_fs::history::HistoryQuestion;
use bftfs_fs::{Call, Credentials, Errno, Operation};

use crate::{ConnectError, Connection};

/// The level of release 0.5.0, which mounts and programs need.
pub const LAST_RELEASED_LEVEL: u32 = 5;
/// Gives EOPNOTSUPP below that level. It is new there, which replicas check before any right.
pub const LEVEL_PROBE: Operation =
    Operation::AskHistory(HistoryQuestion::RequestsUpTo(LAST_RELEASED_LEVEL));
const PAUSE: Duration = Duration::from_millis(250);
/// The least time that the replicas get for an answer.
const ANSWER_TIME_MIN: Duration = Duration::from_secs(3);

/// Waits for the level. An older cluster rises soon after its last replica has started.
///
/// # Errors
/// If the cluster is still below it after `patience`, or gives no answer for as long.
pub fn await_level(connection: &Connection, patience: Duration) -> Result<(), ConnectError> {
    let call = Call { credentials: Credentials::default(), operation: LEVEL_PROBE };
    let (began, limit) = (Instant::now(), patience.max(ANSWER_TIME_MIN));
    while connection.ask_within(call.clone(), limit)? == Err(Errno::EOPNOTSUPP) {
        if began.elapsed() >= patience {
            return Err(ConnectError::Level(LAST_RELEASED_LEVEL));
        }
        thread::sleep(PAUSE);
    }
    Ok(())
}

//! Files are used only in a cluster that has at least the level of the last release.

use std::thread;
use std::time::{Duration, Instant};

use bftfs_fs::history::HistoryQuestion;
use bftfs_fs::{Call, Credentials, Errno, Operation};

use crate::{ConnectError, Connection};

/// That of release 0.5.0.
const LEVEL_NEEDED: u32 = 5;
const PAUSE: Duration = Duration::from_millis(250);

/// Waits for the level. An older cluster rises soon after its last replica has started.
///
/// # Errors
/// If the cluster is still below it after `patience`, or gives no answer.
pub fn await_level(connection: &Connection, patience: Duration) -> Result<(), ConnectError> {
    // It is new at that level, which replicas check before any right.
    let operation = Operation::AskHistory(HistoryQuestion::RequestsUpTo(LEVEL_NEEDED));
    let (call, began) = (Call { credentials: Credentials::default(), operation }, Instant::now());
    while connection.ask(call.clone())? == Err(Errno::EOPNOTSUPP) {
        if began.elapsed() >= patience {
            return Err(ConnectError::Level(LEVEL_NEEDED));
        }
        thread::sleep(PAUSE);
    }
    Ok(())
}

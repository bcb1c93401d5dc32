//! Writing to a fjall database in sorted runs. Each is durable atomically, so fjall's own journal
//! stays empty.

use std::time::Duration;
use std::{io, thread};

use fjall::{Database, Keyspace, PersistMode, Slice};

/// Runs that wait for compaction, above which the writer waits too: each slows down lookups, and
/// fjall does not slow down ingestion by itself.
const RUNS_MAX: usize = 24;

/// Writes entries in ascending order of their keys, all or none. `None` removes a key.
pub fn add_run(
    database: &Database,
    keys: &Keyspace,
    entries: impl Iterator<Item = (Slice, Option<Slice>)>,
) -> fjall::Result<()> {
    // It is the only call that tells of a compaction that failed.
    database.persist(PersistMode::Buffer)?;
    while keys.l0_table_count() > RUNS_MAX && database.active_compactions() > 0 {
        thread::sleep(Duration::from_millis(10));
        database.persist(PersistMode::Buffer)?;
    }
    let mut run = keys.start_ingestion()?;
    for (key, value) in entries {
        match value {
            Some(value) => run.write(key, value)?,
            None => run.write_tombstone(key)?,
        }
    }
    run.finish()
}

/// The error of the disk, if that is the cause.
pub fn cause(error: fjall::Error) -> io::Error {
    match error {
        fjall::Error::Io(error) | fjall::Error::Storage(fjall::LsmError::Io(error)) => error,
        other => io::Error::other(other),
    }
}

//! What a mount has acknowledged and the replicas do not have: the wait for it, and its loss.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use bftfs_fs::{Ino, RETURN_NANOS_MAX};
use tracing::error;

use crate::fuse::Extent;
use crate::rescue::{RescueStatus, Rescuer};
use crate::session::Connection;

/// How often a wait says how far it is.
pub(crate) const TICK: Duration = Duration::from_secs(1);
/// A flush of no file waits for all changes, and leaves earlier losses to be told to programs.
pub(crate) const NO_FILE: Ino = Ino(0);
/// How many rescue directories a message names.
const NAMED_MAX: usize = 3;

/// The unsent and the lost changes of a mount.
#[derive(Debug)]
pub(crate) struct Backlog {
    pub(crate) connection: Connection,
    pub(crate) rescuer: Rescuer,
    /// The extents of mapped files that could not be written at the end. Each is one change.
    lost_extents: AtomicU64,
}

impl Backlog {
    pub(crate) fn new(connection: Connection, rescuer: Rescuer) -> Self {
        Self { connection, rescuer, lost_extents: AtomicU64::new(0) }
    }

    /// Counts these pages as lost, and has them saved.
    pub(crate) fn lose_pages(&self, extents: Vec<Extent>) {
        let count = extents.len() as u64;
        if count > 0 {
            error!("lost {count} changes in mapped files: the replicas did not confirm them");
            self.rescuer.save_pages(extents);
            self.lost_extents.fetch_add(count, Ordering::Relaxed);
        }
    }

    /// Waits until each change so far is at the replicas or lost. Every [`TICK`], `goes_on` is told
    /// what is left. False if that ends the wait, or if the replicas take nothing for `--timeout`.
    pub(crate) fn send(&self, mut goes_on: impl FnMut(String) -> bool) -> bool {
        loop {
            let (began, before) = (Instant::now(), self.connection.status().unsent_bytes);
            let (done, flushed) = mpsc::channel();
            self.connection.flush(NO_FILE, move |result| drop(done.send(result)));
            let result = loop {
                match flushed.recv_timeout(TICK) {
                    Ok(result) => break result,
                    Err(RecvTimeoutError::Timeout) if goes_on(self.left()) => {}
                    Err(_) => return false,
                }
            };
            // One flush also ends while the replicas answer, but not before this time.
            let is_slow = began.elapsed() >= Duration::from_nanos(RETURN_NANOS_MAX);
            match result {
                Ok(Ok(_)) => return true,
                // Changes were lost meanwhile. Others may be left.
                Ok(_) => {}
                Err(_) if is_slow && self.connection.status().unsent_bytes < before => {}
                Err(_) => return false,
            }
        }
    }

    fn left(&self) -> String {
        let status = self.connection.status();
        let (changes, kib) = (status.unsent, status.unsent_bytes.div_ceil(1024));
        format!("waiting for the replicas to take {changes} changes ({kib} KiB)")
    }

    /// What was lost since the mount began, and where it is. `None` if nothing was.
    pub(crate) fn loss(&self) -> Option<String> {
        let lost = self.connection.status().lost + self.lost_extents.load(Ordering::Relaxed);
        let RescueStatus { directories, unsaved } = self.rescuer.status();
        let mut text = format!("lost {lost} changes");
        let (older, named) = directories.split_at(directories.len().saturating_sub(NAMED_MAX));
        if !named.is_empty() {
            let named: Vec<String> = named.iter().map(|path| format!("{path:?}")).collect();
            text += &format!("; see {}", named.join(", "));
        }
        if !older.is_empty() {
            text += &format!(", and {} more directories that the log names", older.len());
        }
        if unsaved > 0 {
            text += &format!("; the changes of {unsaved} directories are not saved yet");
        }
        (lost > 0).then_some(text)
    }
}

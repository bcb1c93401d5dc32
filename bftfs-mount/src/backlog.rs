//! What a mount has acknowledged and the replicas do not have: the wait for it, and its loss.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use bftfs_fs::{RETURN_NANOS_MAX, WANTED_NANOS_MAX};

use crate::fuse::{Extent, PageSink};
use crate::rescue::{RescueStatus, Rescuer};
use crate::session::{Connection, NO_FILE};

/// How often a wait says how far it is.
pub(crate) const TICK: Duration = Duration::from_secs(1);
/// How long a wait lasts without a quorum, if requests have no deadline.
const PATIENCE: Duration = Duration::from_secs(30);
/// How many rescue directories a message names.
const NAMED_MAX: usize = 3;

/// The unsent and the lost changes of a mount.
#[derive(Debug)]
pub(crate) struct Backlog {
    pub(crate) connection: Connection,
    pub(crate) rescuer: Rescuer,
    /// How long a wait lasts without a quorum.
    pub(crate) patience: Duration,
}

impl PageSink for Backlog {
    fn lose_pages(&self, extents: Vec<Extent>) {
        self.rescuer.save_pages(extents);
    }
}

impl Backlog {
    /// The backlog of a mount whose requests have this `timeout`.
    pub(crate) fn new(connection: Connection, rescuer: Rescuer, timeout: Option<Duration>) -> Self {
        let patience = timeout.unwrap_or(PATIENCE);
        Self { connection, rescuer, patience }
    }

    /// Begins a wait for the replicas. The result tells whether it is still worth going on.
    pub(crate) fn begin_wait(&self) -> impl FnMut() -> bool {
        let (began, mut wait) = (Instant::now(), Wait::new(self.patience, self.unsent_bytes()));
        move || wait.lasts(began.elapsed(), self.connection.quorum_wait(), self.unsent_bytes())
    }

    fn unsent_bytes(&self) -> u64 {
        self.connection.status().unsent_bytes
    }

    /// Waits until each change so far is at the replicas or lost. Every [`TICK`], `goes_on` is told
    /// what is left. False if that ends the wait, or if the replicas take nothing for too long.
    pub(crate) fn send(&self, mut goes_on: impl FnMut(String) -> bool) -> bool {
        let mut lasts = self.begin_wait();
        loop {
            let (began, before) = (Instant::now(), self.unsent_bytes());
            let (done, flushed) = mpsc::channel();
            let ticket = self.connection.flush(NO_FILE, move |result| drop(done.send(result)));
            let result = loop {
                match flushed.recv_timeout(TICK) {
                    Ok(result) => break result,
                    Err(RecvTimeoutError::Timeout) if goes_on(self.left()) && lasts() => {}
                    Err(_) => {
                        self.connection.withdraw(ticket);
                        return false;
                    }
                }
            };
            // A flush with a deadline also ends while the replicas answer, but not this early.
            let is_slow = began.elapsed() >= Duration::from_nanos(RETURN_NANOS_MAX);
            match result {
                Ok(Ok(_)) => return true,
                // Changes were lost meanwhile. Others may be left.
                Ok(_) => {}
                Err(_) if is_slow && self.unsent_bytes() < before => {}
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
        let lost = self.connection.status().lost + self.rescuer.lost_pages();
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

/// The bound of a wait that has to end although requests may have no deadline. Times count from its
/// beginning.
struct Wait {
    patience: Duration,
    /// When the backlog last shrank, and its bytes at the last look.
    shrank: Duration,
    bytes: u64,
}

impl Wait {
    const fn new(patience: Duration, bytes: u64) -> Self {
        Self { patience, shrank: Duration::ZERO, bytes }
    }

    /// While a quorum answers, a slow link gets as long as the replicas would wait for a log.
    fn lasts(&mut self, now: Duration, without_quorum: Option<Duration>, bytes: u64) -> bool {
        if bytes < std::mem::replace(&mut self.bytes, bytes) {
            self.shrank = now;
        }
        without_quorum.is_none_or(|time| time.min(now) < self.patience)
            && now < self.shrank + self.patience + Duration::from_nanos(WANTED_NANOS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lasts(wait: &mut Wait, now: u64, without_quorum: Option<u64>, bytes: u64) -> bool {
        wait.lasts(Duration::from_secs(now), without_quorum.map(Duration::from_secs), bytes)
    }

    #[test]
    fn a_wait_ends_when_a_quorum_was_missing_for_30_s_of_it() {
        let wait = &mut Wait::new(PATIENCE, 9);
        let looks = [(29, Some(500)), (40, None), (69, Some(29)), (70, Some(30))];
        assert_eq!(looks.map(|(now, time)| lasts(wait, now, time, 9)), [true, true, true, false]);
    }

    #[test]
    fn with_a_quorum_it_lasts_while_the_backlog_shrinks() {
        let (wait, most) = (&mut Wait::new(PATIENCE, 9), 30 + WANTED_NANOS_MAX / 1_000_000_000);
        let looks = [(most - 1, 9), (most, 8), (2 * most - 1, 9), (2 * most, 9)];
        let lasted = looks.map(|(now, bytes)| lasts(wait, now, None, bytes));
        assert_eq!(lasted, [true, true, true, false]);
    }
}

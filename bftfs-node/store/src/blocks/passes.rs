//! The requests for passes of scrubbing, and their progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::cold::failures::Verdict;
use crate::runtime::Alarm;

/// Progress of scrubbing.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct ScrubReport {
    /// A pass is in progress.
    pub running: bool,
    /// Bytes that it has read.
    pub done_bytes: u64,
    /// Bytes that it must read.
    pub total_bytes: u64,
    /// Damaged blocks found by the current or last pass.
    pub damaged: u64,
    /// Number of completed passes.
    pub passes: u64,
    /// The number of the last requested pass.
    pub requested: u64,
    /// The number of the last requested pass that is complete.
    pub finished: u64,
    /// Those of `damaged` that may be intact: the bucket has refused them.
    #[serde(default)]
    pub refused: u64,
    /// For how many seconds the pass has tried in vain to read from the bucket.
    #[serde(default)]
    pub waited_secs: u64,
}

impl ScrubReport {
    /// Adds the progress with the cold packs to that with the local ones.
    pub(super) fn with_cold(self, cold: Self) -> Self {
        Self {
            running: self.running || cold.running,
            done_bytes: self.done_bytes + cold.done_bytes,
            total_bytes: self.total_bytes + cold.total_bytes,
            damaged: self.damaged + cold.damaged,
            refused: cold.refused,
            waited_secs: cold.waited_secs,
            finished: self.finished.min(cold.finished),
            ..self
        }
    }
}

/// Whether there may be damage that only a whole pass would find.
#[derive(Debug, Default)]
pub(crate) struct Doubt {
    pub(super) findings: AtomicU64,
    /// So many of them came before a whole pass that has ended.
    settled: AtomicU64,
    /// So many came before the pass that an earlier run has left unfinished.
    pub(super) before_bookmark: AtomicU64,
    /// Whether its file has a byte, if there is one.
    pub(super) file: Mutex<Option<bool>>,
    pub(super) has_warned: AtomicBool,
}

impl Doubt {
    /// The findings that came before a pass which begins now, or which is resumed.
    pub(crate) fn before_pass(&self, is_resumed: bool) -> u64 {
        if is_resumed { self.before_bookmark.load(SeqCst) } else { self.findings() }
    }

    pub(crate) fn findings(&self) -> u64 {
        self.findings.load(SeqCst)
    }

    /// A whole pass has ended, which began after so many findings.
    pub(crate) fn settle(&self, findings: u64) {
        self.settled.fetch_max(findings, SeqCst);
    }

    pub(crate) fn is_open(&self) -> bool {
        self.findings() > self.settled.load(SeqCst)
    }
}

/// The passes over the local packs, or over the cold ones.
#[derive(Debug, Default)]
pub(crate) struct Passes {
    report: Mutex<ScrubReport>,
    pub(crate) requested: Arc<Alarm>,
    pub(crate) doubt: Doubt,
}

impl Passes {
    pub(crate) fn report(&self) -> ScrubReport {
        *self.report.lock()
    }

    pub(super) fn request(&self) {
        self.report.lock().requested += 1;
        self.requested.ring();
    }

    pub(crate) fn begin(&self, total_bytes: u64) {
        let report = &mut *self.report.lock();
        *report = ScrubReport { running: true, done_bytes: 0, total_bytes, ..*report };
        (report.damaged, report.refused) = (0, 0);
    }

    pub(crate) fn count(&self, bytes: u64, verdict: Option<Verdict>) {
        let report = &mut *self.report.lock();
        report.done_bytes += bytes;
        report.damaged += u64::from(verdict.is_some());
        report.refused += u64::from(verdict == Some(Verdict::Refused));
    }

    pub(crate) fn note_wait(&self, secs: u64) {
        self.report.lock().waited_secs = secs;
    }

    pub(crate) fn finish(&self, request: u64) {
        let report = &mut *self.report.lock();
        (report.running, report.passes, report.finished) = (false, report.passes + 1, request);
    }
}

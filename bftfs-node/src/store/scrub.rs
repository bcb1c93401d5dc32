//! Scrubbing: reads all live blocks slowly, to find damage while other replicas still have intact
//! copies.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};

use super::blocks::Shared;
use super::bookmark::Bookmark;
use super::pack;

/// Longer than any process runs.
const NEVER: Duration = Duration::from_hours(24 * 365 * 100);
/// Bytes after which the reader pauses to keep its rate.
const STEP: u64 = 1 << 20;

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
}

/// State shared with the scrubbing thread.
#[derive(Debug, Default)]
pub(super) struct Scrub {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    report: ScrubReport,
    closing: bool,
}

impl State {
    /// Whether a newer pass than this one was requested, or the store is closing.
    fn is_overtaken(&self, request: u64) -> bool {
        self.closing || self.report.requested > request
    }
}

impl Scrub {
    pub(super) fn report(&self) -> ScrubReport {
        self.state.lock().report
    }

    /// Requests a new pass.
    pub(super) fn request(&self) {
        self.state.lock().report.requested += 1;
        self.changed.notify_all();
    }

    pub(super) fn close(&self) {
        self.state.lock().closing = true;
        self.changed.notify_all();
    }

    /// Waits for `pause`. Returns false if the pass for `request` must be abandoned.
    fn pause(&self, request: u64, pause: Duration) -> bool {
        let end = Instant::now() + pause;
        let mut state = self.state.lock();
        while !state.is_overtaken(request) {
            let rest = end.saturating_duration_since(Instant::now());
            if rest.is_zero() {
                return true;
            }
            self.changed.wait_for(&mut state, rest);
        }
        false
    }
}

/// Scrubs until the store is closed, from `bookmark` on.
pub(super) fn run(shared: &Shared, mut bookmark: Bookmark) {
    let scrub = &shared.scrub;
    let rate = shared.options.scrub_bytes_per_second;
    loop {
        let last = scrub.state.lock().report.finished;
        // A rate of 0 disables automatic passes.
        let by_itself = scrub.pause(last, if rate == 0 { NEVER } else { bookmark.pause() });
        if scrub.state.lock().closing {
            return;
        }
        let request = if by_itself { last } else { scrub.state.lock().report.requested };
        let packs = match bookmark {
            Bookmark::Reading { next, last } if by_itself => next..=last,
            Bookmark::Reading { .. } | Bookmark::PausedAt(_) => 0..=u32::MAX,
        };
        pass(shared, &packs, request, rate);
        bookmark = Bookmark::paused();
    }
}

/// Reads the live blocks of these packs once.
fn pass(shared: &Shared, packs: &RangeInclusive<u32>, request: u64, rate: u64) {
    let scrub = &shared.scrub;
    let index = shared.index();
    let ids: Vec<u32> = index.packs.keys().copied().filter(|id| packs.contains(id)).collect();
    let total = ids.iter().map(|id| index.packs[id].live).sum();
    drop(index);
    let mut state = scrub.state.lock();
    let report = state.report;
    state.report =
        ScrubReport { running: true, done_bytes: 0, total_bytes: total, damaged: 0, ..report };
    drop(state);
    let whole = ids.iter().all(|&next| {
        Bookmark::Reading { next, last: ids[ids.len() - 1] }.write(shared);
        scrub_pack(shared, next, request, rate)
    });
    if whole {
        Bookmark::paused().write(shared);
    }
    let mut state = scrub.state.lock();
    state.report.running = false;
    if whole {
        state.report.passes += 1;
        state.report.finished = request;
    }
    scrub.changed.notify_all();
}

/// Reads the live blocks of a pack. Returns false if the pass must be abandoned.
fn scrub_pack(shared: &Shared, id: u32, request: u64, rate: u64) -> bool {
    let found = shared.index().packs.get(&id).map(|pack| (pack.file.clone(), pack.len));
    // It may have been cleaned in the meantime.
    let Some((file, len)) = found else { return true };
    file.drop_cache();
    // The pack that is being filled has no list yet, and damage would hide its headers.
    let current = shared.appender().blocks_of(id);
    let blocks = current
        .unwrap_or_else(|| pack::blocks(&shared.disk, &file, id, len, &shared.seal).0.blocks);
    let mut read = 0;
    let mut since = Instant::now();
    for block in blocks {
        if !shared.index().is_at(&block.digest, id, block.at) {
            continue;
        }
        let result = pack::read_block(&file, block.at, block.len, &block.digest);
        let mut state = shared.scrub.state.lock();
        state.report.done_bytes += pack::size(block.len);
        if state.is_overtaken(request) {
            return false;
        }
        drop(state);
        if shared.index().is_at(&block.digest, id, block.at) {
            match result {
                Ok(_) if pack::has_header(&file, &block) => {}
                Ok(bytes) => {
                    shared.scrub.state.lock().report.damaged += 1;
                    shared.write_again(block.digest, bytes);
                }
                Err(error) => {
                    shared.scrub.state.lock().report.damaged += 1;
                    shared.mark_damaged(block.digest, &error.to_string());
                }
            }
        }
        read += pack::size(block.len);
        if read >= STEP && rate > 0 {
            let due = Duration::from_secs_f64(read as f64 / rate as f64);
            if !shared.scrub.pause(request, due.saturating_sub(since.elapsed())) {
                return false;
            }
            (read, since) = (0, Instant::now());
        }
    }
    true
}

//! Scrubbing: reads all live blocks slowly, to find damage while other replicas still have intact
//! copies. Cold packs have passes and a rate of their own, because reading them may cost money.

use std::io;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use bftfs_state::Block;
use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};

use super::append::mend_list;
use super::audit::audit;
use super::bookmark::Bookmark;
use super::cold::is_unavailable;
use super::index::{PackHome, Tier};
use super::pack;
use super::shared::Shared;

/// Longer than any process runs.
const NEVER: Duration = Duration::from_hours(24 * 365 * 100);
/// Bytes after which the reader pauses to keep its rate.
const STEP: u64 = 1 << 20;
/// Pause while the bucket fails, or too many blocks await repair.
const RETRY: Duration = Duration::from_millis(500);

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
    /// Requests a new pass.
    fn request(&self) {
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

impl Shared {
    pub(super) fn request_scrub(&self) {
        self.scrub.request();
        self.cold.iter().for_each(|cold| cold.scrub.request());
    }

    /// The progress with all packs.
    pub(super) fn scrub_report(&self) -> ScrubReport {
        let local = self.scrub.state.lock().report;
        let Some(cold) = self.cold.as_ref().map(|cold| cold.scrub.state.lock().report) else {
            return local;
        };
        ScrubReport {
            running: local.running || cold.running,
            done_bytes: local.done_bytes + cold.done_bytes,
            total_bytes: local.total_bytes + cold.total_bytes,
            damaged: local.damaged + cold.damaged,
            finished: local.finished.min(cold.finished),
            ..local
        }
    }
}

/// Scrubs these packs until the store is closed, from `bookmark` on.
pub(super) fn run(shared: &Shared, tier: Tier, mut bookmark: Bookmark) -> io::Result<()> {
    let requested_rate = shared.options.scrub_bytes_per_second;
    let (scrub, rate) = match tier {
        Tier::Local => (&shared.scrub, requested_rate),
        Tier::Cold => (&shared.cold().scrub, shared.cold().scrub_bytes_per_second),
    };
    loop {
        let last = scrub.state.lock().report.finished;
        // A rate of 0 disables automatic passes.
        let by_itself = scrub.pause(last, if rate == 0 { NEVER } else { bookmark.pause() });
        if scrub.state.lock().closing {
            return Ok(());
        }
        let requested = scrub.state.lock().report.requested;
        let (request, rate) = if by_itself { (last, rate) } else { (requested, requested_rate) };
        let packs = match bookmark {
            Bookmark::Reading { next, last } if by_itself => next..=last,
            Bookmark::Reading { .. } | Bookmark::PausedAt(_) => 0..=u32::MAX,
        };
        let since = Instant::now();
        let whole = ScrubPass { shared, tier, scrub, request, rate, read: 0, since }.run(&packs)?;
        bookmark = Bookmark::paused();
        if whole {
            bookmark.write(shared, tier);
        }
        let report = &mut scrub.state.lock().report;
        report.running = false;
        if whole {
            (report.passes, report.finished) = (report.passes + 1, request);
        }
    }
}

/// One pass. Its methods return false if it must be abandoned.
struct ScrubPass<'a> {
    shared: &'a Shared,
    tier: Tier,
    scrub: &'a Scrub,
    request: u64,
    rate: u64,
    /// Bytes read since the last pause.
    read: u64,
    since: Instant,
}

impl ScrubPass<'_> {
    /// Reads the live blocks of these packs once.
    fn run(mut self, packs: &RangeInclusive<u32>) -> io::Result<bool> {
        let index = self.shared.index();
        let chosen = index.tier(self.tier).iter().filter(|(id, _)| packs.contains(id));
        let ids: Vec<u32> = chosen.clone().map(|(id, _)| *id).collect();
        let total_bytes = chosen.map(|(_, pack)| pack.sizes.live(index.round)).sum();
        drop(index);
        let mut state = self.scrub.state.lock();
        state.report =
            ScrubReport { running: true, done_bytes: 0, total_bytes, damaged: 0, ..state.report };
        drop(state);
        if self.tier == Tier::Local && !self.find_lost()? {
            return Ok(false);
        }
        for &next in &ids {
            Bookmark::Reading { next, last: ids[ids.len() - 1] }.write(self.shared, self.tier);
            if !self.scrub_pack(next)? {
                return Ok(false);
            }
        }
        if self.tier == Tier::Local {
            let faults = audit(self.shared, |bytes| self.proceed(bytes))?;
            self.scrub.state.lock().report.damaged += faults;
        }
        Ok(self.proceed(0))
    }

    /// Reports the blocks that are in no pack.
    fn find_lost(&mut self) -> io::Result<bool> {
        let shared = self.shared;
        let entries = shared.entries(&shared.appender())?;
        for found in entries {
            let (digest, entry) = found?;
            if shared.index().is_lost(&entry)
                && shared.read(&digest).is_err_and(|error| !is_unavailable(&error))
            {
                self.scrub.state.lock().report.damaged += 1;
            }
            if !self.proceed(size_of_val(&digest) as u64) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Keeps the rate, and does not find more damage than can be remembered.
    fn proceed(&mut self, bytes: u64) -> bool {
        self.read += bytes;
        if self.read >= STEP && self.rate > 0 {
            let due = Duration::from_secs_f64(self.read as f64 / self.rate as f64);
            self.scrub.pause(self.request, due.saturating_sub(self.since.elapsed()));
            (self.read, self.since) = (0, Instant::now());
        }
        let is_full = || self.shared.options.others && self.shared.index().damaged.is_full();
        while is_full() && self.scrub.pause(self.request, RETRY) {}
        !self.scrub.state.lock().is_overtaken(self.request)
    }

    /// Repeats a read while the bucket fails. `None` if the pass must be abandoned.
    fn patiently<T>(&self, mut read: impl FnMut() -> io::Result<T>) -> Option<io::Result<T>> {
        loop {
            match read() {
                Err(error) if is_unavailable(&error) => {
                    self.scrub.pause(self.request, RETRY).then_some(())?;
                }
                result => return Some(result),
            }
        }
    }

    fn scrub_pack(&mut self, id: u32) -> io::Result<bool> {
        let shared = self.shared;
        // The pack that is being filled has no list yet, and damage would hide its headers.
        let current = shared.appender().blocks_of(id);
        // It may have been cleaned or moved in the meantime.
        let Some(pack) = shared.index().tier(self.tier).get(&id).cloned() else { return Ok(true) };
        let file = if let PackHome::Local(file) = &pack.home { Some(file) } else { None };
        file.inspect(|file| file.drop_cache());
        let known = mend_list(shared, id).or(current);
        let blocks = known.map(Ok).or_else(|| self.patiently(|| shared.list(id, &pack)));
        let Some(blocks) = blocks.transpose()? else { return Ok(false) };
        let mut read = shared.pack_reader(&pack);
        for block in shared.with_unlisted(id, &pack, blocks)? {
            if !shared.is_in_use(id, &block)? {
                continue;
            }
            let Some(result) = self.patiently(|| read(&block)) else { return Ok(false) };
            let is_intact = result.is_ok() && file.is_none_or(|it| pack::has_header(it, &block));
            let is_damaged = !is_intact && shared.is_in_use(id, &block)?;
            match result {
                // If the pack lost its list, the block could not be found.
                Ok(bytes) if is_damaged => {
                    shared.index().queue.push_block(&Block { digest: block.digest, bytes }, true);
                    shared.work.notify_one();
                }
                Ok(_) => shared.index().damaged.mend(&block.digest),
                Err(error) if is_damaged => shared.mark_damaged(block.digest, &error.to_string()),
                Err(_) => {}
            }
            let mut state = self.scrub.state.lock();
            state.report.done_bytes += pack::size(block.len);
            state.report.damaged += u64::from(is_damaged);
            drop(state);
            if !self.proceed(pack::size(block.len)) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

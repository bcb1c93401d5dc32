//! Reading cold blocks. Threads of their own get the window around a block, and those after it if
//! reads are sequential. The agreement's thread never waits for them (C6).
//!
//! The blocks that a batch waits for go before all others, and stay until it is executed.

use std::cell::Cell;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{io, mem, thread};

use bftfs_state::{Block, Digest};
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;

use super::{ObjectName, UNAVAILABLE, WINDOW, is_unavailable};
use crate::bucket::BucketError;
use crate::store::StoreBlocks;
use crate::store::pack::BlockPlace;
use crate::store::shared::{IfCold, Shared};

/// Number of GETs at a time.
pub(in crate::store) const READERS: usize = 16;
/// Number of windows that are read ahead.
const AHEAD: u64 = 6;
/// The least number of windows that are cached.
const WINDOWS_MIN: usize = 16;
/// Maximum number of windows that wait for a reader, and that with those of batches.
const QUEUED_MAX: usize = 256;
const QUEUED_WITH_BATCHES_MAX: usize = 2 * QUEUED_MAX;
/// Number of requested blocks that are kept, and that while a batch waits for more.
const KEPT: usize = 512;
const KEPT_MAX: usize = 1 << 15;
/// A failure is reported so late, which paces the attempts.
const RETRY: Duration = Duration::from_millis(200);

thread_local! {
    /// The size of the windows that reads of this thread have begun, with those read ahead.
    static ASKED_BYTES: Cell<u64> = const { Cell::new(0) };
}

/// An object, and the first byte of a window in it.
type WindowKey = (ObjectName, u64);
type WindowBytes = Arc<OnceLock<Result<Bytes, BucketError>>>;

#[derive(Debug, Default)]
struct ColdWindow {
    bytes: WindowBytes,
    /// The blocks in it that the agreement waits for.
    requested: Vec<BlockPlace>,
}

#[derive(Debug, Default)]
struct ColdWindows {
    all: HashMap<WindowKey, ColdWindow>,
    /// Those that no reader has begun, and those that are complete; the oldest first.
    queued: VecDeque<WindowKey>,
    cached: VecDeque<WindowKey>,
    /// Requested blocks of whose end the agreement has not been told.
    coming: HashSet<Digest>,
    /// Those for which the queue had no room. They end with the next window.
    refused: Vec<Digest>,
    ended: VecDeque<Digest>,
    /// Requested blocks that have come. A batch may need more windows than are cached.
    kept: HashMap<Digest, Bytes>,
    kept_order: VecDeque<Digest>,
    /// The blocks that were missed during the agreement's present input.
    missed: Vec<(WindowKey, BlockPlace)>,
    /// Those that the waiting batch has missed.
    of_batch: HashSet<Digest>,
    /// Those of them that would have been dropped.
    spared: Vec<Digest>,
    closing: bool,
}

impl ColdWindows {
    fn window(&mut self, key: WindowKey) -> &mut ColdWindow {
        self.all.entry(key).or_insert_with(|| {
            self.queued.push_back(key);
            ColdWindow::default()
        })
    }

    fn forget(&mut self, key: WindowKey) {
        if let Some(at) = self.cached.iter().position(|cached| *cached == key) {
            self.cached.remove(at);
            self.all.remove(&key);
        }
    }

    fn keep(&mut self, digest: Digest, bytes: Bytes) {
        if self.kept.insert(digest, bytes).is_none() {
            self.kept_order.push_back(digest);
        }
    }

    /// Drops the oldest blocks, but none of the batch.
    fn keep_only(&mut self, blocks: usize) {
        while self.kept.len() > blocks
            && let Some(digest) = self.kept_order.pop_front()
        {
            if self.of_batch.contains(&digest) {
                self.spared.push(digest);
            } else {
                self.kept.remove(&digest);
            }
        }
    }

    fn release(&mut self) {
        self.of_batch.clear();
        for digest in self.spared.drain(..) {
            self.kept.remove(&digest);
        }
        self.keep_only(KEPT);
    }

    fn end(&mut self, digest: Digest) {
        if self.of_batch.contains(&digest) {
            self.ended.push_front(digest);
        } else {
            self.ended.push_back(digest);
        }
    }

    /// Has a block of the batch read next. Without room it is refused, and so requested again.
    fn hurry(&mut self, key: WindowKey, block: BlockPlace) {
        self.of_batch.insert(block.digest);

        if self.queued.len() < QUEUED_WITH_BATCHES_MAX || self.all.contains_key(&key) {
            let window = self.window(key);
            if window.bytes.get().is_none() && !window.requested.contains(&block) {
                window.requested.push(block);
            }
        }
        if let Some(at) = self.queued.iter().position(|queued| *queued == key) {
            self.queued.remove(at);
            self.queued.push_front(key);
        }
    }

    fn fail_queued(&mut self, error: &BucketError) {
        for window in self.queued.drain(..).filter_map(|key| self.all.remove(&key)) {
            window.bytes.get_or_init(|| Err(error.clone()));
            self.ended.extend(window.requested.iter().map(|block| block.digest));
        }
    }
}

/// See the module.
#[derive(Debug)]
pub(in crate::store) struct ColdReads {
    windows: Mutex<ColdWindows>,
    cached_max: usize,
    queued: Condvar,
    ended: Notify,
}

impl ColdReads {
    pub(super) fn new(cache_bytes: u64) -> Self {
        let cached_max = usize::try_from(cache_bytes / WINDOW).unwrap_or(0).max(WINDOWS_MIN);
        Self { windows: Mutex::default(), cached_max, queued: Condvar::new(), ended: Notify::new() }
    }

    pub(in crate::store) fn is_coming(&self, digest: &Digest) -> bool {
        self.windows.lock().coming.contains(digest)
    }

    /// Takes a block as if it had come from the bucket. False if a batch needs too many.
    pub(in crate::store) fn keep(&self, block: &Block) -> bool {
        let mut windows = self.windows.lock();
        let has_room = windows.kept.len() < KEPT_MAX;
        if has_room {
            windows.keep(block.digest, Bytes::copy_from_slice(&block.bytes));
        }
        has_room
    }

    pub(super) fn close(&self) {
        let mut windows = self.windows.lock();
        windows.closing = true;
        windows.fail_queued(&BucketError::Unavailable("the store is closed".into()));
        self.queued.notify_all();
    }

    /// Has a window read, unless it is here or coming.
    fn start(&self, windows: &mut ColdWindows, key @ (name, start): WindowKey) -> WindowBytes {
        let bytes = windows.window(key).bytes.clone();
        let before = start.checked_sub(WINDOW);
        if before.is_some_and(|before| windows.all.contains_key(&(name, before))) {
            for next in (1..=AHEAD).map(|n| start + n * WINDOW).filter(|at| *at < name.len) {
                if windows.queued.len() < READERS {
                    windows.window((name, next));
                }
            }
        }
        if !windows.queued.is_empty() {
            self.queued.notify_all();
        }
        bytes
    }
}

impl Shared {
    /// The bytes that this thread has asked a bucket for.
    pub(in crate::store) fn asked_bytes() -> u64 {
        ASKED_BYTES.get()
    }

    pub(in crate::store) fn read_cold(
        &self,
        name: ObjectName,
        block: &BlockPlace,
        if_cold: IfCold,
    ) -> io::Result<Bytes> {
        let (cold, digest) = (self.cold(), block.digest);
        let key = (name, name.window(block.at, WINDOW).start);
        // Nobody waits for a damaged block. It is read again, in case the bucket has recovered.
        let is_damaged = self.index().damaged.contains(&digest);
        let mut windows = cold.reads.windows.lock();
        if let Some(bytes) = windows.kept.get(&digest) {
            return Ok(bytes.clone());
        }
        if windows.closing {
            return Err(io::Error::new(UNAVAILABLE, "the store is closed"));
        }
        let has_room = windows.queued.len() < QUEUED_MAX || windows.all.contains_key(&key);
        let waits = if_cold == IfCold::Wait;
        let queued = windows.queued.len();
        let window = (has_room || waits).then(|| cold.reads.start(&mut windows, key));
        ASKED_BYTES.set(ASKED_BYTES.get() + (windows.queued.len() - queued) as u64 * WINDOW);
        let Some(window) = window.filter(|window| waits || window.get().is_some()) else {
            windows.missed.extend((!is_damaged).then_some((key, *block)));
            if !is_damaged && windows.coming.insert(digest) {
                match windows.all.get_mut(&key) {
                    Some(window) => window.requested.push(*block),
                    None => windows.refused.push(digest),
                }
            }
            return Err(io::ErrorKind::WouldBlock.into());
        };
        drop(windows);
        let read = cold.cut(key, window.wait(), block);
        match &read {
            Ok(bytes) => {
                self.index().damaged.mend(&digest);
                let mut windows = cold.reads.windows.lock();
                if windows.of_batch.contains(&digest) {
                    windows.keep(digest, bytes.clone());
                }
            }
            Err(_) => cold.reads.windows.lock().forget(key),
        }
        read
    }
}

/// Reads windows until the store is closed.
pub(in crate::store) fn serve_reads(shared: &Shared) -> io::Result<()> {
    let (cold, reads) = (shared.cold(), &shared.cold().reads);
    loop {
        let mut windows = reads.windows.lock();
        reads.queued.wait_while(&mut windows, |it| it.queued.is_empty() && !it.closing);
        let Some(key @ (name, start)) = windows.queued.pop_front() else { return Ok(()) };
        drop(windows);
        let result = cold.get(name, name.window(start, WINDOW));
        match &result {
            Ok(_) => {}
            Err(BucketError::Lost(_)) => drop(cold.orders.lock().suspects.insert(name.id)),
            Err(error @ BucketError::Unavailable(_)) => {
                thread::sleep(RETRY);
                // Otherwise each of them would take its own timeout.
                reads.windows.lock().fail_queued(error);
            }
        }
        finish(shared, key, &result)?;
        reads.ended.notify_one();
    }
}

/// Gives the result of a GET to those who wait for it.
fn finish(shared: &Shared, key: WindowKey, result: &Result<Bytes, BucketError>) -> io::Result<()> {
    let (cold, reads) = (shared.cold(), &shared.cold().reads);
    let mut windows = reads.windows.lock();
    let window = windows.window(key);
    window.bytes.get_or_init(|| result.clone());
    let requested = mem::take(&mut window.requested);
    if result.is_ok() {
        windows.cached.push_back(key);
    } else {
        windows.all.remove(&key);
    }
    if windows.cached.len() > reads.cached_max {
        let oldest = windows.cached[0];
        windows.forget(oldest);
    }
    drop(windows);
    let mut arrived = Vec::new();
    for block in &requested {
        match cold.cut(key, result, block) {
            Ok(bytes) => arrived.push((block.digest, bytes)),
            Err(error)
                if !is_unavailable(&error) && shared.entry_at(key.0.id, block)?.is_some() =>
            {
                shared.mark_damaged(block.digest, &error.to_string());
            }
            Err(_) => {}
        }
    }
    let windows = &mut *reads.windows.lock();
    arrived.into_iter().for_each(|(digest, bytes)| windows.keep(digest, bytes));
    windows.keep_only(KEPT_MAX);
    requested.iter().for_each(|block| windows.end(block.digest));
    mem::take(&mut windows.refused).into_iter().for_each(|digest| windows.end(digest));
    Ok(())
}

impl StoreBlocks {
    /// Waits until the read of a block that [is coming](bftfs_state::Source::is_coming) has ended,
    /// well or not. Loses nothing if it is cancelled.
    pub(crate) async fn arrival(&self) -> Digest {
        let Some(cold) = &self.0.cold else { return std::future::pending().await };
        loop {
            if let Some(digest) = self.try_arrival() {
                return digest;
            }
            cold.reads.ended.notified().await;
        }
    }

    pub(crate) fn try_arrival(&self) -> Option<Digest> {
        let mut windows = self.0.cold.as_ref()?.reads.windows.lock();
        let digest = windows.ended.pop_front()?;
        windows.coming.remove(&digest);
        Some(digest)
    }

    /// The agreement has handled an input. Of the blocks that it has missed, those of a waiting
    /// batch are read next.
    pub(crate) fn hurry_missed(&self, is_of_batch: impl Fn(&Digest) -> bool) {
        let Some(cold) = &self.0.cold else { return };
        let mut windows = cold.reads.windows.lock();
        let mut missed = mem::take(&mut windows.missed);
        missed.retain(|(_, block)| is_of_batch(&block.digest));
        if !missed.is_empty() {
            missed.into_iter().rev().for_each(|(key, block)| windows.hurry(key, block));
            cold.reads.queued.notify_all();
        }
    }

    /// No batch needs the blocks that have arrived so far.
    pub(crate) fn release_arrived(&self) {
        self.0.cold.iter().for_each(|cold| cold.reads.windows.lock().release());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_blocks_displace_none_of_a_waiting_batch() {
        let (mut windows, digest) =
            (ColdWindows::default(), |n: usize| Digest::of(&n.to_le_bytes()));
        windows.hurry(WindowKey::default(), BlockPlace { digest: digest(0), at: 0, len: 0 });
        for n in 0..2 * KEPT_MAX {
            windows.keep(digest(n), Bytes::new());
            windows.keep_only(KEPT_MAX);
        }
        assert!(windows.kept.len() == KEPT_MAX && windows.kept.contains_key(&digest(0)));
        windows.release();
        assert!(windows.kept.len() == KEPT && !windows.kept.contains_key(&digest(0)));
    }
}

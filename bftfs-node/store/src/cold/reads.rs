//! Reading cold blocks. Tasks of their own get a short window around a block. If reads are
//! sequential, they get whole windows, also ahead. The agreement's thread never waits (C6).
//!
//! The blocks that a batch waits for go before all others, and stay until it is executed.

use std::cell::Cell;
use std::collections::{HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::{io, mem};

use bftfs_state::{Block, Digest};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::bucket::{BucketError, UNAVAILABLE};
use crate::layout::object::{ObjectName, SHORT_WINDOW, WINDOW};
use crate::layout::pack::BlockPlace;
use crate::layout::window::PackWindow;
use crate::runtime::Alarm;

/// The name of the tasks that get windows.
pub(crate) const READER: &str = "cold-read";
/// Number of GETs at a time.
pub(crate) const READERS: usize = 16;
/// The least number of windows that are cached.
const WINDOWS_MIN: usize = 16;
/// Maximum number of windows that wait for a reader, and that with those of batches.
const QUEUED_MAX: usize = 256;
const QUEUED_WITH_BATCHES_MAX: usize = 2 * QUEUED_MAX;
/// Number of requested blocks that stay cached, and their number while a batch waits for more.
const ARRIVED: usize = 512;
const ARRIVED_MAX: usize = 1 << 15;

thread_local! {
    /// The size of the windows that reads of this thread have begun, with those read ahead.
    static ASKED_BYTES: Cell<u64> = const { Cell::new(0) };
}

/// A window of an object. The last one has fewer bytes than its size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct WindowKey {
    pub(crate) name: ObjectName,
    pub(crate) start: u64,
    size: u64,
}

impl WindowKey {
    /// The window of this size that has the byte `at`.
    pub(crate) fn around(name: ObjectName, at: u64, size: u64) -> Self {
        Self { name, start: name.window(at, size).start, size }
    }

    pub(crate) fn range(self) -> Range<u64> {
        self.name.window(self.start, self.size)
    }
}

/// What a read of a block in the bucket does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IfCold {
    Wait,
    /// It fails with [`io::ErrorKind::WouldBlock`], and the block's arrival is reported.
    Request,
}

impl IfCold {
    /// After how many windows in sequence it reads ahead, and how many. Most mounts read ahead
    /// themselves, and may ask another replica for the next piece.
    const fn read_ahead(self) -> (u64, u64) {
        match self {
            Self::Wait => (1, 6),
            Self::Request => (6, 1),
        }
    }
}

/// Where the bytes of a cold block are.
pub(super) enum Located {
    Block(Bytes),
    Window(WindowBytes),
}

type WindowBytes = Arc<OnceLock<Result<PackWindow, BucketError>>>;

#[derive(Debug, Default)]
struct ColdWindow {
    bytes: WindowBytes,
    /// The blocks in it that the agreement waits for.
    requested: Vec<BlockPlace>,
}

#[derive(Debug, Default)]
struct ColdWindows {
    all: HashMap<WindowKey, ColdWindow>,
    /// The windows that no reader has begun, and those that are complete; the oldest first.
    queued: VecDeque<WindowKey>,
    cached: VecDeque<WindowKey>,
    /// Requested blocks of whose end the agreement has not been told.
    coming: HashSet<Digest>,
    /// Requested blocks for which the queue had no room. They end with the next window.
    refused: Vec<Digest>,
    ended: VecDeque<Digest>,
    /// Requested blocks that have come. A batch may need more windows than are cached.
    arrived: HashMap<Digest, Bytes>,
    arrived_order: VecDeque<Digest>,
    /// The blocks that were missed during the agreement's present input.
    missed: Vec<(WindowKey, BlockPlace)>,
    /// The blocks that the waiting batch has missed.
    of_batch: HashSet<Digest>,
    /// The blocks of that batch which would have been dropped.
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

    /// Whether so many windows before this one are here or coming.
    fn follows(&self, key: WindowKey, windows: u64) -> bool {
        let is_known = |start| self.all.contains_key(&WindowKey { start, ..key });
        (1..=windows).all(|n| key.start.checked_sub(n * key.size).is_some_and(is_known))
    }

    fn forget(&mut self, key: WindowKey) {
        if let Some(at) = self.cached.iter().position(|cached| *cached == key) {
            self.cached.remove(at);
            self.all.remove(&key);
        }
    }

    fn keep(&mut self, digest: Digest, bytes: Bytes) {
        if self.arrived.insert(digest, bytes).is_none() {
            self.arrived_order.push_back(digest);
        }
    }

    /// Drops the oldest blocks, but none of the batch.
    fn keep_only(&mut self, blocks: usize) {
        while self.arrived.len() > blocks
            && let Some(digest) = self.arrived_order.pop_front()
        {
            if self.of_batch.contains(&digest) {
                self.spared.push(digest);
            } else {
                self.arrived.remove(&digest);
            }
        }
    }

    fn release(&mut self) {
        self.of_batch.clear();
        for digest in self.spared.drain(..) {
            self.arrived.remove(&digest);
        }
        self.keep_only(ARRIVED);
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
}

/// The windows and blocks that are cached or coming.
#[derive(Debug)]
pub(crate) struct ColdReads {
    windows: Mutex<ColdWindows>,
    cached_max: usize,
    /// Rings when a window waits for a reader.
    pub(crate) queued: Arc<Alarm>,
    /// Tells the driver that [`Self::take_ended`] has something.
    pub(crate) ended: Notify,
}

impl ColdReads {
    pub(super) fn new(cache_bytes: u64) -> Self {
        let cached_max = usize::try_from(cache_bytes / WINDOW).unwrap_or(0).max(WINDOWS_MIN);
        Self { windows: Mutex::default(), cached_max, queued: Arc::default(), ended: Notify::new() }
    }

    pub(crate) fn is_coming(&self, digest: &Digest) -> bool {
        self.windows.lock().coming.contains(digest)
    }

    /// Takes a block as if it had come from the bucket. False if a batch needs too many.
    pub(crate) fn keep(&self, block: &Block) -> bool {
        let mut windows = self.windows.lock();
        let has_room = windows.arrived.len() < ARRIVED_MAX;
        if has_room {
            windows.keep(block.digest, Bytes::copy_from_slice(&block.bytes));
        }
        has_room
    }

    pub(crate) fn close(&self) {
        let mut windows = self.windows.lock();
        windows.closing = true;
        for window in windows.all.values() {
            window
                .bytes
                .get_or_init(|| Err(BucketError::Unavailable("the store is closed".into())));
        }
    }

    /// The window in which the byte `at` is read.
    pub(super) fn window_for(&self, name: ObjectName, at: u64) -> WindowKey {
        let [short, whole] = [SHORT_WINDOW, WINDOW].map(|size| WindowKey::around(name, at, size));
        let windows = self.windows.lock();
        let is_sequence = windows.all.contains_key(&whole)
            || windows.follows(whole, 1)
            || windows.follows(short, 2);
        if is_sequence && !windows.all.contains_key(&short) { whole } else { short }
    }

    /// Has a window read, unless it is here or coming.
    fn start(&self, windows: &mut ColdWindows, key: WindowKey, if_cold: IfCold) -> WindowBytes {
        let bytes = windows.window(key).bytes.clone();
        let (after, ahead) = if_cold.read_ahead();
        if key.size == WINDOW && windows.follows(key, after) {
            for start in (1..=ahead).map(|n| key.start + n * WINDOW).filter(|at| *at < key.name.len)
            {
                if windows.queued.len() < READERS {
                    windows.window(WindowKey { start, ..key });
                }
            }
        }
        if !windows.queued.is_empty() {
            self.queued.ring();
        }
        bytes
    }

    /// The bytes that this thread has asked a bucket for.
    pub(crate) fn asked_bytes() -> u64 {
        ASKED_BYTES.get()
    }

    /// Begins to read a block. Nobody waits for one that `is_damaged`, but it is read again, in
    /// case the bucket has recovered.
    pub(super) fn locate(
        &self,
        key: WindowKey,
        block: &BlockPlace,
        if_cold: IfCold,
        is_damaged: bool,
    ) -> io::Result<Located> {
        let (mut windows, digest) = (self.windows.lock(), block.digest);
        if let Some(bytes) = windows.arrived.get(&digest) {
            return Ok(Located::Block(bytes.clone()));
        }
        if windows.closing {
            return Err(io::Error::new(UNAVAILABLE, "the store is closed"));
        }
        let has_room = windows.queued.len() < QUEUED_MAX || windows.all.contains_key(&key);
        let waits = if_cold == IfCold::Wait;
        let queued = windows.queued.len();
        let window = (has_room || waits).then(|| self.start(&mut windows, key, if_cold));
        ASKED_BYTES.set(ASKED_BYTES.get() + (windows.queued.len() - queued) as u64 * key.size);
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
        Ok(Located::Window(window))
    }

    /// A block was cut out of its window. If it was not intact, the next read gets the window anew.
    pub(super) fn note_read(&self, key: WindowKey, digest: Digest, bytes: Option<&Bytes>) {
        let mut windows = self.windows.lock();
        match bytes {
            Some(bytes) if windows.of_batch.contains(&digest) => {
                windows.keep(digest, bytes.clone());
            }
            Some(_) => {}
            None => windows.forget(key),
        }
    }

    pub(crate) fn next_window(&self) -> Option<WindowKey> {
        self.windows.lock().queued.pop_front()
    }

    pub(crate) fn fail_queued(&self, error: &BucketError) {
        let ColdWindows { queued, all, ended, .. } = &mut *self.windows.lock();
        for window in queued.drain(..).filter_map(|key| all.remove(&key)) {
            window.bytes.get_or_init(|| Err(error.clone()));
            ended.extend(window.requested.iter().map(|block| block.digest));
        }
    }

    /// Gives the result of a GET to the threads that wait for it. Returns the blocks in the window
    /// that the agreement has requested.
    pub(crate) fn complete(
        &self,
        key: WindowKey,
        result: &Result<PackWindow, BucketError>,
    ) -> Vec<BlockPlace> {
        let windows = &mut *self.windows.lock();
        let window = windows.all.get_mut(&key).expect("a window stays while it is read");
        window.bytes.get_or_init(|| result.clone());
        let requested = mem::take(&mut window.requested);
        if result.is_ok() {
            windows.cached.push_back(key);
        } else {
            windows.all.remove(&key);
        }
        if windows.cached.len() > self.cached_max {
            windows.forget(windows.cached[0]);
        }
        requested
    }

    /// Ends the reads of those blocks, with their bytes or without.
    pub(crate) fn deliver(&self, blocks: Vec<(Digest, Option<Bytes>)>) {
        let windows = &mut *self.windows.lock();
        for (digest, bytes) in blocks {
            bytes.into_iter().for_each(|bytes| windows.keep(digest, bytes));
            windows.end(digest);
        }
        windows.keep_only(ARRIVED_MAX);
        mem::take(&mut windows.refused).into_iter().for_each(|digest| windows.end(digest));
        self.ended.notify_one();
    }

    pub(crate) fn take_ended(&self) -> Option<Digest> {
        let mut windows = self.windows.lock();
        let digest = windows.ended.pop_front()?;
        windows.coming.remove(&digest);
        Some(digest)
    }

    /// Of the blocks that the last input has missed, those of a waiting batch are read next.
    pub(crate) fn hurry_missed(&self, is_of_batch: &dyn Fn(&Digest) -> bool) {
        let mut windows = self.windows.lock();
        let mut missed = mem::take(&mut windows.missed);
        missed.retain(|(_, block)| is_of_batch(&block.digest));
        if !missed.is_empty() {
            missed.into_iter().rev().for_each(|(key, block)| windows.hurry(key, block));
            self.queued.ring();
        }
    }

    /// No batch needs the blocks that have arrived so far.
    pub(crate) fn release_arrived(&self) {
        self.windows.lock().release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of blocks that the bucket is asked for when these are read.
    fn asked_for(blocks: impl IntoIterator<Item = u64>, if_cold: IfCold) -> u64 {
        let (reads, stride) = (ColdReads::new(0), SHORT_WINDOW / 2);
        for at in blocks.into_iter().map(|block| block * stride) {
            let key = reads.window_for(ObjectName::new(1, 64 * WINDOW, &[], false), at);
            drop(reads.locate(
                key,
                &BlockPlace { digest: Digest::ZERO, at, len: 0 },
                if_cold,
                false,
            ));
        }
        std::iter::from_fn(|| reads.next_window()).map(|key| key.size / stride).sum()
    }

    #[test]
    fn only_reads_in_sequence_take_whole_windows_and_read_ahead() {
        assert_eq!(asked_for([5, 6, 40, 70], IfCold::Request), 8);
        assert_eq!(asked_for(0..64, IfCold::Request), 4 + 64);
        assert_eq!(asked_for(0..256, IfCold::Request), 4 + 256 + 32);
        assert_eq!(asked_for(0..64, IfCold::Wait), 4 + 64 + 6 * 32);
    }

    #[test]
    fn other_blocks_displace_none_of_a_waiting_batch() {
        let (mut windows, digest) =
            (ColdWindows::default(), |n: usize| Digest::of(&n.to_le_bytes()));
        windows.hurry(WindowKey::default(), BlockPlace { digest: digest(0), at: 0, len: 0 });
        for n in 0..2 * ARRIVED_MAX {
            windows.keep(digest(n), Bytes::new());
            windows.keep_only(ARRIVED_MAX);
        }
        assert!(windows.arrived.len() == ARRIVED_MAX && windows.arrived.contains_key(&digest(0)));
        windows.release();
        assert!(windows.arrived.len() == ARRIVED && !windows.arrived.contains_key(&digest(0)));
    }
}

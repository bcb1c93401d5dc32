//! Contents that are fetched before a program asks for them.
//!
//! They are kept only in the client's cache. So all that is remembered here is which requests are
//! under way: a read of the same contents waits for them and then finds them cached, or asks again.
//!
//! As much may be under way as the link has brought in the last half second. That fills a long
//! link, and on a slow one other calls queue behind little. Below about 3 Mbit/s even the fewest
//! large pieces would take most of the time that a call has, so small ones are fetched.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bftfs_fs::{Ino, READ_BYTES_MAX};
use parking_lot::Mutex;

use super::timer::Action;

/// The pieces of a file that are fetched ahead on any link, and on the fastest.
pub(crate) const PIECES_MIN: usize = 2;
pub(crate) const PIECES_MAX: usize = 16;
/// The time in which the link should bring what is under way.
const HORIZON: Duration = Duration::from_millis(500);
/// The same for the fewest pieces of the largest size.
const LARGE_HORIZON: Duration = Duration::from_secs(8);

/// A range of a file: offset and length.
type Range = (Ino, u64, u32);

/// Requests under way, with the reads that wait for them.
#[derive(Default)]
pub(crate) struct Ahead {
    ranges: Mutex<HashMap<Range, Vec<Action>>>,
    /// When the last pieces of the largest size arrived.
    arrivals: Mutex<VecDeque<Instant>>,
    /// Whether the last piece was late.
    is_slow: AtomicBool,
}

impl Ahead {
    /// Whether the link can be expected to bring another piece in time.
    pub(crate) fn has_room(&self, now: Instant) -> bool {
        let carried = self.arrivals.lock().iter().filter(|at| now < **at + HORIZON).count();
        self.ranges.lock().len() < PIECES_MIN + carried
    }

    /// Whether the link is too slow for large pieces.
    pub(crate) fn is_slow(&self) -> bool {
        self.is_slow.load(Ordering::Relaxed)
    }

    /// The link has brought a piece of this size, which `took` so long.
    pub(crate) fn carried(&self, bytes: usize, took: Duration, now: Instant) {
        let is_large = bytes == READ_BYTES_MAX as usize;
        let is_late = took > if is_large { LARGE_HORIZON } else { HORIZON };
        self.is_slow.store(is_late, Ordering::Relaxed);
        let mut arrivals = self.arrivals.lock();
        arrivals.extend(is_large.then_some(now));
        if arrivals.len() > PIECES_MAX {
            arrivals.pop_front();
        }
    }

    /// Contents are about to be fetched. False if they already are.
    #[must_use]
    pub(crate) fn start(&self, range: Range) -> bool {
        let mut ranges = self.ranges.lock();
        let is_new = !ranges.contains_key(&range);
        ranges.entry(range).or_default();
        is_new
    }

    /// They have arrived, or will not.
    pub(crate) fn end(&self, range: Range) {
        let waiting = self.ranges.lock().remove(&range);
        waiting.into_iter().flatten().for_each(|read| read());
    }

    /// Calls `read` at once, or when these contents have arrived.
    pub(crate) fn after(&self, range: Range, read: Action) {
        let mut ranges = self.ranges.lock();
        if let Some(waiting) = ranges.get_mut(&range) {
            waiting.push(read);
            return;
        }
        drop(ranges);
        read();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU32;

    #[test]
    fn as_much_may_be_under_way_as_the_link_has_brought_lately() {
        let room_at = |pause: Duration| {
            let (ahead, start) = (Ahead::default(), Instant::now());
            (0..40).for_each(|k| ahead.carried(READ_BYTES_MAX as usize, pause, start + pause * k));
            let starts =
                |k: &u64| ahead.has_room(start + pause * 40) && ahead.start((Ino(7), *k, 1));
            (0..100).take_while(starts).count()
        };
        assert_eq!([1, 100, 1000].map(Duration::from_millis).map(room_at), [18, 6, 2]);
    }

    #[test]
    fn a_link_is_slow_while_its_pieces_are_late() {
        let ahead = Ahead::default();
        let is_slow_after = |(bytes, millis)| {
            ahead.carried(bytes, Duration::from_millis(millis), Instant::now());
            ahead.is_slow()
        };
        let pieces = [(64 << 10, 600), (64 << 10, 400), (1 << 20, 7000), (1 << 20, 9000)];
        assert_eq!(pieces.map(is_slow_after), [true, false, false, true]);
    }

    #[test]
    fn a_read_waits_only_for_the_same_contents() {
        let (ahead, reads) = (Ahead::default(), Arc::new(AtomicU32::new(0)));
        let read = || -> Action {
            let reads = Arc::clone(&reads);
            Box::new(move || {
                reads.fetch_add(1, Ordering::SeqCst);
            })
        };
        let range = (Ino(7), 0, 10);
        assert!(ahead.start(range) && !ahead.start(range));
        ahead.after(range, read());
        ahead.after((Ino(7), 10, 10), read());
        assert_eq!(reads.load(Ordering::SeqCst), 1);
        ahead.end(range);
        ahead.after(range, read());
        assert_eq!(reads.load(Ordering::SeqCst), 3);
    }
}

//! Contents that are fetched before a program asks for them.
//!
//! They are kept only in the client's cache. So all that is remembered here is which requests are
//! under way: a read of the same contents waits for them and then finds them cached, or asks again.

use std::collections::HashMap;

use bftfs_fs::Ino;
use parking_lot::Mutex;

use super::timer::Action;

/// A range of a file: offset and length.
type Range = (Ino, u64, u32);

/// Requests under way, with the reads that wait for them.
#[derive(Default)]
pub(crate) struct Ahead {
    ranges: Mutex<HashMap<Range, Vec<Action>>>,
}

impl Ahead {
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
    use std::sync::atomic::{AtomicU32, Ordering};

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

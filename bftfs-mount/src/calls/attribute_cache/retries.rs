//! The calls that the kernel repeats after ESTALE. It does so once, so they are not refused again.
//!
//! No request says that it is a repetition, and one may end in the kernel. So a later call of the
//! thread can be taken for it. That does no harm, because the name of a file that a repetition
//! finds is not kept meanwhile: the later call has looked it up, too.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bftfs_fs::{FileType, Ino};

/// The most threads, and the most files, that are remembered.
const RETRIES_MAX: usize = 1024;
/// How long after ESTALE or a lookup a request can count as a repetition.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// How often one repetition finds a regular file. The kernel asks again if it had another one.
const FINDS_MAX: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct Retries {
    /// The expected repetitions, by thread. Threads of other PID namespaces share the number 0.
    threads: HashMap<u32, Retry>,
    /// The files on which calls are repeated, and until when.
    files: HashMap<Ino, Instant>,
}

#[derive(Debug)]
struct Retry {
    /// The file that was refused, or the regular file that was found since.
    ino: Option<Ino>,
    until: Instant,
    finds: u32,
}

impl Retries {
    /// A request gets ESTALE. The repetition may come to `ino` without a lookup.
    pub(super) fn refused(&mut self, thread: u32, ino: Option<Ino>, now: Instant) {
        let former = self.threads.remove(&thread).and_then(|retry| retry.ino);
        // Many stay behind, as those of stat(2).
        if self.threads.len() >= RETRIES_MAX {
            drop_oldest(&mut self.threads, |retry| retry.until);
        }
        let until = now + RETRY_TIMEOUT;
        self.threads.insert(thread, Retry { ino: ino.or(former), until, finds: 0 });
        ino.into_iter().for_each(|ino| self.expect(ino, now));
    }

    /// A call is about to be repeated on this file.
    pub(super) fn expect(&mut self, ino: Ino, now: Instant) {
        self.files.insert(ino, now + RETRY_TIMEOUT);
        if self.files.len() > RETRIES_MAX {
            drop_oldest(&mut self.files, |until| *until);
        }
    }

    /// Whether a repetition is expected on the file. Meanwhile its names get no lifetime.
    pub(super) fn is_expected(&self, ino: Ino, now: Instant) -> bool {
        self.files.get(&ino).is_some_and(|until| now < *until)
    }

    /// A thread has found a file, perhaps to repeat a call.
    pub(super) fn found(
        &mut self,
        thread: u32,
        (ino, kind): (Ino, FileType),
        asked: Instant,
        now: Instant,
    ) {
        let is_alive = |retry: &&mut Retry| asked < retry.until && retry.finds < FINDS_MAX;
        let Some(retry) = self.threads.get_mut(&thread).filter(is_alive) else { return };
        retry.until = now + RETRY_TIMEOUT;
        if kind == FileType::Regular {
            (retry.ino, retry.finds) = (Some(ino), retry.finds + 1);
            self.expect(ino, now);
        }
    }

    /// A thread's lookup has failed: its path no longer leads to the refused file, but another kept
    /// name may. After a find, the failed lookup is that of a link's new name.
    pub(super) fn missed(&mut self, thread: u32) {
        if let Some(retry) = self.threads.get_mut(&thread)
            && thread != 0
            && retry.finds == 0
        {
            retry.ino = None;
        }
    }

    pub(super) fn is_about(&self, thread: u32, ino: Ino) -> bool {
        self.threads.get(&thread).is_some_and(|retry| retry.ino == Some(ino))
    }

    /// A call on a file begins. True if it is taken for a repetition.
    pub(super) fn take(&mut self, thread: u32, ino: Ino, now: Instant) -> bool {
        self.threads
            .remove(&thread)
            .is_some_and(|retry| retry.ino == Some(ino) && now < retry.until)
            && self.is_expected(ino, now)
    }
}

fn drop_oldest<K, V>(map: &mut HashMap<K, V>, until: impl Fn(&V) -> Instant) {
    let oldest = map.values().map(&until).min();
    map.retain(|_, value| Some(until(value)) > oldest);
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Ino = Ino(100);

    #[test]
    fn a_file_stays_expected_when_one_of_two_threads_without_a_number_has_come() {
        let (mut retries, now) = (Retries::default(), Instant::now());
        retries.refused(0, None, now);
        retries.found(0, (FILE, FileType::Regular), now, now);
        assert_eq!([(); 2].map(|()| retries.take(0, FILE, now)), [true, false]);
        assert!(retries.is_expected(FILE, now));
        assert!(!retries.is_expected(FILE, now + RETRY_TIMEOUT));
    }

    #[test]
    fn the_refusal_of_another_thread_does_not_revive_an_old_repetition() {
        let (mut retries, then) = (Retries::default(), Instant::now());
        let now = then + 2 * RETRY_TIMEOUT;
        retries.refused(7, Some(FILE), then);
        retries.refused(8, Some(FILE), now);
        assert_eq!([7, 8].map(|thread| retries.take(thread, FILE, now)), [false, true]);
    }

    #[test]
    fn a_repetition_outlasts_a_slow_lookup_but_not_a_scan() {
        let (mut retries, asked) = (Retries::default(), Instant::now());
        let now = asked + 2 * RETRY_TIMEOUT;
        retries.refused(7, Some(FILE), asked);
        retries.found(7, (Ino(1), FileType::Directory), asked, now);
        (2..50).for_each(|ino| retries.found(7, (Ino(ino), FileType::Regular), now, now));
        let expected = (1..50).filter(|ino| retries.is_expected(Ino(*ino), now));
        assert!(expected.eq(2..2 + u64::from(FINDS_MAX)));
    }

    #[test]
    fn repetitions_that_never_come_are_bounded() {
        let (mut retries, start) = (Retries::default(), Instant::now());
        for thread in (1..).take(RETRIES_MAX + 10) {
            let now = start + Duration::from_micros(1) * thread;
            retries.refused(thread, Some(Ino(thread.into())), now);
        }
        assert_eq!([retries.threads.len(), retries.files.len()], [RETRIES_MAX; 2]);
    }
}

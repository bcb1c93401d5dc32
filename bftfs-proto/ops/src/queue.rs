//! Lines on their way to a reader that may stand still: a pipe, a disk, syslog, a service manager.
//!
//! Only the queue's own thread waits for the reader. A full queue drops its oldest lines, because
//! the last ones say why a process has ended.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use tracing::Level;

/// The text that may wait in one queue: about 10,000 lines.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// A reader that takes so long for one line counts as stalled, and no flush waits for it.
const STALL: Duration = Duration::from_secs(2);
/// How long a flush waits for a reader that is only slow.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// A text and how grave it is.
#[derive(Debug)]
pub(crate) struct Line {
    pub(crate) level: Level,
    pub(crate) text: Vec<u8>,
}

/// The way to the thread.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    state: Mutex<State>,
    filled: Condvar,
    emptied: Condvar,
}

#[derive(Debug, Default)]
struct State {
    lines: VecDeque<Line>,
    bytes: usize,
    /// The lines that were dropped since the start, or that could not be written.
    dropped: u64,
    /// When the write began that is under way.
    writing_since: Option<Instant>,
}

impl Queue {
    /// Starts a thread that lasts as long as the process. It calls `write` with each line, and with
    /// the number of all lines that were dropped before it.
    pub(crate) fn start(
        name: &str,
        mut write: impl FnMut(&Line, u64) -> io::Result<()> + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let shared = Arc::clone(&queue);
        thread::Builder::new().name(name.into()).spawn(move || {
            loop {
                let (line, dropped) = shared.next();
                shared.done(write(&line, dropped).is_ok());
            }
        })?;
        Ok(queue)
    }

    /// Adds a line, and returns at once.
    pub(crate) fn push(&self, line: Line) {
        let mut state = self.state();
        while state.bytes + line.text.len() > QUEUE_BYTES_MAX && state.pop().is_some() {
            state.dropped += 1;
        }
        state.bytes += line.text.len();
        state.lines.push_back(line);
        self.filled.notify_one();
    }

    pub(crate) fn dropped(&self) -> u64 {
        self.state().dropped
    }

    /// Waits until all lines are written, unless the reader is stalled or too slow.
    pub(crate) fn flush(&self) {
        let (end, mut state) = (Instant::now() + FLUSH_TIMEOUT, self.state());
        while !state.lines.is_empty() || state.writing_since.is_some() {
            let now = Instant::now();
            let until = end.min(state.writing_since.unwrap_or(now) + STALL);
            if until <= now {
                return;
            }
            let waited = self.emptied.wait_timeout(state, until - now);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn next(&self) -> (Line, u64) {
        let mut state = self.state();
        loop {
            if let Some(line) = state.pop() {
                state.writing_since = Some(Instant::now());
                return (line, state.dropped);
            }
            state = self.filled.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn done(&self, is_written: bool) {
        let mut state = self.state();
        state.writing_since = None;
        state.dropped += u64::from(!is_written);
        if state.lines.is_empty() {
            self.emptied.notify_all();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn pop(&mut self) -> Option<Line> {
        self.lines.pop_front().inspect(|line| self.bytes -= line.text.len())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_stalled_reader_holds_up_nobody_and_later_gets_the_newest_lines() {
        let ((tell, written), (resume, stall)) = (mpsc::channel(), mpsc::channel::<()>());
        let write = move |line: &Line, dropped| {
            tell.send((line.text[0], dropped)).unwrap();
            let _resumed = stall.recv();
            if line.text[0] == 8 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        };
        let queue = Queue::start("test", write).unwrap();
        let line = |n| Line { level: Level::INFO, text: vec![n; QUEUE_BYTES_MAX / 4] };
        queue.push(line(0));
        assert_eq!(written.recv(), Ok((0, 0)));
        (1..=10).for_each(|n| queue.push(line(n)));
        queue.flush();
        assert_eq!(queue.dropped(), 6);
        drop(resume);
        assert_eq!(Vec::from_iter(written.iter().take(4)), [(7, 6), (8, 6), (9, 7), (10, 7)]);
    }
}

//! The last events of a run, for debugging.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt::{self, Debug, Write};

/// Number of events that are kept, unless a run asks for more.
const LAST_EVENTS: usize = 20;
/// Maximum length of one event's text, in characters.
const EVENT_TEXT_BYTES: usize = 220;

/// The last events and their times.
#[derive(Debug)]
pub struct Trace<E> {
    events: VecDeque<(u64, E)>,
    kept: usize,
}

impl<E> Trace<E> {
    pub(crate) fn keeping(events: Option<usize>) -> Self {
        Self { events: VecDeque::new(), kept: events.unwrap_or(LAST_EVENTS) }
    }

    /// Adds an event at `at`, in nanoseconds.
    pub fn note(&mut self, at: u64, event: E) {
        self.events.push_back((at, event));
        if self.events.len() > self.kept {
            self.events.pop_front();
        }
    }

    /// Returns the events as lines of text.
    pub fn lines(&self, text: impl Fn(&E) -> String) -> Vec<String> {
        let line = |(at, event): &(u64, E)| {
            let mut text = text(event);
            if let Some((end, _)) = text.char_indices().nth(EVENT_TEXT_BYTES) {
                text.truncate(end);
                text.push('…');
            }
            format!("{:>12.6} s  {text}", *at as f64 / 1e9)
        };
        self.events.iter().map(line).collect()
    }
}

/// Formats no more than a line shows: a write may have a mebibyte.
pub(crate) fn brief(text: fmt::Arguments<'_>) -> String {
    struct Line(String);
    impl Write for Line {
        fn write_str(&mut self, part: &str) -> fmt::Result {
            self.0.push_str(part);
            if self.0.len() > EVENT_TEXT_BYTES { Err(fmt::Error) } else { Ok(()) }
        }
    }
    let mut line = Line(String::new());
    let _is_cut = line.write_fmt(text);
    line.0
}

thread_local! {
    static LAST_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Stores panic messages for [`caught`] instead of printing them, so that a run that panics is
/// reported like any other failure.
pub fn note_panics() {
    std::panic::set_hook(Box::new(|panic| {
        LAST_PANIC.with_borrow_mut(|last| *last = Some(panic.to_string()));
    }));
}

/// Returns the message of the panic that was just caught.
#[must_use]
pub fn caught(panic: &dyn Debug) -> String {
    LAST_PANIC.take().unwrap_or_else(|| format!("{panic:?}"))
}

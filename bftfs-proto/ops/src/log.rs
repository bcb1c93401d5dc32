//! The log of a process that serves requests. No thread that logs waits for the log's reader: lines
//! go through a bounded queue, and those that do not fit are counted.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::{panic, thread};

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use crate::queue::{Line, Queue};
use crate::service;

/// All logs of this process.
static LOGS: Mutex<Vec<QueuedLog>> = Mutex::new(Vec::new());
/// The one for standard error.
static STDERR: OnceLock<QueuedLog> = OnceLock::new();

/// A place to which lines go. Each write is one line, and returns at once.
#[derive(Clone, Debug)]
pub struct QueuedLog {
    queue: Arc<Queue>,
    level: Level,
}

impl QueuedLog {
    /// Starts the thread that calls `write` for each line. That may block or fail.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(
        mut write: impl FnMut(Level, &[u8]) -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let mut told = 0;
        let queue = Queue::start("log", move |line, dropped| {
            if dropped > told {
                let count = dropped - told;
                let gap = format!("{count} lines were dropped here: the log did not take them\n");
                write(Level::WARN, gap.as_bytes())?;
                told = dropped;
            }
            write(line.level, &line.text)
        })?;
        let log = Self { queue, level: Level::INFO };
        LOGS.lock().unwrap_or_else(PoisonError::into_inner).push(log.clone());
        Ok(log)
    }

    /// The same for standard error. From now on, only this and [`complain`] may write there.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn stderr() -> io::Result<Self> {
        let log = Self::start(|_, line| io::stderr().write_all(line))?;
        Ok(STDERR.get_or_init(|| log).clone())
    }

    fn push(&self, level: Level, text: &[u8]) {
        self.queue.push(Line { level, text: text.to_vec() });
    }
}

impl Write for QueuedLog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(self.level, line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for QueuedLog {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self { level: *event.level(), ..self.clone() }
    }
}

fn logs() -> Vec<QueuedLog> {
    LOGS.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// The lines that were dropped since the start, because a log was stalled or could not be written.
#[must_use]
pub fn dropped_lines() -> u64 {
    logs().iter().map(|log| log.queue.dropped()).sum()
}

/// Waits until the logs and the service manager have everything, but not for one that is stalled.
/// Call it before the process ends.
pub fn flush() {
    logs().iter().for_each(|log| log.queue.flush());
    service::flush();
}

/// Prints on standard error why the program fails, after all that was logged.
pub fn complain(text: &str) {
    let line = format!("{text}\n");
    match STDERR.get() {
        Some(log) => log.push(Level::ERROR, line.as_bytes()),
        // If it cannot be printed, the exit status is enough.
        None => drop(io::stderr().write_all(line.as_bytes())),
    }
    flush();
}

/// Reports panics in all logs from now on. The usual report would wait for standard error.
pub fn report_panics() {
    panic::set_hook(Box::new(|info| {
        let (thread, trace) = (thread::current(), Backtrace::capture());
        let mut text = format!("thread '{}' {info}\n", thread.name().unwrap_or("<unnamed>"));
        if trace.status() == BacktraceStatus::Captured {
            text += &format!("stack backtrace:\n{trace}");
        }
        logs().iter().for_each(|log| log.push(Level::ERROR, text.as_bytes()));
        flush();
    }));
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    /// Makes this test the process that panics.
    const CHILD: &str = "BFTFS_TEST_PANICS";

    #[test]
    fn a_panic_follows_the_last_lines_and_waits_for_no_stalled_log() {
        if let Ok(count) = std::env::var(CHILD) {
            let mut log = QueuedLog::stderr().unwrap();
            report_panics();
            for n in 1..=count.parse().unwrap() {
                log.write_all(format!("line {n}\n").as_bytes()).unwrap();
            }
            panic::catch_unwind(|| panic!("on purpose")).unwrap_err();
            std::process::exit(7);
        }
        let child = |count: &str| {
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.args(["a_panic_follows", "--nocapture"]).env(CHILD, count);
            child.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap()
        };
        let said = String::from_utf8(child("100").wait_with_output().unwrap().stderr).unwrap();
        assert!(said.contains("line 100\nthread '") && said.contains("on purpose"), "{said}");
        // More than its pipe holds, which nobody reads.
        assert_eq!(child("200000").wait().unwrap().code(), Some(7));
    }
}

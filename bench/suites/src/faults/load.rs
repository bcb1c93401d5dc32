//! Threads that create, write, read and remove files, and the time of each call.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bftfs_dev::harness::wait::Wait;
use parking_lot::Mutex;

/// Number of threads of a load.
pub(super) const WORKERS: usize = 4;
/// Size of each read and write.
const BYTES: usize = 4096;

/// A call that succeeded.
#[derive(Clone, Copy, Debug)]
pub(super) struct Done {
    pub(super) begin: Instant,
    pub(super) end: Instant,
}

#[derive(Debug, Default)]
struct CallLog {
    done: Vec<Done>,
    failures: Vec<String>,
}

/// A running load on a directory; dropping it stops it.
#[derive(Debug)]
pub(super) struct Load {
    stop: Arc<AtomicBool>,
    log: Arc<Mutex<CallLog>>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts a load below `dir`, which must have no files of an earlier one.
    pub(super) fn start(dir: &Path) -> Result<Self> {
        Self::paced(dir, Duration::ZERO)
    }

    /// Starts a load whose threads pause for `rest` between two files.
    pub(super) fn paced(dir: &Path, rest: Duration) -> Result<Self> {
        let mut load = Self {
            stop: Arc::default(),
            log: Arc::default(),
            threads: Vec::with_capacity(WORKERS),
        };
        for number in 0..WORKERS {
            let dir = dir.join(format!("worker-{number}"));
            fs::create_dir(&dir)?;
            let (stop, log) = (Arc::clone(&load.stop), Arc::clone(&load.log));
            load.threads.push(thread::spawn(move || {
                let worker = Worker { dir, log };
                while !stop.load(Ordering::Relaxed) {
                    worker.round();
                    if !rest.is_zero() {
                        thread::sleep(rest);
                    }
                }
            }));
        }
        Ok(load)
    }

    /// Waits for a successful call that started at `moment` or later. Returns the time from
    /// `moment` to its end.
    pub(super) fn resumed(&self, moment: Instant) -> Result<Duration> {
        Wait::SHORT.find("no call succeeds", || Ok(resumed(&self.log.lock().done, moment)))
    }

    /// Stops the load and returns the successful calls in order.
    ///
    /// # Errors
    /// If a call failed.
    pub(super) fn stop(mut self) -> Result<Vec<Done>> {
        self.end();
        let mut log = self.log.lock();
        let failures = std::mem::take(&mut log.failures);
        ensure!(failures.is_empty(), "{} calls failed, first {}", failures.len(), failures[0]);
        Ok(std::mem::take(&mut log.done))
    }

    fn end(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // The thread has already printed its panic message.
            let _ = thread.join();
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.end();
    }
}

#[derive(Debug)]
struct Worker {
    dir: PathBuf,
    log: Arc<Mutex<CallLog>>,
}

impl Worker {
    fn round(&self) {
        let path = self.dir.join("file");
        let create =
            || File::options().create(true).truncate(true).read(true).write(true).open(&path);
        let Some(file) = self.call("create", create) else { return };
        self.call("write", || file.write_all_at(&[7; BYTES], 0));
        self.call("read", || file.read_exact_at(&mut [0; BYTES], 0));
        self.call("unlink", || fs::remove_file(&path));
    }

    fn call<T>(&self, what: &str, call: impl FnOnce() -> io::Result<T>) -> Option<T> {
        let begin = Instant::now();
        let result = call();
        let mut log = self.log.lock();
        // Taken under the lock, so that the entries are in order.
        let end = Instant::now();
        match &result {
            Ok(_) => log.done.push(Done { begin, end }),
            Err(error) => log.failures.push(format!("{what}: {error}")),
        }
        result.ok()
    }
}

/// Returns the time from `moment` to the end of the first call that started after it.
pub(super) fn resumed(done: &[Done], moment: Instant) -> Option<Duration> {
    let after = done.iter().rev().take_while(|call| call.end >= moment);
    let ends = after.filter(|call| call.begin >= moment).map(|call| call.end);
    ends.min().map(|end| end - moment)
}

/// Returns the longest time within a span without a completed call. `done` must be in order.
pub(super) fn longest_pause(done: &[Done], from: Instant, to: Instant) -> Duration {
    let ends = done.iter().map(|call| call.end).filter(|end| (from..=to).contains(end));
    let (longest, last) = ends
        .chain([to])
        .fold((Duration::ZERO, from), |(longest, last), end| (longest.max(end - last), end));
    longest.max(to - last)
}

/// Returns the completed calls per second within a span.
pub(super) fn rate(done: &[Done], from: Instant, to: Instant) -> f64 {
    let count = done.iter().filter(|call| (from..to).contains(&call.end)).count();
    count as f64 / (to - from).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds calls from the milliseconds at which they start and end.
    fn calls(start: Instant, spans: &[(u64, u64)]) -> Vec<Done> {
        let at = |ms| start + Duration::from_millis(ms);
        spans.iter().map(|&(begin, end)| Done { begin: at(begin), end: at(end) }).collect()
    }

    #[test]
    fn only_calls_that_start_after_a_fault_count_as_resumed() {
        let start = Instant::now();
        let moment = start + Duration::from_millis(10);
        let done = calls(start, &[(0, 5), (8, 11), (9, 300), (11, 320), (301, 310)]);
        assert_eq!(resumed(&done, moment), Some(Duration::from_millis(300)));
        assert_eq!(resumed(&done[..3], moment), None);
    }

    #[test]
    fn pauses_and_rates_refer_to_the_span() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let done = calls(start, &[(0, 100), (0, 200), (0, 700), (0, 900)]);
        assert_eq!(longest_pause(&done, at(0), at(1000)), Duration::from_millis(500));
        assert_eq!(longest_pause(&done, at(250), at(600)), Duration::from_millis(350));
        assert_eq!(rate(&done, at(0), at(500)), 4.0);
    }

    #[test]
    fn a_load_runs_until_it_is_stopped() {
        let dir = tempfile::tempdir().expect("a folder");
        let load = Load::start(dir.path()).expect("it starts");
        load.resumed(Instant::now()).expect("it works");
        assert!(!load.stop().expect("nothing failed").is_empty());
    }
}

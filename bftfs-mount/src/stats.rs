//! Counts the requests of the kernel and measures their latencies.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bftfs_ops::metrics::Durations;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use serde::Serialize;

macro_rules! kinds {
    ($($kind:ident $name:literal),* $(,)?) => {
        /// The requests of the kernel that are implemented (`FUSE_LOOKUP` and so on).
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[expect(missing_docs, reason = "the names are those of fuse(4)")]
        pub enum Kind { $($kind),* }

        const KINDS: &[(Kind, &str)] = &[$((Kind::$kind, $name)),*];
    };
}

kinds! {
    Lookup "lookup", Forget "forget", Getattr "getattr", Setattr "setattr", Readlink "readlink",
    Mknod "mknod", Mkdir "mkdir", Unlink "unlink", Rmdir "rmdir", Symlink "symlink",
    Rename "rename", Link "link", Open "open", Read "read", Write "write", Flush "flush",
    Release "release", Fsync "fsync", Opendir "opendir", Readdir "readdir",
    Readdirplus "readdirplus", Releasedir "releasedir", Fsyncdir "fsyncdir",
    Statfs "statfs", Access "access",
    Create "create", Lseek "lseek", Fallocate "fallocate", CopyFileRange "copy_file_range",
    Setxattr "setxattr", Getxattr "getxattr", Listxattr "listxattr", Removexattr "removexattr",
    Getlk "getlk", Setlk "setlk", Tmpfile "tmpfile",
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        KINDS[self as usize].1
    }
}

/// Requests of one kind.
#[derive(Debug)]
struct Meter {
    errors: u64,
    micros: Histogram<u64>,
    sum_micros: u64,
}

/// The requests of one kind, in numbers.
#[derive(Debug, Serialize)]
pub struct CallReport {
    /// How many there were.
    pub count: u64,
    /// How many of them failed.
    pub errors: u64,
    /// The median of their durations, in microseconds.
    pub p50_us: u64,
    /// The 99th percentile.
    pub p99_us: u64,
    /// The longest.
    pub max_us: u64,
    /// The distribution of their durations.
    #[serde(skip)]
    pub durations: Durations,
}

/// The counters of one mount.
#[derive(Debug)]
pub struct Stats {
    started: Instant,
    meters: Vec<Mutex<Meter>>,
}

/// Upper bounds of the latencies that metrics tell apart, in microseconds.
const BOUNDS_MICROS: [u32; 12] =
    [100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 100_000, 500_000, 2_500_000, 30_000_000];
const MICROS_MAX: u64 = 3_600_000_000;

impl Default for Stats {
    fn default() -> Self {
        let meter = || {
            let micros = Histogram::new_with_bounds(1, MICROS_MAX, 2).expect("constant bounds");
            Mutex::new(Meter { errors: 0, micros, sum_micros: 0 })
        };
        Self { started: Instant::now(), meters: KINDS.iter().map(|_| meter()).collect() }
    }
}

impl Stats {
    /// Counts a request that took from `start` until now.
    pub fn note(&self, kind: Kind, start: Instant, failed: bool) {
        self.record(kind, start.elapsed(), failed);
    }

    fn record(&self, kind: Kind, time: Duration, failed: bool) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let meter = &self.meters[kind as usize];
        let mut meter = meter.lock();
        meter.micros.saturating_record(micros);
        meter.errors += u64::from(failed);
        meter.sum_micros = meter.sum_micros.saturating_add(micros);
    }

    /// The number of requests of `kind` so far.
    #[must_use]
    pub fn count(&self, kind: Kind) -> u64 {
        let meter = &self.meters[kind as usize];
        meter.lock().micros.len()
    }

    /// Time since the start, in milliseconds.
    #[must_use]
    pub fn uptime_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Counts, errors and latencies by kind of request, without those that never came.
    #[must_use]
    pub fn report(&self) -> BTreeMap<&'static str, CallReport> {
        let report = |((_, name), meter): (&(Kind, &'static str), &Mutex<Meter>)| {
            let meter = meter.lock();
            (!meter.micros.is_empty()).then(|| (*name, meter.report()))
        };
        KINDS.iter().zip(&self.meters).filter_map(report).collect()
    }
}

impl Meter {
    fn report(&self) -> CallReport {
        let micros = &self.micros;
        CallReport {
            count: micros.len(),
            errors: self.errors,
            p50_us: micros.value_at_quantile(0.50),
            p99_us: micros.value_at_quantile(0.99),
            max_us: micros.max(),
            durations: self.durations(),
        }
    }

    fn durations(&self) -> Durations {
        let mut buckets = BOUNDS_MICROS.map(|bound| (f64::from(bound) / 1e6, 0));
        for step in self.micros.iter_recorded() {
            let fits = |bound: &u32| step.value_iterated_to() <= u64::from(*bound);
            if let Some(bucket) = BOUNDS_MICROS.iter().position(fits) {
                buckets[bucket].1 += step.count_at_value();
            }
        }
        let sum = Duration::from_micros(self.sum_micros).as_secs_f64();
        Durations { sum, count: self.micros.len(), buckets: buckets.to_vec() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_its_own_meter() {
        let stats = Stats::default();
        for (index, (kind, _)) in KINDS.iter().enumerate() {
            assert_eq!(*kind as usize, index);
            stats.note(*kind, Instant::now(), index == 0);
        }
        let report = stats.report();
        assert_eq!(report.len(), KINDS.len());
        assert_eq!((report["lookup"].errors, report["create"].errors), (1, 0));
        assert_eq!(report["create"].count, 1);
    }

    #[test]
    fn durations_are_sorted_into_buckets() {
        let stats = Stats::default();
        stats.record(Kind::Read, Duration::from_millis(300), false);
        stats.record(Kind::Read, Duration::from_secs(40), false);
        let durations = &stats.report()["read"].durations;
        let full: Vec<_> = durations.buckets.iter().filter(|(_, count)| *count > 0).collect();
        assert_eq!(full, [&(0.5, 1)], "the other is longer than all bounds");
        assert!(durations.count == 2 && durations.sum >= 40.3, "{durations:?}");
    }
}

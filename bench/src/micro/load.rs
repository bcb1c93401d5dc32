//! Runs a step repeatedly on several threads and measures it.

use std::sync::Barrier;
use std::thread;
use std::time::Instant;

use anyhow::{Context as _, Result, anyhow};
use hdrhistogram::Histogram;
use serde::Serialize;

use crate::interrupt;
use crate::micro::ops::Step;
use crate::stats::{Summary, median};
use crate::target::{Target, Usage};

/// The longest latency recorded, in nanoseconds; longer ones count as this.
const LATENCY_NS_MAX: u64 = 600_000_000_000;
/// Significant decimal digits of a latency.
const LATENCY_DIGITS: u8 = 3;

/// The measurement of one operation on one target with a given number in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Point {
    /// Median latency in µs.
    pub p50: f64,
    /// 99th percentile of the latency in µs.
    pub p99: f64,
    /// Operations per second, over all threads.
    pub rate: f64,
    /// CPU µs per operation, over all processes of the target.
    pub cpu: Option<f64>,
    /// Protocol messages per operation.
    pub messages: Option<f64>,
}

/// Medians over the rounds.
#[derive(Debug, Serialize)]
pub(crate) struct Cell {
    /// Median latency.
    pub p50_us: f64,
    /// 99th percentile of the latency.
    pub p99_us: f64,
    /// Spread of the rounds' median latencies.
    pub p50_us_spread: Summary,
    /// Throughput.
    pub ops_per_s: f64,
    /// Throughput in bytes, if the operation moves any.
    pub bytes_per_s: Option<f64>,
    /// CPU time per operation, over all servers and mounts; `None` if no process is known.
    pub cpu_us_per_op: Option<f64>,
    /// Protocol messages per operation; `None` if they are not counted.
    pub messages_per_op: Option<f64>,
}

impl Cell {
    /// Summarizes the rounds of an operation that moves `bytes`; `None` if there are none.
    pub(crate) fn new(points: &[Point], bytes: usize) -> Option<Self> {
        let middle = |value: fn(&Point) -> f64| median(&collect(points, |p| Some(value(p)))?);
        let ops_per_s = middle(|point| point.rate)?;
        Some(Self {
            p50_us: middle(|point| point.p50)?,
            p99_us: middle(|point| point.p99)?,
            p50_us_spread: Summary::of(&collect(points, |point| Some(point.p50))?)?,
            ops_per_s,
            bytes_per_s: (bytes > 0).then_some(ops_per_s * bytes as f64),
            cpu_us_per_op: collect(points, |point| point.cpu).and_then(|all| median(&all)),
            messages_per_op: collect(points, |point| point.messages).and_then(|all| median(&all)),
        })
    }
}

/// Collects a value of every round. Returns `None` if a round lacks it.
fn collect(points: &[Point], value: impl Fn(&Point) -> Option<f64>) -> Option<Vec<f64>> {
    points.iter().map(value).collect()
}

/// Runs each of the `workers` on its own thread for `steps` steps. All start at the same time.
///
/// # Errors
/// If a step fails or the user interrupts the run.
pub(crate) fn measure(target: &Target, workers: Vec<Step>, steps: usize) -> Result<Point> {
    let operations = (workers.len() * steps) as f64;
    let barrier = Barrier::new(workers.len());
    let meter = target.meter()?;
    let shares: Vec<Share> = thread::scope(|scope| {
        let threads: Vec<_> =
            workers.into_iter().map(|step| scope.spawn(|| work(step, steps, &barrier))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().map_err(|_| anyhow!("a worker panicked"))?)
            .collect::<Result<_>>()
    })?;
    let mut latencies = histogram()?;
    for share in &shares {
        latencies.add(&share.latencies).context("histograms are alike")?;
    }
    let start = shares.iter().map(|share| share.start).min();
    let end = shares.iter().map(|share| share.end).max();
    let (start, end) = start.zip(end).context("nothing was measured")?;
    let seconds = (end - start).as_secs_f64();
    let Usage { cpu, counters } = target.usage(&meter)?;
    Ok(Point {
        p50: latencies.value_at_quantile(0.5) as f64 / 1e3,
        p99: latencies.value_at_quantile(0.99) as f64 / 1e3,
        rate: operations / seconds,
        cpu: cpu.map(|time| time.as_secs_f64() * 1e6 / operations),
        messages: counters.map(|counters| counters.messages as f64 / operations),
    })
}

/// The measurements of one thread.
struct Share {
    latencies: Histogram<u64>,
    start: Instant,
    end: Instant,
}

fn work(mut step: Step, steps: usize, barrier: &Barrier) -> Result<Share> {
    let latencies = histogram();
    // Every thread must reach the barrier, even after an error: the others would wait forever.
    barrier.wait();
    let mut latencies = latencies?;
    let start = Instant::now();
    let mut end = start;
    for index in 0..steps {
        interrupt::check()?;
        let begin = Instant::now();
        step(index)?;
        end = Instant::now();
        let nanoseconds = (end - begin).as_nanos();
        latencies.saturating_record(u64::try_from(nanoseconds).unwrap_or(u64::MAX));
    }
    Ok(Share { latencies, start, end })
}

fn histogram() -> Result<Histogram<u64>> {
    Histogram::new_with_max(LATENCY_NS_MAX, LATENCY_DIGITS).context("the bounds are valid")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(p50: f64, cpu: Option<f64>) -> Point {
        Point { p50, p99: p50 * 2.0, rate: 1e6 / p50, cpu, messages: None }
    }

    #[test]
    fn a_cell_has_the_medians_of_the_rounds() {
        let rounds = [3.0, 1.0, 2.0].map(|p50| point(p50, Some(p50 * 10.0)));
        let cell = Cell::new(&rounds, 4096).expect("three rounds");
        assert_eq!((cell.p50_us, cell.p99_us), (2.0, 4.0));
        assert_eq!(cell.ops_per_s, 5e5);
        assert_eq!(cell.bytes_per_s, Some(5e5 * 4096.0));
        assert_eq!(cell.cpu_us_per_op, Some(20.0));
        assert_eq!(cell.messages_per_op, None);
        assert_eq!((cell.p50_us_spread.min, cell.p50_us_spread.max), (1.0, 3.0));
    }

    #[test]
    fn cpu_time_needs_a_value_in_every_round() {
        let cell = Cell::new(&[point(1.0, Some(1.0)), point(1.0, None)], 0).expect("two rounds");
        assert_eq!((cell.cpu_us_per_op, cell.bytes_per_s), (None, None));
        assert!(Cell::new(&[], 0).is_none());
    }
}

//! A logger beside a copy at each of four sites. A site has a replica, and one uplink for all.
//!
//! A site is a host of the testbed with a replica and a mount, which writes `--large-bytes` of
//! random bytes into a new directory, and syncs them. A fifth mount, at the site of replica 2,
//! appends and syncs a line, pauses for 0.2 s, and so on until the last copy ends. Each mount is a
//! client of its own, and nobody is faulty. All that leaves a site shares an uplink of `--rate`
//! with a queue of 40 ms. Traffic into a site or within it is not limited. Each round has new
//! clusters, and ends with a check of the files.
//!
//! - median, longest: the time of a line's write(2) and fsync(2)
//! - copies: the time until the last copy is durable
//! - view changes: the most views that a replica left in that time
//! - further copies: the bytes that all replicas queued for sending, for each byte of the copies;
//!   votes and replies count too

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::say;
use bftfs_dev::testbed::{REPLICA_HOSTS, Testbed};
use serde::Serialize;
use serde_json::{Value, json};

use super::Options;
use crate::deployment::{Deployment, Mount};
use crate::fill::CHUNK_BYTES;
use crate::sequential::Sequential;
use crate::table::Table;
use crate::{figure, interrupt, stats};

/// Not that of the first primary.
const LOGGER_SITE: u32 = 2;
const LINE: &str = "a line\n";
/// From the end of one line to the next.
const PAUSE: Duration = Duration::from_millis(200);
/// For how long packets can wait at an uplink.
const QUEUE: Duration = Duration::from_millis(40);
const QUANTITIES: [&str; 4] =
    ["median line, seconds", "longest line, seconds", "copies, seconds", "replicas send per byte"];

/// The result of one case in one round.
#[derive(Clone, Copy, Debug, Serialize)]
struct Turn {
    case: &'static str,
    round: usize,
    lines: usize,
    median_seconds: f64,
    longest_seconds: f64,
    /// Until the last copy is durable.
    copies_seconds: f64,
    view_changes: u64,
    /// The bytes that all replicas have sent, for each byte of the copies.
    further_copies: f64,
}

impl Turn {
    /// Its [`QUANTITIES`].
    fn quantities(&self) -> [f64; 4] {
        [self.median_seconds, self.longest_seconds, self.copies_seconds, self.further_copies]
    }

    fn cells(&self) -> [String; 7] {
        let time = |seconds| format!("{:.2?}", Duration::from_secs_f64(seconds));
        [
            self.round.to_string(),
            self.lines.to_string(),
            time(self.median_seconds),
            time(self.longest_seconds),
            time(self.copies_seconds),
            self.view_changes.to_string(),
            format!("{:.3}", self.further_copies),
        ]
    }
}

/// Measures these programs and those of `--old` below `dir`, and prints their tables.
pub(super) fn measure(options: &Options, dir: &Path) -> Result<Value> {
    let old = options.old.as_deref().map(|old| ("old", Some(old)));
    let cases = Vec::from_iter(old.into_iter().chain([("new", None)]));
    let names = Vec::from_iter(cases.iter().map(|(name, _)| (*name).to_owned()));
    let chunks = usize::try_from(options.large_bytes.0)?.div_ceil(CHUNK_BYTES).max(1);
    let mut turns = Vec::new();
    let runs = figure::interleave("sites", &names, options.rounds.into(), |round, case| {
        // A cluster would carry its view timeout into the next round.
        let (own, (name, programs)) = (tempfile::tempdir_in(dir)?, cases[case]);
        let testbed = options.testbed(own.path())?;
        let turn = turn(&testbed, &start(options, &testbed, programs)?, name, round + 1, chunks)?;
        turns.push(turn);
        Ok(vec![turn.quantities()])
    })?;
    let titles =
        ["round", "lines", "median", "longest", "copies", "view changes", "further copies"];
    let mut table = Table::new(&[""], titles);
    turns.iter().for_each(|turn| table.row(&[turn.case], turn.cells()));
    say(table);
    let (trip, rate) = (2 * options.delay, options.rate.get() as f64 / 1e6);
    let notes =
        format!("{chunks} MiB at each site; round trip {trip:?}, uplinks of {rate} Mbit/s.");
    let figures = old.map(|_| figure::ratios(&["sites"], &QUANTITIES, &names, [0, 1], &runs));
    match &figures {
        Some(figures) => figure::print(figures, &notes),
        None => say(notes),
    }
    Ok(json!({"turns": turns, "figures": figures.unwrap_or_default()}))
}

fn hosts() -> impl Iterator<Item = String> {
    (0..REPLICA_HOSTS).map(|site| format!("replica-{site}"))
}

/// Starts a cluster with the logger's mount, and then that of a copier at each site.
fn start(options: &Options, testbed: &Testbed, programs: Option<&Path>) -> Result<Deployment> {
    hosts().try_for_each(|host| testbed.make_uplink(&host, QUEUE))?;
    let copier = |site| format!("copier-{site}");
    let clients = (0..REPLICA_HOSTS).map(copier).chain(["logger".to_owned()]);
    let mut deployment = options.deploy(Some(testbed), clients, programs)?;
    deployment.mount(Mount { beside: Some(LOGGER_SITE), ..Mount::by("logger") })?;
    for site in 0..REPLICA_HOSTS {
        deployment.mount(Mount { beside: Some(site), ..Mount::by(&copier(site)) })?;
    }
    Ok(deployment)
}

fn turn(
    testbed: &Testbed,
    deployment: &Deployment,
    case: &'static str,
    round: usize,
    chunks: usize,
) -> Result<Turn> {
    let (logger, copiers) = (deployment.point(), &deployment.mounts()[1..]);
    let log = File::options().append(true).create_new(true).open(logger.join("log"))?;
    let mut files = Vec::new();
    for (site, mount) in copiers.iter().enumerate() {
        let dir = mount.point().join(site.to_string());
        fs::create_dir(&dir)?;
        files.push(Sequential::new(&dir, chunks));
    }
    let before = counts(deployment)?;
    let (waits, copies) = log_beside(log, &files)?;
    let (after, lines) = (counts(deployment)?, waits.len());

    // Everything is read on another mount than its writer's, at the full rate.
    hosts().try_for_each(|host| testbed.change_link(&host, |link| link.rate = None))?;
    let log = fs::read_to_string(copiers[0].point().join("log"))?;
    ensure!(log == LINE.repeat(lines), "the log does not have its {lines} lines");
    for (site, file) in files.iter().enumerate() {
        file.seen_in(&logger.join(site.to_string())).read(Duration::MAX)?;
    }
    let growth = |at: usize| after.iter().zip(&before).map(move |(a, b)| a[at] - b[at]);
    Ok(Turn {
        case,
        round,
        lines,
        median_seconds: stats::median(&waits).context("the logger has written nothing")?,
        longest_seconds: waits.into_iter().fold(0.0, f64::max),
        copies_seconds: copies.as_secs_f64(),
        view_changes: growth(0).max().unwrap_or(0),
        further_copies: growth(1).sum::<u64>() as f64 / (files.len() * chunks * CHUNK_BYTES) as f64,
    })
}

/// The views that each replica has left, and the bytes that it has sent.
fn counts(deployment: &Deployment) -> Result<Vec<[u64; 2]>> {
    let of = |id| {
        let counters = deployment.cluster.counters(id)?;
        let views = counters.other.get("view_changes").and_then(Value::as_u64);
        Ok([views.context("the replicas count no view changes")?, counters.bytes_sent])
    };
    (0..REPLICA_HOSTS).map(of).collect()
}

/// Writes all `files` at once, and meanwhile appends and syncs lines. Returns the seconds of each
/// line, and the time of the slowest file.
fn log_beside(mut log: File, files: &[Sequential]) -> Result<(Vec<f64>, Duration)> {
    let start = Instant::now();
    thread::scope(|scope| {
        let copy = |file: &Sequential| file.write().map(|_| start.elapsed());
        let copies = Vec::from_iter(files.iter().map(|file| scope.spawn(move || copy(file))));
        let mut waits = Vec::new();
        while copies.iter().any(|copy| !copy.is_finished()) {
            interrupt::check()?;
            let began = Instant::now();
            log.write_all(LINE.as_bytes()).and_then(|()| log.sync_all()).context("the logger")?;
            waits.push(began.elapsed().as_secs_f64());
            thread::sleep(PAUSE);
        }
        let mut slowest = Duration::ZERO;
        for copy in copies {
            slowest = slowest.max(copy.join().expect("it does not panic").context("a copy")?);
        }
        Ok((waits, slowest))
    })
}

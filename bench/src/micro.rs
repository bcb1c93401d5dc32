//! Latency, throughput and cost of single operations.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bftfs_dev::say;
use clap::Args;
use serde_json::json;

use crate::columns::{self, Chosen};
use crate::figure::turns;
use crate::progress::Progress;
use crate::report::Report;
use crate::table::Table;
use crate::target::Target;
use crate::{guarantees, interrupt};

mod direct;
mod large;
mod load;
mod ops;

use direct::{ClientOp, Direct};
use load::{Cell, Point};
use ops::{FileOp, Sizes};

/// Minimum number of steps per thread, so that the threads overlap.
const STEPS_MIN: usize = 5;

/// The ordinary requests that a session has in flight. It keeps its last slot for urgent ones.
const IN_FLIGHT_MAX: u16 = bftfs_proto::config::SESSION_SLOTS - 1;

/// Options of `bftfs-bench micro`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    chosen: Chosen,
    /// Operations in flight at once
    #[arg(
        long,
        value_name = "N,N",
        value_delimiter = ',',
        default_values_t = [1, 10, IN_FLIGHT_MAX],
        value_parser = clap::value_parser!(u16).range(1..=1024)
    )]
    in_flight: Vec<u16>,
    /// Operations per measurement, over all threads
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// Interleaved rounds over every target; medians are reported
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: u16,
    /// Begin no round that would end later than this; the first one is always complete
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    minutes: u16,
    /// Entries of the directory that is listed
    #[arg(long, default_value_t = 1000)]
    entries: u16,
    /// MiB of the sequential write and read
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u16).range(1..))]
    mebibytes: u16,
    /// Measure only these operations, by their names in the table
    #[arg(long, value_name = "NAME,NAME", value_delimiter = ',', value_parser = parse_operation)]
    only: Vec<Operation>,
    /// One small round as a functional test; its numbers are meaningless
    #[arg(long, conflicts_with_all = ["count", "rounds", "entries", "mebibytes"])]
    quick: bool,
    /// Compare only the sequential write and a read, with the programs of an earlier release
    /// in this directory, on new clusters with default mounts
    #[arg(long, value_name = "DIR")]
    #[arg(conflicts_with_all = ["targets", "columns", "replicas"])]
    #[arg(conflicts_with_all = ["only", "in_flight", "count", "entries", "minutes"])]
    old: Option<PathBuf>,
    #[command(flatten)]
    variant: large::Variant,
}

/// The operation that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    /// An operation sent directly to the replicas.
    Client(ClientOp),
    /// A file operation in a directory.
    File(FileOp),
}

impl Operation {
    fn all() -> impl Iterator<Item = Self> {
        ClientOp::ALL.into_iter().map(Self::Client).chain(FileOp::ALL.into_iter().map(Self::File))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Client(call) => call.name(),
            Self::File(op) => op.name(),
        }
    }

    /// Returns the bytes that it moves; 0 if none.
    fn bytes(self) -> usize {
        match self {
            Self::Client(_) => 0,
            Self::File(op) => op.bytes(),
        }
    }
}

/// By case and target; `None` where the target does not support the operation.
type Cells = [Vec<Option<Cell>>];
/// An operation, and how many are in flight.
type Case = (Operation, usize);

fn parse_operation(name: &str) -> Result<Operation, String> {
    Operation::all().find(|work| work.name() == name).ok_or_else(|| {
        let names: Vec<_> = Operation::all().map(Operation::name).collect();
        format!("expected one of {}", names.join(", "))
    })
}

/// The amount of work.
#[derive(Clone, Copy, Debug)]
struct Plan {
    count: usize,
    rounds: usize,
    time: Duration,
    sizes: Sizes,
}

impl Plan {
    fn new(options: &Options) -> Result<Self> {
        let time = Duration::from_secs(60 * u64::from(options.minutes));
        if options.quick {
            let sizes = Sizes { entries: 20, mebibytes: 2 };
            return Ok(Self { count: 20, rounds: 1, time, sizes });
        }
        Ok(Self {
            count: usize::try_from(options.count)?,
            rounds: options.rounds.into(),
            time,
            sizes: Sizes { entries: options.entries.into(), mebibytes: options.mebibytes.into() },
        })
    }
}

/// Runs the benchmark, prints its tables and writes its file.
///
/// # Errors
/// If a target cannot be set up or fails, or the file cannot be written.
pub(crate) fn run(options: &Options) -> Result<()> {
    let mut report = Report::new(&options.chosen.paths)?;
    let plan = Plan::new(options)?;
    if let Some(old) = &options.old {
        return large::run(old, plan.sizes.mebibytes, plan.rounds, options, report);
    }
    let setup = columns::set_up(&options.chosen)?;
    let (cases, order) = (cases(options), setup.order());
    let subjects = setup.targets.iter().map(Subject::new).collect::<Result<Vec<_>>>()?;
    let (cells, rounds) = measure_all(&subjects, &cases, plan)?;
    print_tables(&order, &cases, &cells);
    if !setup.guarantees.is_empty() {
        say(guarantees::table(&order, &setup.guarantees));
    }
    setup.missing.iter().for_each(|(name, why)| say(format_args!("not measured: {name}: {why}")));
    setup.settings.unlike(&order).into_iter().for_each(say);
    say(format_args!("{rounds} rounds of {} operations", plan.count));

    let fallbacks =
        subjects.iter().filter_map(|it| Some((it.name(), it.direct.as_ref()?.fallbacks())));
    report.set("fast_reads_ordered", BTreeMap::from_iter(fallbacks));
    report.set("count", plan.count);
    report.set("rounds", rounds);
    report.set("readdir_entries", plan.sizes.entries);
    report.set("sequential_mebibytes", plan.sizes.mebibytes);
    report.set("names", "relative to an open directory: a path adds a lookup per component");
    report.set("quick", options.quick);
    report.set("targets", &setup.notes);
    let mut targets = json!({});
    for ((work, in_flight), cells) in cases.iter().zip(&cells) {
        for (name, cell) in order.iter().zip(cells).filter(|(_, cell)| cell.is_some()) {
            targets[name][work.name()][in_flight.to_string()] = json!(cell);
        }
    }
    report.add("targets", targets);
    report.add("order", order);
    report.add("missing", &setup.missing);
    report.add("promises", &setup.guarantees);
    report.finish()
}

/// Prints latency, throughput and cost as three tables.
fn print_tables(order: &[String], cases: &[Case], cells: &Cells) {
    let print = |title, show: fn(&Cell) -> Option<String>| {
        let mut table = Table::new(&[title, "in flight"], order);
        for ((work, in_flight), cells) in cases.iter().zip(cells) {
            let shown = cells.iter().map(|cell| cell.as_ref().and_then(show));
            table.row(&[work.name(), &in_flight.to_string()], shown);
        }
        say(table);
    };
    print("median (99 %) µs", |it| Some(format!("{} ({})", short(it.p50_us), short(it.p99_us))));
    print("operations per second", |it| {
        let rate = it.bytes_per_s.map(|bytes| format!(" ({} MB/s)", short(bytes / 1e6)));
        Some(short(it.ops_per_s) + &rate.unwrap_or_default())
    });
    print("CPU µs (messages) per operation", |it| {
        let messages = it.messages_per_op.map(|messages| format!(" ({messages:.1})"));
        Some(short(it.cpu_us_per_op?) + &messages.unwrap_or_default())
    });
}

/// Formats about three significant digits.
fn short(value: f64) -> String {
    match value {
        100.0.. => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// Returns every chosen operation with every number in flight.
fn cases(options: &Options) -> Vec<Case> {
    let wanted = |work: &Operation| options.only.is_empty() || options.only.contains(work);
    let with_numbers = |work| options.in_flight.iter().map(move |&n| (work, n.into()));
    Operation::all().filter(wanted).flat_map(with_numbers).collect()
}

/// A target, and a client of its replicas if it has any.
struct Subject<'a> {
    target: &'a Target,
    direct: Option<Direct>,
}

impl<'a> Subject<'a> {
    fn new(target: &'a Target) -> Result<Self> {
        Ok(Self { target, direct: Direct::connect(target)? })
    }

    fn name(&self) -> &str {
        &self.target.name
    }

    /// Takes one measurement. Returns `None` if the target does not support the operation.
    fn measure(&self, work: Operation, in_flight: usize, plan: Plan) -> Result<Option<Point>> {
        interrupt::check()?;
        match (work, &self.direct) {
            (Operation::File(op), _) => measure_files(self.target, op, in_flight, plan).map(Some),
            (Operation::Client(_), None) => Ok(None),
            (Operation::Client(call), Some(direct)) => {
                let workers = (0..in_flight).map(|_| direct.step(call)).collect();
                let steps = plan.count.div_ceil(in_flight).max(STEPS_MIN);
                load::measure(&direct.target, workers, steps).map(Some)
            }
        }
    }
}

/// Measures all cases, and returns the number of rounds for which there was time.
fn measure_all(
    subjects: &[Subject<'_>],
    cases: &[Case],
    plan: Plan,
) -> Result<(Box<Cells>, usize)> {
    let mut points = vec![vec![Vec::new(); subjects.len()]; cases.len()];
    let progress = Progress::new(plan.rounds * subjects.len());
    let (start, mut rounds) = (Instant::now(), 0);
    for (round, at) in turns(plan.rounds, subjects.len()) {
        let each = start.elapsed() / u32::try_from(round.max(1))?;
        if round == rounds && start.elapsed() + each > plan.time {
            break;
        }
        rounds = round + 1;
        let subject = &subjects[at];
        let label = format!("round {rounds}/{} {}", plan.rounds, subject.name());
        for (&(work, in_flight), points) in cases.iter().zip(&mut points) {
            progress.begin(&format!("{label}: {} × {in_flight}", work.name()));
            let point = subject
                .measure(work, in_flight, plan)
                .with_context(|| format!("target {}: {} failed", subject.name(), work.name()))?;
            points[at].extend(point);
        }
        progress.end(&label);
    }
    let cells = cases.iter().zip(points).map(|((work, _), targets)| {
        targets.iter().map(|rounds| Cell::new(rounds, work.bytes())).collect()
    });
    Ok((cells.collect(), rounds))
}

/// Measures a file operation in a temporary directory that is removed in any case.
fn measure_files(target: &Target, op: FileOp, in_flight: usize, plan: Plan) -> Result<Point> {
    let scratch = tempfile::Builder::new()
        .prefix("micro-")
        .tempdir_in(&target.dir)
        .with_context(|| format!("cannot write to {}", target.dir.display()))?;
    let steps = op.steps(plan.count, plan.sizes).div_ceil(in_flight).max(STEPS_MIN);
    let dirs = if op.shares_dir() { 1 } else { in_flight };
    let dirs: Vec<_> = (0..dirs).map(|dir| scratch.path().join(format!("dir-{dir}"))).collect();
    for dir in &dirs {
        std::fs::create_dir(dir).with_context(|| format!("cannot make {}", dir.display()))?;
    }
    let mut workers = Vec::with_capacity(in_flight);
    for dir in dirs.iter().cycle().take(in_flight) {
        interrupt::check()?;
        workers.push(op.prepare(dir, steps, plan.sizes)?);
    }
    let point = load::measure(target, workers, steps)?;
    for dir in &dirs {
        op.check(dir, steps)?;
    }
    let path = scratch.path().to_owned();
    scratch.close().with_context(|| format!("cannot remove {}", path.display()))?;
    Ok(point)
}

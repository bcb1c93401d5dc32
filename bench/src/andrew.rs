//! The modified Andrew benchmark over any set of directories.
//!
//! *Until durable* is the total plus one more call after the last phase: an fsync(2) on bftfs,
//! which covers all that the mount has acknowledged, or a syncfs(2) on a local disk. With `--cold`,
//! what is written between the phases is not timed.
//!
//! With `--delay` or `--rate`, each replica and the mounts are on separate hosts of
//! `scripts/testbed`. These still share this machine's CPUs and disk, and the CPU time of the
//! testbed's switch is not counted. Other network file systems and more than four replicas are
//! refused. A column without caches waits for about 14,000 round trips, which is half a minute for
//! each millisecond of delay.

use std::path::PathBuf;

use anyhow::Result;
use bftfs_dev::say;
use clap::builder::ArgPredicate::IsPresent;
use clap::{Arg, Args};
use serde_json::json;

use crate::caches::Caches;
use crate::columns::{self, Chosen, USUAL};
use crate::links::Links;
use crate::machine;
use crate::peers::NFS_STD;
use crate::report::{check_writable, write};

pub(crate) mod chart;
mod comparison;
mod contention;
mod estimate;
mod html;
mod make;
mod phases;
mod report;
mod result;
mod run;
mod sentences;
mod table;
pub(crate) mod tree;

use comparison::{DEFAULT_MOUNT, PAPER, PAPER_CLIENT};
pub(crate) use phases::Phase;
use report::Report;
use run::Plan;
use table::Detail;
pub(crate) use tree::{Tree, choose as choose_tree};

/// Options of `bftfs-bench andrew`.
#[derive(Debug, Args)]
#[command(mut_arg("columns", default_columns))]
#[command(mut_arg("peers", |peers| peers.default_value_if("nfs", "true", NFS_STD)))]
#[command(mut_arg("json", |json| json.help(
    "Write the report as JSON. Without --columns, --delay and --rate, this also measures strict, \
     ro-lookup and nr"
)))]
pub(crate) struct Options {
    #[command(flatten)]
    chosen: Chosen,
    #[command(flatten)]
    links: Links,
    /// Only make the paper's comparison with NFS. Needs root, and installs an NFS server
    #[arg(long, conflicts_with_all = ["columns", "peers", "targets"])]
    nfs: bool,
    /// Source tree whose C files make one program [default: the built-in Lua 5.4]
    #[arg(long, value_name = "DIR")]
    tree: Option<PathBuf>,
    /// Copies of the tree per run
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1000))]
    copies: u16,
    /// Interleaved runs of every target; medians are reported [default: 5, on the testbed 1]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1000))]
    runs: Option<u16>,
    /// Start every phase with cold caches: remount bftfs, drop the kernel's caches (needs root)
    #[arg(long)]
    cold: bool,
    /// Write the report as a self-contained HTML page with a chart, and print comparisons briefly
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

/// The columns of all comparisons. Scripts that read JSON also find the columns that they found in
/// release da18de4, which had no testbed, and those of 0.2.0 in their places.
fn default_columns(columns: Arg) -> Arg {
    let compared = [PAPER, DEFAULT_MOUNT, PAPER_CLIENT].concat();
    columns
        .default_values(compared.clone())
        .default_values_if("nfs", "true", [PAPER_CLIENT[0], PAPER_CLIENT[1]])
        .default_values_if("delay", IsPresent, compared.clone())
        .default_values_if("rate", IsPresent, compared)
        .default_values_if("json", IsPresent, [PAPER, DEFAULT_MOUNT, USUAL, PAPER_CLIENT].concat())
}

/// Runs the benchmark, prints its table and writes its files.
///
/// # Errors
/// If a target cannot be set up or fails, targets end with different trees, or a file cannot be
/// written.
pub(crate) fn run(options: &Options) -> Result<()> {
    let tree = tree::choose(options.tree.as_deref())?;
    for file in [&options.chosen.paths.json, &options.html].into_iter().flatten() {
        check_writable(file)?;
    }
    let pinning = machine::pinning();
    let caches = Caches::choose(options.cold);
    let link = options.links.link();
    let mut setup = columns::set_up_with(&options.chosen, link)?;
    let usual_runs = if link.is_some() { 1 } else { 5 };
    let runs = options.runs.map_or(usual_runs, usize::from);
    let network = options.links.describe();
    if link.is_some() {
        eprintln!("on the {network}");
        eprintln!("a column without caches waits for these links in each call: that can take long");
    }
    let detail = if options.html.is_some() { Detail::Brief } else { Detail::Full };
    let copies = usize::from(options.copies);
    let plan = Plan { disk: &options.chosen.paths.dir, runs, copies, caches };
    let measured = run::run(&tree, &mut setup.targets, plan)?;
    let mut settings = machine::describe();
    settings.extend([
        ("tree", json!(tree.name)),
        ("tree_files", json!(tree.files.len())),
        ("tree_bytes", json!(tree.bytes())),
        ("copies", json!(plan.copies)),
        ("runs", json!(plan.runs)),
        ("caches", json!(plan.caches.describe())),
        ("network", json!(network)),
        ("delay_seconds", json!(link.map(|link| link.delay.as_secs_f64()))),
        ("bits_per_second", json!(link.and_then(|link| link.rate))),
        ("targets", json!(setup.notes)),
    ]);
    let complete = setup.order().into_iter().zip(measured.samples);
    let (order, samples): (Vec<_>, Vec<_>) =
        complete.filter(|(name, _)| !measured.failed.contains_key(name)).unzip();
    let mut report = Report {
        missing: setup.missing.clone().into_iter().chain(measured.failed).collect(),
        guarantees: setup.guarantees.clone(),
        ..Report::new(order, &samples, &setup.settings, measured.result, settings)
    };
    let busy = report.contention.is_some_and(|contention| contention.busy);
    report.comparisons = comparison::all(&report.columns, machine::cpus(), busy);
    say(table::render(&report, detail));
    say(format_args!(
        "Runs: {runs}; copies of the tree: {copies}; start of a phase: {}; {pinning}",
        caches.describe()
    ));
    say(format_args!("Network of bftfs: {network}"));
    drop(setup);
    options.chosen.paths.write(&report)?;
    options.html.as_ref().map_or(Ok(()), |file| write(file, &html::render(&report)?))
}

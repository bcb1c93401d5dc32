//! Runs seeds: `bftfs-sim --seed S --count N`. Exits non-zero on a violation.

mod totals;

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use bftfs_adversary::Role;
use bftfs_proto::Digest;
use bftfs_sim::faults::{Sabotage, StorageFault};
use bftfs_sim::trace::note_panics;
use bftfs_sim::{Choices, Company, Load, RunReport};
use clap::{Parser, ValueEnum as _};
use signal_hook::consts::SIGPIPE;
use signal_hook::flag::register_conditional_default;

use totals::{Totals, summarise};

/// Runs the agreement in a simulated world, once per seed, and checks invariants after every step.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// The first seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of consecutive seeds
    #[arg(long, default_value_t = 1)]
    count: u64,
    /// Number of replicas; chosen by each seed if not given
    #[arg(long)]
    replicas: Option<usize>,
    /// The role of every Byzantine replica; chosen by each seed if not given
    #[arg(long)]
    role: Option<Role>,
    /// Number of Byzantine replicas; at most f and chosen by each seed if not given
    #[arg(long)]
    liars: Option<usize>,
    /// The primary of the first view is correct
    #[arg(long)]
    backups_only: bool,
    /// Number of Byzantine clients; chosen by each seed if not given
    #[arg(long)]
    rogues: Option<u32>,
    /// Number of replicas with bad disks or clocks; chosen by each seed if not given
    #[arg(long)]
    faulty: Option<usize>,
    /// The machines of the replicas are overloaded, and nothing else fails
    #[arg(long)]
    starved: bool,
    /// No client caches; chosen by each seed if not given
    #[arg(long)]
    no_caches: bool,
    /// With `--workload handles`, all mounts with delegations have `-o write_behind,soft`
    #[arg(long)]
    write_behind: bool,
    /// Replace one replica after the other by a new machine, or give it a new key
    #[arg(long)]
    replace: bool,
    /// Also add and remove replicas
    #[arg(long)]
    resize: bool,
    /// The workload of clients; `mixed` if not given
    #[arg(long)]
    workload: Option<Load>,
    /// With `--workload timed`, who is beside its programs; chosen by each seed if not given
    #[arg(long)]
    company: Option<Company>,
    /// Number of seeds that run concurrently
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Stop at the first seed that fails
    #[arg(long)]
    stop: bool,
    /// Run every seed twice and compare the traces
    #[arg(long)]
    twice: bool,
    /// Violate a rule of the simulated world: the run must then fail
    #[arg(long, value_name = "RULE")]
    sabotage: Option<Broken>,
    /// Have every replica violate this rule of the core: the run must then fail
    #[cfg(feature = "faults")]
    #[arg(long)]
    fault: Option<bftfs_proto::replica::Fault>,
    /// With `--workload handles`, have every file client violate this rule: some runs must fail
    #[cfg(feature = "faults")]
    #[arg(long, value_name = "NAME")]
    file_fault: Option<bftfs_file_client::FileFault>,
    /// With `--workload storage` and the feature `faults`, put back a fault: some runs must fail
    #[arg(long, value_name = "NAME")]
    storage_fault: Option<StorageFault>,
    /// Number of last events that a failed seed prints [default: 20]
    #[arg(long)]
    events: Option<usize>,
    /// Print the result of each seed
    #[arg(long)]
    verbose: bool,
    /// Print the summary as JSON, and everything else to standard error
    #[arg(long)]
    json: bool,
    /// Fail if no seed reached some branch, or some pair of mechanisms never met
    #[arg(long)]
    require_coverage: bool,
}

/// The rules that can be violated.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Broken {
    /// Crashes lose synced records
    Amnesia,
    /// Messages are sent before the records that they depend on are durable
    EarlySend,
    /// One replica's state differs
    StateDrift,
    /// Clients accept one reply fewer than a quorum
    SmallReadQuorum,
    /// Records that a failed sync left in the page cache are taken for durable
    TrustCache,
    /// Groups lost at the end of the journal are taken for torn writes
    DropTail,
    /// A journal that was not synced is trusted after a power cut
    TrustReboot,
    /// Mounts serve delegated files although nobody promises to say when that ends
    TrustDelegation,
    /// Replicas take a delegation after 5 s, whatever its holder does
    ReclaimEarly,
    /// Breaks nothing: kernels keep no answers
    #[value(hide = true)]
    HideLoans,
}

impl Broken {
    fn sabotage(self) -> Option<Sabotage> {
        Some(match self {
            Self::Amnesia => Sabotage::Amnesia,
            Self::EarlySend => Sabotage::EarlySend,
            Self::StateDrift => Sabotage::StateDrift,
            Self::SmallReadQuorum => Sabotage::SmallReadQuorum,
            Self::TrustCache => Sabotage::TrustCache,
            Self::DropTail => Sabotage::DropTail,
            Self::TrustReboot => Sabotage::TrustReboot,
            Self::TrustDelegation => Sabotage::TrustDelegation,
            Self::ReclaimEarly => Sabotage::ReclaimEarly,
            Self::HideLoans => return None,
        })
    }
}

fn main() -> ExitCode {
    // End silently when the reader of the output stops, for example head(1).
    let _registered = register_conditional_default(SIGPIPE, Arc::new(AtomicBool::new(true)));
    let arguments = Arguments::parse();
    note_panics();
    let began = Instant::now();
    let totals = run_all(&arguments);
    if arguments.json {
        println!("{}", serde_json::to_string(&totals).expect("its keys are strings"));
    } else {
        summarise(&totals, began.elapsed().as_secs_f64());
    }
    let unreached = if arguments.require_coverage { totals.unreached() } else { Vec::new() };
    if !unreached.is_empty() {
        eprintln!("these seeds do not cover {}", unreached.join(", "));
    }
    if totals.failed == 0 && unreached.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs the seeds. Each job takes the next one when it is free.
fn run_all(arguments: &Arguments) -> Totals {
    let next = AtomicU64::new(0);
    let totals = Mutex::new(Totals::default());
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let k = next.fetch_add(1, Ordering::Relaxed);
                    if k >= arguments.count {
                        break;
                    }
                    if arguments.stop && failed(&totals) {
                        break;
                    }
                    let seed = arguments.seed.saturating_add(k);
                    let report = run(arguments, seed);
                    tell(arguments, seed, &report);
                    totals.lock().unwrap_or_else(PoisonError::into_inner).add(&report);
                }
            });
        }
    });
    totals.into_inner().unwrap_or_else(PoisonError::into_inner)
}

fn failed(totals: &Mutex<Totals>) -> bool {
    totals.lock().unwrap_or_else(PoisonError::into_inner).failed > 0
}

fn tell(arguments: &Arguments, seed: u64, report: &RunReport) {
    let print = |text| if arguments.json { eprintln!("{text}") } else { println!("{text}") };
    let Some(violation) = &report.violation else {
        if arguments.verbose {
            print(format!("seed {seed}: trace {} {report:?}", Digest(report.trace)));
        }
        return;
    };
    let events = report.last_events.join("\n    ");
    print(format!(
        "seed {seed}: {violation}\n  liars: {:?}\n  last events:\n    {events}\n  \
         to reproduce: bftfs-sim --seed {seed}{}",
        report.cast,
        options(arguments)
    ));
}

fn run(arguments: &Arguments, seed: u64) -> RunReport {
    let choices = Choices {
        replicas: arguments.replicas,
        liars: arguments.liars,
        role: arguments.role,
        backups_only: arguments.backups_only,
        rogues: arguments.rogues,
        faulty: arguments.faulty,
        starved: arguments.starved,
        no_caches: arguments.no_caches,
        write_behind: arguments.write_behind,
        replace: arguments.replace,
        resize: arguments.resize,
        company: arguments.company,
        events: arguments.events,
        storage_fault: arguments.storage_fault,
        sabotage: arguments.sabotage.and_then(Broken::sabotage),
        #[cfg(feature = "faults")]
        fault: arguments.fault,
        #[cfg(not(feature = "faults"))]
        fault: None,
        #[cfg(feature = "faults")]
        file_fault: arguments.file_fault,
    };
    let once = || arguments.workload.unwrap_or(Load::Mixed).run(seed, &choices);
    let mut report = once();
    if arguments.twice && once().trace != report.trace {
        report.violation = Some("the same seed gave two different runs".into());
    }
    report
}

/// Returns the options that the run depends on, as given.
fn options(arguments: &Arguments) -> String {
    let mut options = String::new();
    let mut add = |name: &str, value: Option<String>| {
        if let Some(value) = value {
            options += &format!(" --{name} {value}");
        }
    };
    add("replicas", arguments.replicas.map(|n| n.to_string()));
    add("role", arguments.role.map(|role| role.to_string()));
    add("liars", arguments.liars.map(|n| n.to_string()));
    add("rogues", arguments.rogues.map(|n| n.to_string()));
    add("faulty", arguments.faulty.map(|n| n.to_string()));
    let load = arguments.workload.and_then(|load| load.to_possible_value());
    add("workload", load.map(|load| load.get_name().into()));
    let company = arguments.company.and_then(|company| company.to_possible_value());
    add("company", company.map(|company| company.get_name().into()));
    let rule = arguments.sabotage.and_then(|rule| rule.to_possible_value());
    #[cfg(feature = "faults")]
    add("fault", arguments.fault.map(|fault| fault.to_string()));
    #[cfg(feature = "faults")]
    add("file-fault", arguments.file_fault.map(|fault| fault.name().into()));
    let fault = arguments.storage_fault.and_then(|fault| fault.to_possible_value());
    add("storage-fault", fault.map(|fault| fault.get_name().into()));
    add("sabotage", rule.map(|rule| rule.get_name().into()));
    if arguments.backups_only {
        options += " --backups-only";
    }
    if arguments.starved {
        options += " --starved";
    }
    if arguments.no_caches {
        options += " --no-caches";
    }
    if arguments.write_behind {
        options += " --write-behind";
    }
    if arguments.replace {
        options += " --replace";
    }
    if arguments.resize {
        options += " --resize";
    }
    options
}

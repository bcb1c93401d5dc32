//! The default mount beside sshfs over long links, and many mounts of one cluster.
//!
//! Every link has `--delay` in each direction, also between replicas. sshfs has its default caches,
//! and its server is on the host of replica 0. A cold step has a fresh mount, but the servers'
//! caches stay warm. Changes of the tree end with an fsync(2) of a directory, which sshfs ignores,
//! so its times do not include the disk. The parts `tree` and `git` also measure `-o write_behind`.

use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use bftfs_config::input::TimeKind;
use bftfs_dev::testbed::{Isolation, Link, REPLICA_HOSTS, Testbed};
use bftfs_dev::{UpOptions, say};
use clap::{Args, ValueEnum, value_parser};
use serde::Serialize;

use crate::bytes::Bytes;
use crate::deployment::Deployment;
use crate::free_space::FreeSpace;
use crate::links;
use crate::report::{Report, RunPaths};

mod limit;
mod log;
mod mounts;
mod retained;
mod rounds;
mod shared;
mod site;
mod sites;
mod steps;
mod tcp;
mod unequal;

pub(crate) use limit::Shell;
pub(crate) use retained::ordered;
use site::Site;

/// Options of `bftfs-bench far`.
#[derive(Debug, Args, Serialize)]
pub(crate) struct Options {
    /// The parts to measure; by default tree, large, git and mounts. All but mounts need root, and
    /// most install sshfs with apt-get if it is missing
    #[arg(long, value_name = "PART,PART", value_delimiter = ',')]
    only: Vec<Part>,
    /// Interleaved rounds over every column; medians are reported
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    /// The delay of a packet in one direction
    #[arg(long, value_name = "TIME", default_value = "10ms", value_parser = links::delay)]
    delay: Duration,
    /// The bits per second of each host in each direction; for sites, only of what it sends
    #[arg(long, default_value = "1gbit", value_parser = links::rate)]
    rate: NonZeroU64,
    /// A step on the testbed is ended after this time
    #[arg(long, value_name = "TIME", default_value = "120s", value_parser = time)]
    limit: Duration,
    /// tree: files of 6 kB, ten to a directory
    #[arg(long, default_value_t = 300, value_parser = value_parser!(u32).range(1..))]
    files: u32,
    /// large, bulk, log, sites: the size of the file
    #[arg(long, value_name = "SIZE", default_value = "48MiB")]
    large_bytes: Bytes,
    /// large: how many of a thousand packets the link of the mounts' host loses
    #[arg(long, value_name = "PERMILLE", default_value_t = 0)]
    #[arg(value_parser = value_parser!(u16).range(..1000))]
    loss: u16,
    /// retained, log, sites: a directory with the programs of an earlier release, to compare with
    #[arg(long, value_name = "DIR")]
    old: Option<PathBuf>,
    /// git: files in the repository, 100 to a directory
    #[arg(long, value_name = "FILES", default_value_t = 10_000)]
    #[arg(value_parser = value_parser!(u32).range(100..))]
    repository_files: u32,
    /// mounts: numbers of mounts that put files into one directory
    #[arg(long, value_name = "N,N", value_delimiter = ',', default_value = "1,2,12")]
    #[arg(value_parser = value_parser!(u16).range(1..=mounts::MOUNTS_MAX))]
    mounts: Vec<u16>,
    /// mounts: for how long they do so
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u16).range(1..))]
    seconds: u16,
    /// mounts: idle sessions, each that of a mount
    #[arg(long, default_value_t = 200)]
    #[arg(value_parser = value_parser!(u16).range(1..=mounts::MOUNTS_MAX))]
    sessions: u16,
    /// mounts: for how long an idle replica is measured in each round. A mount renews its session
    /// every 30 s
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = time)]
    idle: Duration,
    #[command(flatten)]
    #[serde(flatten)]
    paths: RunPaths,
}

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Part {
    /// Copy in, list, read, change and remove a tree of small files
    Tree,
    /// Write and read one large file, also beside plain TCP
    Large,
    /// The same only in a new directory and beside TCP, which is quicker for a larger file
    Bulk,
    /// Log, unpack and copy into a retained directory, also with appends that return at once
    Retained,
    /// Write a large log with and without -o compress
    Log,
    /// Append and sync lines while all four sites copy a large file, each over its own uplink
    Sites,
    /// Write and sync beside a replica that is far, thin or not reached, and with that one off
    Unequal,
    /// Build in a directory that another mount changes too, also with -o cache=read
    Shared,
    /// git status, an incremental build and git checkout in a large repository
    Git,
    /// Many mounts on the loopback interface: in one directory, and idle
    Mounts,
}

impl Options {
    fn has(&self, part: Part) -> bool {
        let is_usual = matches!(part, Part::Tree | Part::Large | Part::Git | Part::Mounts);
        (self.only.is_empty() && is_usual) || self.only.contains(&part)
    }

    /// Starts a testbed with the chosen links in `dir`.
    fn testbed(&self, dir: &Path) -> Result<Testbed> {
        let link = Link { delay: self.delay, rate: Some(self.rate), cut: false };
        Testbed::start_with(&dir.join("testbed"), link, Isolation::Network)
    }

    /// Starts a cluster with these clients, and with the `programs` of a folder if one is given.
    fn deploy(
        &self,
        testbed: Option<&Testbed>,
        clients: impl IntoIterator<Item = impl Into<String>>,
        programs: Option<&Path>,
    ) -> Result<Deployment> {
        let clients = clients.into_iter().map(Into::into).collect();
        let programs = programs.map(Path::to_owned);
        Deployment::start_on(testbed, &self.paths.dir, |it| UpOptions { clients, programs, ..it })
    }

    /// Estimates the bytes that the chosen parts write on the testbed.
    fn disk_bytes(&self) -> u64 {
        let rounds = u64::from(self.rounds);
        let sizes = [
            (Part::Tree, u64::from(self.files) * rounds * (32 << 10)),
            (Part::Large, self.large_bytes.0.saturating_mul(2 * rounds)),
            (Part::Bulk, self.large_bytes.0.saturating_mul(rounds)),
            (Part::Log, self.large_bytes.0.saturating_mul(2 * rounds)),
            (Part::Sites, self.large_bytes.0.saturating_mul(REPLICA_HOSTS.into())),
            (Part::Unequal, 32 << 20),
            (Part::Retained, rounds * (32 << 20)),
            (Part::Shared, rounds * (4 << 20)),
            (Part::Git, u64::from(self.repository_files) * (16 << 10)),
        ];
        // Each replica has a journal and a store; sshfs and the original have a copy each.
        let copies = 2 * u64::from(REPLICA_HOSTS) + 2;
        let chosen = sizes.into_iter().filter(|(part, _)| self.has(*part));
        chosen.fold(0, |sum: u64, (_, bytes)| sum.saturating_add(bytes.saturating_mul(copies)))
    }
}

fn time(text: &str) -> Result<Duration, String> {
    let time = TimeKind::WithUnit.parse(text).ok().filter(|time| !time.is_zero());
    time.ok_or_else(|| "expected a positive time with its unit, such as 30s".to_owned())
}

/// Runs the benchmark, prints its tables and writes its file.
///
/// # Errors
/// If something cannot be set up, a step fails, or contents differ from what was written.
pub(crate) fn run(options: &Options) -> Result<()> {
    let mut report = Report::new(&options.paths)?;
    report.add("options", options);
    let dir = options.paths.temporary()?;
    let path = dir.path().canonicalize()?;
    FreeSpace::of(&path).require(options.disk_bytes(), "this run")?;
    if options.has(Part::Retained) {
        report.add("retained", retained::measure(options, &path)?);
    }
    if options.has(Part::Log) {
        report.add("log", log::measure(options, &path)?);
    }
    if options.has(Part::Sites) {
        report.add("sites", sites::measure(options, &path)?);
    }
    if options.has(Part::Unequal) {
        report.add("unequal", unequal::measure(options, &path)?);
    }
    if options.has(Part::Shared) {
        report.add("shared", shared::measure(options, &path)?);
    }
    on_testbed(options, &path, &mut report)?;
    if options.has(Part::Mounts) {
        let [default, cache_read] = mounts::drops(options)?;
        report.add("drops", default);
        report.add("drops_cache_read", cache_read);
        report.add("idle", mounts::idle(options)?);
    }
    say(format_args!("{} rounds", options.rounds));
    report.finish()
}

/// Measures the chosen parts that run on the testbed, and adds them to `report`.
fn on_testbed(options: &Options, dir: &Path, report: &mut Report<'_>) -> Result<()> {
    // git is the last: it changes the delay, which misleads the replicas' congestion control.
    let parts = [
        (Part::Tree, steps::TREE),
        (Part::Large, steps::LARGE),
        (Part::Bulk, steps::BULK),
        (Part::Git, steps::GIT),
    ];
    let parts: Vec<_> = parts.into_iter().filter(|(part, _)| options.has(*part)).collect();
    if parts.is_empty() {
        return Ok(());
    }
    let mut site = Site::start(options, dir)?;
    for (part, plan) in parts {
        let loss = if part == Part::Large { options.loss } else { 0 };
        site.set_loss(loss)?;
        let rows = rounds::measure(&mut site, &plan, options, dir).context(plan.name)?;
        say(rounds::table(&plan, &rows, 2 * options.delay));
        report.add(plan.name, rows);
        if loss > 0 {
            say(format_args!("The mounts' host loses {loss} of 1000 packets."));
        }
    }
    let rate = options.rate.get() as f64 / 1e6;
    say(format_args!("Round trip {:?}, {rate} Mbit/s; {}", 2 * options.delay, site.peer));
    report.add("peer", &site.peer);
    Ok(())
}

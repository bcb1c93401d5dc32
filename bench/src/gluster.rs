//! The default mount beside GlusterFS with three copies and TLS, in each kind of directory.
//!
//! The far parts run on the testbed, where every link has a round trip of 20 ms and 1 Gbit/s, also
//! between replicas. The tree is that of the Andrew benchmark. Each workload has its own rounds, in
//! which GlusterFS and the kinds of directory take turns. After a turn, a second mount of bftfs or
//! each brick of GlusterFS is compared with the originals.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bftfs_dev::say;
use clap::Args;
use serde::Serialize;

use crate::andrew::Tree;
use crate::bytes::Bytes;
use crate::caches;
use crate::clusters::REPLICAS;
use crate::far::Shell;
use crate::figure::{timed, turns, up_to};
use crate::free_space::FreeSpace;
use crate::peers::{BRICKS, Peer, Peers};
use crate::progress::Progress;
use crate::report::{Report, RunPaths};

mod plans;
mod rows;
mod site;

use plans::{Directory, PLANS, Part, Plan};
use rows::{Row, Sample, network};
use site::{Case, Site};

const MIB: u64 = 1 << 20;
const LEGEND: &str = "\
    Values are medians. A ratio is the time of bftfs over that of GlusterFS in the same round.\n\
    GlusterFS syncs none of these trees, while bftfs has each file on disk at its close.\n\
    At 20 ms, each link has 1 Gbit/s. A second mount holds a lock in the shared directory.\n\
    The operations for a file include its share of those for directories.";

/// Options of `bftfs-bench gluster`.
#[derive(Debug, Args, Serialize)]
pub(crate) struct Options {
    /// The parts to measure; by default all. They need root, and install GlusterFS with apt-get if
    /// it is missing
    #[arg(long, value_name = "PART,PART", value_delimiter = ',')]
    only: Vec<Part>,
    /// Interleaved rounds of each workload; medians are reported
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = up_to(1000))]
    rounds: usize,
    /// trees: how many copies of Lua's sources the tree has; that of far-trees has one
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = up_to(1000))]
    copies: usize,
    /// far-large: the size of the file
    #[arg(long, value_name = "MIB", default_value_t = 48, value_parser = up_to(MIB))]
    far_mebibytes: usize,
    /// large: the size of the file
    #[arg(long, value_name = "MIB", default_value_t = 192, value_parser = up_to(MIB))]
    mebibytes: usize,
    #[command(flatten)]
    #[serde(flatten)]
    paths: RunPaths,
}

/// The size of the originals of a turn.
#[derive(Clone, Copy, Debug)]
struct Size {
    /// Of Lua's sources.
    copies: usize,
    /// Files of a tree, or MiB of a large file.
    units: usize,
    bytes: u64,
}

impl Options {
    fn size(&self, part: Part, lua: &Tree) -> Size {
        let file = |units| Size { copies: 0, units, bytes: units as u64 * MIB };
        let tree = |copies| Size {
            copies,
            units: copies * lua.files.len(),
            bytes: (copies * lua.bytes()) as u64,
        };
        match part {
            Part::FarTrees => tree(1),
            Part::FarLarge => file(self.far_mebibytes),
            Part::Trees => tree(self.copies),
            Part::Large => file(self.mebibytes),
        }
    }

    /// Estimates the bytes that `plan` writes.
    fn disk_bytes(&self, plan: &Plan, size: Size) -> u64 {
        // Each replica has a journal and a store. The originals are there twice.
        let copies = 2 * REPLICAS as usize * plan.directories.len() + BRICKS;
        (copies * self.rounds + 2) as u64 * size.bytes
    }
}

/// Runs the benchmark, prints its table and writes its file.
///
/// # Errors
/// If something cannot be set up, a step fails, or a copy differs from its original.
pub(crate) fn run(options: &Options) -> Result<()> {
    let mut report = Report::new(&options.paths)?;
    report.add("options", options);
    let (top, lua) = (options.paths.temporary()?, Tree::lua());
    let dir = top.path().canonicalize()?;
    let is_chosen = |plan: &&Plan| options.only.is_empty() || options.only.contains(&plan.part);
    let plans = PLANS.iter().filter(is_chosen).map(|plan| (plan, options.size(plan.part, &lua)));
    let plans = Vec::from_iter(plans);
    let bytes = plans.iter().map(|&(plan, size)| options.disk_bytes(plan, size)).sum();
    FreeSpace::of(&dir).require(bytes, "this run")?;
    lua.write(&dir.join("lua"))?;
    let peers = Peers::prepare(&[Peer::Gluster], &dir);

    let steps = plans.iter().map(|(plan, _)| plan.steps.len() * (plan.directories.len() + 1));
    let (all_steps, mut rows, mut peer) = (steps.sum::<usize>(), Vec::new(), String::new());
    let progress = Progress::new(options.rounds * all_steps);
    for plans in plans.chunk_by(|(one, _), (next, _)| one.part.is_far() == next.part.is_far()) {
        let is_far = plans[0].0.part.is_far();
        progress.begin(&format!("{}: setting up", network(is_far)));
        let site = Site::start(&peers, &dir, is_far)?;
        let mut bench = Bench { site, dir: &dir, progress: &progress, turns: 0 };
        for &(plan, size) in plans {
            rows.extend(bench.measure(plan, size, options.rounds)?);
        }
        peer = bench.site.peer;
    }
    drop(progress);

    say(format_args!("{}\n{LEGEND}\n{peer}; rounds: {}", rows::table(&rows), options.rounds));
    let sizes = plans.chunk_by(|(one, _), (next, _)| one.part == next.part).map(|same| {
        let (Plan { part, .. }, Size { units, bytes, .. }) = same[0];
        let files = if part.is_large() { String::new() } else { format!("{units} files with ") };
        format!("{}: {files}{}", network(part.is_far()), Bytes(bytes))
    });
    say(Vec::from_iter(sizes).join("; "));
    report.add("peer", peer);
    report.add("rows", rows);
    report.finish()
}

/// The measurements in one network.
struct Bench<'a> {
    site: Site,
    /// It has Lua's sources, and takes the originals.
    dir: &'a Path,
    progress: &'a Progress,
    /// How many have begun.
    turns: usize,
}

impl Bench<'_> {
    /// Runs the rounds of `plan`. Returns a row for each step and directory.
    fn measure(&mut self, plan: &Plan, size: Size, rounds: usize) -> Result<Vec<Row>> {
        let own = plan.directories.iter().copied().map(Some);
        let cases: Vec<Case> = [None].into_iter().chain(own).collect();
        let mut samples = vec![vec![Vec::new(); cases.len()]; rounds];
        for (round, at) in turns(rounds, cases.len()) {
            let name = cases[at].map_or("GlusterFS", Directory::name);
            let label = format!("{} {}/{rounds} {name}", network(plan.part.is_far()), round + 1);
            samples[round][at] = self.turn(plan, size, cases[at], &label).context(label)?;
        }
        let mut rows = Vec::new();
        for (at, step) in plan.steps.iter().enumerate() {
            for (case, (directory, &aim)) in (1..).zip(plan.directories.iter().zip(step.aims)) {
                let pairs = Vec::from_iter(samples.iter().map(|it| [it[0][at], it[case][at]]));
                rows.push(Row::new(plan.part, [step.name, directory.name()], aim, &pairs));
            }
        }
        Ok(rows)
    }

    /// Runs the steps of `plan` in a new directory, and checks their result.
    fn turn(&mut self, plan: &Plan, size: Size, case: Case, label: &str) -> Result<Vec<Sample>> {
        self.turns += 1;
        let (name, source) = (format!("turn-{}", self.turns), self.dir.join("source"));
        let shell = Shell(vec![
            ("SOURCE", source.clone().into()),
            ("LUA", self.dir.join("lua").into()),
            ("NEW", name.clone().into()),
            ("COPIES", size.copies.to_string().into()),
            ("BYTES", size.bytes.to_string().into()),
        ]);
        let run = |dir: &Path, script| shell.run(dir, script, Duration::MAX);
        fs::create_dir(&source)?;
        run(&source, plan.source).context("cannot make the originals")?;
        // Otherwise this turn would pay for what the last one has left unsynced.
        caches::sync_disks();
        let path = self.site.make_directory(case, &name)?;
        let mut samples = Vec::new();
        for step in plan.steps {
            self.progress.begin(&format!("{label}: {}", step.name));
            if step.cold {
                self.site.make_cold(case)?;
            }
            let (before, dir) = (self.site.ordered(case)?, self.site.point(case).join(&path));
            let [seconds, _] = timed(&[], || run(&dir, step.script))?;
            let ordered = (self.site.ordered(case)? - before) / size.units as f64;
            samples.push(Sample { seconds, ordered });
            self.progress.end(&format!("{label}: {}: {seconds:.3} s", step.name));
        }
        self.progress.begin(&format!("{label}: comparing"));
        let check = |root: &Path| {
            let compared = run(&root.join(&path), plan.check);
            compared.with_context(|| format!("the copy in {} is wrong", root.display()))
        };
        self.site.check(case, check)?;
        // A cold step has timed reads, so what that mount returns has to be right too.
        if plan.steps.iter().any(|step| step.cold) {
            check(self.site.point(case))?;
        }
        fs::remove_dir_all(&source)?;
        Ok(samples)
    }
}

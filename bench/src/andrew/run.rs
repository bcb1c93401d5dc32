//! Interleaved runs of the five phases over all targets.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use super::contention::CpuTicks;
use super::make::warm_compiler;
use super::phases::Phase;
use super::result::TreeResult;
use super::tree::Tree;
use crate::caches::{Caches, sync_disks};
use crate::figure::turns;
use crate::progress::Progress;
use crate::target::{Target, Usage};
use crate::{interrupt, procstat};

/// The measurements of one run over one target, per phase.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    /// Wall-clock seconds.
    pub seconds: [f64; Phase::ALL.len()],
    /// Resources used by the target's processes.
    pub usage: [Usage; Phase::ALL.len()],
    /// Disk flushes, including those of other processes; `None` if the disk does not count them.
    pub flushes: [Option<u64>; Phase::ALL.len()],
    /// Seconds from the end of the last phase until everything was durable; `None` if the target
    /// cannot tell.
    pub sync_seconds: Option<f64>,
    /// What the CPUs did during all phases; `None` if the kernel does not tell.
    pub ticks: Option<CpuTicks>,
}

/// Parameters of a measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan<'a> {
    /// A directory on the disk whose flushes are counted.
    pub disk: &'a Path,
    /// Runs per target.
    pub runs: usize,
    /// Copies of the tree per run.
    pub copies: usize,
    /// State of the caches before each phase.
    pub caches: Caches,
}

/// All samples of every target, in the order of the targets, and the resulting tree.
#[derive(Debug)]
pub(crate) struct Measured {
    pub samples: Vec<Vec<Sample>>,
    pub result: TreeResult,
    /// Peers that failed, with the reasons: their samples are incomplete.
    pub failed: BTreeMap<String, String>,
}

/// Runs the benchmark.
///
/// # Errors
/// If a phase fails, targets end with different trees, or the user interrupts the run.
pub(crate) fn run(tree: &Tree, targets: &mut [Target], plan: Plan<'_>) -> Result<Measured> {
    ensure!(!targets.is_empty(), "there is nothing to measure: name a --target or --columns");
    let mut samples = vec![Vec::with_capacity(plan.runs); targets.len()];
    let mut reference = None;
    let mut failed = BTreeMap::new();
    let progress = Progress::new(plan.runs * targets.len());
    warm_compiler().context("the C compiler does not work here; is gcc installed?")?;
    for (round, index) in turns(plan.runs, targets.len()) {
        let target = &mut targets[index];
        if failed.contains_key(&target.name) {
            continue;
        }
        let label = format!("run {}/{} {}", round + 1, plan.runs, target.name);
        let begin = |step: &str| progress.begin(&format!("{label}: {step}"));
        let measured = run_once(tree, target, plan, &begin)
            .and_then(|(sample, result)| compare(&mut reference, target, result).map(|()| sample))
            .with_context(|| format!("target {}: the benchmark failed", target.name));
        match measured {
            Ok(sample) => {
                let total: f64 = sample.seconds.iter().sum();
                progress.end(&format!("{label}: {total:.2} s"));
                samples[index].push(sample);
            }
            // A failure of another file system is reported, but must not discard the other
            // results.
            Err(error) if target.backing.is_peer() && interrupt::check().is_ok() => {
                progress.end(&format!("{label}: {error:#}"));
                failed.insert(target.name.clone(), format!("{error:#}"));
            }
            Err(error) => return Err(error),
        }
    }
    let (_, result) = reference.context("--runs must be at least 1")?;
    Ok(Measured { samples, result, failed })
}

/// Stores the result of the first target, and checks that all others have the same.
fn compare(
    reference: &mut Option<(String, TreeResult)>,
    target: &Target,
    result: TreeResult,
) -> Result<()> {
    let Some((first, wanted)) = reference else {
        *reference = Some((target.name.clone(), result));
        return Ok(());
    };
    ensure!(
        *wanted == result,
        "targets {first} and {} ended with different trees: {wanted:?}, {result:?}",
        target.name
    );
    Ok(())
}

/// Performs one run over one target, in a temporary directory that is removed in any case. Tells
/// `begin` of each step.
fn run_once(
    tree: &Tree,
    target: &mut Target,
    plan: Plan<'_>,
    begin: &dyn Fn(&str),
) -> Result<(Sample, TreeResult)> {
    let scratch = tempfile::Builder::new()
        .prefix("andrew-")
        .tempdir_in(&target.dir)
        .with_context(|| format!("cannot write to {}", target.dir.display()))?;
    let roots: Vec<PathBuf> =
        (1..=plan.copies).map(|copy| scratch.path().join(format!("copy-{copy}"))).collect();
    let mut sample = Sample {
        seconds: [0.0; 5],
        usage: [Usage::default(); 5],
        flushes: [None; 5],
        sync_seconds: None,
        ticks: None,
    };
    // Dirty pages of the previous run must not be written back during this one.
    sync_disks();
    let ticks = CpuTicks::now();
    let mut end = Instant::now();
    for (index, phase) in Phase::ALL.into_iter().enumerate() {
        interrupt::check()?;
        begin(phase.name());
        if plan.caches.prepare(target)? && phase == Phase::Make {
            warm_compiler()?;
        }
        let meter = target.meter()?;
        let flushes = procstat::disk_flushes(plan.disk);
        let start = Instant::now();
        for root in &roots {
            phase.run(tree, root)?;
        }
        end = Instant::now();
        sample.seconds[index] = (end - start).as_secs_f64();
        let flushed = procstat::disk_flushes(plan.disk).zip(flushes);
        sample.flushes[index] = flushed.map(|(after, before)| after.saturating_sub(before));
        sample.usage[index] = target.usage(&meter)?;
    }
    let durable = target.backing.make_durable(scratch.path()).context("the final sync failed")?;
    sample.sync_seconds = durable.then(|| end.elapsed().as_secs_f64());
    sample.ticks = CpuTicks::now().zip(ticks).map(|(after, before)| after.since(before));
    begin("checking");
    let result = check_copies(tree, &roots)?;
    let path = scratch.path().to_owned();
    scratch.close().with_context(|| format!("cannot remove {}", path.display()))?;
    Ok((sample, result))
}

/// Returns the result of the copies, which must all be equal.
fn check_copies(tree: &Tree, roots: &[PathBuf]) -> Result<TreeResult> {
    let mut result = None;
    for root in roots {
        let copy = TreeResult::read(tree, root)?;
        let first = result.get_or_insert_with(|| copy.clone());
        ensure!(*first == copy, "{} differs from the first copy", root.display());
    }
    result.context("--copies must be at least 1")
}

//! The summary of all runs.

use std::collections::BTreeMap;

use bftfs_proto::config::EPOCH_VIEWS;
use bftfs_sim::RunReport;
use bftfs_sim::coverage::{Branch, Case, Ordeal, Sight, pairs};
use serde::Serialize;

/// The summary names so many of the pairs that met most seldom.
const RAREST_PAIRS: usize = 8;

/// Totals of all runs, which show whether they reach the code under test.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Totals {
    runs: u64,
    pub(crate) failed: u64,
    events: u64,
    nanos: u64,
    completed: u64,
    crashes: u64,
    stops: u64,
    damaged: u64,
    wiped: u64,
    replaced: u64,
    resized: u64,
    mended: u64,
    transfers: u64,
    undone: u64,
    fast_reads: u64,
    cached_reads: u64,
    recalls: u64,
    beyond_checkpoint: u64,
    with_liars: u64,
    refused: u64,
    proven: BTreeMap<&'static str, u64>,
    view_changes: u64,
    longest_wait: u64,
    longest_call: u64,
    median_growth: u64,
    /// The runs that reached each branch, and in which each pair of mechanisms met.
    branches: BTreeMap<&'static str, u64>,
    pairs: BTreeMap<String, u64>,
}

impl Totals {
    pub(crate) fn add(&mut self, report: &RunReport) {
        self.runs += 1;
        self.failed += u64::from(report.violation.is_some());
        self.with_liars += u64::from(!report.cast.liars.is_empty());
        self.refused += report.refused;
        for offence in &report.proven {
            *self.proven.entry(offence).or_default() += 1;
        }
        self.view_changes = self.view_changes.saturating_add(report.view % EPOCH_VIEWS);
        self.longest_wait = self.longest_wait.max(report.longest_wait);
        self.longest_call = self.longest_call.max(report.longest_call);
        self.median_growth = self.median_growth.max(report.median_growth);
        self.events += report.events;
        self.nanos += report.nanos;
        self.completed += report.completed;
        self.crashes += report.crashes;
        self.stops += report.stops;
        self.damaged += report.damaged;
        self.wiped += report.wiped;
        self.replaced += report.replaced;
        self.resized += report.resized;
        self.mended += report.mended;
        self.transfers += report.transfers;
        self.undone += report.undone;
        self.fast_reads += report.fast_reads;
        self.cached_reads += report.cached_reads;
        self.recalls += report.recalls;
        self.beyond_checkpoint += u64::from(report.stable > 0);
        if let Some(cases) = &report.cases {
            for case in Case::ALL {
                *self.branches.entry(case.name()).or_default() += u64::from(cases.contains(case));
            }
            return;
        }
        if let Some(seen) = &report.sights {
            for sight in Sight::ALL {
                *self.branches.entry(sight.name()).or_default() += u64::from(seen.contains(sight));
            }
            return;
        }
        if let Some(seen) = &report.ordeals {
            for ordeal in Ordeal::ALL {
                *self.branches.entry(ordeal.name()).or_default() +=
                    u64::from(seen.contains(ordeal));
            }
            return;
        }
        for branch in Branch::ALL {
            *self.branches.entry(branch.name()).or_default() +=
                u64::from(report.coverage.has(*branch));
        }
        for pair in pairs() {
            let name = format!("{}+{}", pair.0.name(), pair.1.name());
            *self.pairs.entry(name).or_default() += u64::from(report.coverage.has_met(pair));
        }
    }

    /// The branches and pairs that no run reached.
    pub(crate) fn unreached(&self) -> Vec<&str> {
        let branches = self.branches.iter().map(|(name, runs)| (*name, runs));
        let pairs = self.pairs.iter().map(|(name, runs)| (name.as_str(), runs));
        branches.chain(pairs).filter(|(_, runs)| **runs == 0).map(|(name, _)| name).collect()
    }

    fn print_coverage(&self) {
        let branches = self.branches.iter().map(|(name, runs)| format!("{name} {runs}"));
        println!("runs that reached a branch: {}", branches.collect::<Vec<_>>().join(", "));
        let mut met: Vec<_> = self.pairs.iter().filter(|(_, runs)| **runs > 0).collect();
        met.sort_by_key(|(_, runs)| **runs);
        let rarest = met.iter().take(RAREST_PAIRS).map(|(name, runs)| format!("{name} {runs}"));
        let rarest = rarest.collect::<Vec<_>>().join(", ");
        if !self.pairs.is_empty() {
            println!("{} of {} pairs met, most seldom: {rarest}", met.len(), self.pairs.len());
        }
        if !self.unreached().is_empty() {
            println!("never reached: {}", self.unreached().join(", "));
        }
    }
}

pub(crate) fn summarise(totals: &Totals, seconds: f64) {
    let hours = std::time::Duration::from_nanos(totals.nanos).as_secs_f64() / 3600.0;
    let per_minute = 60.0 * totals.runs as f64 / seconds.max(0.001);
    println!(
        "{} events, {hours:.2} simulated hours, {} operations ({} fast reads, {} from caches), \
         {} recalls, {} crashes, {} stops because of full disks, {} damaged disks, \
         {} restarted without data, {} replaced, {} added or removed, {} blocks restored, \
         {} state transfers, {} batches undone, {} views, {} runs with Byzantine replicas, \
         {} frames refused, offences proven {:?}, \
         {} runs with a stable checkpoint, longest wait after the faults {} ms, \
         {per_minute:.0} seeds a minute",
        totals.events,
        totals.completed,
        totals.fast_reads,
        totals.cached_reads,
        totals.recalls,
        totals.crashes,
        totals.stops,
        totals.damaged,
        totals.wiped,
        totals.replaced,
        totals.resized,
        totals.mended,
        totals.transfers,
        totals.undone,
        totals.view_changes,
        totals.with_liars,
        totals.refused,
        totals.proven,
        totals.beyond_checkpoint,
        totals.longest_wait / 1_000_000,
    );
    if totals.longest_call > 0 {
        let (longest, growth) = (totals.longest_call / 1_000_000, totals.median_growth / 1_000_000);
        println!("timed runs: longest call {longest} ms, a median grew by at most {growth} ms");
    }
    totals.print_coverage();
    println!("{} passed, {} failed", totals.runs - totals.failed, totals.failed);
}

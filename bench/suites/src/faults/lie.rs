//! A replica alternates between correct and faulty behaviour under load.

use std::collections::BTreeMap;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use bftfs_adversary::Role;
use bftfs_dev::harness::interrupt;
use bftfs_dev::harness::progress::Progress;
use bftfs_dev::harness::stats::Summary;
use bftfs_dev::harness::table::Table;
use bftfs_dev::{Lie, UpOptions, say};
use rustix::process::Signal;
use serde::Serialize;

use super::kill::ms;
use super::load::{Load, longest_pause, rate};
use super::{FaultsOptions, Position, deploy};

/// Time for caches and connections to warm up.
const WARM_UP: Duration = Duration::from_secs(1);
/// Attempts to find a cluster that still has its first primary when the fault begins.
const ATTEMPTS: usize = 3;

/// The measurements of one cluster.
#[derive(Clone, Copy, Debug, Serialize)]
struct Sample {
    /// Calls per second while all replicas are correct.
    honest_rate: f64,
    /// Calls per second while one is faulty.
    lying_rate: f64,
    /// Calls per second in the second half of the faulty periods.
    settled_rate: f64,
    /// From the first fault to the end of the first call that started after it.
    resumed_ms: f64,
    /// The longest time without a completed call during the first faulty period.
    pause_ms: f64,
    /// Number of view changes.
    views: u64,
}

/// All samples of one behaviour in one position.
#[derive(Debug, Default, Serialize)]
pub(super) struct Lies {
    samples: Vec<Sample>,
}

impl Lies {
    fn cells(&self) -> [String; 6] {
        let summary = |value: fn(&Sample) -> f64| {
            let values = Vec::from_iter(self.samples.iter().map(value));
            Summary::of(&values).expect("rounds are at least one")
        };
        let with_worst = |it: Summary| format!("{:.0} ({:.0})", it.median, it.max);
        [
            with_worst(summary(|it| it.resumed_ms)),
            with_worst(summary(|it| it.pause_ms)),
            format!("{:.0}", summary(|it| it.views as f64).median),
            format!("{:.0}/s", summary(|it| it.honest_rate).median),
            format!("{:.0} %", 100.0 * summary(|it| it.lying_rate / it.honest_rate).median),
            format!("{:.0} %", 100.0 * summary(|it| it.settled_rate / it.honest_rate).median),
        ]
    }
}

/// Measures every behaviour once in each position per round, and prints the table.
pub(super) fn measure(
    options: &FaultsOptions,
) -> Result<BTreeMap<&'static str, BTreeMap<Position, Lies>>> {
    let (scenarios, window) = (options.scenarios(), Duration::from_secs(options.seconds.into()));
    let progress = Progress::new(scenarios.len() * usize::from(options.rounds));
    let mut all: BTreeMap<_, BTreeMap<_, Lies>> = BTreeMap::new();
    for round in 1..=options.rounds {
        for &(role, position) in &scenarios {
            let label = format!("round {round}: {role} as {position}");
            progress.begin(&label);
            let sample = sample(&options.paths.dir, role, position, window, options.turns);
            let sample = sample.with_context(|| label.clone())?;
            let Sample { honest_rate, lying_rate, .. } = sample;
            progress.end(&format!("{label}: {honest_rate:.0} calls/s, then {lying_rate:.0}"));
            all.entry(role.name()).or_default().entry(position).or_default().samples.push(sample);
        }
    }
    drop(progress);
    let waits = ["next call, ms (worst)", "longest pause, ms (worst)", "view changes"];
    let titles = waits.into_iter().chain(["rate, correct", "faulty", "settled"]);
    let mut table = Table::new(&["one faulty replica", "position"], titles);
    for (role, positions) in &all {
        for (position, lies) in positions {
            table.row(&[role, &position.to_string()], lies.cells());
        }
    }
    say(table);
    Ok(all)
}

/// Measures `role` in a cluster of its own: `turns` times a correct period, then a faulty one.
fn sample(
    dir: &Path,
    role: Role,
    position: Position,
    window: Duration,
    turns: u16,
) -> Result<Sample> {
    for _ in 0..ATTEMPTS {
        if let Some(sample) = attempt(dir, role, position, window, turns)? {
            return Ok(sample);
        }
    }
    bail!("the primary changed before the fault began, {ATTEMPTS} times: is the machine busy?")
}

/// Returns `None` if the view changed before the fault began.
fn attempt(
    dir: &Path,
    role: Role,
    position: Position,
    window: Duration,
    turns: u16,
) -> Result<Option<Sample>> {
    let id = match position {
        Position::Primary => 0,
        Position::Backup => 2,
    };
    let lie = Lie { role: role.to_string(), on_signal: true };
    let deployment = deploy(dir, |options| UpOptions { byzantine: [(id, lie)].into(), ..options })?;
    let load = Load::start(deployment.point())?;
    pause(WARM_UP)?;
    let mut spans = Vec::new();
    for turn in 0..turns {
        let correct = Instant::now();
        pause(window)?;
        if turn == 0 && deployment.cluster.latest()?.view != 0 {
            return Ok(None);
        }
        let faulty = Instant::now();
        deployment.cluster.replica(id)?.signal(Signal::USR1)?;
        pause(window)?;
        deployment.cluster.replica(id)?.signal(Signal::USR1)?;
        spans.push(Spans { correct, faulty, end: Instant::now() });
    }
    let Spans { faulty, end, .. } = spans[0];
    let resumed = load.resumed(faulty)?;
    let views = deployment.cluster.latest()?.view;
    let done = load.stop()?;
    let mean = |span: fn(&Spans) -> (Instant, Instant)| {
        let rates = spans.iter().map(span).map(|(from, to)| rate(&done, from, to));
        rates.sum::<f64>() / spans.len() as f64
    };
    Ok(Some(Sample {
        honest_rate: mean(|spans| (spans.correct, spans.faulty)),
        lying_rate: mean(|spans| (spans.faulty, spans.end)),
        settled_rate: mean(|spans| (spans.faulty + (spans.end - spans.faulty) / 2, spans.end)),
        resumed_ms: ms(resumed),
        pause_ms: ms(longest_pause(&done, faulty, end)),
        views,
    }))
}

/// The start of a turn, of its faulty period, and its end.
#[derive(Clone, Copy)]
struct Spans {
    correct: Instant,
    faulty: Instant,
    end: Instant,
}

fn pause(duration: Duration) -> Result<()> {
    thread::sleep(duration);
    interrupt::check()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_are_computed_per_sample() {
        let sample = |honest_rate: f64, lying_rate: f64| Sample {
            honest_rate,
            lying_rate,
            settled_rate: honest_rate,
            resumed_ms: lying_rate,
            pause_ms: 1.0,
            views: 1,
        };
        let samples = vec![sample(100.0, 50.0), sample(200.0, 150.0), sample(400.0, 100.0)];
        let cells = Lies { samples }.cells();
        let wanted = ["100 (150)", "1 (1)", "1", "200/s", "50 %", "100 %"];
        assert_eq!(cells, wanted);
    }
}

//! A replica alternates between correct and faulty behaviour under load.

use std::fmt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use bftfs_adversary::Role;
use bftfs_dev::harness::interrupt;
use bftfs_dev::{Lie, UpOptions};
use rustix::process::Signal;
use serde::Serialize;

use super::Position;
use super::deploy;
use super::kill::ms;
use super::load::{Load, longest_pause, rate};

/// Time for caches and connections to warm up.
const WARM_UP: Duration = Duration::from_secs(1);
/// Attempts to find a cluster that still has its first primary when the fault begins.
const ATTEMPTS: usize = 3;

/// The measurements of one cluster.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Sample {
    /// Calls per second while all replicas are correct.
    pub honest_rate: f64,
    /// Calls per second while one is faulty.
    pub lying_rate: f64,
    /// Calls per second in the second half of the faulty periods.
    pub settled_rate: f64,
    /// From the first fault to the end of the first call that started after it.
    pub resumed_ms: f64,
    /// The longest time without a completed call during the first faulty period.
    pub pause_ms: f64,
    /// Number of view changes.
    pub views: u64,
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.0} calls/s, then {:.0}, then {:.0}; next call after {:.0} ms, pause {:.0} ms, \
             view changes: {}",
            self.honest_rate,
            self.lying_rate,
            self.settled_rate,
            self.resumed_ms,
            self.pause_ms,
            self.views
        )
    }
}

/// Measures `role` in a cluster of its own: `turns` times a correct period, then a faulty one.
pub(super) fn measure(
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

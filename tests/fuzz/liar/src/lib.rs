//! The inside of tests, not a library: any release may change it.
//!
//! A faulty replica without a script. Any bytes are a run of real replicas, mounts and the file
//! service on virtual time: they say what one faulty replica sends and withholds, and what the
//! network, the disks, programs and operators do meanwhile. Then everything but the liar is mended,
//! and the cluster must serve again.
//!
//! | module | job |
//! |---|---|
//! | `script`, [`breed`] | the format of an input; new inputs from a seed or from others |
//! | `run` | the [cluster](bftfs_sim::scripted) of a run, and who watches it |
//! | `rules`, `calls` | what links do wrong; what programs ask of mounts |
//! | `moves`, `liar` | what a step does |
//! | `judge`, `healing` | safety, checked all the time; liveness, checked at the end |
//! | `features` | the states that a run reached, by which a search is steered |
//!
//! A run has one liar, up to 24 steps and at most one change of the members. Journals lose nothing,
//! clocks agree, and `--fault` reaches only replicas. The search is not complete: it is not known
//! to find the injected fault `early-successor`.

#![forbid(unsafe_code)]

pub mod breed;
mod calls;
mod features;
mod healing;
mod judge;
mod liar;
mod moves;
mod rules;
mod run;
mod script;

use std::panic::{AssertUnwindSafe, catch_unwind};

use bftfs_proto::replica::Fault;

use run::Run;
use script::{Dice, STEP_BYTES};

pub use script::INPUT_BYTES_MAX;

/// How an input is run.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The faults that are put back into all replicas. Needs the feature `faults`.
    pub faults: Vec<Fault>,
    /// Whether to print every step and message.
    pub trace: bool,
}

/// What a run showed.
#[derive(Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The first rule that was broken.
    pub violation: Option<String>,
    /// Numbers for the states that the cluster was in between the steps.
    pub features: Vec<u16>,
    /// The batches that were decided.
    pub decided: usize,
}

/// Runs an input. Equal inputs give equal runs.
#[must_use]
pub fn run(input: &[u8], options: &Options) -> Verdict {
    catch_unwind(AssertUnwindSafe(|| play(input, options))).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
        Verdict { violation: Some(format!("panic: {text}")), features: Vec::new(), decided: 0 }
    })
}

fn play(input: &[u8], options: &Options) -> Verdict {
    let mut steps = input[..input.len().min(INPUT_BYTES_MAX)].chunks(STEP_BYTES);
    let run = &mut Run::new(steps.next().unwrap_or_default(), options);
    let mut features = Vec::new();
    for step in steps {
        if run.is_over() {
            break;
        }
        run.take_step(&mut Dice::new(step));
        run.note_features(&mut features);
    }
    run.heal();
    Verdict { violation: run.judge.violation.take(), features, decided: run.judge.batches() }
}

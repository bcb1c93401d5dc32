//! The search: libFuzzer runs inputs, with the mutations of `breed` and the features of each run.
//!
//! It goes on after an input has broken a rule, and saves that in the folder `LIAR_FOUND`.
//!
//! `LIAR_FAULTS` names faults to put back, with commas between them. An input counts for a fault if
//! it fails with that one alone and passes without any. The search goes on without that fault until
//! none is left. `TRACE` prints a run.
#![no_main]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{LazyLock, Mutex};
use std::{env, fs, panic, process};

use bftfs_liar::{Options, breed, run};
use libfuzzer_sys::{Corpus, fuzz_crossover, fuzz_mutator, fuzz_target};
use rustix::time::{ClockId, clock_gettime};

/// libFuzzer takes the bytes of this section for further coverage, and clears them before each run.
#[used]
#[unsafe(link_section = "__libfuzzer_extra_counters")]
static FEATURES: [AtomicU8; 1 << 16] = [const { AtomicU8::new(0) }; 1 << 16];

/// Inputs that are saved for each rule that is broken.
const SAVED_MAX: usize = 8;

struct Search {
    options: Options,
    runs: u64,
    /// How often each rule was broken without a fault.
    broken: BTreeMap<String, usize>,
}

static SEARCH: LazyLock<Mutex<Search>> = LazyLock::new(|| {
    // In place of the hook that aborts: a panic is a verdict like any other.
    panic::set_hook(Box::new(|panic| eprintln!("{panic}")));
    let names = env::var("LIAR_FAULTS").unwrap_or_default();
    let faults = names.split_terminator(',').map(|name| name.parse().expect("a fault"));
    let options = Options { faults: faults.collect(), trace: env::var_os("TRACE").is_some() };
    Mutex::new(Search { options, runs: 0, broken: BTreeMap::new() })
});

fuzz_target!(|input: &[u8]| -> Corpus { SEARCH.lock().expect("one thread").attempt(input) });

impl Search {
    fn attempt(&mut self, input: &[u8]) -> Corpus {
        let verdict = run(input, &self.options);
        self.runs += 1;
        let Some(violation) = verdict.violation else {
            let reached = verdict.features.into_iter().map(|number| &FEATURES[usize::from(number)]);
            reached.for_each(|counter| counter.store(1, Ordering::Relaxed));
            return Corpus::Keep;
        };
        if self.options.trace {
            println!("broken: {violation}");
            process::exit(1);
        }
        let with = |faults| run(input, &Options { faults, trace: false }).violation;
        if let Some(violation) = with(Vec::new()) {
            let rule = violation.split(':').next().unwrap_or_default();
            let count = self.broken.entry(rule.to_owned()).or_default();
            *count += 1;
            if *count <= SAVED_MAX {
                save("broken", &format!("{rule}-{count}"), input, self.runs, &violation);
            }
            return Corpus::Reject;
        }
        assert!(!self.options.faults.is_empty(), "a run cannot be repeated: {violation}");
        self.options.faults.retain(|fault| {
            let Some(violation) = with(vec![*fault]) else { return true };
            save("found", fault.name(), input, self.runs, &violation);
            false
        });
        if self.options.faults.is_empty() {
            process::exit(0);
        }
        Corpus::Reject
    }
}

fn save(what: &str, name: &str, input: &[u8], runs: u64, violation: &str) {
    let path = Path::new(&env::var_os("LIAR_FOUND").unwrap_or_default()).join(name);
    fs::write(&path, input).expect("the folder exists");
    let (path, seconds) = (path.display(), clock_gettime(ClockId::ProcessCPUTime).tv_sec);
    let violation = violation.lines().next().unwrap_or_default();
    eprintln!("{what}: {path} after {runs} runs and {seconds} s of CPU time: {violation:.100}");
}

/// Copies as much of a new input as there is room for, and returns how much that is.
fn put(new: &[u8], room: &mut [u8]) -> usize {
    let size = new.len().min(room.len());
    room[..size].copy_from_slice(&new[..size]);
    size
}

fuzz_mutator!(|data: &mut [u8], size: usize, size_max: usize, seed: u32| {
    put(&breed::mutate(&data[..size], seed.into()), &mut data[..size_max])
});

fuzz_crossover!(|first: &[u8], second: &[u8], out: &mut [u8], seed: u32| {
    put(&breed::cross(first, second, seed.into()), out)
});

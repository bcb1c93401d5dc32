//! New inputs, from a seed or from others. They change by whole steps and single choices.
//!
//! An input draws its steps from a few moves, and not from all: most moves undo what others have
//! prepared (swarm testing; Groce et al., ISSTA'12).

use std::iter::repeat_with;

use fastrand::Rng;

use crate::script::{INPUT_BYTES_MAX, STEP_BYTES};

type Step = [u8; STEP_BYTES];

/// The input of a seed.
#[must_use]
pub fn generate(seed: u64) -> Vec<u8> {
    let rng = &mut Rng::with_seed(seed);
    let moves: Vec<u8> = (0..rng.usize(3..9)).map(|_| rng.u8(..)).collect();
    let mut steps = vec![any_step(rng)];
    for _ in 0..rng.usize(2..12) {
        let mut step = any_step(rng);
        step[0] = moves[rng.usize(..moves.len())];
        steps.push(step);
    }
    steps.concat()
}

/// An input like this one, or now and then an unrelated one.
#[must_use]
pub fn mutate(input: &[u8], seed: u64) -> Vec<u8> {
    let (rng, mut steps) = (&mut Rng::with_seed(seed), steps_of(input));
    if steps.len() < 2 || rng.u8(..12) == 0 {
        return generate(rng.u64(..));
    }
    for _ in 0..rng.usize(1..4) {
        let (at, gap) = (rng.usize(..steps.len()), rng.usize(1..=steps.len()));
        match rng.u8(..16) {
            0..=3 => steps.push(any_step(rng)),
            4..=6 => steps.insert(gap, any_step(rng)),
            // The same move again, with some other choices.
            7 | 8 if at > 0 => {
                let mut step = steps[at];
                (0..rng.usize(..6)).for_each(|_| step[rng.usize(1..STEP_BYTES)] = rng.u8(..));
                steps.insert(gap, step);
            }
            9 | 10 if at > 0 => drop(steps.remove(at)),
            11 => steps.truncate(gap),
            12 if at > 0 => steps[at][1] = rng.u8(..),
            _ => (0..3).for_each(|_| steps[at][rng.usize(1..STEP_BYTES)] = rng.u8(..)),
        }
    }
    bytes_of(&steps)
}

/// The first input, with some steps of the second in it or in place of its last ones.
#[must_use]
pub fn cross(first: &[u8], second: &[u8], seed: u64) -> Vec<u8> {
    let (rng, mut steps, other) = (&mut Rng::with_seed(seed), steps_of(first), steps_of(second));
    if steps.is_empty() || other.len() < 2 {
        return generate(seed);
    }
    let (from, gap) = (rng.usize(1..other.len()), rng.usize(1..=steps.len()));
    let taken = other[from..].iter().copied().take(rng.usize(1..8));
    let end = if rng.bool() { gap } else { steps.len() };
    steps.splice(gap..end, taken);
    bytes_of(&steps)
}

fn any_step(rng: &mut Rng) -> Step {
    let mut step = [0; STEP_BYTES];
    step.iter_mut().zip(repeat_with(|| rng.u8(..))).for_each(|(byte, new)| *byte = new);
    step
}

fn steps_of(input: &[u8]) -> Vec<Step> {
    input.as_chunks().0.to_vec()
}

fn bytes_of(steps: &[Step]) -> Vec<u8> {
    steps[..steps.len().min(INPUT_BYTES_MAX / STEP_BYTES)].concat()
}

//! The search through all states of a model, nearest first.

use std::collections::{HashSet, VecDeque};
use std::fmt::{Display, Write};
use std::hash::{DefaultHasher, Hash, Hasher};

/// A model whose state consists of the correct replicas, in any order.
pub(crate) trait Model {
    type Replica: Hash;
    type Step: Display;

    /// Everything that can happen next: who acts, how, and the state after that.
    fn steps(&mut self, state: &[Self::Replica]) -> Vec<(usize, Self::Step, Vec<Self::Replica>)>;

    /// What must hold in each state.
    fn check(&mut self, state: &[Self::Replica]) -> Result<(), String>;
}

/// Explores all states. Returns how many there are, or what went wrong after which steps.
pub(crate) fn search<M: Model>(model: &mut M, first: Vec<M::Replica>) -> Result<usize, String> {
    let mut seen = HashSet::from([fingerprint(&first)]);
    // For each later state the one before it, and who did what.
    let mut steps = Vec::new();
    let mut queue = VecDeque::from([(None, first)]);
    while let Some((at, state)) = queue.pop_front() {
        for (id, step, state) in model.steps(&state) {
            if seen.insert(fingerprint(&state)) {
                steps.push((at, id, step));
                let at = Some(steps.len() - 1);
                model.check(&state).map_err(|wrong| wrong + &trace(&steps, at))?;
                queue.push_back((at, state));
            }
        }
    }
    Ok(seen.len())
}

/// Equal for states that differ only in the names of the replicas.
fn fingerprint(state: &[impl Hash]) -> u64 {
    let mut hasher = Buffered(Vec::with_capacity(512));
    let hash = |replica| {
        hasher.0.clear();
        Hash::hash(replica, &mut hasher);
        hasher.finish()
    };
    state.iter().map(hash).fold(0, u64::wrapping_add)
}

/// The default hasher, which is slow if it gets each small field by itself.
struct Buffered(Vec<u8>);

impl Hasher for Buffered {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn write_u8(&mut self, byte: u8) {
        self.0.push(byte);
    }

    fn write_usize(&mut self, number: usize) {
        self.0.push(number.try_into().expect("lengths and variants in a model are small"));
    }

    fn finish(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        hasher.write(&self.0);
        hasher.finish()
    }
}

/// The steps that led to a state.
fn trace(steps: &[(Option<usize>, usize, impl Display)], last: Option<usize>) -> String {
    let path: Vec<usize> = std::iter::successors(last, |at| steps[*at].0).collect();
    let mut trace = String::new();
    for at in path.into_iter().rev() {
        let (_, id, step) = &steps[at];
        write!(trace, "\n  replica {id} {step}").expect("a string takes all");
    }
    trace
}

//! The format of an input: a cast, then steps, all of one size.
//!
//! Each byte is one choice, mostly among values that are in play at that moment. So an input keeps
//! most of its meaning when a byte is changed, or a step is added, dropped or moved.

use bftfs_proto::level::{LEVEL, LEVEL_MIN};

/// The size of the cast and of each step. A step begins with its move and the pause after it.
pub(crate) const STEP_BYTES: usize = 24;
/// Bytes of an input beyond this many are ignored.
pub const INPUT_BYTES_MAX: usize = 25 * STEP_BYTES;

/// The bytes of one step. After the last one, the first ones are used again.
#[derive(Debug)]
pub(crate) struct Dice<'a> {
    bytes: &'a [u8],
    used: usize,
}

impl<'a> Dice<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, used: 0 }
    }

    pub(crate) fn byte(&mut self) -> u8 {
        self.used += 1;
        self.bytes.get((self.used - 1) % STEP_BYTES).copied().unwrap_or(0)
    }

    pub(crate) fn below(&mut self, bound: usize) -> usize {
        usize::from(self.byte()) % bound.max(1)
    }

    /// False for a byte of zero, which is the plainest choice everywhere.
    pub(crate) fn one_in(&mut self, many: usize) -> bool {
        self.below(many) == many - 1
    }

    pub(crate) fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    /// One of these, each as often as its weight says.
    pub(crate) fn weighted<T: Copy>(&mut self, all: &[(u8, T)]) -> T {
        let mut rest = self.below(all.iter().map(|(weight, _)| usize::from(*weight)).sum());
        for (weight, one) in all {
            match rest.checked_sub(usize::from(*weight)) {
                Some(less) => rest = less,
                None => return *one,
            }
        }
        unreachable!("it is below the sum")
    }

    /// The first of these, unless the last byte makes this an odd step. Few steps are: a message
    /// with several fields at their edges is refused for the first.
    pub(crate) fn edge<T: Copy>(&mut self, all: &[T]) -> T {
        let (any, is_odd) = (self.pick(all), self.bytes.get(STEP_BYTES - 1) >= Some(&208));
        if is_odd && self.bytes.get(self.used % STEP_BYTES) >= Some(&128) { any } else { all[0] }
    }

    /// Mostly the last of these, else one of the few before it.
    pub(crate) fn recent<'b, T>(&mut self, all: &'b [T]) -> Option<&'b T> {
        let back = self.pick(&[0, 0, 0, 0, 0, 0, 0, 0, 1, 1, 1, 2, 2, 3, 5, 9]);
        all.iter().rev().nth(back % all.len().max(1))
    }
}

/// How a mount works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Strict,
    Caches,
    WritesBehind,
}

/// What holds for a whole run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cast {
    pub(crate) replicas: usize,
    pub(crate) liar: usize,
    pub(crate) checkpoint_interval: u64,
    /// The level at which the cluster begins.
    pub(crate) level: u32,
    /// The first mount is the administrator's.
    pub(crate) mounts: [Mode; 3],
    /// Before each step, mounts that cache look for the name that is made next.
    pub(crate) polls: bool,
    /// The mount that most faults concern.
    pub(crate) victim: usize,
    /// A machine that it cannot reach, from the beginning.
    pub(crate) unreachable: Option<usize>,
    /// If not zero, it gives each message a delay of its own.
    pub(crate) jitter: u8,
    /// The liar begins by withholding all that its program sends.
    pub(crate) begins_mute: bool,
    /// A bit for each of its first habits.
    pub(crate) habits: u8,
    /// It falls silent after the last step. Otherwise it goes on as it was.
    pub(crate) ends_mute: bool,
    /// In the end, a whole window of batches is ordered.
    pub(crate) ends_long: bool,
}

impl Cast {
    pub(crate) fn of(dice: &mut Dice<'_>) -> Self {
        use Mode::{Caches, Strict, WritesBehind};
        let replicas = dice.pick(&[4, 4, 4, 4, 4, 5]);
        Self {
            replicas,
            liar: dice.pick(&[0, 0, 0, 0, 1, 1, 2, replicas - 1]),
            checkpoint_interval: dice.pick(&[4, 4, 4, 4, 4, 8, 8, 8, 8, 16]),
            level: if dice.one_in(12) { LEVEL_MIN } else { LEVEL },
            mounts: [
                Strict,
                dice.pick(&[Strict, Caches, WritesBehind, WritesBehind]),
                dice.pick(&[Strict, Strict, Caches, WritesBehind]),
            ],
            polls: dice.one_in(2),
            begins_mute: dice.below(5) >= 3,
            habits: dice.byte() & dice.byte(),
            ends_mute: !dice.one_in(4),
            ends_long: dice.one_in(12),
            victim: dice.pick(&[1, 1, 1, 2, 0]),
            jitter: dice.byte().saturating_sub(128),
            unreachable: dice.one_in(4).then(|| dice.below(replicas)),
        }
    }
}

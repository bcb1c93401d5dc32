//! The order in which a holder drops the blocks of large files.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use bftfs_fs::Ino;
use bftfs_fs::internals::BLOCK_BYTES;

use super::absent::ALL;

/// A file, and the index of a block.
type Block = (Ino, u64);

/// What programs have done with a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Usage {
    Written,
    /// It was read, or had to be copied.
    Needed,
}

#[derive(Clone, Copy, Debug)]
struct Place {
    usage: Usage,
    turn: u64,
    /// The position in the log after its last change.
    until: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Recency {
    places: BTreeMap<Block, Place>,
    /// The blocks of each usage by their turns.
    queues: [BTreeMap<u64, Block>; 2],
    turns: u64,
    /// The position in the log after the last change that used a whole file.
    wholes: BTreeMap<Ino, u64>,
}

impl Recency {
    /// Makes a block the newest. It stays until the log is confirmed up to `until`.
    pub(super) fn note(&mut self, block: Block, usage: Usage, until: u64) {
        self.turns += 1;
        let mut place = Place { usage, turn: self.turns, until };
        if let Some(old) = self.take(block) {
            (place.usage, place.until) = (usage.max(old.usage), until.max(old.until));
        }
        self.queues[place.usage as usize].insert(place.turn, block);
        self.places.insert(block, place);
    }

    /// All blocks of a file stay until then.
    pub(super) fn keep_whole(&mut self, ino: Ino, until: u64) {
        self.wholes.insert(ino, until);
    }

    /// It adds no block: of another one it would not know the last change.
    pub(super) fn read(&mut self, ino: Ino, blocks: &Range<u64>) {
        self.within(ino, blocks).into_iter().for_each(|block| self.note(block, Usage::Needed, 0));
    }

    pub(super) fn remove(&mut self, block: Block) {
        self.take(block);
    }

    pub(super) fn remove_file(&mut self, ino: Ino) {
        self.wholes.remove(&ino);
        self.remove_from(ino, 0);
    }

    pub(super) fn remove_from(&mut self, ino: Ino, first: u64) {
        self.within(ino, &(first..ALL.end)).into_iter().for_each(|block| self.remove(block));
    }

    pub(super) fn bytes(&self, usage: Usage) -> u64 {
        self.queues[usage as usize].len() as u64 * BLOCK_BYTES as u64
    }

    /// The blocks that have not changed from this position in the log on, oldest first.
    pub(super) fn confirmed(&self, usage: Usage, position: u64) -> impl Iterator<Item = Block> {
        self.queues[usage as usize].values().copied().filter(move |block| {
            let whole = self.wholes.get(&block.0).copied().unwrap_or(0);
            self.places.get(block).is_some_and(|place| place.until.max(whole) <= position)
        })
    }

    fn within(&self, ino: Ino, blocks: &Range<u64>) -> Vec<Block> {
        self.places.range((ino, blocks.start)..(ino, blocks.end)).map(|(block, _)| *block).collect()
    }

    fn take(&mut self, block: Block) -> Option<Place> {
        let place = self.places.remove(&block)?;
        self.queues[place.usage as usize].remove(&place.turn);
        Some(place)
    }
}

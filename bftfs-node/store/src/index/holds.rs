//! What keeps blocks that no stored checkpoint refers to: pins, a state transfer, and readers.

use std::collections::HashMap;

use bftfs_state::Digest;

use crate::table::IndexEntry;

/// Number of rounds after which a pinned block is released if no checkpoint has contained it. More
/// than checkpoints can be in progress at once.
const PIN_ROUNDS: u64 = 64;

/// Keeps a block that has left a tree's memory, until a checkpoint contains it.
#[derive(Debug)]
struct Pin {
    count: u32,
    /// The round in which the block was last pinned.
    since: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Holds {
    pins: HashMap<Digest, Pin>,
    /// A state transfer needs all blocks until a checkpoint from this number on is stored.
    transfer: Option<u64>,
    /// The number of backups and audits that read a checkpoint.
    readers: usize,
    /// The last pack that may have a block of the readers.
    read_to: u32,
    /// The round in which the first of the readers began.
    read_since: u64,
}

impl Holds {
    pub(crate) fn pin(&mut self, digest: Digest, round: u64) {
        let pin = self.pins.entry(digest).or_insert(Pin { count: 0, since: round });
        (pin.count, pin.since) = (pin.count.saturating_add(1), round);
    }

    pub(crate) fn unpin(&mut self, digest: &Digest) {
        if let Some(pin) = self.pins.get_mut(digest) {
            pin.count -= 1;
            if pin.count == 0 {
                self.pins.remove(digest);
            }
        }
    }

    /// Releases the blocks of checkpoints that were never written, for example because a fetched
    /// state replaced them.
    pub(super) fn expire_pins(&mut self, round: u64) {
        self.pins.retain(|_, pin| round < pin.since + PIN_ROUNDS);
    }

    pub(crate) fn is_pinned(&self, digest: &Digest) -> bool {
        self.pins.contains_key(digest)
    }

    pub(crate) fn has_pin_before(&self, round: u64) -> bool {
        self.pins.values().any(|pin| pin.since < round)
    }

    pub(crate) fn pinned(&self) -> usize {
        self.pins.len()
    }

    pub(crate) fn transfer(&self) -> Option<u64> {
        self.transfer
    }

    pub(crate) fn begin_transfer(&mut self, until: u64) {
        self.transfer = Some(until);
    }

    /// Ends a transfer that lasts until this checkpoint at most. Returns whether there was one.
    pub(crate) fn end_transfer(&mut self, seq: u64) -> bool {
        self.transfer.take_if(|until| *until <= seq).is_some()
    }

    pub(super) fn add_reader(&mut self, round: u64, last_pack: u32) {
        if self.readers == 0 {
            self.read_since = round;
        }
        (self.readers, self.read_to) = (self.readers + 1, last_pack);
    }

    pub(crate) fn remove_reader(&mut self) {
        self.readers = self.readers.checked_sub(1).expect("a reader ends once");
    }

    /// Whether the pack may have a block of a reader's checkpoint.
    pub(super) fn is_read(&self, pack: u32) -> bool {
        self.readers > 0 && pack <= self.read_to
    }

    /// Whether the block may belong to a reader's checkpoint.
    pub(crate) fn may_be_read(&self, entry: &IndexEntry) -> bool {
        self.is_read(entry.pack) && (entry.references > 0 || entry.retired_in >= self.read_since)
    }

    /// Readers keep a block that moves to a later pack.
    pub(super) fn follow_block(&mut self, old: &IndexEntry, new: &IndexEntry) {
        if self.may_be_read(old) {
            self.read_to = self.read_to.max(new.pack);
        }
    }
}

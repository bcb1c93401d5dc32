//! Keeps a log from needing blocks that the replicas may have only in their buckets.
//!
//! All execution would wait for such a block (decision 0046). So while the replicas warn of that
//! (`policy/cold.rs`), a write brings the old blocks that it edits. Other changes that read one are
//! left to the replicas, which can park them. Only full blocks go cold.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::mem;

use bftfs_fs::internals::{
    BLOCK_BYTES, FILE_BYTES_MAX, Piece, REMOVED_BLOCKS_MAX, WARNING_NANOS, WARNINGS, layout, parts,
    place_runs,
};
use bftfs_fs::{Allocation, COPY_BYTES_MAX, Ino, Operation, RUNS_MAX, WRITE_BYTES_MAX};
use bftfs_proto::types::Mono;
use bftfs_state::TreeEntry;

use super::held::Held;

/// How long a warning holds, in nanoseconds. Only time counts in which another would have arrived.
const WARNED_NANOS: u64 = 60_000_000_000;
/// The most blocks in a generation. Forgetting one early only makes it count as old.
const GENERATION_MAX: usize = 32 << 10;
const BLOCK: u64 = BLOCK_BYTES as u64;

/// A file, and the index of a block.
type Block = (Ino, u64);

/// How a change is logged.
#[derive(Default)]
pub(super) struct Way {
    /// An operation with the same effect, to send in its place.
    pub(super) widened: Option<Operation>,
    /// The blocks that it writes, if their age matters.
    pub(super) written: Vec<Block>,
}

/// What a mount knows of the age of blocks.
#[derive(Debug, Default)]
pub(crate) struct Ages {
    /// What each of the [`WARNINGS`] has left of [`WARNED_NANOS`].
    warned: [u64; WARNINGS.len()],
    /// When the last log was confirmed, if the mount has held a delegation ever since.
    confirmed: Option<Mono>,
    /// Two generations of the blocks that this mount wrote, each with its beginning. The newer one
    /// is first.
    written: [(Mono, BTreeSet<Block>); 2],
}

impl Ages {
    pub(crate) fn nudged(&mut self, about: &[u8]) {
        if let Some(kind) = WARNINGS.iter().position(|(warning, _)| *warning == about) {
            self.warned[kind] = WARNED_NANOS;
        }
    }

    /// The replicas have confirmed a log. `holds` says whether the mount still has a delegation.
    pub(super) fn confirmed(&mut self, now: Mono, holds: bool) {
        if let Some(last) = mem::replace(&mut self.confirmed, holds.then_some(now)) {
            // In a longer pause, the mount may have been cut off or asleep.
            let heard = now.0.saturating_sub(last.0).min(WARNING_NANOS);
            self.warned = self.warned.map(|left| left.saturating_sub(heard));
        }
    }

    /// Changes or delegations are lost, so the replicas may not have the blocks that were written.
    pub(super) fn forget(&mut self) {
        *self = Self { warned: self.warned, ..Self::default() };
    }

    /// From this age on a block may be cold, in nanoseconds. `None` if none is.
    fn limit(&self) -> Option<u64> {
        self.warned.iter().zip(WARNINGS).find_map(|(left, (_, age))| (*left > 0).then_some(age))
    }

    /// A change that writes these blocks has succeeded.
    pub(super) fn note(&mut self, now: Mono, blocks: Vec<Block>) {
        let ((began, newer), limit) = (&self.written[0], self.limit().unwrap_or(0));
        if began.after(limit / 2) <= now || newer.len() >= GENERATION_MAX {
            self.written[1] = mem::replace(&mut self.written[0], (now, BTreeSet::new()));
        }
        self.written[0].1.extend(blocks);
    }

    /// How to log a change of a delegation that has the blocks which it needs. `None` if it must be
    /// ordered by itself.
    pub(super) fn way(&self, now: Mono, held: &Held, operation: &Operation) -> Option<Way> {
        let Some(limit) = self.limit() else { return Some(Way::default()) };
        let old = |block @ (ino, index): Block| {
            let mut young = self.written.iter().filter(|(began, _)| now < began.after(limit));
            if young.any(|(_, blocks)| blocks.contains(&block)) {
                return None;
            }
            let entry = held.tree().entry(&layout::block_key(held.inode(ino)?.fork, index));
            entry.filter(|entry| entry.len() == BLOCK_BYTES)
        };
        let Some((ino, runs)) = runs_of(held, operation) else {
            let is_local = read_by(held, operation).into_iter().all(|block| old(block).is_none());
            return is_local.then(Way::default);
        };
        let edited =
            |piece: Piece| (piece.length < BLOCK_BYTES).then(|| old((ino, piece.index)))?;
        let edits_old = parts(&runs).any(|(piece, _)| edited(piece).is_some());
        let widened = if edits_old { Some(widened(operation, ino, &runs, edited)?) } else { None };
        Some(Way { widened, written: parts(&runs).map(|(piece, _)| (ino, piece.index)).collect() })
    }
}

/// Offsets, each with the bytes to write there.
type Runs<'a> = Vec<(u64, &'a [u8])>;

/// The file and the runs of a write or a write-back.
fn runs_of<'a>(held: &Held, operation: &'a Operation) -> Option<(Ino, Runs<'a>)> {
    if let Operation::Write { ino, offset, append, ref data } = *operation {
        let offset = if append { held.inode(ino)?.size } else { offset.min(FILE_BYTES_MAX) };
        Some((ino, Vec::from([(offset, &data[..])])))
    } else if let Operation::WriteBack { ino, offset, ref runs, ref data } = *operation {
        Some((ino, place_runs(offset, runs, data, held.inode(ino)?.size)?))
    } else {
        None
    }
}

/// The same write or write-back, with all bytes of the blocks that `edited` gives. `None` if that
/// is too large.
fn widened<'a>(
    operation: &Operation,
    ino: Ino,
    runs: &Runs<'_>,
    edited: impl Fn(Piece) -> Option<TreeEntry<'a>>,
) -> Option<Operation> {
    let (mut offset, mut end, mut runs_after, mut data) = (None, 0, Vec::new(), Vec::new());
    for (piece, bytes) in parts(runs) {
        let at = piece.index * BLOCK + piece.start as u64;
        // Otherwise the last run is the whole block of this piece.
        if end <= at {
            let block = edited(piece).map(TreeEntry::try_read).transpose().ok()?;
            let (start, run) = block.as_deref().map_or((at, bytes), |it| (piece.index * BLOCK, it));
            let before = if offset.is_some() { start - end } else { 0 };
            runs_after.push((u32::try_from(before).ok()?, u32::try_from(run.len()).ok()?));
            data.extend_from_slice(run);
            (offset, end) = (offset.or(Some(start)), start + run.len() as u64);
        }
        let place = data.len() - usize::try_from(end - at).ok()?;
        data[place..place + bytes.len()].copy_from_slice(bytes);
        if data.len() > WRITE_BYTES_MAX || runs_after.len() > RUNS_MAX {
            return None;
        }
    }
    let (offset, data) = (offset?, data.into());
    Some(if matches!(operation, Operation::Write { .. }) {
        Operation::Write { ino, offset, append: false, data }
    } else {
        Operation::WriteBack { ino, offset, runs: runs_after, data }
    })
}

/// The blocks that the replicas may read for another change in a log.
fn read_by(held: &Held, operation: &Operation) -> Vec<Block> {
    // With a length of 0, that is the block which the offset splits, if any.
    let span = |ino, offset: u64, length: u64| {
        let end = offset.saturating_add(length).div_ceil(BLOCK);
        (offset / BLOCK..end).map(move |index| (ino, index))
    };
    if let Operation::Copy { ino, offset, target, target_offset, length, .. } = *operation {
        let length = length.min(COPY_BYTES_MAX);
        span(ino, offset, length).chain(span(target, target_offset, length)).collect()
    } else if let Operation::Allocate { ino, offset, length, how } = *operation
        && !matches!(how, Allocation::Reserve { .. })
    {
        span(ino, offset, 0).chain(span(ino, offset.saturating_add(length), 0)).collect()
    } else if let Operation::Setattr { ino, set, .. } = *operation
        && let Some((size, inode)) = set.size.zip(held.inode(ino))
    {
        // If many blocks go and few stay, these move to a new fork.
        let may_move = inode.size.saturating_sub(size) > REMOVED_BLOCKS_MAX as u64 * BLOCK;
        let [start, end] = [0, size.div_ceil(BLOCK)].map(|at| layout::block_key(inode.fork, at));
        let moved =
            held.tree().range(&start, &end).take(REMOVED_BLOCKS_MAX).take_while(|_| may_move);
        let moved = moved.filter_map(|(key, _)| Some((ino, layout::split_two(key)?.1)));
        span(ino, size, 0).chain(moved).collect()
    } else if let Operation::Read { ino, offset, .. } = *operation {
        span(ino, offset, 1).collect()
    } else {
        Vec::new()
    }
}

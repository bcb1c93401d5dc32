//! Keeps a log from needing blocks that the replicas may have only in their buckets.
//!
//! All execution would wait for such a block (decision 0046). So while the replicas warn of that
//! (`policy/cold.rs`), a write brings the old blocks that it edits. Other changes that read one are
//! left to the replicas, which can park them. Only full blocks go cold.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::mem;

use bftfs_proto::types::Mono;
use bftfs_state::{Tree, TreeEntry};

use crate::attributes::Ino;
use crate::files::data::{Piece, pieces, place_runs};
use crate::layout::{self, BLOCK_BYTES, FILE_BYTES_MAX, Inode, REMOVED_BLOCKS_MAX};
use crate::operation::{Allocation, COPY_BYTES_MAX, Operation, RUNS_MAX, WRITE_BYTES_MAX};
use crate::policy::WARNINGS;

/// How long a warning holds, in nanoseconds.
const WARNED_NANOS: u64 = 60_000_000_000;
/// The most blocks in a generation. Forgetting one early only makes it count as old.
const GENERATION_MAX: usize = 32 << 10;
const BLOCK: u64 = BLOCK_BYTES as u64;

/// A file, and the index of a block.
type Block = (Ino, u64);

/// How a change gets to the replicas.
pub(super) enum Way {
    /// It is logged as it is, or as this operation with the same effect.
    Logged(Option<Operation>),
    /// It is ordered by itself.
    Ordered,
}

/// What a mount knows of the age of blocks.
#[derive(Debug, Default)]
pub(crate) struct Ages {
    /// Until when each of the [`WARNINGS`] holds.
    warned: [Mono; WARNINGS.len()],
    /// Two generations of the blocks that this mount wrote, each with its beginning. The newer one
    /// is first.
    written: [(Mono, BTreeSet<Block>); 2],
}

impl Ages {
    pub(crate) fn nudged(&mut self, now: Mono, about: &[u8]) {
        if let Some(kind) = WARNINGS.iter().position(|(warning, _)| *warning == about) {
            self.warned[kind] = now.after(WARNED_NANOS);
        }
    }

    /// From this age on a block may be cold, in nanoseconds. `None` if none is.
    fn limit(&self, now: Mono) -> Option<u64> {
        self.warned.iter().zip(WARNINGS).find_map(|(until, (_, age))| (now < *until).then_some(age))
    }

    /// The blocks that a change of this tree is about to write, if their age matters.
    pub(super) fn written_by(&self, now: Mono, tree: &Tree, operation: &Operation) -> Vec<Block> {
        let runs = self.limit(now).and_then(|_| runs_of(tree, operation));
        let Some((ino, runs)) = runs else { return Vec::new() };
        parts(&runs).map(|(piece, _)| (ino, piece.index)).collect()
    }

    /// That change has succeeded.
    pub(super) fn note(&mut self, now: Mono, blocks: Vec<Block>) {
        let ((began, newer), limit) = (&self.written[0], self.limit(now).unwrap_or(0));
        if began.after(limit / 2) <= now || newer.len() >= GENERATION_MAX {
            self.written[1] = mem::replace(&mut self.written[0], (now, BTreeSet::new()));
        }
        self.written[0].1.extend(blocks);
    }

    /// The way of a change of this tree, which has the blocks that it needs.
    pub(super) fn way(&self, now: Mono, tree: &Tree, operation: &Operation) -> Way {
        let Some(limit) = self.limit(now) else { return Way::Logged(None) };
        let old = |block @ (ino, index): Block| {
            let mut young = self.written.iter().filter(|(began, _)| now < began.after(limit));
            if young.any(|(_, blocks)| blocks.contains(&block)) {
                return None;
            }
            let entry = tree.entry(&layout::block_key(inode(tree, ino)?.fork, index));
            entry.filter(|entry| entry.len() == BLOCK_BYTES)
        };
        let Some((ino, runs)) = runs_of(tree, operation) else {
            let is_cold = read_by(tree, operation).into_iter().any(|block| old(block).is_some());
            return if is_cold { Way::Ordered } else { Way::Logged(None) };
        };
        let edited =
            |piece: Piece| (piece.length < BLOCK_BYTES).then(|| old((ino, piece.index)))?;
        if parts(&runs).all(|(piece, _)| edited(piece).is_none()) {
            return Way::Logged(None);
        }
        widened(operation, ino, &runs, edited).map_or(Way::Ordered, |it| Way::Logged(Some(it)))
    }
}

fn inode(tree: &Tree, ino: Ino) -> Option<Inode> {
    layout::load(tree, &layout::inode_key(ino))
}

/// Offsets, each with the bytes to write there.
type Runs<'a> = Vec<(u64, &'a [u8])>;

/// The file and the runs of a write or a write-back.
fn runs_of<'a>(tree: &Tree, operation: &'a Operation) -> Option<(Ino, Runs<'a>)> {
    if let Operation::Write { ino, offset, append, ref data } = *operation {
        let offset = if append { inode(tree, ino)?.size } else { offset.min(FILE_BYTES_MAX) };
        Some((ino, Vec::from([(offset, &data[..])])))
    } else if let Operation::WriteBack { ino, offset, ref runs, ref data } = *operation {
        Some((ino, place_runs(offset, runs, data, inode(tree, ino)?.size)?))
    } else {
        None
    }
}

/// Splits runs at block boundaries.
fn parts<'a>(runs: &Runs<'a>) -> impl Iterator<Item = (Piece, &'a [u8])> {
    runs.iter().flat_map(|&(offset, mut data)| {
        let all = pieces(offset, data.len());
        all.map_while(move |piece| Some((piece, data.split_off(..piece.length)?)))
    })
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
fn read_by(tree: &Tree, operation: &Operation) -> Vec<Block> {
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
        && let Some((size, inode)) = set.size.zip(inode(tree, ino))
    {
        // If many blocks go and few stay, these move to a new fork.
        let few = REMOVED_BLOCKS_MAX as u64 * BLOCK;
        let moved = if inode.size.saturating_sub(size) > few { size.min(few) } else { 0 };
        span(ino, size, 0).chain(span(ino, 0, moved)).collect()
    } else if let Operation::Read { ino, offset, .. } = *operation {
        span(ino, offset, 1).collect()
    } else {
        Vec::new()
    }
}

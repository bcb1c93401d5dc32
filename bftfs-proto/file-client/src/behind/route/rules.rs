//! Where the rules of level 6 differ from those with which a holder executes (decision 0067).
//!
//! A holder and its log keep the old rules for truncations, allocations, copies and the rights of
//! open files. So it executes only what has the same result under both.

use alloc::vec;
use core::ops::ControlFlow::{self, Break, Continue};

use bftfs_fs::internals::{BLOCK_BYTES, FILE_BYTES_MAX, Piece, REMOVED_BLOCKS_MAX, layout, pieces};
use bftfs_fs::{Allocation, COPY_BYTES_MAX, Call, Errno, FileType, Ino, Operation, Outcome};

use crate::behind::held::Held;
use crate::behind::write_bytes_max;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// Makes a call one that the holder may execute. Otherwise breaks with its error, or with none if
/// it is left to the replicas.
pub(super) fn adapt(held: &Held, call: &mut Call) -> ControlFlow<Option<Errno>> {
    if let Some((file, inode)) = held.file.as_ref().zip(held.inode(held.top()))
        && !file.is_predictable(&inode, &call.operation)
    {
        return Break(None);
    }
    if let Operation::Setattr { ino, set, .. } = call.operation
        && let Some((size, inode)) = set.size.zip(held.inode(ino))
    {
        let (kept, all) = (size.div_ceil(BLOCK), inode.size.div_ceil(BLOCK));
        let takes_steps = kept.min(all.saturating_sub(kept)) > REMOVED_BLOCKS_MAX as u64;
        return if takes_steps { Break(None) } else { Continue(()) };
    }
    let Operation::Allocate {
        ino,
        offset,
        length,
        how: how @ (Allocation::Reserve { keep_size } | Allocation::Zero { keep_size }),
    } = call.operation
    else {
        return Continue(());
    };
    let file = held.inode(ino).filter(|inode| inode.kind == FileType::Regular);
    let end = offset.checked_add(length).filter(|end| length > 0 && *end <= FILE_BYTES_MAX);
    // Both rules refuse it alike.
    let Some((file, end)) = file.zip(end) else { return Continue(()) };
    if keep_size && end > file.size {
        return Break(Some(Errno::EOPNOTSUPP));
    }
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    let keeps = matches!(how, Allocation::Reserve { .. });
    if length > write_bytes_max(&call.credentials)
        || keeps && held.absent.lacks(ino, &(offset / BLOCK..end.div_ceil(BLOCK)))
    {
        return Break(None);
    }
    // It is a write of what the range has afterwards.
    let mut data = vec![0; length];
    if keeps && read(held, ino, offset, &mut data).is_none() {
        return Break(None);
    }
    call.operation = Operation::Write { ino, offset, append: false, data: data.into() };
    Continue(())
}

/// Copies what a file stores from `offset` on. `None` if a block is lost.
fn read(held: &Held, ino: Ino, offset: u64, mut into: &mut [u8]) -> Option<()> {
    let fork = held.inode(ino)?.fork;
    for piece in pieces(offset, into.len()) {
        let part = into.split_off_mut(..piece.length)?;
        if let Some(block) = held.tree().try_get(&layout::block_key(fork, piece.index)).ok()? {
            let stored = block.get(piece.start..).unwrap_or_default();
            let length = stored.len().min(part.len());
            part[..length].copy_from_slice(&stored[..length]);
        }
    }
    Some(())
}

/// Whether a copy, whose blocks are here, may put a hole where its target stores bytes.
pub(super) fn may_free_room(held: &Held, operation: &Operation) -> bool {
    let Operation::Copy { ino, offset, target, target_offset, length, .. } = *operation else {
        return false;
    };
    let Some((source, target)) = held.inode(ino).zip(held.inode(target)) else { return false };
    let length = length.min(COPY_BYTES_MAX).min(source.size.saturating_sub(offset));
    let length = usize::try_from(length).expect("at most what one operation copies");
    let stored = |fork, piece: &Piece| {
        held.tree().entry(&layout::block_key(fork, piece.index)).map_or(0, |block| block.len())
    };
    target_offset < target.size
        && pieces(target_offset, length).any(|it| stored(target.fork, &it) > it.start)
        && pieces(offset, length).any(|it| stored(source.fork, &it) < it.start + it.length)
}

/// Whether the holder has refused what the replicas may allow, because the file is open.
pub(in crate::behind) fn may_keep_rights(
    held: &Held,
    operation: &Operation,
    outcome: &Outcome,
) -> bool {
    let (Operation::Read { ino, .. }
    | Operation::Accessed { ino, .. }
    | Operation::Seek { ino, .. }
    | Operation::Write { ino, .. }
    | Operation::WriteBack { ino, .. }
    | Operation::Allocate { ino, .. }
    | Operation::Copy { ino, .. }
    | Operation::Setattr { ino, open: true, .. }) = *operation
    else {
        return false;
    };
    *outcome == Err(Errno::EACCES) && held.inode(ino).is_some_and(|it| it.kind == FileType::Regular)
}

//! Finds the file for whose blocks a batch waits, for the operator.

use alloc::vec::Vec;

use bftfs_state::{Digest, Tree};
use bytes::Bytes;

use crate::attributes::{Ino, ROOT};
use crate::call::Call;
use crate::layout::{self, Dentry, Inode, REMOVED_BLOCKS_MAX, table};
use crate::operation::Operation;
use crate::sessions::delegation;

/// The blocks that are searched before and after the offset of an operation.
const NEAR_BLOCKS: u64 = REMOVED_BLOCKS_MAX as u64;
/// The names that are searched for a path. A file does not know its directory.
const NAMES_MAX: usize = 1 << 18;

/// The file of which this call needs a block that `is_awaited`, with its path if a bounded search
/// finds one.
pub fn awaited_file(
    tree: &Tree,
    call: &Bytes,
    is_awaited: impl Fn(&Digest) -> bool,
) -> Option<(Ino, Option<Vec<u8>>)> {
    // The copy takes the notes.
    let tree = &tree.clone();
    let mut places = unwrapped(call).into_iter().flat_map(|operation| places(&operation));
    let (ino, _) = places.find(|&(ino, offset)| {
        let Some(Inode { fork, .. }) = layout::load(tree, &layout::inode_key(ino)) else {
            return false;
        };
        let (index, _) = layout::place(offset);
        let from = layout::block_key(fork, index.saturating_sub(NEAR_BLOCKS));
        let below = layout::block_key(fork, index + NEAR_BLOCKS);
        tree.range(&from, &below).any(|(_, block)| block.away().is_some_and(|it| is_awaited(&it)))
    })?;
    Some((ino, path_of(tree, ino)))
}

/// The operations in a log, the read in a call for a snapshot, or else the operation of the call.
fn unwrapped(call: &Bytes) -> Vec<Operation> {
    let Ok(Call { operation, .. }) = Call::decode(call) else { return Vec::new() };
    if let Operation::Log { entries, mut data, .. } = operation {
        let calls = entries.iter().map(|it| data.split_to(data.len().min(it.bytes as usize)));
        return calls.filter_map(|call| Some(Call::decode(&call).ok()?.operation)).collect();
    }
    [operation.split_at().map_or(operation, |(_, read)| read)].into()
}

/// The files and offsets near which an operation reads contents.
fn places(operation: &Operation) -> Vec<(Ino, u64)> {
    if let Operation::Read { ino, offset, .. }
    | Operation::Write { ino, offset, .. }
    | Operation::WriteBack { ino, offset, .. } = *operation
    {
        [(ino, offset)].into()
    } else if let Operation::Allocate { ino, offset, length, .. } = *operation {
        [(ino, offset), (ino, offset.saturating_add(length))].into()
    } else if let Operation::Copy { ino, offset, target, target_offset, .. } = *operation {
        [(ino, offset), (target, target_offset)].into()
    } else if let Operation::Setattr { ino, ref set, .. } = *operation {
        set.size.map(|size| (ino, size)).into_iter().collect()
    } else {
        Vec::new()
    }
}

fn path_of(tree: &Tree, mut ino: Ino) -> Option<Vec<u8>> {
    let mut first = delegation::find(tree, ino).map_or(ROOT, |(_, found)| found.top);
    let (mut path, mut budget) = (Vec::new(), 0..NAMES_MAX);
    while ino != ROOT {
        let from = layout::dentry_key(first, &[]);
        let mut names = tree.range(&from, &[table::DENTRY + 1]).zip(&mut budget);
        let ((key, _), _) = names.find(|((_, it), _)| layout::decode::<Dentry>(*it).ino == ino)?;
        let (directory, name) = layout::split_named(key)?;
        path = [b"/", name, &path].concat();
        (ino, first) =
            (directory, layout::load::<Inode>(tree, &layout::inode_key(directory))?.parent);
    }
    Some(path)
}

//! Finds the file for whose blocks a batch waits, for the operator.

use alloc::vec::Vec;

use bftfs_proto::message::{Body, Request};
use bftfs_proto::replica::Replica;
use bftfs_proto::service::Service;
use bftfs_proto::types::Seq;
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

/// Names the files for which one replica waits. It remembers its last search for a path, which is
/// too costly to repeat for each report of a stall.
#[derive(Debug, Default)]
pub struct AwaitedFiles {
    /// The state and the file of the last search.
    searched: Option<(Seq, Ino)>,
    path: Option<Vec<u8>>,
    searches: u64,
}

impl AwaitedFiles {
    /// The first [`awaited_file`] of these requests of a [stalled batch](Replica::stalled_batch).
    pub fn find<S: Service>(
        &mut self,
        replica: &Replica<S>,
        requests: &[Request],
    ) -> Option<(Ino, Option<Vec<u8>>)> {
        // The copy takes the notes.
        let tree = &replica.tree().clone();
        // Not remembered: when the blocks of one file arrive, the batch may wait for another.
        let ino = requests.iter().find_map(|request| {
            let Body::Operation(.., call) = &request.body else { return None };
            awaited_ino(tree, call, |block| replica.awaits(block))
        })?;
        let wanted = (replica.executed(), ino);
        if self.searched.replace(wanted) != Some(wanted) {
            self.path = path_of(tree, ino);
            self.searches += 1;
        }
        Some((ino, self.path.clone()))
    }

    /// The number of its searches for a path.
    #[must_use]
    pub fn searches(&self) -> u64 {
        self.searches
    }
}

/// The file of which this call needs a block that `is_awaited`, with its path if a bounded search
/// finds one.
pub fn awaited_file(
    tree: &Tree,
    call: &Bytes,
    is_awaited: impl Fn(&Digest) -> bool,
) -> Option<(Ino, Option<Vec<u8>>)> {
    // The copy takes the notes.
    let tree = &tree.clone();
    awaited_ino(tree, call, is_awaited).map(|ino| (ino, path_of(tree, ino)))
}

fn awaited_ino(tree: &Tree, call: &Bytes, is_awaited: impl Fn(&Digest) -> bool) -> Option<Ino> {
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
    Some(ino)
}

/// The operations in a log, the one that a call wraps, or else that of the call itself.
fn unwrapped(call: &Bytes) -> Vec<Operation> {
    let Ok(Call { operation, .. }) = Call::decode(call) else { return Vec::new() };
    if let Some((change, _)) = operation.split_condition() {
        return [change.operation].into();
    }
    if let Operation::Log { entries, mut data, .. } | Operation::LaneLog { entries, mut data, .. } =
        operation
    {
        let calls = entries.iter().map(|it| data.split_to(data.len().min(it.bytes as usize)));
        let decode = |call| {
            let mut operation = Call::decode(&call).ok()?.operation;
            operation.inos().for_each(|ino| *ino = delegation::unmarked_file(*ino).unwrap_or(*ino));
            Some(operation)
        };
        return calls.filter_map(decode).collect();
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

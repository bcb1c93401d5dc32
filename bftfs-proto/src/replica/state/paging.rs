//! The service's tree, if its pages are loaded on demand.
//!
//! The memory that all keys would take decides ENOSPC, so from level 3 on each checkpoint records
//! it in the session table. Without that record, a start or a state transfer reads all pages once.

use alloc::sync::Arc;

use bftfs_state::{OpenError, Source, Tree};

use crate::codec;
use crate::level::Feature;
use crate::message::StateRoot;
use crate::service::Service;
use crate::types::Seq;

use super::{Savepoint, State, record};

/// The key of the last checkpoint's number and its [`Tree::memory`] in the session table.
const MEMORY_KEY: &[u8] = &[8];

/// Opens the service's tree of a checkpoint that has this session table.
pub(in crate::replica) fn open_service(
    root: &StateRoot,
    sessions: &Tree,
    source: Arc<dyn Source>,
) -> Result<Tree, OpenError> {
    if source.page_budget().is_none() {
        return Tree::open_over(root.service, source);
    }
    // Checkpoint 0 of an import or a restore was not executed, so no record is about it.
    let recorded = record::<(Seq, u64)>(sessions.entry(MEMORY_KEY));
    let memory = recorded.filter(|(seq, _)| *seq == root.seq).map(|(_, memory)| memory);
    Tree::open_paged(root.service, source, memory)
}

impl Savepoint {
    pub(in crate::replica) fn unload(&mut self) {
        self.tree.unload();
    }
}

impl<S: Service> State<S> {
    /// The last act of a batch that ends with a checkpoint. Sealing then changes no contents.
    pub(super) fn record_memory(&mut self) {
        if Feature::RecordedMemory.holds_at(self.service.level(&self.tree)) {
            self.sessions.insert(MEMORY_KEY, codec::encode(&(self.executed, self.tree.memory())));
        }
    }

    /// See [`Tree::unload_above`].
    pub(in crate::replica) fn unload_above(&mut self, budget: u64) -> bool {
        self.tree.unload_above(budget)
    }
}

//! The batches that correct replicas have executed, whether or not those were decided in the end.
//!
//! They form a tree. An answer names its place in that by the history of its basis.

use std::collections::BTreeMap;

use bftfs_proto::Digest;
use bftfs_proto::replica::ExecutedBatch;
use bftfs_proto::types::{Object, Seq};

use super::RunHistory;

/// A batch after certain others.
#[derive(Debug)]
pub(super) struct Ran {
    pub(super) seq: Seq,
    pub(super) digest: Digest,
    pub(super) history: Digest,
    pub(super) changed: Vec<Object>,
    /// The history before it, if a correct replica has executed the last batch of that.
    parent: Option<Digest>,
}

/// The tree.
#[derive(Debug, Default)]
pub(super) struct Lineage {
    by_history: BTreeMap<Digest, Ran>,
    by_seq: BTreeMap<Seq, Vec<Digest>>,
}

/// What identifies the batches of a history and one more.
pub(super) fn history_after(history: &Digest, batch: &Digest) -> Digest {
    Digest::of(&[history.0, batch.0].concat())
}

impl Lineage {
    /// The last batch of a history.
    pub(super) fn get(&self, history: &Digest) -> Option<&Ran> {
        self.by_history.get(history)
    }

    /// The batches of a history, from the last one back as far as they are known.
    pub(super) fn back_from(&self, history: &Digest) -> impl Iterator<Item = &Ran> {
        std::iter::successors(self.get(history), |ran| self.get(ran.parent.as_ref()?))
    }
}

impl RunHistory {
    /// A correct replica has executed these batches, the latest first.
    pub(crate) fn ran<'a>(&mut self, batches: impl Iterator<Item = ExecutedBatch<'a>>) {
        let Lineage { by_history, by_seq } = &mut self.lineage;
        let new: Vec<_> = batches.take_while(|of| !by_history.contains_key(&of.history)).collect();
        for ExecutedBatch { seq, digest, history, changed, .. } in new.into_iter().rev() {
            let mut before = by_seq.get(&Seq(seq.0 - 1)).into_iter().flatten().copied();
            let parent = before.find(|before| history_after(before, &digest) == history);
            let changed = changed.to_vec();
            by_history.insert(history, Ran { seq, digest, history, changed, parent });
            by_seq.entry(seq).or_default().push(history);
        }
    }
}

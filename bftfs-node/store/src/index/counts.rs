//! How far the references that the entries count can be trusted.

use bftfs_state::Digest;

use crate::table::IndexEntry;

#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// The roots whose references the entries count; `None` while the counts are unknown.
    roots: Option<Vec<Digest>>,
    /// Rises when a block may have gone that a state transfer has seen, from 1.
    removals: u64,
    /// A page of the newest checkpoint is damaged, so a state transfer must visit all pages.
    lacks_page: bool,
}

impl Counts {
    pub(crate) fn new(roots: Vec<Digest>, removals: u64) -> Self {
        Self { roots: Some(roots), removals, lacks_page: false }
    }

    pub(crate) fn are_known(&self) -> bool {
        self.roots.is_some()
    }

    pub(crate) fn roots(&self) -> Option<Vec<Digest>> {
        self.roots.clone()
    }

    pub(crate) fn set_roots(&mut self, roots: Option<&[Digest]>) {
        self.roots = roots.map(Vec::from);
    }

    pub(crate) fn removals(&self) -> u64 {
        self.removals
    }

    pub(super) fn count_removal(&mut self) {
        self.removals += 1;
    }

    pub(crate) fn set_lacks_page(&mut self, lacks_page: bool) {
        self.lacks_page = lacks_page;
        self.removals += u64::from(lacks_page);
    }

    /// Whether all blocks below this page are known to be in the store.
    pub(crate) fn is_complete(&self, page: &IndexEntry) -> bool {
        let is_stored = page.references > 0 && self.are_known() && !self.lacks_page;
        is_stored || page.complete_at == self.removals
    }
}

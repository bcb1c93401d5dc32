//! Pages on demand.
//!
//! A page is loaded through a shared reference to the tree, and unloaded only through an exclusive
//! one. So entries and ranges stay valid, and readers need not know that the tree is paged.

use alloc::sync::Arc;
use core::sync::atomic::{AtomicU64, Ordering};

use spin::Once;

use super::load::{RawPage, Spot};
use super::node::{Away, Inner, Node};
use super::page::Reference;
use super::{Block, Difference, Met, OpenError, Tree};
use crate::{Digest, MissingValue, Source};

/// The link of an inner page. It is empty only in a paged tree, and only for a sealed page.
#[derive(Default)]
pub(super) struct Child(Once<Arc<Node>>);

impl Child {
    pub(super) fn new(node: Arc<Node>) -> Self {
        Self(Once::initialized(node))
    }

    pub(super) fn get(&self) -> Option<&Arc<Node>> {
        self.0.get()
    }

    pub(super) fn get_mut(&mut self) -> Option<&mut Arc<Node>> {
        self.0.get_mut()
    }

    pub(super) fn loaded_mut(&mut self) -> &mut Arc<Node> {
        self.get_mut().expect("a page is loaded before it is changed")
    }
}

impl Clone for Child {
    fn clone(&self) -> Self {
        self.get().cloned().map(Self::new).unwrap_or_default()
    }
}

/// Loads the pages of a tree and its clones.
#[derive(Clone)]
pub(super) struct Pager {
    source: Arc<dyn Source>,
    pub(super) resident: fn(&[u8]) -> bool,
    loaded_bytes: Arc<AtomicU64>,
}

impl Pager {
    pub(super) fn count(&self, bytes: usize) {
        self.loaded_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Gives a page that was just sealed to the source.
    pub(super) fn keep(&self, page: &Block) {
        self.source.keep(page);
        self.count(page.bytes.len());
    }

    /// Returns a page with its resident values, and its number of keys.
    fn load(&self, spot: &Spot<'_>) -> Result<(Arc<Node>, u64), OpenError> {
        let bytes = self.source.get_now(&spot.digest).ok_or(OpenError::Missing(spot.digest))?;
        let page = RawPage::read_at(spot, &bytes)?;
        self.count(bytes.len());
        let mut node = Arc::new(page.to_node());
        let away = Away { source: &*self.source, resident: self.resident, pager: Some(self) };
        Node::fetch_resident(&mut node, away)
            .map_err(|MissingValue(digest)| OpenError::Missing(digest))?;
        Ok((node, page.weight))
    }
}

impl Inner {
    /// The child at `at`, which is loaded if necessary.
    pub(super) fn child(&self, at: usize, pager: Option<&Pager>) -> &Arc<Node> {
        self.link(at).get().unwrap_or_else(|| self.load_child(at, pager))
    }

    #[cold]
    fn load_child(&self, at: usize, pager: Option<&Pager>) -> &Arc<Node> {
        let pager = pager.expect("only a paged tree unloads pages");
        let Reference { digest, weight } = self.child_reference(at);
        let upper = (at + 1 < self.len()).then(|| self.key(at + 1));
        let size = Some((self.level() - 1, weight));
        // Outside of the cell, so that no other thread spins meanwhile.
        match pager.load(&Spot { digest, size, lower: self.key(at), upper }) {
            Ok((node, _)) => self.link(at).0.call_once(|| node),
            Err(error) => pager.source.give_up(error),
        }
    }
}

/// Drops the links to all sealed pages. Inner pages that a clone shares are copied first.
fn unload(node: &mut Arc<Node>) {
    if matches!(**node, Node::Inner(_))
        && let Node::Inner(page) = Arc::make_mut(node)
    {
        for at in 0..page.len() {
            if page.child_reference(at) == Reference::DIRTY {
                unload(page.link_mut(at).loaded_mut());
            } else {
                *page.link_mut(at) = Child::default();
            }
        }
    }
}

impl Tree {
    /// An empty tree like [`Self::over`] that also stores its pages in `source`, and loads them on
    /// demand. If one cannot be loaded, it calls [`Source::give_up`].
    #[must_use]
    pub fn paged(source: Arc<dyn Source>) -> Self {
        let tree = Self::over(source.clone());
        let pager = Pager { source, resident: tree.resident, loaded_bytes: Arc::default() };
        Self { pager: Some(Arc::new(pager)), ..tree }
    }

    /// Opens a [paged](Self::paged) tree. If its [`memory`](Self::memory) is known, only the root
    /// is read. Otherwise all pages are read and checked once, in little memory; only that is
    /// enough for a tree that nobody vouches for.
    ///
    /// # Errors
    /// If a page that is read is missing, does not match its digest, or breaks an invariant.
    pub fn open_paged(
        root: Digest,
        source: Arc<dyn Source>,
        memory: Option<u64>,
    ) -> Result<Self, OpenError> {
        let memory = memory.map_or_else(|| survey(root, &*source), Ok)?;
        let tree = Self::paged(source);
        let (node, len) = tree.pager.as_ref().expect("it is paged").load(&Spot::root(root))?;
        Ok(Self { root: node, digest: root, len, memory, ..tree })
    }

    /// Whether pages are loaded on demand.
    #[must_use]
    pub fn is_paged(&self) -> bool {
        self.pager.is_some()
    }

    /// Bytes of pages and resident values that a paged tree and its clones have ever loaded or
    /// sealed. [`Self::unload`] frees at most what this has grown by since the last time.
    #[must_use]
    pub fn loaded_bytes(&self) -> u64 {
        self.pager.as_ref().map_or(0, |pager| pager.loaded_bytes.load(Ordering::Relaxed))
    }

    /// Drops the sealed pages of a paged tree from memory, except those that a clone still has.
    /// What it loads afterwards is not shared with earlier clones.
    pub fn unload(&mut self) {
        if self.is_paged() {
            unload(&mut self.root);
        }
    }

    /// Unloads if more than `budget` bytes were loaded since this last did. Returns whether it did.
    pub fn unload_above(&mut self, budget: u64) -> bool {
        let is_due = self.loaded_bytes() - self.unloaded_at > budget;
        if is_due {
            self.unloaded_at = self.loaded_bytes();
            self.unload();
        }
        is_due
    }
}

/// Checks all pages, and returns [`Tree::memory`].
fn survey(root: Digest, source: &dyn Source) -> Result<u64, OpenError> {
    let blocks = Difference::new(None, Some(root), |page: &Digest| source.get_now(page));
    let memory = blocks.map(|block| match block.met {
        Met::Page { memory, .. } => Ok(memory),
        Met::Value { .. } => Ok(0),
        Met::Unreadable(error) => Err(error),
    });
    memory.sum()
}

//! Which block of a state is fetched next.
//!
//! The trees are visited depth first, in the order of their keys. So the blocks of a file stay
//! together in the store, and only the children of a few pages on each level wait here.
//!
//! A newer state is visited from where the last one was left, and then from its start. Otherwise
//! the first keys could take all the time, if they keep changing.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bftfs_state::{Children, Digest, Source, block_children};

/// The way to a block: the number of its tree, and its position on each level.
type Path = Vec<u16>;

/// A block that is not visited yet.
#[derive(Clone, Copy, Debug)]
enum Unvisited {
    Page(Digest),
    Value(Digest),
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Frontier {
    /// By whether they are before `start`, and then by their paths.
    unvisited: BTreeMap<(bool, Path), Unvisited>,
    /// Missing blocks that are being fetched.
    awaited: BTreeMap<Digest, Path>,
    start: Path,
    /// The last block that was found missing.
    last: Path,
}

impl Frontier {
    /// Begins with the trees of a state, which may replace an `earlier` one.
    pub(super) fn new(roots: &[Digest], earlier: Option<&Self>) -> Self {
        let start = earlier.map(|earlier| earlier.last.clone()).unwrap_or_default();
        let mut frontier = Self { last: start.clone(), start, ..Self::default() };
        (0..).zip(roots).for_each(|(at, root)| frontier.add(&[], at, Unvisited::Page(*root)));
        frontier
    }

    /// Whether all blocks are here.
    pub(super) fn is_empty(&self) -> bool {
        self.unvisited.is_empty() && self.awaited.is_empty()
    }

    pub(super) fn awaits(&self, digest: &Digest) -> bool {
        self.awaited.contains_key(digest)
    }

    /// Finds the next block that `source` lacks, and awaits it.
    pub(super) fn next_missing(&mut self, source: &dyn Source) -> Option<Digest> {
        loop {
            let ((_, path), block) = self.unvisited.pop_first()?;
            let digest = match block {
                Unvisited::Value(digest) if source.has(&digest) => continue,
                Unvisited::Value(digest) => digest,
                Unvisited::Page(digest) => {
                    let page = source.get(&digest).map(|bytes| block_children(&digest, &bytes));
                    if let Some(Ok(children)) = page {
                        self.add_children(source, &path, children);
                        continue;
                    }
                    digest
                }
            };
            if !self.awaits(&digest) {
                self.last.clone_from(&path);
                self.awaited.insert(digest, path);
                return Some(digest);
            }
        }
    }

    /// Awaits a block that was here and is damaged.
    pub(super) fn await_again(&mut self, digest: Digest) {
        self.awaited.insert(digest, Path::new());
    }

    /// An awaited block with these children has arrived.
    pub(super) fn arrived(&mut self, source: &dyn Source, digest: &Digest, children: Children) {
        if let Some(path) = self.awaited.remove(digest) {
            self.add_children(source, &path, children);
        }
    }

    fn add_children(&mut self, source: &dyn Source, parent: &[u16], children: Children) {
        let are_pages = matches!(children, Children::Pages(_));
        for (at, digest) in (0..).zip(children.into_digests()) {
            if are_pages {
                self.add(parent, at, Unvisited::Page(digest));
            } else if !source.has(&digest) {
                self.add(parent, at, Unvisited::Value(digest));
            }
        }
    }

    fn add(&mut self, parent: &[u16], at: u16, block: Unvisited) {
        let path = [parent, &[at]].concat();
        let is_before = path < self.start && !self.start.starts_with(&path);
        self.unvisited.insert((is_before, path), block);
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::VecDeque;
    use alloc::sync::Arc;

    use bftfs_state::{Block, Tree};
    use bftfs_state_memory::Memory;

    use super::*;

    const KEYS: u32 = 4000;

    /// A tree of four levels, whose values begin with their keys, and a store that fetches it.
    struct Copying {
        tree: Tree,
        from: Arc<Memory>,
        to: Arc<Memory>,
        frontier: Frontier,
        /// The keys of the values that were fetched, in that order.
        keys: Vec<u32>,
        unvisited_max: usize,
    }

    impl Copying {
        fn new() -> Self {
            let (tree, frontier) = (Tree::new(), Frontier::default());
            let (from, to) = (Memory::new(), Memory::new());
            let mut copying = Self { tree, from, to, frontier, keys: Vec::new(), unvisited_max: 0 };
            copying.change(KEYS, 0);
            copying
        }

        /// Gives the first keys new values, and makes that the state to fetch.
        fn change(&mut self, keys: u32, fill: u8) {
            for key in (0..keys).map(u32::to_be_bytes) {
                let value = [&key[..], &[fill; 600]].concat();
                self.tree.insert(&[&[0; 160][..], &key].concat(), value);
            }
            let sealed = self.tree.seal();
            sealed.added.iter().for_each(|block| self.from.keep(block));
            self.frontier = Frontier::new(&[sealed.root], Some(&self.frontier));
        }

        /// Fetches so many blocks at most, with `window` under way.
        fn fetch(&mut self, window: usize, blocks: usize) {
            let mut asked = VecDeque::new();
            for _ in 0..blocks {
                let missing = core::iter::from_fn(|| self.frontier.next_missing(&*self.to));
                asked.extend(missing.take(window - asked.len()));
                let Some(digest) = asked.pop_front() else { return };
                assert!(!self.to.has(&digest), "no block is fetched twice");
                let bytes = self.from.get(&digest).unwrap();
                let children = block_children(&digest, &bytes).unwrap();
                if children == Children::Values(Vec::new()) {
                    self.keys.push(u32::from_be_bytes(*bytes.first_chunk().unwrap()));
                }
                self.to.keep(&Block { digest, bytes });
                self.frontier.arrived(&*self.to, &digest, children);
                self.unvisited_max = self.unvisited_max.max(self.frontier.unvisited.len());
            }
        }

        fn finish(&mut self, window: usize) {
            self.fetch(window, usize::MAX);
            assert!(self.frontier.is_empty());
            Tree::open(self.tree.digest().unwrap(), &mut |digest| self.to.get(digest)).unwrap();
        }
    }

    #[test]
    fn values_come_in_the_order_of_their_keys_and_few_blocks_wait() {
        let mut copying = Copying::new();
        copying.finish(4);
        assert_eq!(copying.keys, Vec::from_iter(0..KEYS));
        let (levels, window, children) = (4, 4, 20);
        assert!(copying.unvisited_max <= levels * window * children, "{}", copying.unvisited_max);
    }

    #[test]
    fn keys_that_change_faster_than_they_are_fetched_do_not_hold_up_the_others() {
        let mut copying = Copying::new();
        for round in 1..=60 {
            copying.fetch(4, 200);
            copying.change(300, round);
        }
        copying.keys.clear();
        copying.finish(4);
        assert_eq!(copying.keys.len(), 300);
    }
}

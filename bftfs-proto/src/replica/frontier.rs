//! Which block of a state is fetched next.
//!
//! The trees are visited depth first, in the order of their keys. So the blocks of a file stay
//! together in the store, and only the children of a few pages on each level wait here.
//!
//! A newer state is visited from where the last one was left, and then from its start. Otherwise
//! the first keys could take all the time, if they keep changing.
//!
//! The source is told of each page below which nothing is missing. Such a page is not visited
//! again, for a newer state or after a restart.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bftfs_state::{Children, Digest, Source, block_children, keys_of_child};

/// The way to a block: the number of its tree, and its position on each level.
type Path = Vec<u16>;

/// The work for one input. Looking for a block counts 1.
const WORK_MAX: usize = 2048;
/// What reading a page counts.
const PAGE_WORK: usize = 16;
/// Places that may wait for blocks at once. One value may fill a whole file.
const PLACES_MAX: usize = 1024;

/// A block of a tree.
#[derive(Clone, Copy, Debug)]
enum Item {
    Page(Digest),
    Value(Digest),
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Frontier {
    /// By whether they are before `start`, and then by their paths.
    unvisited: BTreeMap<(bool, Path), Item>,
    /// Missing blocks that are being fetched, each with the places at which it was met.
    awaited: BTreeMap<Digest, Vec<(Path, Item)>>,
    /// The number of those places.
    places: usize,
    /// Pages that are here, each with the number of its children that are not complete.
    open: BTreeMap<Path, (Digest, usize)>,
    /// The work since [`Self::resume`].
    work: usize,
    start: Path,
    /// The last block that was found missing.
    last: Path,
}

impl Frontier {
    /// Begins with the trees of a state, which may replace an `earlier` one.
    pub(super) fn new(roots: &[Digest], earlier: Option<&Self>) -> Self {
        let start = earlier.map(|earlier| earlier.last.clone()).unwrap_or_default();
        let mut frontier = Self { last: start.clone(), start, ..Self::default() };
        (0..).zip(roots).for_each(|(at, root)| frontier.add(&[], at, Item::Page(*root)));
        frontier
    }

    /// Whether all blocks are here.
    pub(super) fn is_empty(&self) -> bool {
        self.unvisited.is_empty() && self.awaited.is_empty()
    }

    pub(super) fn awaits(&self, digest: &Digest) -> bool {
        self.awaited.contains_key(digest)
    }

    /// Allows the work of another input.
    pub(super) fn resume(&mut self) {
        self.work = 0;
    }

    /// Whether that is used up.
    pub(super) fn is_paused(&self) -> bool {
        self.work >= WORK_MAX
    }

    /// Finds the next block that `source` lacks, and awaits it. `None` also if it
    /// [pauses](Self::is_paused), or blocks have to arrive first.
    pub(super) fn next_missing(&mut self, source: &dyn Source) -> Option<Digest> {
        while !self.is_paused() && self.places < PLACES_MAX {
            let ((_, path), item) = self.unvisited.pop_first()?;
            if self.visit(source, &path, item) {
                continue;
            }
            let (Item::Page(digest) | Item::Value(digest)) = item;
            let is_new = !self.awaits(&digest);
            self.places += 1;
            self.awaited.entry(digest).or_default().push((path.clone(), item));
            if is_new {
                self.last = path;
                return Some(digest);
            }
        }
        None
    }

    /// Returns false if the block is missing.
    fn visit(&mut self, source: &dyn Source, path: &[u16], item: Item) -> bool {
        self.work += 1;
        match item {
            // All replicas may have lost it, and the transfer would then never end.
            Item::Value(digest) if source.is_under_repair(&digest) => self.complete(source, path),
            Item::Value(digest) if !source.has(&digest) => return false,
            Item::Page(digest) if !source.has_subtree(&digest) => {
                let page = source.get_now(&digest).map(|bytes| block_children(&digest, &bytes));
                let Some(Ok(children)) = page else { return false };
                self.work += PAGE_WORK;
                self.enter(source, path, digest, &children);
            }
            Item::Value(_) | Item::Page(_) => self.complete(source, path),
        }
        true
    }

    /// Awaits a block that was here and is damaged.
    pub(super) fn await_again(&mut self, digest: Digest) {
        self.awaited.entry(digest).or_default();
    }

    /// Whether an awaited block was met only as a value, in trees and under keys that are `chosen`.
    pub(super) fn is_value_of(
        &self,
        source: &dyn Source,
        digest: Digest,
        chosen: impl Fn(u16, &[u8]) -> bool,
    ) -> bool {
        let leaf_of = |(path, item): &(Path, Item)| {
            let (leaf, _) = self.open.get(path.split_last()?.1)?;
            matches!(item, Item::Value(_)).then_some((path[0], *leaf))
        };
        let is_chosen = |(tree, leaf)| {
            let bytes = source.get_now(&leaf);
            bytes.is_some_and(|it| keys_of_child(leaf, &it, digest).all(|key| chosen(tree, key)))
        };
        let places = self.awaited.get(&digest).into_iter().flatten();
        let leaves: BTreeSet<_> = places.map(leaf_of).collect();
        !leaves.is_empty() && leaves.into_iter().all(|leaf| leaf.is_some_and(is_chosen))
    }

    /// Goes on without an awaited value.
    pub(super) fn skip(&mut self, source: &dyn Source, digest: &Digest) {
        self.arrived(source, digest, &Children::Values(Vec::new()));
    }

    /// An awaited block with these children has arrived, and is kept in `source`.
    pub(super) fn arrived(&mut self, source: &dyn Source, digest: &Digest, children: &Children) {
        for (path, item) in self.awaited.remove(digest).unwrap_or_default() {
            self.places -= 1;
            match item {
                Item::Page(_) => self.enter(source, &path, *digest, children),
                Item::Value(_) => self.complete(source, &path),
            }
        }
    }

    fn enter(&mut self, source: &dyn Source, path: &[u16], page: Digest, children: &Children) {
        let (Children::Pages(digests) | Children::Values(digests)) = children;
        if digests.is_empty() {
            source.note_subtree(&page);
            return self.complete(source, path);
        }
        let item = if matches!(children, Children::Pages(_)) { Item::Page } else { Item::Value };
        self.open.insert(path.to_vec(), (page, digests.len()));
        (0..).zip(digests).for_each(|(at, digest)| self.add(path, at, item(*digest)));
    }

    /// Nothing is missing at or below this place.
    fn complete(&mut self, source: &dyn Source, mut path: &[u16]) {
        while let Some((_, parent)) = path.split_last()
            && let Some((page, incomplete)) = self.open.get_mut(parent)
        {
            *incomplete -= 1;
            if *incomplete > 0 {
                return;
            }
            source.note_subtree(page);
            self.open.remove(parent);
            path = parent;
        }
    }

    fn add(&mut self, parent: &[u16], at: u16, block: Item) {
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
            to.hold_until(1);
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

        fn next_missing(&mut self) -> Option<Digest> {
            loop {
                self.frontier.resume();
                let missing = self.frontier.next_missing(&*self.to);
                if missing.is_some() || !self.frontier.is_paused() {
                    return missing;
                }
            }
        }

        /// Fetches so many blocks at most, with `window` under way.
        fn fetch(&mut self, window: usize, blocks: usize) {
            let mut asked = VecDeque::new();
            for _ in 0..blocks {
                let missing = core::iter::from_fn(|| self.next_missing());
                asked.extend(missing.take(window - asked.len()));
                let Some(digest) = asked.pop_front() else { return };
                assert!(!self.to.has(&digest), "no block is fetched twice");
                let bytes = self.from.get(&digest).unwrap();
                let children = block_children(&digest, &bytes).unwrap();
                if children == Children::Values(Vec::new()) {
                    self.keys.push(u32::from_be_bytes(*bytes.first_chunk().unwrap()));
                }
                self.to.keep(&Block { digest, bytes });
                self.frontier.arrived(&*self.to, &digest, &children);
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
    fn local_pages_are_visited_in_parts_and_only_once() {
        let mut copying = Copying::new();
        copying.to = copying.from.clone();
        copying.to.hold_until(1);
        assert_eq!(copying.frontier.next_missing(&*copying.to), None);
        assert!(copying.frontier.is_paused() && !copying.frontier.is_empty());
        copying.finish(4);
        copying.change(1, 1);
        assert_eq!(copying.frontier.next_missing(&*copying.to), None);
        assert!(copying.frontier.is_empty() && copying.frontier.work < 200);
    }

    #[test]
    fn no_page_is_complete_before_a_value_that_all_leaves_share() {
        let mut copying = Copying::new();
        copying.tree = Tree::new();
        (0..KEYS).for_each(|key| copying.tree.insert(&key.to_be_bytes(), [7; 600]));
        copying.change(0, 0);
        let blocks = copying.tree.snapshot().blocks().collect::<Vec<_>>();
        let (values, pages): (Vec<_>, Vec<_>) = blocks.iter().partition(|it| it.bytes[0] == 7);
        pages.iter().for_each(|page| copying.to.keep(page));
        assert_eq!(copying.next_missing(), Some(values[0].digest));
        assert_eq!((copying.next_missing(), copying.frontier.places), (None, PLACES_MAX));
        assert!(pages.iter().all(|page| !copying.to.has_subtree(&page.digest)));
        copying.to.keep(values[0]);
        copying.frontier.arrived(&*copying.to, &values[0].digest, &Children::Values(Vec::new()));
        copying.finish(4);
        assert!(pages.iter().all(|page| copying.to.has_subtree(&page.digest)));
    }

    /// A store with one value under repair.
    #[derive(Debug)]
    struct Repairing(Arc<Memory>, Digest);

    impl Source for Repairing {
        fn get(&self, digest: &Digest) -> Option<bytes::Bytes> {
            self.0.get(digest)
        }

        fn keep(&self, _: &Block) {}

        fn is_under_repair(&self, digest: &Digest) -> bool {
            *digest == self.1
        }
    }

    #[test]
    fn a_damaged_value_is_fetched_unless_it_is_under_repair() {
        let (mut tree, memory) = (Tree::new(), Memory::new());
        (0..2).for_each(|key| tree.insert(&[key], [key; 600]));
        let sealed = tree.seal();
        sealed.added.iter().for_each(|block| memory.keep(block));
        let values = [0, 1].map(|key| bftfs_state::value_digest(&[key; 600]));
        values.iter().for_each(|value| memory.damage(*value));
        let (source, mut frontier) =
            (Repairing(memory, values[0]), Frontier::new(&[sealed.root], None));
        assert_eq!(frontier.next_missing(&source), Some(values[1]));
        frontier.arrived(&source, &values[1], &Children::Values(Vec::new()));
        assert!(frontier.is_empty());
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

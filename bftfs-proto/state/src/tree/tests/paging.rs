//! Paged trees against trees in memory, and differences against the blocks of both trees.

use super::*;

fn is_even(key: &[u8]) -> bool {
    key[key.len() - 1].is_multiple_of(2)
}

fn counts(snapshot: &Snapshot) -> BTreeMap<Digest, u64> {
    let mut counts = BTreeMap::new();
    snapshot.blocks().for_each(|block| *counts.entry(block.digest).or_default() += 1);
    counts
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn unloading_changes_nothing(ops in vec_of(ops(), 1..400)) {
        let source = Arc::<Kept>::default();
        let mut paged = World { tree: Tree::paged(source.clone()), ..World::default() };
        let mut plain = World::default();
        for op in ops.iter().filter(|op| !matches!(op, Op::Reopen)) {
            paged.tree.unload();
            paged.step(op);
            plain.step(op);
            prop_assert_eq!(paged.tree.steps(), plain.tree.steps());
        }
        let root = plain.tree.seal().root;
        prop_assert_eq!(paged.tree.seal().root, root);
        for (snapshot, model) in &mut paged.snapshots {
            snapshot.unload();
            assert_equal(snapshot.tree(), model);
        }
        let mut opened = Tree::open_paged(root, source, None).unwrap();
        opened.keep_in_memory(is_even).unwrap();
        assert_equal(&opened, &plain.model);
        for (key, entry) in opened.prefix(&[]) {
            prop_assert_eq!(entry.away().is_some(), entry.len() > MAX_INLINE && !is_even(key));
        }
    }

    #[test]
    fn a_difference_leads_from_the_blocks_of_one_tree_to_the_other(ops in vec_of(ops(), 1..400)) {
        let mut world = World::away();
        ops.iter().chain([&Op::Snapshot]).for_each(|op| world.step(op));
        let (source, (last, _)) = (world.source.unwrap(), world.snapshots.pop().unwrap());
        for (old, new) in world.snapshots.iter().flat_map(|(it, _)| [(it, &last), (&last, it)]) {
            let mut counted = counts(old);
            for block in Difference::new(Some(old.root()), Some(new.root()), |it| source.get(it)) {
                let count = counted.entry(block.digest).or_default();
                *count = if block.side == Side::New { *count + 1 } else { *count - 1 };
            }
            counted.retain(|_, count| *count > 0);
            prop_assert_eq!(counted, counts(new));
        }
    }
}

/// A sealed tree of three levels.
fn large() -> (Tree, Arc<Kept>) {
    let source = Arc::<Kept>::default();
    let mut tree = Tree::paged(source.clone());
    (0..5000_u32).for_each(|key| tree.insert(&key.to_be_bytes(), vec![1; 100]));
    tree.seal();
    (tree, source)
}

#[test]
fn a_lookup_and_a_difference_read_one_path() {
    let (tree, source) = large();
    let mut opened = Tree::open_paged(tree.digest, source.clone(), Some(tree.memory())).unwrap();
    opened.insert(&2500_u32.to_be_bytes(), vec![2; 100]);
    assert!(opened.loaded_bytes() <= 3 * MAX_PAGE as u64);
    let difference = Difference::new(tree.digest(), Some(opened.seal().root), |it| source.get(it));
    assert_eq!(difference.count(), 2 * 3);
}

#[test]
#[should_panic(expected = "a page of the tree cannot be loaded")]
fn a_lost_page_is_no_absent_key() {
    let (mut tree, source) = large();
    tree.insert(&[0; 4], vec![2; 100]);
    source.lose(&tree.seal().added[0].digest);
    tree.unload();
    let _ = tree.contains(&[0; 4]);
}

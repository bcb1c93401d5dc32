//! Flipped bits, truncated and lost files, and their repair.

use tokio::sync::mpsc::UnboundedReceiver;

use bftfs_state::Source as _;

use super::*;
use crate::blocks::listing;
use crate::layout::superblock::SLOTS;
use crate::system::record;

pub(super) fn drain(damaged: &mut UnboundedReceiver<Digest>) -> Vec<Digest> {
    std::iter::from_fn(|| damaged.try_recv().ok()).collect()
}

/// All blocks of the trees, as other replicas have them.
pub(super) fn blocks_of(world: &World) -> BTreeMap<Digest, Block> {
    let trees = world.trees.each_ref().map(Tree::snapshot);
    let blocks = trees.iter().flat_map(|tree| tree.blocks().collect::<Vec<_>>());
    blocks.map(|block| (block.digest, block)).collect()
}

/// Reads all blocks and repairs the damaged ones. Returns their number.
fn repair_all(store: &mut Store, world: &World) -> usize {
    let blocks = blocks_of(world);
    let mut damaged = store.take_damaged().unwrap();
    let handle = store.blocks();
    let mut repaired = 0;
    loop {
        // The blocks below a lost page are unknown until the page is repaired.
        let known = blocks.keys().filter(|digest| store.get(digest).is_ok_and(|b| b.is_some()));
        let known = known.count();
        let found = drain(&mut damaged);
        if found.is_empty() {
            assert_eq!(known, blocks.len(), "every block is there or reported");
            break;
        }
        for digest in found {
            let Some(block) = blocks.get(&digest) else { continue };
            handle.keep_fetched(block);
            assert_eq!(store.get(&digest).unwrap().unwrap(), block.bytes);
            repaired += 1;
        }
        let shared = store.shared.clone();
        shared.appender().write_queued(usize::MAX).unwrap();
        store.review(&shared.appender()).unwrap();
    }
    repaired
}

#[test]
fn any_flipped_bit_is_repaired() {
    let (dir, world) = used();
    let whole = image(dir.path());
    let (mut repaired, mut harmless) = (0, 0);
    for (path, bytes) in whole.iter().filter(|(path, _)| path.extension().unwrap() == "pack") {
        for at in (0..bytes.len()).step_by(bytes.len() / 120) {
            let mut damaged = whole.clone();
            damaged.get_mut(path).unwrap()[at] ^= 4;
            // Without its list, a pack is read header by header.
            if at % 2 == 0 {
                damaged.remove(&path.with_extension("list"));
            }
            restore(dir.path(), &damaged);
            let (mut store, found) = open(dir.path()).unwrap();
            match repair_all(&mut store, &world) {
                0 => harmless += 1,
                _ => repaired += 1,
            }
            check(&store, found.as_ref(), world.seq, &world.contents());
            // Repaired blocks must survive the next checkpoint and a restart.
            let trees = load(&store, &found.unwrap()).try_into().unwrap();
            let mut world = World { trees, seq: world.seq };
            world.change();
            world.write(&mut store).unwrap();
            drop(store);
            let (mut store, found) = open(dir.path()).unwrap();
            check(&store, found.as_ref(), world.seq, &world.contents());
            let damaged = drain(&mut store.take_damaged().unwrap());
            let blocks = blocks_of(&world);
            assert!(!damaged.iter().any(|digest| blocks.contains_key(digest)));
        }
    }
    assert!(repaired > 20 && harmless > 5, "{repaired} mended, {harmless} harmless");
}

#[test]
fn truncated_and_lost_packs_are_repaired() {
    let (dir, world) = used();
    let whole = image(dir.path());
    let packs = whole.iter().filter(|(path, _)| path.extension().unwrap() == "pack");
    for (path, bytes) in packs {
        for len in [None, Some(0), Some(bytes.len() / 2), Some(bytes.len() - 1)] {
            let mut damaged = whole.clone();
            match len {
                Some(len) => damaged.get_mut(path).unwrap().truncate(len),
                None => drop(damaged.remove(path)),
            }
            restore(dir.path(), &damaged);
            let (mut store, found) = open(dir.path()).unwrap();
            repair_all(&mut store, &world);
            check(&store, found.as_ref(), world.seq, &world.contents());
            let mut after = World::new();
            after.trees = load(&store, &found.unwrap()).try_into().unwrap();
            after.seq = world.seq;
            for _ in 0..3 {
                after.change();
                after.write(&mut store).unwrap();
            }
            drop(store);
            let (store, found) = open(dir.path()).unwrap();
            check(&store, found.as_ref(), after.seq, &after.contents());
        }
    }
}

#[test]
fn lost_lists_change_nothing() {
    let (dir, world) = used();
    let mut whole = image(dir.path());
    let lists: Vec<_> =
        whole.keys().filter(|path| path.extension().unwrap() == "list").cloned().collect();
    assert!(!lists.is_empty());
    for (n, list) in lists.iter().enumerate() {
        if n % 2 == 0 {
            whole.remove(list);
        } else {
            whole.get_mut(list).unwrap()[100] ^= 1;
        }
    }
    restore(dir.path(), &whole);
    let (store, found) = open(dir.path()).unwrap();
    check(&store, found.as_ref(), world.seq, &world.contents());
    drop(store);
    let again = image(dir.path());
    for list in &lists {
        let bytes = &again[list];
        assert!(!bytes.is_empty() && whole.get(list) != Some(bytes), "it is written again");
    }
}

#[test]
fn the_other_superblock_replaces_a_damaged_one() {
    let damage = |image: &mut Image, dir: &TempDir, slot: &str| {
        image.get_mut(&dir.path().join("store").join(slot)).unwrap()[70] ^= 1;
    };
    for checkpoints in (2..14).chain([40]) {
        let (dir, world) = after(checkpoints);
        // Opening the store must not remove packs that a superblock refers to.
        drop(open(dir.path()).unwrap());
        let whole = image(dir.path());
        let mut seqs = SLOTS.map(|slot| {
            let mut damaged = whole.clone();
            damage(&mut damaged, &dir, slot);
            restore(dir.path(), &damaged);
            if checkpoints % 2 == 0 {
                // The superblock may also be missing.
                fs::remove_file(dir.path().join("store").join(slot)).unwrap();
            }
            let (mut store, found) = open(dir.path()).unwrap();
            let found = found.unwrap();
            // The store must continue from there.
            let mut world =
                World { trees: load(&store, &found).try_into().unwrap(), seq: found.seq };
            for _ in 0..3 {
                world.change();
                world.write(&mut store).unwrap();
            }
            drop(store);
            let (store, newest) = open(dir.path()).unwrap();
            check(&store, newest.as_ref(), world.seq, &world.contents());
            found.seq
        });
        seqs.sort_unstable();
        assert_eq!(seqs, [world.seq - 1, world.seq]);

        let mut damaged = whole;
        SLOTS.iter().for_each(|slot| damage(&mut damaged, &dir, slot));
        restore(dir.path(), &damaged);
        assert!(matches!(open(dir.path()), Err(DataError::Damaged { .. })));
    }
}

#[test]
fn packs_of_a_damaged_superblock_stay_until_the_next_one_is_written() {
    for checkpoints in [12, 13, 20, 33] {
        let (dir, world) = after(checkpoints);
        let whole = image(dir.path());
        for slot in SLOTS {
            let path = dir.path().join("store").join(slot);
            let mut bytes = whole[&path].clone();
            bytes[70] ^= 1;
            fs::write(&path, bytes).unwrap();
            // The store may open with an older checkpoint, and more than once.
            (0..2).for_each(|_| drop(open(dir.path()).unwrap()));
            fs::write(&path, &whole[&path]).unwrap();
            let (mut store, found) = open(dir.path()).unwrap();
            check(&store, found.as_ref(), world.seq, &world.contents());
            assert_eq!(drain(&mut store.take_damaged().unwrap()), [], "nothing is missing");
        }
    }
}

#[test]
fn an_unreadable_superblock_is_an_error() {
    let (dir, world) = used();
    for slot in SLOTS {
        record::spoil(dir.path(), &dir.path().join("store").join(slot), 0..512);
        let refused = open(dir.path()).map(drop).unwrap_err().to_string();
        assert!(refused.contains("cannot read") && refused.contains(slot), "{refused}");
        record::forget(dir.path());
    }
    let (store, found) = open(dir.path()).unwrap();
    check(&store, found.as_ref(), world.seq, &world.contents());
}

#[test]
fn an_unreadable_sector_loses_only_its_own_blocks() {
    let (dir, world) = used();
    let (lost, most) = lose_sectors(&dir, &world, None);
    assert!(lost > 5 && most <= 3, "{most} blocks for a sector, {lost} in all");
    let (more, _) = lose_sectors(&dir, &world, Some(StoreDefect::StopAtGap));
    assert!(more > lost, "the defect makes a difference: {more}");
}

/// Returns how many blocks are lost with each unreadable sector, in total and at most.
fn lose_sectors(dir: &TempDir, world: &World, defect: Option<StoreDefect>) -> (usize, usize) {
    let whole = image(dir.path());
    let (mut lost, mut most) = (0, 0);
    for (path, bytes) in whole.iter().filter(|(path, _)| path.extension().unwrap() == "pack") {
        for at in (0..bytes.len() as u64).step_by(4096) {
            restore(dir.path(), &whole);
            let _ = fs::remove_file(path.with_extension("list"));
            record::spoil(dir.path(), path, at..at + 512);
            record::put_back(dir.path(), defect);
            let (mut store, _) = open(dir.path()).unwrap();
            let repaired = repair_all(&mut store, world);
            (lost, most) = (lost + repaired, most.max(repaired));
            record::forget(dir.path());
        }
    }
    restore(dir.path(), &whole);
    (lost, most)
}

/// The live blocks, in the order of their places.
fn places(store: &Store) -> Vec<(u32, pack::BlockPlace)> {
    let (shared, mut places) = (&store.shared, Vec::new());
    let packs = shared.index().packs.of(Tier::Local).clone();
    for (id, pack) in packs {
        places
            .extend(listing::list(shared, id, &pack).unwrap().into_iter().map(|block| (id, block)));
    }
    places.retain(|(id, block)| shared.is_in_use(*id, block).unwrap());
    places
}

fn flip(path: &Path, at: u64) {
    let mut bytes = fs::read(path).unwrap();
    bytes[usize::try_from(at).unwrap()] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[test]
fn scrubbing_rewrites_blocks_with_damaged_headers() {
    let (dir, world) = used();
    let (id, block) = places(&open(dir.path()).unwrap().0)[0];
    let path = dir.path().join("store").join(pack::name(id));
    flip(&path, block.at - 10);
    assert!(path.with_extension("list").exists(), "its list hides that");
    let (mut store, _) = open(dir.path()).unwrap();
    let blocks = store.blocks();
    let scrub = |passes| {
        blocks.scrub();
        while blocks.report().scrub.finished < passes {
            std::thread::yield_now();
        }
        blocks.report().scrub.damaged
    };
    assert_eq!(scrub(1), 1);
    let mut world =
        World { trees: load(&store, &store.newest.clone().unwrap()).try_into().unwrap(), ..world };
    world.change();
    world.write(&mut store).unwrap();
    assert_eq!((scrub(2), store.contents().damaged), (0, 0));

    // The last pack has no list that tells of a block whose header is damaged.
    let (id, block) = *places(&store).last().unwrap();
    let path = dir.path().join("store").join(pack::name(id));
    assert!(
        pack::read_list(&store.shared.disk, &pack::list_name(id), block.at, &store.shared.seal)
            .is_err()
    );
    flip(&path, block.at - 10);
    assert_eq!(scrub(3), 1);
}

#[test]
fn a_stored_value_stays_until_a_checkpoint_contains_it() {
    let dir = TempDir::new().unwrap();
    let (mut store, _) = open(dir.path()).unwrap();
    let mut world = World::new();
    let blocks = store.blocks();
    (0..9_u8).for_each(|n| world.trees[0].insert(&[n, n], vec![n + 100; 3000]));
    let sealed = world.seal();
    for block in &sealed.added {
        blocks.keep(block);
        assert_eq!(blocks.get(&block.digest).unwrap(), block.bytes);
    }
    // Other checkpoints are written first, and clean packs.
    let mut other = World::new();
    for _ in 0..40 {
        other.change();
        other.write(&mut store).unwrap();
    }
    for block in &sealed.added {
        assert!(blocks.has(&block.digest));
        assert_eq!(store.reader().get(&block.digest).unwrap().unwrap(), block.bytes);
    }
    assert!(!blocks.has(&Digest([3; 32])));
    assert!(blocks.get(&Digest([3; 32])).is_none());
    assert_eq!(
        drain(&mut store.take_damaged().unwrap()),
        [],
        "a block of another state is not lost"
    );
}

#[test]
fn a_rewrite_replaces_damaged_blocks() {
    let (dir, mut world) = used();
    let whole = image(dir.path());
    let mut replaced = 0;
    for (path, bytes) in whole.iter().filter(|(path, _)| path.extension().unwrap() == "pack") {
        for at in (0..bytes.len()).step_by(bytes.len() / 20) {
            let mut damaged = whole.clone();
            damaged.get_mut(path).unwrap()[at] ^= 1;
            restore(dir.path(), &damaged);
            let (mut store, _) = open(dir.path()).unwrap();
            // The same state again, as if it had been fetched.
            let sealed = world.seal();
            world.write_sealed(&mut store, &sealed, true).unwrap();
            replaced += store.contents().repaired;
            drop(store);
            let (store, found) = open(dir.path()).unwrap();
            check(&store, found.as_ref(), world.seq, &world.contents());
        }
    }
    assert!(replaced > 5, "{replaced} blocks were damaged");
}

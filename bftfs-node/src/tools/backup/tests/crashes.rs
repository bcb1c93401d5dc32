//! A kill or a power failure at every change of a file.

use bftfs_store::system::record::{Disks, Fate};

use super::*;

/// Three backups in many small packs, each of which has blocks that the last one needs.
fn world(key: Option<Key>) -> (World, Vec<String>) {
    let mut world = World { pack_bytes: 4000, key, ..World::new() };
    let mut back_up = |step| {
        (0..16).step_by(step).for_each(|block| world.write(block, 1000));
        world.back_up().backup.name
    };
    let names = vec![back_up(1), back_up(2), back_up(4)];
    (world, names)
}

/// Interrupts `command` everywhere. All backups that are there must be intact, those in `kept` must
/// be there, and the command must work again. Returns the numbers of backups that were seen.
fn interrupt(world: &World, kept: &[String], command: impl Fn(&Directory)) -> Vec<usize> {
    let path = world.backups();
    let mut disks = Disks::of(&path);
    record::start(&path);
    command(&world.open(&path));
    let changes = record::take(&path);
    let (wanted, size) = (world.open(&path).names().unwrap(), world.size());
    assert!(changes.len() > 15, "{changes:?}");
    let mut counts = Vec::new();
    for (step, change) in (1..).zip(&changes) {
        disks.apply(change);
        // After a kill, all changes are kept.
        for fate in [Fate::Kept, Fate::Lost, Fate::Torn(step), Fate::Torn(1000 + step)] {
            let copy = record::memory();
            drop(world.open(copy.path()));
            for (file, bytes) in disks.crash(fate) {
                fs::write(copy.path().join(file.strip_prefix(&path).unwrap()), bytes).unwrap();
            }
            let (found, names) =
                (world.verify(copy.path()), world.open(copy.path()).names().unwrap());
            assert!(found.is_intact(), "step {step}, {fate:?}: {found:?}");
            assert!(kept.iter().all(|name| names.contains(name)), "step {step}, {fate:?}");
            assert!(step < changes.len() as u64 || names == wanted, "it is durable at the end");
            counts.push(names.len());

            command(&world.open(copy.path()));
            assert!(world.verify(copy.path()).is_intact(), "again after step {step}, {fate:?}");
            assert_eq!(world.open(copy.path()).names().unwrap(), wanted);
            // An encrypted pack has a new name each time, so a list whose pack was lost is left.
            if world.key.is_some() {
                prune(&world.open(copy.path()), &Policy::default()).unwrap();
            }
            let left: usize = record::files(copy.path()).values().map(Vec::len).sum();
            assert!(left as u64 <= size + 100, "{left} of {size} after step {step}, {fate:?}");
        }
    }
    counts.sort_unstable();
    counts.dedup();
    counts
}

#[test]
fn an_interrupted_backup_harms_no_earlier_one() {
    for (mut world, names) in [None, Some(key(1))].map(world) {
        (0..16).for_each(|block| world.write(block, 1000));
        let (backup, store) = (world.checkpoint(), world.reader());
        let back_up =
            |dir: &Directory| drop(take(dir, &backup, &store, None, Share::NONE).unwrap());
        assert_eq!(interrupt(&world, &names, back_up), [3, 4]);
    }
}

#[test]
fn an_interrupted_prune_harms_no_backup_that_is_left() {
    for (world, names) in [None, Some(key(1))].map(world) {
        let policy = Policy { keep: Some(1), compact: true, ..Policy::default() };
        let remove = |dir: &Directory| drop(prune(dir, &policy).unwrap());
        assert_eq!(interrupt(&world, &names[2..], remove), [1, 2, 3]);
    }
}

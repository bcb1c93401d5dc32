//! Purges of local and cold packs.

use super::*;
use crate::{Leftover, PurgeReport};

impl ColdRig {
    /// Requests a purge, and gives it a checkpoint.
    fn purge(&mut self, world: &mut World) -> PurgeReport {
        self.store.blocks().purge();
        self.work();
        self.write(world, 0..0);
        self.progress()
    }

    fn progress(&mut self) -> PurgeReport {
        self.settle();
        self.store.blocks().purge_report().0
    }
}

/// Whether any file has the contents of this block.
fn is_found(dir: &Path, n: u8) -> bool {
    let has = |bytes: &Vec<u8>| bytes.as_chunks::<4096>().0.contains(&[n; 4096]);
    ["store", "bucket"].iter().any(|name| record::files(&dir.join(name)).values().any(has))
}

/// Block 1 is removed from a cold pack, and block 9 from an open one.
fn with_removals(mut rig: ColdRig) -> (ColdRig, World) {
    let mut world = World::new();
    rig.write(&mut world, 0..11);
    assert_eq!(rig.settle().packs, 3);
    [1, 9].iter().for_each(|n| assert!(world.trees[1].remove(&[*n])));
    rig.write(&mut world, 0..0);
    (rig, world)
}

#[test]
fn plain_and_encrypted_objects_are_replaced_and_no_dead_block_is_uploaded() {
    for encrypts in [false, true] {
        let dir = record::memory();
        ENCRYPTS.set(encrypts);
        let (mut rig, mut world) = with_removals(ColdRig::open(dir.path()));
        let before = rig.bucket.objects();
        rig.store.blocks().purge();
        assert_eq!(rig.progress().awaits, Some(Leftover::Checkpoint));
        rig.write(&mut world, 0..0);
        rig.work();
        assert!(rig.bucket.unsynced.lock().is_empty(), "the pack that was open is not uploaded");
        assert_eq!(rig.store.blocks().purge_report().0.finished, 0, "superblocks need the packs");
        let report = rig.progress();
        assert!(report.finished == 1 && report.left.is_empty(), "{report:?}");
        assert!(!is_found(dir.path(), 1) && !is_found(dir.path(), 9));
        assert_eq!(before.keys().filter(|it| rig.bucket.objects().contains_key(*it)).count(), 2);
        rig.check(&world);
    }
}

#[test]
fn bytes_that_a_crash_has_left_behind_the_end_of_a_pack_go() {
    let dir = record::memory();
    let (mut rig, mut world) = (ColdRig::open(dir.path()), World::new());
    rig.write(&mut world, 0..1);
    rig.store.blocks().keep(&block(77));
    rig.store.shared.appender().write_queued(usize::MAX).unwrap();
    drop(rig);
    assert!(is_found(dir.path(), 77));
    let mut rig = ColdRig::open(dir.path());
    // Going cold would remove the file too.
    rig.bucket.set(Mood::Small(0));
    assert_eq!(rig.purge(&mut world).finished, 1);
    assert!(!is_found(dir.path(), 77));
}

#[test]
fn a_pin_that_no_checkpoint_ends_is_awaited() {
    let dir = record::memory();
    let (mut rig, mut world) = ColdRig::filled(dir.path());
    rig.store.blocks().keep(&block(77));
    rig.write(&mut world, 0..0);
    assert_eq!(rig.purge(&mut world).awaits, Some(Leftover::Checkpoint));
    (0..64).for_each(|_| rig.write(&mut world, 0..0));
    assert!(rig.progress().finished == 1 && !is_found(dir.path(), 77));
}

#[test]
fn what_is_needed_or_has_no_room_stays_and_is_named() {
    use Leftover::{Backup, Damaged, KeepDead, NoRoom, Transfer};
    for why in [Backup, Transfer, Damaged, KeepDead, NoRoom] {
        let dir = record::memory();
        let options = DataOptions { pack_bytes: 100_000, cold: true, ..options() };
        let keep_dead = Duration::from_hours(if why == KeepDead { 24 } else { 0 });
        let (mut rig, mut world) =
            with_removals(ColdRig::open_with(dir.path(), "store", options, keep_dead));
        let _held = (why == Backup).then(|| rig.store.blocks().hold());
        match why {
            Transfer => rig.store.blocks().hold_until(u64::MAX),
            NoRoom => rig.store.set_demand(true, u64::MAX),
            Damaged => {
                let home = rig.store.shared.entry(&block(1).digest).unwrap().pack;
                let is_beside = |n: &u8| {
                    *n != 1 && rig.store.shared.entry(&block(*n).digest).unwrap().pack == home
                };
                rig.store.shared.mark_lost(block((0..9).find(is_beside).unwrap()).digest);
            }
            _ => {}
        }
        let report = rig.purge(&mut world);
        let named = Vec::from_iter(report.left.keys().copied().chain(report.awaits));
        assert_eq!((named, report.finished), (vec![why], (why != NoRoom).into()));
        assert!(is_found(dir.path(), 1), "{why:?}");
    }
}

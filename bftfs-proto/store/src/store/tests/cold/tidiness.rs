//! What leaves a bucket, and when.

use super::*;

impl ColdRig {
    fn remove(&mut self, world: &mut World, blocks: impl IntoIterator<Item = u8>) {
        blocks.into_iter().for_each(|n| assert!(world.trees[1].remove(&[n])));
        (0..2).for_each(|_| self.write(world, 0..0));
    }
}

#[test]
fn a_full_bucket_shrinks_although_more_than_half_of_it_is_live() {
    let dir = record::memory();
    let (mut rig, mut world) = ColdRig::filled(dir.path());
    rig.bucket.set(Mood::Small(3));
    rig.write(&mut world, 10..13);
    assert!(rig.settle().waiting_bytes > 0);
    rig.remove(&mut world, 0..2);
    let report = rig.settle();
    assert_eq!((report.packs, report.waiting_bytes, report.problem), (3, 0, None));
    rig.check(&world);
}

#[test]
fn c4_dead_objects_are_kept_for_their_time_across_restarts() {
    let dir = record::memory();
    let (mut rig, mut world) = ColdRig::filled(dir.path());
    let (bytes, options, mut now) = (rig.settle().bytes, rig.store.shared.options, rig.now);
    rig.remove(&mut world, 0..10);
    drop(rig);
    // The time of an object that a replica of 0.3.0 has deleted.
    let lists = dir.path().join("store/cold");
    fs::write(lists.join("0000000099-5-0000000000000000.dead-1"), "").unwrap();
    for expected in [(bytes, 3), (bytes, 3), (0, 0)] {
        let rig = ColdRig::open_with(dir.path(), "store", options, 9 * SETTLE);
        let mut rig = ColdRig { now, ..rig };
        assert_eq!((rig.settle().dead_bytes, rig.bucket.objects().len()), expected);
        now = rig.now;
    }
    assert_eq!(record::files(&lists).len(), 1, "only the settings are left");
}

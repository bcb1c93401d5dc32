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

//! Objects that a bucket has lost, or cannot read.

use super::*;

#[test]
fn c7_new_bytes_are_stored_although_a_cold_pack_seems_to_have_them() {
    let dir = record::memory();
    let (mut rig, mut world) = ColdRig::filled(dir.path());
    assert_eq!(rig.settle().packs, 3);
    rig.bucket.objects().keys().for_each(|object| fs::remove_file(object).unwrap());
    (0..10).for_each(|n| world.trees[1].insert(&[100 + n], block(n).bytes));
    world.write(&mut rig.store).unwrap();
    drop(rig);
    ColdRig::open(dir.path()).check(&world);
    discard_index(dir.path());
    ColdRig::open(dir.path()).check(&world);
}

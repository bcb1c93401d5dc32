//! Holders of delegations expect a block that they have just written to be local.

use super::*;

#[test]
fn a_block_that_is_written_again_stays_local_for_as_long_as_the_store_says() {
    let dir = record::memory();
    let (mut rig, mut world) = ColdRig::filled(dir.path());
    let (blocks, second) = (rig.store.blocks(), 1_000_000_000);
    rig.work();
    rig.wait();
    rig.now.0 -= second;
    rig.work();
    // Another file gets the same block.
    world.trees[1].insert(&[100], block(0).bytes);
    world.write(&mut rig.store).unwrap();
    assert!(blocks.settle_nanos() > second && rig.store.cold_report().packs == 0);
    rig.now.0 += second;
    rig.work();
    let pack = rig.store.shared.entry(&block(0).digest).unwrap().pack;
    let is_local = rig.store.shared.index().packs.of(Tier::Local).contains_key(&pack);
    assert!(is_local, "it is cold one second after it was written");
}

//! What leaves a bucket, and when.

use super::*;
use crate::UnknownReport;
use crate::tasks::scrub::Scrubber;

impl ColdRig {
    fn remove(&mut self, world: &mut World, blocks: impl IntoIterator<Item = u8>) {
        blocks.into_iter().for_each(|n| assert!(world.trees[1].remove(&[n])));
        (0..2).for_each(|_| self.write(world, 0..0));
    }

    fn scrub(&self) {
        self.store.blocks().scrub();
        for tier in [Tier::Local, Tier::Cold] {
            let mut scrubber = Scrubber::resume(&self.store.shared, tier, Now::default());
            while scrubber.step(&self.store.shared, Now::default()).unwrap() == NextStep::Now {}
        }
    }

    /// Returns how many objects are unknown and were removed, and whether it failed.
    fn listed(&mut self) -> (u64, u64, bool) {
        (0..3).for_each(|_| drop(self.settle()));
        let UnknownReport { objects, removed, error, requested, finished, .. } =
            self.settle().unknown;
        assert_eq!(finished, requested);
        (objects, removed, error.is_some())
    }

    fn remove_unknown(&mut self) -> (u64, u64, bool) {
        self.store.blocks().remove_unknown_objects();
        self.listed()
    }
}

#[test]
fn a_purge_waits_for_a_listing_that_fails_but_not_for_one_that_is_refused() {
    for (mood, is_refused) in [(Mood::Secretive, true), (Mood::Down, false)] {
        let dir = record::memory();
        let (mut rig, _) = ColdRig::filled(dir.path());
        rig.settle();
        rig.bucket.set(mood);
        rig.store.blocks().purge();
        rig.work();
        let found = rig.store.cold_report().unknown;
        assert_eq!((found.purge, found.error.is_some()), (is_refused.into(), is_refused));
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

#[test]
fn c4_a_new_pack_may_have_the_number_or_even_the_name_of_a_kept_object() {
    for blocks in [0..10, 20..30] {
        let dir = record::memory();
        let options = DataOptions { pack_bytes: 100_000, cold: true, ..options() };
        let open = || ColdRig::open_with(dir.path(), "store", options, 20 * SETTLE);
        let (mut rig, mut world) = (open(), World::new());
        let ids = |rig: &ColdRig| rig.store.shared.index().packs.last(Tier::Cold);
        rig.write(&mut world, 0..0);
        rig.write(&mut world, 0..10);
        rig.settle();
        let last = ids(&rig);
        rig.remove(&mut world, 0..10);
        // The second run drops the pack that the first was filling.
        for _ in 0..2 {
            rig.settle();
            drop(rig);
            rig = open();
        }
        rig.write(&mut world, blocks);
        assert!(rig.settle().packs == 3 && ids(&rig) <= last.map(|id| id + 1));
        (0..8).for_each(|_| drop(rig.settle()));
        assert_eq!((rig.store.cold_report().dead_bytes, rig.bucket.objects().len()), (0, 3));
        rig.check(&world);
    }
}

#[test]
fn c8_unknown_objects_are_counted_and_go_only_on_request_after_a_clean_scrub() {
    let (dir, mut world) = (record::memory(), World::new());
    let options = DataOptions { pack_bytes: 100_000, cold: true, ..options() };
    let mut rig = ColdRig::open_with(dir.path(), "store", options, Duration::MAX);
    rig.write(&mut world, 0..10);
    let (tag, disk) = (rig.settle().name.unwrap(), rig.bucket.disk.clone());
    rig.remove(&mut world, 0..3);
    assert!(rig.settle().dead_bytes > 0);
    let pack = "0000000002-5-0000000000000000.pack";
    let add = |name: String| drop(disk.create(&name).unwrap());
    add(format!("{tag}_notes"));
    add(format!("other_{pack}"));
    let wanted = rig.bucket.objects();
    add(format!("{tag}_{pack}"));
    add(format!("{tag}_{pack}#1"));
    rig.mover = Mover::default();
    assert_eq!(rig.listed(), (2, 0, false));
    assert_eq!(rig.remove_unknown(), (2, 0, true));
    rig.bucket.set(Mood::Lying);
    rig.scrub();
    assert_eq!(rig.remove_unknown(), (2, 0, true));
    rig.bucket.set(Mood::Well);
    rig.scrub();
    rig.bucket.set(Mood::Stumbling(8));
    assert_eq!(rig.remove_unknown(), (0, 2, false));
    assert!(rig.bucket.objects() == wanted);
}

#[test]
fn c4_the_last_dead_objects_go_although_no_more_packs_go_cold() {
    let (dir, mut world) = (record::memory(), World::new());
    let open = |cold| {
        let options = DataOptions { pack_bytes: 100_000, cold, ..options() };
        ColdRig::open_with(dir.path(), "store", options, 9 * SETTLE)
    };
    let mut rig = open(true);
    rig.write(&mut world, 0..10);
    rig.settle();
    rig.remove(&mut world, 0..10);
    assert_eq!((rig.settle().packs, rig.bucket.objects().len()), (0, 3));
    drop(rig);
    let mut rig = open(false);
    (0..5).for_each(|_| drop(rig.settle()));
    assert!(rig.bucket.objects().is_empty());
    drop(rig);
    assert!(open(false).store.shared.cold.is_none());
}

also_encrypted! {
    a_full_bucket_shrinks_although_more_than_half_of_it_is_live,
    c4_dead_objects_are_kept_for_their_time_across_restarts,
    c4_a_new_pack_may_have_the_number_or_even_the_name_of_a_kept_object,
    c8_unknown_objects_are_counted_and_go_only_on_request_after_a_clean_scrub,
    c4_the_last_dead_objects_go_although_no_more_packs_go_cold,
}

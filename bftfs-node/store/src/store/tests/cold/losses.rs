//! Objects that a bucket has lost, or cannot read.

use super::*;
use crate::bucket::is_unavailable;
use crate::layout::object::WINDOW;
use crate::tasks::scrub::Scrubber;

impl ColdRig {
    /// One of several replicas, with two packs of three windows.
    pub(super) fn with_long_packs(dir: &Path) -> (Self, World) {
        let options = DataOptions { pack_bytes: 3 * WINDOW, cold: true, others: true, ..options() };
        let (mut rig, mut world) =
            (Self::open_with(dir, "store", options, Duration::ZERO), World::new());
        rig.write(&mut world, 0..193);
        (rig, world)
    }

    pub(super) fn pack_of(&self, n: u8) -> u32 {
        self.store.shared.entry(&block(n).digest).unwrap().pack
    }

    pub(super) fn round(&mut self) -> ColdReport {
        self.wait();
        self.work();
        self.store.cold_report()
    }

    pub(super) fn repair(&self) {
        let is_damaged = |it: &Block| self.store.shared.index().damaged.contains(&it.digest);
        (0..193).map(block).filter(is_damaged).for_each(|it| self.store.blocks().keep_fetched(&it));
        self.store.shared.appender().write_queued(usize::MAX).unwrap();
    }
}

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

#[test]
fn c5_a_scrub_passes_an_object_that_keeps_failing_and_it_is_replaced() {
    let dir = record::memory();
    let (mut rig, world) = ColdRig::with_long_packs(dir.path());
    assert_eq!(rig.settle().packs, 2);
    let (shared, bad) = (rig.store.shared.clone(), rig.pack_of(0));
    rig.bucket.set(Mood::Rotten(WINDOW + WINDOW / 2, bad));
    let mut scrubber = Scrubber::resume(&shared, Tier::Cold, Now::default());
    rig.store.blocks().scrub();
    for _ in 0..20 {
        let now = Now { mono: rig.now, ..Now::default() };
        while scrubber.step(&shared, now).unwrap() == NextStep::Now {}
        assert!(rig.round().problem.is_some() || rig.store.contents().damaged > 0);
    }
    let scrub = shared.passes(Tier::Cold).report();
    assert_eq!((scrub.finished, scrub.damaged, rig.store.contents().damaged), (1, 32, 32));
    assert_eq!((scrub.refused, rig.store.contents().refused), (0, 0));
    assert_ne!(rig.pack_of(0), bad, "the intact blocks have left");
    rig.repair();
    assert_eq!((rig.settle().problem, rig.store.contents().damaged), (None, 0));
    assert!(shared.index().packs.get(bad).is_none());
    rig.check(&world);
}

#[test]
fn c5_a_bucket_that_comes_and_goes_damages_nothing() {
    let dir = record::memory();
    let (mut rig, _) = ColdRig::with_long_packs(dir.path());
    rig.settle();
    for round in 0..40 {
        let is_down = round < 10 || round % 7 == 0;
        rig.bucket.set(if is_down { Mood::Down } else { Mood::Rotten(0, u32::MAX) });
        assert!(rig.round().problem.is_some() && rig.store.contents().damaged == 0);
    }
    rig.bucket.set(Mood::Well);
    assert_eq!(rig.round().problem, None);
}

#[test]
fn c5_a_single_replica_reports_an_object_that_keeps_failing_and_waits_for_it() {
    let dir = record::memory();
    let (mut rig, _) = ColdRig::filled(dir.path());
    rig.settle();
    rig.bucket.set(Mood::Rotten(0, rig.pack_of(0)));
    (0..200).for_each(|_| drop(rig.round()));
    assert!(rig.round().problem.is_some() && rig.store.contents().damaged == 0);
    rig.bucket.set(Mood::Well);
    assert_eq!(rig.round().problem, None);
}

#[test]
fn an_upload_that_cannot_be_read_back_is_repeated() {
    let dir = record::memory();
    let (mut rig, _) = ColdRig::with_long_packs(dir.path());
    rig.work();
    rig.bucket.set(Mood::Rotten(0, rig.pack_of(0)));
    let is_repeated = (0..20).any(|_| {
        rig.round();
        !rig.bucket.unsynced.lock().is_empty()
    });
    assert!(is_repeated && rig.store.shared.cold().bad_packs().is_empty());
}

#[test]
fn an_empty_bucket_is_reported_without_a_read_until_all_is_repaired() {
    let dir = record::memory();
    let (mut rig, world) = ColdRig::filled(dir.path());
    rig.settle();
    rig.bucket.objects().keys().for_each(|object| fs::remove_file(object).unwrap());
    for _ in 0..3 {
        assert!(rig.round().problem.unwrap().contains("prefix"));
        rig.repair();
    }
    assert_eq!((rig.settle().problem, rig.store.contents().repaired), (None, 9));
    rig.check(&world);
}

#[test]
fn c5_the_scrub_of_a_single_replica_passes_objects_for_which_reads_wait() {
    let dir = record::memory();
    let (mut rig, mut world) = ColdRig::filled(dir.path());
    rig.write(&mut world, 10..61);
    assert_eq!(rig.settle().packs, 20);
    rig.bucket.set(Mood::Rotten(0, u32::MAX));
    let shared = rig.store.shared.clone();
    let mut scrubber = Scrubber::resume(&shared, Tier::Cold, Now::default());
    rig.store.blocks().scrub();
    for _ in 0..300 {
        let now = Now { mono: rig.now, ..Now::default() };
        while scrubber.step(&shared, now).unwrap() == NextStep::Now {}
        assert!(rig.round().problem.is_some());
    }
    let scrub = shared.passes(Tier::Cold).report();
    assert_eq!((scrub.finished, scrub.damaged, rig.store.contents().damaged), (1, 60, 0));
    assert_eq!(scrub.refused, 0);
    assert!(is_unavailable(&rig.store.get(&block(0).digest).unwrap_err()));
    rig.bucket.set(Mood::Well);
    rig.check(&world);
}

#[test]
fn a_single_replica_keeps_the_upload_of_a_pack_that_it_has_lost() {
    let dir = record::memory();
    let (mut rig, world) = ColdRig::filled(dir.path());
    rig.work();
    let (id, uploads) = (rig.pack_of(0), rig.bucket.objects());
    drop(rig);
    let path = dir.path().join("store").join(pack::name(id));
    fs::remove_file(&path).unwrap();
    let mut rig = ColdRig::open(dir.path());
    rig.settle();
    let upload = uploads.keys().find(|it| it.to_string_lossy().contains(&format!("_{id:010}-")));
    let object = upload.unwrap().file_name().unwrap().to_str().unwrap().replace('_', "/");
    let (seal, mut file) = (rig.store.shared.seal, fs::File::create(path).unwrap());
    assert_eq!(crate::copy_pack(&*rig.bucket, &object, &seal, &mut file).unwrap(), 0);
    drop(rig);
    ColdRig::open(dir.path()).check(&world);
}

also_encrypted! {
    c7_new_bytes_are_stored_although_a_cold_pack_seems_to_have_them,
    c5_a_scrub_passes_an_object_that_keeps_failing_and_it_is_replaced,
    c5_a_bucket_that_comes_and_goes_damages_nothing,
    c5_a_single_replica_reports_an_object_that_keeps_failing_and_waits_for_it,
    an_upload_that_cannot_be_read_back_is_repeated,
    an_empty_bucket_is_reported_without_a_read_until_all_is_repaired,
    c5_the_scrub_of_a_single_replica_passes_objects_for_which_reads_wait,
    a_single_replica_keeps_the_upload_of_a_pack_that_it_has_lost,
}

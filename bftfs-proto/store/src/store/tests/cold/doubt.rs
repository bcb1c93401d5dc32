//! What a store tells `refresh` after it has found damage.

use super::*;
use crate::layout::bookmark::{Bookmark, NAMES};
use crate::runtime::SECOND;
use crate::tasks::scrub::Scrubber;

/// One of several replicas. Local packs are scrubbed by themselves, and cold ones on request.
fn open(dir: &Path) -> ColdRig {
    let options = DataOptions {
        pack_bytes: 100_000,
        cold: true,
        others: true,
        scrub_bytes_per_second: 1 << 30,
        ..options()
    };
    ColdRig::open_with(dir, "store", options, Duration::ZERO)
}

fn filled(dir: &Path) -> ColdRig {
    let mut rig = open(dir);
    rig.write(&mut World::new(), 0..10);
    assert_eq!(rig.settle().packs, 3);
    rig
}

/// Runs the scrubbers for two minutes. Returns the lacking blocks, and whether doubt remains.
fn run(rig: &ColdRig, is_requested: bool) -> (u64, bool) {
    let (shared, blocks) = (&rig.store.shared, rig.store.blocks());
    if is_requested {
        blocks.scrub();
    }
    for tier in [Tier::Local, Tier::Cold] {
        let mut scrubber = Scrubber::resume(shared, tier, Now::default());
        for second in 0..120 {
            let now = Now { mono: Mono(second * SECOND), ..Now::default() };
            while scrubber.step(shared, now).unwrap() == NextStep::Now {}
        }
    }
    let condition = blocks.condition(true);
    (condition.lacking_blocks, condition.needs_scrub)
}

fn lose_objects(rig: &ColdRig) {
    rig.bucket.objects().keys().for_each(|object| fs::remove_file(object).unwrap());
}

#[test]
fn a_repaired_object_leaves_doubt_until_a_pass_finds_nothing_new() {
    let dir = record::memory();
    let mut rig = filled(dir.path());
    lose_objects(&rig);
    rig.round();
    rig.repair();
    assert_eq!(run(&rig, false), (0, true), "at a rate of 0, no pass begins");
    assert_eq!(run(&rig, true), (6, true));
    rig.repair();
    assert_eq!(run(&rig, true), (0, false));
    drop(rig);
    assert_eq!(run(&open(dir.path()), false), (0, false));
}

#[test]
fn a_restart_turns_known_damage_into_doubt() {
    let dir = record::memory();
    let rig = filled(dir.path());
    lose_objects(&rig);
    assert_eq!([run(&rig, true), run(&rig, true)], [(9, true), (9, false)]);
    drop(rig);
    assert_eq!(run(&open(dir.path()), false), (0, true));
}

#[test]
fn damage_that_only_the_stamp_tells_of_puts_the_bucket_in_doubt() {
    let dir = record::memory();
    let mut rig = filled(dir.path());
    lose_objects(&rig);
    rig.round();
    let shared = rig.store.shared.clone();
    rig.store.write_index(&shared.appender()).unwrap();
    drop((rig, shared));
    assert_eq!(run(&open(dir.path()), false), (0, true));
}

#[test]
fn local_damage_is_settled_by_a_whole_local_pass_that_begins_by_itself() {
    let dir = record::memory();
    let rig = filled(dir.path());
    let shared = &rig.store.shared;
    shared.mark_unread(block(9).digest, &std::io::Error::other("it is rotten"));
    rig.bucket.asked.lock().clear();
    Bookmark::Reading { next: 1, last: 1 }.write(&shared.disk, NAMES[0], &shared.seal);
    assert_eq!(run(&rig, false), (0, false));
    assert_eq!(shared.passes(Tier::Local).report().passes, 2, "the first was not whole");
    assert!(rig.bucket.asked.lock().is_empty());
}

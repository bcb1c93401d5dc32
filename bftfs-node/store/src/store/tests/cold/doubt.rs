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
    shared.mark_unread(block(9).digest, &io::Error::other("it is rotten"));
    rig.bucket.asked.lock().clear();
    Bookmark::Reading { next: 1, last: 1 }.write(&shared.disk, NAMES[0], &shared.seal);
    assert_eq!(run(&rig, false), (0, false));
    assert_eq!(shared.passes(Tier::Local).report().passes, 2, "the first was not whole");
    assert!(rig.bucket.asked.lock().is_empty());
}

/// At the default rate, a pass over a terabyte in a bucket takes twelve days.
#[test]
fn doubt_ends_although_the_replica_restarts_during_each_pass() {
    let dir = record::memory();
    let mut rig = open(dir.path());
    rig.write(&mut World::new(), 0..30);
    rig.store.shared.mark_lost(block(9).digest);
    assert!(rig.store.blocks().condition(true).needs_scrub);
    let (mut passes, mut restarts) = (0, 0);
    while passes < 10 && rig.store.blocks().condition(true).needs_scrub {
        let shared = rig.store.shared.clone();
        let mut scrubber = Scrubber::resume(&shared, Tier::Local, Now::default());
        let is_midway = || match Bookmark::read(&shared.disk, NAMES[0], &shared.seal) {
            Some(Bookmark::Reading { .. }) => shared.passes(Tier::Local).report().running,
            _ => false,
        };
        // It ends the pass that it finds, and is stopped in the next.
        let mut owed = u64::from(restarts > 0);
        'run: for second in 0..100_000 {
            let now = Now { mono: Mono(second * SECOND), ..Now::default() };
            while scrubber.step(&shared, now).unwrap() == NextStep::Now {
                if shared.passes(Tier::Local).report().passes >= owed && is_midway() {
                    break 'run;
                }
            }
        }
        scrubber.step(&shared, Now::default()).unwrap();
        owed = shared.passes(Tier::Local).report().passes;
        (passes, restarts) = (passes + owed, restarts + 1);
        drop((scrubber, shared, rig));
        rig = open(dir.path());
    }
    assert!(passes < 10, "still in doubt after {passes} clean passes and {restarts} restarts");
}

#[test]
fn doubt_is_stored_when_the_disk_takes_its_file_again() {
    let dir = record::memory();
    let mut rig = filled(dir.path());
    // The file cannot be made for a moment, as on a full disk.
    let file = rig.store.shared.disk.path("scrub-cold.doubt");
    std::os::unix::fs::symlink("nowhere/at/all", &file).unwrap();
    lose_objects(&rig);
    rig.round();
    rig.store.shared.store_doubt(Tier::Cold, 0);
    fs::remove_file(file).unwrap();
    rig.repair();
    assert_eq!(run(&rig, false), (0, true));
    drop(rig);
    assert_eq!(run(&open(dir.path()), false), (0, true), "six blocks are still lost");
}

#[test]
fn a_doubt_about_local_packs_hides_no_damage_of_the_bucket_in_the_stamp() {
    let dir = record::memory();
    let mut rig = filled(dir.path());
    let shared = rig.store.shared.clone();
    shared.mark_lost(block(9).digest);
    shared.store_doubt(Tier::Local, 0);
    // The scrubber of the bucket waits for an answer meanwhile, or an earlier release runs.
    lose_objects(&rig);
    rig.round();
    rig.store.write_index(&shared.appender()).unwrap();
    drop((rig, shared));
    assert_eq!(run(&open(dir.path()), false), (0, true), "nine blocks are lost");
}

//! How often a bucket is scrubbed without a request.

use super::*;
use crate::runtime::SECOND;
use crate::tasks::scrub::Scrubber;

const DAY: u64 = 24 * 3600 * SECOND;

/// One of several replicas, which scrubs only its bucket by itself.
fn filled(dir: &Path) -> ColdRig {
    SCRUB_RATE.set(1 << 30);
    let options = DataOptions {
        pack_bytes: 100_000,
        cold: true,
        others: true,
        scrub_bytes_per_second: 0,
        ..options()
    };
    let mut rig = ColdRig::open_with(dir, "store", options, Duration::ZERO);
    rig.write(&mut World::new(), 0..10);
    assert_eq!(rig.settle().packs, 3);
    rig
}

/// Starts the scrubber, and runs it for two minutes of each day. Returns the days with a pass.
fn passes(rig: &ColdRig, days: Range<u64>) -> Vec<u64> {
    let shared = &rig.store.shared;
    let at = |nanos| Now { mono: Mono(nanos - days.start * DAY), wall: Wall(nanos) };
    let mut scrubber = Scrubber::resume(shared, Tier::Cold, at(days.start * DAY));
    let ended = || shared.passes(Tier::Cold).report().passes;
    let has_pass = |day: &u64| {
        let before = ended();
        for second in 0..120 {
            let now = at(day * DAY + second * SECOND);
            while scrubber.step(shared, now).unwrap() == NextStep::Now {}
        }
        ended() > before
    };
    days.clone().filter(has_pass).collect()
}

#[test]
fn a_bucket_is_read_once_in_31_days_however_often_the_replica_restarts() {
    for days_up in [100, 1, 20] {
        let dir = record::memory();
        let rig = filled(dir.path());
        let runs = (0..100 / days_up).map(|run| run * days_up..(run + 1) * days_up);
        let all: Vec<_> = runs.flat_map(|days| passes(&rig, days)).collect();
        assert_eq!(all, [31, 62, 93], "a restart every {days_up} days");
    }
}

#[test]
fn a_clock_that_was_set_back_neither_begins_a_pass_nor_ends_all() {
    let dir = record::memory();
    let rig = filled(dir.path());
    assert_eq!(passes(&rig, 1000..1032), [1031]);
    assert_eq!([passes(&rig, 0..20), passes(&rig, 20..40)].concat(), [31]);
}

#[test]
fn damage_ends_the_pause() {
    let dir = record::memory();
    let mut rig = filled(dir.path());
    assert!(passes(&rig, 0..2).is_empty());
    fs::remove_file(rig.bucket.objects().keys().next().unwrap()).unwrap();
    for _ in 0..3 {
        rig.round();
    }
    assert_eq!(passes(&rig, 2..3), [2]);
}

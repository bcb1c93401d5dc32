//! What I55 demands of small disks among four.

use super::*;
use crate::coverage::Ordeal;

/// The disks of the replicas 0 and 1 are small, and nothing else goes wrong.
fn two_small_disks(seed: u64) -> StorageWorld {
    let mut rng = Rng::with_seed(seed);
    let plan = Plan {
        victim: None,
        all_crash: true,
        disk_bytes: 50_000 * KIB,
        reserve_bytes: 1152 * KIB,
        cold_percent: 0,
        ..Plan::of(&mut rng, Some(4), None)
    };
    let world = StorageWorld::new(plan, rng, None);
    world.machines[0].device.files().total_bytes = 2200 * KIB;
    world.machines[1].device.files().total_bytes = 3500 * KIB;
    world
}

/// Stops replica 0 for so long. Returns whether it then lags, with no shortage of its disk known.
fn stop_until_it_lags(world: &mut StorageWorld, nanos: u64) -> bool {
    (world.machines[0].process, world.machines[0].due) = (None, world.now + nanos);
    while world.machines[0].process.is_none() {
        world.run(MILLI).unwrap();
    }
    world.machines[0].missed.is_some()
}

#[test]
fn i55_excuses_a_disk_that_fills_with_what_its_replica_has_missed() {
    // With some seeds, clients never store enough.
    let filled = (1..=12).filter_map(|seed| {
        let mut world = two_small_disks(seed);
        world.run(SECOND / 2).unwrap();
        (world.machines[0].process, world.machines[0].due) = (None, u64::MAX);
        let reached = reach(&mut world, "disk 1 fills", |it| it.machines[1].is_overfull);
        reached.inspect_err(|why| assert!(why.starts_with("disk 1 fills"), "{why}")).ok()?;
        Some(world)
    });
    let filled: Vec<_> = filled.take(3).collect();
    assert_eq!(filled.len(), 3);
    for mut world in filled {
        assert!(!world.seen.contains(&Ordeal::Refusal), "one report is not believed");
        (world.machines[0].due, world.machines[1].due) = (world.now, u64::MAX);
        reach(&mut world, "disk 0 fills", |it| it.machines[0].device.files().was_full).unwrap();
    }
}

#[test]
fn i55_finds_replicas_that_report_too_late_also_after_a_return() {
    for is_late in [false, true] {
        let lagging = (1..=12).filter_map(|seed| {
            let mut world = two_small_disks(seed);
            if is_late {
                world.plan.reserve_bytes = 0;
                world.machines[0].device.files().total_bytes = 3500 * KIB;
            }
            world.run(SECOND / 4).unwrap();
            stop_until_it_lags(&mut world, SECOND / 2).then_some(world)
        });
        let found = lagging.take(2).map(|mut world| {
            reach(&mut world, "ENOSPC", |it| !is_late && it.seen.contains(&Ordeal::Refusal))
                .is_err_and(|why| why.starts_with("I55"))
        });
        assert_eq!(found.collect::<Vec<_>>(), [is_late; 2]);
    }
}

#[test]
fn i55_counts_a_disk_that_fills_right_after_its_replica_has_stored_what_it_missed() {
    let mut world = two_small_disks(2);
    world.run(SECOND / 4).unwrap();
    assert!(stop_until_it_lags(&mut world, SECOND / 4));
    let missed = world.machines[0].missed;
    while world.machines[0].stored.map(|root| root.seq) < missed {
        assert_eq!(world.machines[0].missed, missed);
        world.run(MILLI).unwrap();
    }
    assert_eq!(world.machines[0].missed, None);
    let free_bytes = world.machines[0].device.files().free_bytes();
    world.machines[0].device.files().total_bytes -= free_bytes;
    reach(&mut world, "disk 0 fills", |it| it.machines[0].is_overfull).unwrap();
}

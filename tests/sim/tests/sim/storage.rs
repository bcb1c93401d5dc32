//! The workload `storage` repeats itself, and finds past faults of the node.

use bftfs_sim::{Choices, Load};

#[test]
fn a_seed_gives_the_same_run_each_time() {
    let traces = || [1, 2, 3].map(|seed| Load::Storage.run(seed, &Choices::default()).trace);
    let first = traces();
    assert_eq!(first, traces());
    assert_ne!(first[0], first[1]);
}

#[cfg(feature = "faults")]
#[test]
fn seeds_find_each_past_fault() {
    use bftfs_sim::faults::StorageFault::*;

    for (fault, replicas, by) in [
        (ReplayStored, 4, &["I54", "I57"][..]),
        (HastyReplay, 1, &["I56"]),
        (OfferBeforeRoom, 1, &["I53", "I56"]),
        (IndexBeforeRoom, 1, &["I56"]),
        (ShortDiskDropsObjects, 1, &["I53"]),
        (NoRoomForRemovals, 1, &["I55"]),
    ] {
        let choices = Choices { replicas: Some(replicas), ..Choices::default() };
        let run =
            |seed| Load::Storage.run(seed, &Choices { storage_fault: Some(fault), ..choices });
        let seed =
            crate::search::first_finding(by, run).unwrap_or_else(|why| panic!("{fault:?}: {why}"));
        println!("{fault:?}: seed {seed}");
        assert_eq!(Load::Storage.run(seed, &choices).violation, None, "without {fault:?}");
    }
}

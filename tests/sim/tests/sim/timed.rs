//! Calls end in time beside a replica that stalls, and ordinary seeds find each rule that this
//! needs if it is left out.

use bftfs_adversary::Role;
use bftfs_sim::{Choices, Load};

#[test]
fn a_usurper_gains_views_and_delays_no_call_for_long() {
    let report = Load::Timed.run(1, &Choices { role: Some(Role::Usurper), ..Choices::default() });
    assert_eq!(report.violation, None);
    assert!(report.view >= 8 && report.longest_call > 100_000_000, "no attack: {report:?}");
}

#[cfg(feature = "faults")]
#[test]
fn ordinary_seeds_find_each_way_to_stall() {
    use std::collections::BTreeSet;

    use bftfs_proto::replica::Fault;
    use bftfs_sim::TIMED_SEEDS;

    /// The search begins where it last succeeded, which only saves time.
    const FIRST: u64 = 155;

    let run = |seed, fault| Load::Mixed.run(seed, &Choices { fault, ..Choices::default() });
    let faults =
        [(Fault::SaveTime, "I34"), (Fault::AlwaysDouble, "I50"), (Fault::IgnoreLateness, "I51")];
    let found = faults.map(|(fault, by)| {
        let mut seeds = (FIRST..=300).chain(1..FIRST).filter(|it| it.is_multiple_of(TIMED_SEEDS));
        let finds =
            |seed: &u64| run(*seed, Some(fault)).violation.is_some_and(|it| it.starts_with(by));
        seeds.find(finds).unwrap_or_else(|| panic!("{by} does not find {fault}"))
    });
    for seed in BTreeSet::from(found) {
        assert_eq!(run(seed, None).violation, None, "seed {seed} without a fault");
    }
}

/// Each search begins where it last succeeded, which only saves time.
#[cfg(feature = "faults")]
#[test]
fn seeds_on_sites_find_each_way_to_delay_other_clients() {
    use bftfs_proto::replica::Fault;

    let run = |seed, fault| Load::Timed.run(seed, &Choices { fault, ..Choices::default() });
    for (fault, by, first) in [
        (Fault::NoOffers, "I59", 2),
        (Fault::AllOffers, "I67", 7),
        (Fault::SilenceAll, "I60", 3),
        (Fault::KeepRevoked, "I61", 3),
    ] {
        let finds =
            |seed: &u64| run(*seed, Some(fault)).violation.is_some_and(|it| it.starts_with(by));
        let found = (first..first + 300).find(finds);
        let seed = found.unwrap_or_else(|| panic!("{by} does not find {fault}"));
        assert_eq!(run(seed, None).violation, None, "seed {seed} without a fault");
    }
}

/// More liars than are tolerated leave no quorum.
#[test]
fn a_call_that_does_not_end_is_noticed() {
    let choices = Choices { role: Some(Role::Silent), liars: Some(2), ..Choices::default() };
    let found = Load::Timed.run(1, &choices).violation.unwrap_or_default();
    assert!(found.starts_with("I50"), "{found:.200}");
}

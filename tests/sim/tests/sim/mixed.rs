//! The default run, in which all mechanisms meet. `scripts/test` runs many more of its seeds.

use bftfs_sim::coverage::Branch;
use bftfs_sim::{Choices, Load, RunReport};

fn run(seed: u64, choices: &Choices) -> RunReport {
    Load::Mixed.run(seed, choices)
}

#[test]
fn members_and_keys_change_in_one_run_with_write_behind_and_that_run_can_be_repeated() {
    let wanted = [Branch::Epoch, Branch::ClientKey, Branch::Log, Branch::CachedRead];
    let mut runs = (1..=100).map(|seed| (seed, run(seed, &Choices::default())));
    let found = runs.find(|(_, report)| wanted.iter().all(|branch| report.coverage.has(*branch)));
    let (seed, report) = found.expect("about one seed in five has all of them");
    assert_eq!(report.violation, None, "seed {seed}");
    assert_eq!(run(seed, &Choices::default()).trace, report.trace);
}

#[cfg(feature = "faults")]
#[test]
fn a_reply_that_is_not_that_of_the_decided_state_is_found() {
    let fault = Some(bftfs_proto::replica::Fault::NoVersions);
    let choices = Choices { fault, ..Choices::honest(Some(4)) };
    let found = (1..=10).find_map(|seed| run(seed, &choices).violation).unwrap_or_default();
    assert!(found.starts_with("I24"), "{found:.200}");
}

/// A stale read needs a long, exact schedule. The replica that makes it possible is found sooner.
#[cfg(feature = "faults")]
#[test]
fn ordinary_seeds_find_each_way_to_a_stale_read() {
    use bftfs_proto::replica::Fault::{EndLease, ForgetOwn, ForgetUndone, PromiseAny};
    for (fault, by) in
        [(ForgetUndone, "I26"), (PromiseAny, "I26"), (EndLease, "I30"), (ForgetOwn, "I31")]
    {
        let choices = Choices { fault: Some(fault), ..Choices::default() };
        let found = (1..=300).find_map(|seed| Some((seed, run(seed, &choices).violation?)));
        let (seed, found) = found.unwrap_or_else(|| panic!("no seed finds {fault}"));
        assert!(found.starts_with(by), "{fault}, seed {seed}: {found:.200}");
        assert_eq!(run(seed, &Choices::default()).violation, None, "seed {seed} without {fault}");
    }
}

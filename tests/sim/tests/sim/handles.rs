//! Programs with handles pass their checkers, and each fault of the file client fails one.

use std::collections::BTreeSet;

use bftfs_sim::coverage::Case;
use bftfs_sim::{Choices, Load};

use crate::search::SEEDS_MAX;

#[test]
fn programs_see_every_case_and_no_violation() {
    let mut unseen: BTreeSet<Case> = Case::ALL.iter().copied().collect();
    for seed in 1..=SEEDS_MAX {
        let report = Load::Handles.run(seed, &Choices::honest(Some(1)));
        assert_eq!(report.violation, None, "seed {seed}");
        unseen = &unseen - &report.cases.expect("it has programs");
        if unseen.is_empty() {
            return;
        }
    }
    panic!("no seed reaches {unseen:?}");
}

#[test]
fn programs_go_on_while_replicas_crash_and_lie() {
    let choices = Choices { replicas: Some(4), ..Choices::default() };
    let has_both = |seed| {
        let report = Load::Handles.run(seed, &choices);
        assert_eq!(report.violation, None, "seed {seed}, {:?}", report.cast);
        report.crashes > 0 && !report.cast.liars.is_empty()
    };
    assert!((1..=SEEDS_MAX).any(has_both));
}

#[test]
fn a_faulty_primary_may_delay_a_cancellation_and_hold_the_time_back() {
    for seed in [270_107_304, 270_113_224] {
        assert_eq!(Load::Handles.run(seed, &Choices::default()).violation, None, "seed {seed}");
    }
}

#[test]
fn a_seed_with_handles_repeats_its_run() {
    let trace = |seed| Load::Handles.run(seed, &Choices::honest(Some(4))).trace;
    assert_eq!(trace(1), trace(1));
    assert_ne!(trace(1), trace(2));
}

/// Every third seed checks what has returned.
#[cfg(feature = "faults")]
#[test]
fn each_way_to_lose_or_double_what_has_returned_is_found_within_300_seeds() {
    use bftfs_file_client::FileFault;

    for (fault, invariant) in [
        (FileFault::EarlyNames, "I62"),
        (FileFault::EarlyAttributes, "I62"),
        (FileFault::EarlyUnlock, "I62"),
        (FileFault::EarlyClose, "I62"),
        (FileFault::DropUnsent, "I62"),
        (FileFault::ResendUnsettled, "I63"),
        (FileFault::ResendUnchecked, "I64"),
    ] {
        let seed = finding(fault, invariant, false, (1..=300).step_by(3));
        println!("{fault:?}: seed {seed}");
    }
}

/// The first of these seeds that violates an invariant with a fault. It passes without that.
#[cfg(feature = "faults")]
fn finding(
    fault: bftfs_file_client::FileFault,
    invariant: &str,
    write_behind: bool,
    mut seeds: impl Iterator<Item = u64>,
) -> u64 {
    let run = |seed, file_fault| {
        let choices = Choices { file_fault, write_behind, ..Choices::honest(Some(1)) };
        Load::Handles.run(seed, &choices).violation
    };
    let finds = |seed: &u64| run(*seed, Some(fault)).is_some_and(|it| it.starts_with(invariant));
    let Some(seed) = seeds.find(finds) else { panic!("{invariant} does not find {fault:?}") };
    assert_eq!(run(seed, None), None, "seed {seed} fails without {fault:?}");
    seed
}

#[cfg(feature = "faults")]
#[test]
fn each_fault_of_the_file_client_is_found() {
    use bftfs_file_client::FileFault;

    /// The rarest faults take some hundred seeds.
    const SEEDS: u64 = 10 * SEEDS_MAX;

    for fault in FileFault::ALL.iter().copied() {
        // The search begins where it last succeeded, which only saves time.
        let (invariant, first) = match fault {
            FileFault::ReleaseOpen => ("I32", 28),
            FileFault::OvertakeRelease => ("I32", 787),
            FileFault::TrustKept => ("I32", 30),
            FileFault::TrustLostUnlink => ("I32", 30),
            FileFault::NoFence => ("I32", 179),
            FileFault::IgnoreLate => ("I33", 43),
            FileFault::RenewOnce => ("I34", 16),
            FileFault::EarlySync => ("I35", 15),
            FileFault::ReportToOne => ("I36", 15),
            FileFault::ReportAgain => ("I36", 11),
            FileFault::GrantQueued => ("I37", 7),
            FileFault::ForgetLocalLocks => ("I37", 7),
            FileFault::KeepLostLocks => ("I38", 116),
            FileFault::WorkWithoutLock => ("I66", 1),
            FileFault::NoPolls => ("I39", 29),
            FileFault::KeepWait => ("I40", 46),
            FileFault::NoPendingRelease => ("I40", 271),
            FileFault::EarlyStat => ("I41", 2),
            FileFault::PieceStart => ("I42", 6),
            FileFault::PrefetchAtime => ("I43", 6),
            FileFault::PrefetchDelegated => ("I44", 6),
            FileFault::FarAhead => ("I45", 6),
            FileFault::OvertakeAppends => ("I58", 9),
            FileFault::EarlyClose => ("I58", 9),
            // The test above has these.
            FileFault::EarlyNames
            | FileFault::EarlyAttributes
            | FileFault::EarlyUnlock
            | FileFault::DropUnsent
            | FileFault::ResendUnchecked
            | FileFault::ResendUnsettled => continue,
        };
        // Some of them show only where names are lost, or calls time out.
        let seed = finding(fault, invariant, true, first..first + SEEDS);
        println!("{fault:?}: seed {seed}");
    }
}

//! Negative controls: each published fault is found when it is reintroduced. Needs the feature
//! `faults`.
//!
//! `docs/testing.md` has the table.

use bftfs_adversary::Role;
use bftfs_proto::replica::Fault;
use bftfs_sim::workload::ListsLoad;
use bftfs_sim::{Choices, World};

/// Number of seeds to try, starting with the one that found the fault.
const SEEDS: u64 = 60;

/// A fault, the role and the Byzantine clients that provoke it, the first seed that found it, and
/// the violated invariant.
struct Control(Fault, Option<Role>, Option<u32>, u64, &'static str);

const CONTROLS: &[Control] = &[
    Control(Fault::AnyDigest, Some(Role::Equivocate), None, 2, "I3"),
    Control(Fault::NoCertificate, Some(Role::Equivocate), None, 2, "I3"),
    Control(Fault::NoCommits, Some(Role::Equivocate), None, 176, "I1"),
    Control(Fault::AnyPrimary, Some(Role::Equivocate), None, 1, "I19"),
    Control(Fault::ResumeProposals, None, None, 17, "I2"),
    Control(Fault::NoPreparedRecord, None, None, 1, "I9"),
    Control(Fault::DropPrepared, None, None, 1, "I9"),
    Control(Fault::TrustTestimony, Some(Role::VcLies), None, 111, "I6"),
    Control(Fault::CutNulls, Some(Role::Gaps), None, 2, "I6"),
    Control(Fault::AnyChoice, Some(Role::BadNewView), None, 10, "I6"),
    Control(Fault::UnsignedTestimony, Some(Role::BadNewView), None, 10, "I6"),
    Control(Fault::FollowOne, Some(Role::VcLies), None, 70, "I14"),
    Control(Fault::HideNewView, Some(Role::Silent), None, 50, "I13"),
    Control(Fault::LoseRequests, None, None, 212, "I21"),
    Control(Fault::LoseBatch, None, None, 3, "I13"),
    Control(Fault::ForgetPromise, None, None, 7, "I8"),
    Control(Fault::HideStable, None, None, 3, "I13"),
    Control(Fault::AnyCertificate, Some(Role::BadCheckpoint), None, 2, "I7"),
    Control(Fault::AnyBlock, Some(Role::PoisonTransfer), None, 694, "I7"),
    Control(Fault::AnswerOnce, None, None, 1, "I13"),
    Control(Fault::AnswerUnsynced, None, None, 25, "I13"),
    Control(Fault::ProposeUnsigned, None, Some(2), 1, "I13"),
    Control(Fault::SuspectUnsigned, None, Some(2), 1, "I13"),
    Control(Fault::SuspectRefused, None, Some(2), 23, "I14"),
    Control(Fault::AnyTime, Some(Role::BadTime), None, 2, "I15"),
    Control(Fault::LocalTime, None, None, 1, "I7"),
    Control(Fault::NoQuota, None, Some(2), 161, "I12"),
    Control(Fault::AnyBytes, Some(Role::GiantBatches), None, 27, "I16"),
    Control(Fault::AnyDistance, Some(Role::FarProposals), None, 2, "I17"),
    Control(Fault::OpenTwice, Some(Role::Replay), None, 2, "I4"),
    Control(Fault::AnyAge, Some(Role::HeldTime), None, 2, "I18"),
    Control(Fault::AlwaysMakeWay, Some(Role::FalseAwaits), None, 3, "I21"),
    Control(Fault::HideDecided, Some(Role::SilentToOne), None, 1378, "I13"),
    Control(Fault::BelieveOne, Some(Role::WrongVotes), None, 2, "I7"),
    Control(Fault::NeverLate, None, None, 1, "I14"),
    Control(Fault::NoBudget, Some(Role::Flood), None, 1, "I20"),
    Control(Fault::CheckForgers, None, Some(2), 1, "I20"),
    Control(Fault::FewPromises, Some(Role::EmptyPromises), None, 12, "I10"),
    Control(Fault::AnswerEarly, Some(Role::EmptyPromises), None, 239, "I10"),
    Control(Fault::ServeChanging, Some(Role::EmptyPromises), None, 18, "I10"),
    Control(Fault::KeepChanged, Some(Role::EmptyPromises), None, 8, "I10"),
    Control(Fault::ExtendOwed, None, Some(2), 18, "I13"),
    Control(Fault::CountFormer, None, None, 86, "I19"),
    Control(Fault::PassEpoch, None, None, 1, "I23"),
    Control(Fault::UnprovenMembers, Some(Role::FalseMembers), None, 1, "I23"),
    Control(Fault::FormerMembers, Some(Role::FalseMembers), None, 5, "I23"),
    Control(Fault::BelieveAccepted, Some(Role::Turncoat), None, 61, "I13"),
    Control(Fault::MixHistories, Some(Role::Turncoat), None, 377, "I13"),
    Control(Fault::NoBarrier, Some(Role::Turncoat), None, 1055, "I26"),
    Control(Fault::CountProposal, Some(Role::Turncoat), None, 1235, "I13"),
    Control(Fault::KeepRefuted, Some(Role::Turncoat), None, 934, "I13"),
    Control(Fault::IgnoreAccepted, Some(Role::Turncoat), None, 1, "I6"),
    Control(Fault::SkipPrepared, Some(Role::Turncoat), None, 10, "I6"),
    Control(Fault::SameView, Some(Role::Turncoat), None, 1, "I6"),
    Control(Fault::PreparedFirst, Some(Role::Turncoat), None, 8, "I6"),
    Control(Fault::AnyLater, Some(Role::Turncoat), None, 8, "I6"),
    Control(Fault::MixDecided, Some(Role::Turncoat), None, 842, "I24"),
    Control(Fault::KeepUndone, Some(Role::Turncoat), None, 14, "I25"),
    Control(Fault::LoseUndone, Some(Role::Turncoat), None, 288, "I13"),
    Control(Fault::EarlyCheckpoint, Some(Role::Turncoat), None, 18, "I7"),
    Control(Fault::ShowUndecided, Some(Role::Turncoat), None, 51, "I27"),
    Control(Fault::LowBarrier, None, Some(0), 683, "I26"),
];

/// Faults that this simulator does not find, or after thousands of seeds; `docs/testing.md` has the
/// reasons, and says what finds them.
const ELSEWHERE: &[Fault] = &[
    Fault::SameCheckpoint,
    Fault::NoVersions,
    Fault::MixViews,
    Fault::MixEpochs,
    Fault::ReadEarly,
    Fault::NoGrace,
    Fault::SilentTransfer,
    Fault::LateLease,
    Fault::BelowView,
    Fault::NoEpochBase,
    Fault::LoseSignature,
    Fault::BuryRequests,
    Fault::AnyOpening,
    Fault::OweRepeated,
    Fault::ReadByVersion,
    Fault::EarlySuccessor,
];

fn workload(fault: Fault) -> ListsLoad {
    match fault {
        Fault::MixDecided | Fault::LowBarrier => ListsLoad::flips(),
        Fault::KeepUndone => ListsLoad::large(),
        Fault::ShowUndecided => ListsLoad::revocations(),
        _ => ListsLoad::default(),
    }
}

#[test]
fn every_fault_is_found_by_its_invariant() {
    let mut wrong = Vec::new();
    for Control(fault, role, rogues, first, invariant) in CONTROLS {
        let choices = Choices {
            fault: Some(*fault),
            role: *role,
            rogues: *rogues,
            backups_only: *invariant == "I14" && role.is_some(),
            faulty: Some(0),
            starved: *fault == Fault::NeverLate,
            replace: *fault == Fault::CountFormer || *role == Some(Role::FalseMembers),
            resize: *fault == Fault::PassEpoch,
            no_caches: *role != Some(Role::EmptyPromises) && *fault != Fault::ExtendOwed,
            // A liar would close the fast path.
            liars: (*fault == Fault::LowBarrier).then_some(0),
            replicas: (*fault == Fault::LowBarrier).then_some(4),
            ..Choices::default()
        };
        let fails = |seed, choices| World::new(seed, &choices, workload(*fault)).run().violation;
        let failed = |seed| fails(seed, choices).map(|violation| (seed, violation));
        let (seed, found) = (*first..first + SEEDS).find_map(failed).unwrap_or_default();
        if !found.starts_with(invariant) {
            wrong.push(format!("{fault}, seed {seed}: {found:.200}"));
        } else if let Some(found) = fails(seed, Choices { fault: None, ..choices }) {
            wrong.push(format!("seed {seed} fails without {fault}, too: {found:.200}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_fault_has_its_control() {
    let controlled = CONTROLS.iter().map(|control| control.0);
    let mut faults: Vec<Fault> = controlled.chain(ELSEWHERE.iter().copied()).collect();
    faults.sort_unstable();
    assert_eq!(faults, Fault::ALL);
}

//! Negative controls: the simulator finds each fault that is put back, and each rule of its own
//! world that is broken. Needs the feature `faults`.
//!
//! A row belongs here if at least one seed in 20 finds it. The rarer ones are scenes in
//! `tests/scripted/faults`. A row names an invariant only if it is there to show that checker.
//!
//! Some published faults of other implementations have no switch. An unsigned NEW-VIEW (CCF 2760)
//! could only repeat a valid one, because backups recompute the choice. An assertion excludes
//! commits out of order (FISCO-BCOS 5167), and `core::tentative` tests an undo past a checkpoint
//! (CCF 951). One timer for all requests (libbyz) cannot be told from a slow primary in runs this
//! short.

use std::fs;
use std::path::Path;

use bftfs_adversary::Role;
use bftfs_proto::replica::Fault;
use bftfs_sim::faults::Sabotage;
use bftfs_sim::workload::ListsLoad;
use bftfs_sim::{Choices, World};

use super::search::{ANY, first_finding};

/// The runs that provoke a fault.
#[derive(Clone, Copy)]
struct Runs(Choices, fn() -> ListsLoad);

/// Four correct replicas that crash, and clients without caches.
fn honest() -> Runs {
    Runs(Choices { no_caches: true, ..Choices::honest(Some(4)) }, ListsLoad::default)
}

/// One of them plays this role.
fn liar(role: Role) -> Runs {
    honest().with(|choices| (choices.liars, choices.role) = (Some(1), Some(role)))
}

impl Runs {
    fn with(mut self, change: impl FnOnce(&mut Choices)) -> Self {
        change(&mut self.0);
        self
    }

    fn on(self, load: fn() -> ListsLoad) -> Self {
        Self(self.0, load)
    }

    /// Some seed finds what `breaks` does, and passes without it.
    fn find(self, by: &[&str], breaks: impl FnOnce(&mut Choices)) -> Result<(), String> {
        let run = |Self(choices, load), seed| World::new(seed, &choices, load()).run();
        let broken = self.with(breaks);
        let seed = first_finding(by, |seed| run(broken, seed))?;
        let without = run(self, seed).violation;
        without.map_or(Ok(()), |found| Err(format!("seed {seed} fails without it: {found:.200}")))
    }
}

type Control<Broken> = (Broken, Runs, &'static [&'static str]);

fn faults() -> Vec<Control<Fault>> {
    let turncoat = liar(Role::Turncoat);
    let false_members = liar(Role::FalseMembers).with(|choices| choices.replace = true);
    let caching = honest().with(|choices| choices.no_caches = false);
    vec![
        (Fault::AnyDigest, liar(Role::Equivocate), ANY),
        (Fault::NoCertificate, liar(Role::Equivocate), &["I3"]),
        (Fault::AnyPrimary, liar(Role::Equivocate), &["I19"]),
        (Fault::ResumeProposals, honest(), &["I2"]),
        (Fault::NoPreparedRecord, honest(), &["I9"]),
        (Fault::DropPrepared, honest(), ANY),
        (Fault::DropAccepted, honest(), &["I9"]),
        (Fault::AnswerUnsynced, honest(), &["I9"]),
        (Fault::AnyChoice, liar(Role::BadNewView), ANY),
        (Fault::ForgetPromise, honest(), &["I8"]),
        (Fault::HideStable, honest(), ANY),
        (Fault::AnyCertificate, liar(Role::BadCheckpoint), ANY),
        (Fault::AnswerOnce, honest(), ANY),
        (Fault::AnyTime, liar(Role::BadTime), &["I15"]),
        (Fault::LocalTime, honest(), ANY),
        (Fault::AnyBytes, liar(Role::GiantBatches).on(ListsLoad::large), &["I16"]),
        (Fault::AnyDistance, liar(Role::FarProposals), &["I17"]),
        (Fault::OpenTwice, liar(Role::Replay), &["I4"]),
        (Fault::AnyAge, liar(Role::HeldTime), &["I18"]),
        (Fault::AnyAge, liar(Role::BadTime), &["I15"]),
        (Fault::AlwaysMakeWay, liar(Role::FalseAwaits), &["I21"]),
        (Fault::BelieveOne, liar(Role::WrongVotes), &["I1"]),
        (Fault::NeverLate, honest().with(|choices| choices.starved = true), &["I14"]),
        (Fault::NoBudget, liar(Role::Flood), &["I20"]),
        (Fault::PassEpoch, honest().with(|choices| choices.resize = true), ANY),
        (Fault::UnprovenMembers, false_members, &["I23"]),
        (Fault::FormerMembers, false_members, ANY),
        (Fault::IgnoreAccepted, turncoat, &["I6"]),
        (Fault::SkipPrepared, turncoat, ANY),
        (Fault::SameView, turncoat, ANY),
        (Fault::PreparedFirst, turncoat, ANY),
        (Fault::AnyLater, turncoat, ANY),
        (Fault::KeepUndone, turncoat.on(ListsLoad::large), &["I25"]),
        (Fault::NoBarrier, honest().on(ListsLoad::flips), &["I26"]),
        (Fault::ForgetUndone, turncoat.with(|choices| choices.no_caches = false), &["I26"]),
        (Fault::NoGrace, caching, &["I30"]),
        (Fault::AnswerEarly, caching, &["I31"]),
        (Fault::ReadEarly, caching, &["I31"]),
        (Fault::ForgetOwn, caching, &["I31"]),
        (
            Fault::ShowUndecided,
            turncoat.with(|choices| choices.rogues = Some(1)).on(ListsLoad::revocations),
            &["I27"],
        ),
    ]
}

fn sabotages() -> Vec<Control<Sabotage>> {
    vec![
        (Sabotage::Amnesia, honest(), ANY),
        (Sabotage::EarlySend, honest(), &["I9"]),
        (Sabotage::StateDrift, honest(), &["I7"]),
        (Sabotage::SmallReadQuorum, liar(Role::AnyAnswer).on(ListsLoad::flips), &["I24"]),
        (Sabotage::TrustCache, honest().with(|choices| choices.faulty = Some(1)), ANY),
    ]
}

#[test]
fn each_fault_is_found() {
    let missed = faults().into_iter().filter_map(|(fault, runs, by)| {
        let why = runs.find(by, |choices| choices.fault = Some(fault)).err()?;
        Some(format!("{fault}: {why}"))
    });
    let missed: Vec<String> = missed.collect();
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

#[test]
fn each_sabotage_is_found() {
    for (sabotage, runs, by) in sabotages() {
        let found = runs.find(by, |choices| choices.sabotage = Some(sabotage));
        assert_eq!(found, Ok(()), "{sabotage:?}");
    }
}

/// Lists the variants. It does not compile if one is missing.
macro_rules! every_sabotage {
    ($($name:ident),*) => {
        [$(Sabotage::$name),*].map(|sabotage| match sabotage {
            $(Sabotage::$name)|* => sabotage,
        })
    };
}

/// The code of a file or of all below a directory, without comments.
fn code_of(path: &Path) -> String {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.map(|entry| code_of(&entry.unwrap().path())).collect();
    }
    let text = fs::read_to_string(path).unwrap();
    text.lines().flat_map(|line| line.split("//").next().into_iter().chain(["\n"])).collect()
}

/// The scenes are another program, so their text is searched.
#[test]
fn every_fault_and_every_sabotage_has_a_control() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    let code = ["scripted", "sim/diaries.rs", "sim/timed.rs"]
        .map(|path| code_of(&tests.join(path)))
        .concat();
    let scripted: Vec<&str> = code.split(|c: char| !c.is_alphanumeric() && c != ':').collect();
    let every_sabotage = every_sabotage![
        Amnesia,
        EarlySend,
        StateDrift,
        SmallReadQuorum,
        TrustCache,
        DropTail,
        TrustReboot,
        TrustDelegation,
        ReclaimEarly
    ];
    let faults_left = Fault::ALL.iter().filter(|it| faults().iter().all(|row| row.0 != **it));
    let sabotages_left =
        every_sabotage.iter().filter(|it| sabotages().iter().all(|row| row.0 != **it));
    let left = faults_left.map(|fault| format!("Fault::{fault:?}"));
    let left = left.chain(sabotages_left.map(|sabotage| format!("Sabotage::{sabotage:?}")));
    let left: Vec<String> = left.filter(|name| !scripted.contains(&name.as_str())).collect();
    assert!(left.is_empty(), "no test switches these on: {left:?}");
}

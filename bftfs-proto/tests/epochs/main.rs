//! An exhaustive model of a checkpoint, of restarts around it, and of the epoch that may end with
//! it: every state that the correct replicas can reach, with a faulty one among them.
//!
//! There are two numbers. A checkpoint follows number 1. If the members change, number 1 is the
//! last of their epoch and number 2 the first of the next. All have executed the change before.
//!
//! Checked in every state:
//! - no two batches are prepared in one view, or decided or believed for one number;
//! - every later view begins with such a batch, or from the checkpoint that contains it;
//! - if the faulty replica falls silent now, the others get to the checkpoint and begin a view
//!   after it ([`calm`]).
//!
//! Every simplification favours the faulty replica. It is the primary of every view, votes for
//! everything, and its VIEW-CHANGEs contain anything. It has the certificate of the checkpoint as
//! soon as its own signature completes one, and shows it to whom it likes. A message arrives at any
//! time or never. A VIEW-CHANGE of a correct replica may or may not contain that certificate.
//!
//! The program's own function `choose` begins the views: those of the scene, and one more in which
//! nobody votes. Left out are reads, leases, time, and the recovery of a replica that has lost its
//! disk.
//!
//! With `BFTFS_ALL_STATES=1`, the large scenes are explored, too.

mod calm;
mod choice;
mod explore;
mod replica;
mod rules;
#[path = "../said/mod.rs"]
mod said;
#[path = "../search/mod.rs"]
mod search;
mod steps;
#[path = "../said/vote.rs"]
mod vote;

use explore::{Checks, explore};
use rules::{Broken, Change, Rules};
use said::Batch;

const NONE: &[Batch] = &[];
const ONE: &[Batch] = &[Batch::A];
const TWO: &[Batch] = &[Batch::A, Batch::B];

/// The members stay. Two batches compete for number 1.
const fn checkpoint(views: u8) -> Rules {
    Rules { change: Change::None, views: [views, 0], proposed: [TWO, NONE], broken: None }
}

/// Two batches compete for the last number of an epoch, in so many views.
const fn end(change: Change, views: u8) -> Rules {
    Rules { change, views: [views, 0], proposed: [TWO, NONE], broken: None }
}

/// Two batches compete for the first number of an epoch, in so many views.
const fn start(change: Change, views: u8) -> Rules {
    Rules { change, views: [1, views], proposed: [ONE, TWO], broken: None }
}

#[test]
fn decisions_are_kept_and_a_view_can_begin() {
    let changes = [Change::Key, Change::Machine, Change::Add, Change::Remove];
    let mut scenes = vec![checkpoint(2), Rules { proposed: [TWO, TWO], ..checkpoint(1) }];
    scenes.extend(changes.into_iter().flat_map(|change| [end(change, 1), start(change, 1)]));
    if std::env::var_os("BFTFS_ALL_STATES").is_some() {
        scenes.extend([end(Change::Key, 2), end(Change::Machine, 2), start(Change::Key, 2)]);
    }
    for rules in scenes {
        let states =
            explore(rules, Checks::All).unwrap_or_else(|found| panic!("{rules:?}: {found}"));
        println!("{rules:?}: {states} states");
    }
}

fn notice(rules: Rules, broken: Broken, checks: Checks, expected: &str) {
    let rules = Rules { broken: Some(broken), ..rules };
    let found = explore(rules, checks).expect_err(&format!("{rules:?}"));
    assert!(found.starts_with(expected), "{rules:?}: {found}");
}

/// Negative controls.
#[test]
fn broken_rules_of_safety_are_noticed() {
    let (two, twice) = ("number 1 has two batches", "number 2 is prepared twice");
    let undone = "number 1 begins a later view without";
    for (rules, broken, expected) in [
        (checkpoint(2), Broken::VoteBelowView, undone),
        (checkpoint(2), Broken::ForgetView, undone),
        (checkpoint(2), Broken::DisproveBelowView, undone),
        (checkpoint(1), Broken::ForgetStable, undone),
        (start(Change::Machine, 1), Broken::PassEnd, "number 2 begins a later view without"),
        (end(Change::Machine, 1), Broken::BeginBelowEpoch, undone),
        (start(Change::Machine, 1), Broken::CountFormerKey, twice),
        (end(Change::Machine, 2), Broken::CountFormerViews, two),
        (end(Change::Machine, 2), Broken::VoteBeforeEpoch, two),
        (start(Change::Machine, 1), Broken::VoteAfterLoss, twice),
    ] {
        notice(rules, broken, Checks::Safety, expected);
    }
}

/// Negative controls.
#[test]
fn broken_rules_of_liveness_are_noticed() {
    let (no_view, no_state) = ("no view can begin", "nobody gets the state");
    for (rules, broken, expected) in [
        (checkpoint(1), Broken::ForgetSigned, no_state),
        (end(Change::Machine, 1), Broken::ForgetSigned, no_state),
        (end(Change::Key, 1), Broken::BareProof, no_view),
        (end(Change::Remove, 1), Broken::BareProof, no_view),
        (end(Change::Machine, 1), Broken::LeaveAtOnce, no_view),
        (end(Change::Machine, 1), Broken::ShowOnlyOwn, no_view),
        (end(Change::Remove, 1), Broken::ShowOnlyOwn, no_view),
    ] {
        notice(rules, broken, Checks::All, expected);
    }
}
